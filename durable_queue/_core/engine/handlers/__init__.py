"""What the application's code sees of an attempt: its `TaskContext`, its middleware and its place.

A module that defines tasks names these classes, so they belong to the client's half. A `TaskContext` leaves its work to
a `Backend`. The backend for this process is in `attempts/local.py`, and the other one in `_processes/remote.py`.
"""
