"""Notices a simulated timeout that passes while a subprocess goes on in real time."""

from __future__ import annotations

import os
import sys
from contextlib import suppress

from durable_queue._engine.notices import Notice

OUTRUNS_SUBPROCESS = Notice(
    "simulated timeout",
    "a task of {} has used up its timeout in simulated time, while a subprocess was running in real time. If the task "
    "polls that subprocess, leave the polling module out of sleeps_in, or use a stand-in",
)


def has_subprocess() -> bool:
    """Return whether this process has a subprocess, or False if the system cannot tell. No exit status is taken."""
    if sys.platform != "win32" and hasattr(os, "waitid"):
        with suppress(ChildProcessError):
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            return True
    return False
