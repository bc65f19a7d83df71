"""Tests that run a real queue on the adapter, or kill a process that uses it."""
