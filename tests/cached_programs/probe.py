"""What a generated program imports: it records the calls, and makes one of them fail or kill its process.

This is another module than the program, so nothing in here counts as the code of a cached function.
"""

import json
import os
import sys
import threading
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType
from unittest.mock import patch

from durable_queue import TaskFailedError, run

KILLED = 9
TRACE = Path("trace")
STORAGE = "run.db"

_orders = {}
_lock = threading.Lock()


class PlannedError(Exception):
    pass


def inputs():
    return sorted(Path("in").iterdir())


def text(path):
    return path.read_text() if path.exists() else "absent"


def put(path, content):
    """Write a file with the time of the run, because two runs may fall into one tick of the file system's clock."""
    path.write_text(content)
    os.utime(path, (_orders["time"],) * 2)
    return path


@contextmanager
def watched(label, arguments):
    arguments = dict(arguments)
    _note("began", label, arguments)
    yield
    _note("ended", label, arguments)


def _note(moment, label, arguments):
    if not _orders["is_traced"]:
        return
    source = arguments.get("source")
    paths = [*arguments.values(), *(source["all"] if isinstance(source, dict) else ())]
    stats = [one.stat() if one.exists() else None for one in paths if isinstance(one, Path)]
    files = [one and (one.st_size, one.st_mtime_ns) for one in stats]
    with _lock:
        with TRACE.open("a") as trace:
            print(json.dumps([moment, label, repr(sorted(arguments.items())), files]), file=trace)
        if _orders["fault"] == ["kill", moment, label]:
            os._exit(KILLED)
    if _orders["fault"] == ["failure", moment, label]:
        raise PlannedError


@contextmanager
def loaded(source, orders, *, is_traced, **names):
    """Import a program with the settings of a run."""
    _orders.update(orders, is_traced=is_traced)
    module = sys.modules["program"] = ModuleType("program")
    vars(module).update(names)
    try:
        with patch.dict(os.environ, orders["environment"]):
            exec(compile(source, "program.py", "exec"), vars(module))
        yield module
    finally:
        del sys.modules["program"]


def play(orders):
    """Run the program of the working directory; return how that has ended, and with what."""
    with loaded(Path("program.py").read_text(), orders, is_traced=True) as program:
        call = program.root.bind("root", orders["option"])
        try:
            return "returned", run(
                call, STORAGE, fresh=orders["fresh"], progress=False, max_concurrent_tasks=orders["slots"]
            )
        except TaskFailedError as error:
            return "failure", str(error)
        except Exception as error:  # noqa: BLE001 - the story says whether it was expected
            return type(error).__name__, str(error)
