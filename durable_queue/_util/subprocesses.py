"""Tells what the subprocesses of this process do: whether one has ended between two moments, or still runs."""

from __future__ import annotations

import gc
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from typing import Any

if sys.platform == "win32":

    def _usage_of_children() -> object:
        """Return a value that never changes: Windows keeps no such account."""
        return None

    def _user_id() -> int:
        return 0

else:
    import resource

    _user_id = os.geteuid

    def _usage_of_children() -> object:
        return resource.getrusage(resource.RUSAGE_CHILDREN)


_uncounted: tuple[object, object] | None = None
"""The usage of the children after the last end that does not count, and the earlier usage that stands for it."""


def ended_subprocesses() -> object:
    """Return a value that changes whenever this process has waited for the end of a subprocess."""
    return _counted_usage(), _ended_in_multiprocessing()


def _counted_usage() -> object:
    usage, uncounted = _usage_of_children(), _uncounted
    return uncounted[1] if uncounted is not None and uncounted[0] == usage else usage


def poll_uncounted(poll: Callable[[], int | None], *, only_success: bool = False) -> int | None:
    """Return what the `poll` of a subprocess does, and keep the end of that subprocess out of `ended_subprocesses`.

    `poll` must be quick, because the end of any other subprocess during that call is left out too.
    """
    global _uncounted  # noqa: PLW0603 - the system keeps one account for the whole process
    before = _counted_usage()
    status = poll()
    if status == 0 or (status is not None and not only_success):
        _uncounted = _usage_of_children(), before
    return status


def unfinished_subprocesses() -> list[subprocess.Popen[Any]]:
    """Return each `Popen` that has no exit status yet. This is slow, because only the garbage collector knows them."""
    found = gc.get_referrers(subprocess.Popen)
    # One that is just being made has no such attribute.
    return [one for one in found if type(one) is subprocess.Popen and getattr(one, "returncode", 0) is None]


def has_running_subprocess(threads: Collection[int]) -> bool:
    """Return whether a subprocess of the threads with these ids still runs. Only Linux can tell."""
    for thread in threading.enumerate():
        if thread.ident in threads:
            with suppress(OSError):
                for child in Path(f"/proc/self/task/{thread.native_id}/children").read_text().split():
                    state = Path(f"/proc/{child}/stat").read_bytes().rpartition(b")")[2].split()[0]
                    if state != b"Z":
                        return True
    return False


def lock_prefix(name: str) -> Path:
    """Return how the path of each lock file with this name begins; see `program_locks.py`."""
    # Not `tempfile`, which is slow to load, and writes a file to choose its folder.
    temporary = Path(os.environ.get("TMPDIR") or "/tmp").absolute()  # noqa: S108 - the owner of our folder is checked
    return (
        temporary
        / f"durable-queue-{_user_id()}-programs"
        / blake2b(name.encode(), digest_size=12).hexdigest()
    )


def has_lock_file(name: str) -> bool:
    """Return whether there is a lock file with this name. This is here so that other tasks load no further module."""
    with suppress(OSError):
        prefix = lock_prefix(name)
        return any(path.name.startswith(prefix.name) for path in prefix.parent.iterdir())
    return False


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
