"""Tells whether a subprocess has ended between two moments."""

from __future__ import annotations

import sys

if sys.platform == "win32":

    def _usage_of_children() -> object:
        """Return a value that never changes: Windows keeps no such account."""
        return None

else:
    import resource

    def _usage_of_children() -> object:
        return resource.getrusage(resource.RUSAGE_CHILDREN)


def ended_subprocesses() -> object:
    """Return a value that changes whenever this process has waited for the end of a subprocess."""
    return _usage_of_children(), _ended_in_multiprocessing()


def _ended_in_multiprocessing() -> object:
    """Count the processes of `multiprocessing` that are over. Those of a fork server are not our children."""
    # These two names are private. A test with a real fork server fails if a Python lacks them.
    module = sys.modules.get("multiprocessing.process")
    counter, alive = getattr(module, "_process_counter", None), getattr(module, "_children", ())
    if counter is None:
        return 0
    # An `itertools.count` tells its next number only through `repr`, and this one begins with 1.
    made = int(repr(counter).removeprefix("count(").removesuffix(")")) - 1
    return made - len(alive)
