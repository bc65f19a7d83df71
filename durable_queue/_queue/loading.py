"""Loads the rest of the library when a queue starts.

A short command loads only the modules that it uses. A service cannot wait until it needs the others, because by then
its installation may be deleted, or it may have run out of descriptors.
"""

import sys
from functools import cache
from types import LazyImportType

_OF_A_QUEUE = tuple(f"durable_queue.{name}." for name in ("_core", "_cache", "_batches", "_queue"))


@cache
def load_rest() -> None:
    """Carry out the lazy imports of the queue's loaded modules, and of the modules that these import."""
    seen: set[str] = set()
    while names := {name for name in sys.modules.copy() if name.startswith(_OF_A_QUEUE)} - seen:
        seen |= names
        for module in map(sys.modules.__getitem__, names):
            for name, value in vars(module).copy().items():
                if type(value) is LazyImportType:
                    getattr(module, name)
