"""Tells the application that it has probably made a mistake. Nothing here changes a task or an outcome.

The engine reports what has happened. The modules here decide whether that deserves a line in the log, or a hint in an
error or an explanation. So a reader who follows a task can skip them.

Most texts are in `notices.py`.
The warnings about the cache are in `_cache/reports.py`, because they need all that the cache knows of a call.
"""
