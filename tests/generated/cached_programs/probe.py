"""What a generated program imports: it records the calls, and makes one of them fail or kill its process.

The cache takes this module for the user's code. So a program calls `probe().put` and the like, which the cache cannot
see through. The orders for a run are in the environment, where a pool process finds them too.
"""

import json
import logging
import os
import sys
import threading
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

from tests.helpers.unseen import unseen

KILLED = 9
EVERY_CHILD = "every child"
ORDERS = "CACHED_PROGRAM_ORDERS"
STORAGE = "run.db"
TRACES = Path("traces")
"""Has a file for each process, with the label of each call that has begun there."""

LOGGED = "Logged: "
LOGGED_OF_TASK = "Logged of one task: "

_lock = threading.Lock()


class PlannedError(Exception):
    pass


class ToStderr(logging.Handler):
    def emit(self, record):
        start = LOGGED_OF_TASK if getattr(record, "task_id", None) else LOGGED
        sys.stderr.write(f"{start}{record.getMessage().splitlines()[0]}\n")


def inputs():
    return sorted(Path("in").iterdir())


def text(path):
    return path.read_text() if path.exists() else "absent"


def is_due(fault, moment, label):
    """Whether a fault, which is a kind, a moment and a label, strikes a call at a moment."""
    if not fault or fault[1] != moment:
        return False
    return label != "root" if fault[2] == EVERY_CHILD else label == fault[2]


def _orders():
    return json.loads(os.environ[ORDERS])


def _put(path, content):
    path.write_text(content)
    return path


@contextmanager
def _watched(label):
    _note("began", label)
    yield
    _note("ended", label)


def _note(moment, label):
    orders = _orders()
    if orders.get("is_plain"):
        return
    with _lock:
        with (TRACES / str(os.getpid())).open("a") as trace:
            print(moment, label, file=trace)
        if is_due(orders["fault"], moment, label) and orders["fault"][0] == "kill":
            os._exit(KILLED)
    if is_due(orders["fault"], moment, label):
        raise PlannedError


def _main(root):
    """Run a program; print how that has ended, and with what. The warnings of the log go to stderr."""
    from durable_queue import TaskFailedError, run  # noqa: PLC0415 - a pool process starts faster without it

    orders, logger = _orders(), logging.getLogger("durable_queue")
    options = {name: orders[name] for name in ("fresh", "accept_changes")}
    options |= {"progress": False, "max_concurrent_tasks": orders["slots"], "max_interruptions": None}
    try:
        with patch.multiple(logger, handlers=[ToStderr(logging.WARNING)], propagate=False):
            answer = "returned", run(root.bind("root", orders["option"]), STORAGE, **options)
    except TaskFailedError as error:
        answer = "failure", str(error)
    except Exception as error:  # noqa: BLE001 - the story says whether it was expected
        answer = type(error).__name__, str(error)
    print(json.dumps(answer))


probe = unseen(SimpleNamespace(put=_put, watched=_watched, main=_main))
