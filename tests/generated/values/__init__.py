"""Sends generated values along every route of a queue, and reads damaged forms of what it has stored."""
