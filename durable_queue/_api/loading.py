"""Loads the rest of the library when a queue starts.

A short command loads only the modules that it uses. A service cannot wait until it needs the others, because by then
its installation may be deleted, or it may have run out of descriptors.
"""

import os
import sys
import threading
from types import LazyImportType, ModuleType

_OF_A_QUEUE = (
    "durable_queue._batches.",
    "durable_queue._cache.",
    "durable_queue._core.",
    "durable_queue._api.",
    "durable_queue_sqlite.",
)

_PATCHING = ("freezegun", "gevent.monkey", "pytest", "unittest")

_resolved: dict[str, int] = {}
"""By module, how many globals it had when it was resolved. One that was still being imported has more by now."""

_lock = threading.RLock()


def load_rest() -> None:
    """Carry out the lazy imports of the queue's loaded modules, and of the modules that these import."""
    with _lock:
        while modules := _unresolved():
            for module in modules:
                names = vars(module).copy()
                for name, value in names.items():
                    if type(value) is LazyImportType:
                        getattr(module, name)
                _resolved[module.__name__] = len(names)


def load_rest_before_patches() -> None:
    """Load the rest now in a process that patches functions. A module that is imported during a patch would keep it."""
    if any(name in sys.modules for name in _PATCHING):
        load_rest()


def _unresolved() -> list[ModuleType]:
    ours = (module for name, module in sys.modules.copy().items() if name.startswith(_OF_A_QUEUE))
    return [module for module in ours if module and _resolved.get(module.__name__) != len(vars(module))]


if hasattr(os, "register_at_fork"):
    # A child could otherwise find a module half loaded, and locked by a thread that it does not have.
    os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_lock.release)
