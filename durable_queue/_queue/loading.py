"""Loads the rest of the library when a queue starts.

A short command loads only the modules that it uses. A service cannot wait until it needs the others, because by then
its installation may be deleted, or it may have run out of descriptors.
"""

import os
import sys
import threading
from types import LazyImportType

_OF_A_QUEUE = (
    "durable_queue._batches.",
    "durable_queue._cache.",
    "durable_queue._core.",
    "durable_queue._queue.",
    "durable_queue_sqlite.",
)

_PATCHING = ("freezegun", "gevent.monkey", "pytest", "unittest")

_resolved: set[str] = set()
_lock = threading.RLock()


def load_rest() -> None:
    """Carry out the lazy imports of the queue's loaded modules, and of the modules that these import."""
    with _lock:
        while names := {name for name in sys.modules.copy() if name.startswith(_OF_A_QUEUE)} - _resolved:
            for name in names:
                _resolve_imports_of(sys.modules[name])
                _resolved.add(name)


def load_rest_before_patches() -> None:
    """Load the rest now in a process that patches functions. A module that is imported during a patch would keep it."""
    if any(name in sys.modules for name in _PATCHING):
        load_rest()


def _resolve_imports_of(module: object) -> None:
    for name, value in vars(module).copy().items():
        if type(value) is LazyImportType:
            getattr(module, name)


if hasattr(os, "register_at_fork"):
    # A child could otherwise find a module half loaded, and locked by a thread that it does not have.
    os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_lock.release)
