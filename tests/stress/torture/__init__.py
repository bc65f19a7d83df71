"""Processes killed at every write, and what the next one must find: ``make torture``, and a part of it in the suite."""
