"""The open files through which this process holds locks.

A forked child closes its copies, because they would keep the locks after the parent's death.
"""

import os
import sys
from contextlib import suppress
from threading import Lock

descriptors: dict[object, int] = {}
"""The descriptor of each lock object that has one."""

no_fork = Lock()
"""Hold this while opening or closing one, so that a child inherits exactly those in `descriptors`."""


def _after_fork_in_child() -> None:
    no_fork.release()
    while descriptors:
        with suppress(OSError):
            os.close(descriptors.popitem()[1])


if sys.platform != "win32":
    os.register_at_fork(
        before=no_fork.acquire, after_in_parent=no_fork.release, after_in_child=_after_fork_in_child
    )
