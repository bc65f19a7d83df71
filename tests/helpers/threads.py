"""The threads that belong to the current test.

An earlier test may have left threads that are still ending, or that never end because it has failed.
"""

import threading
from weakref import WeakSet

_earlier = WeakSet()


def note_earlier_threads():
    """Take the snapshot; `conftest.py` does that before the fixtures of each test."""
    _earlier.update(threading.enumerate())


def new_threads():
    """Return the live threads that have begun since the start of this test."""
    return [thread for thread in threading.enumerate() if thread not in _earlier]
