"""flexiq on SQLite. Its core in Rust owns the connections, and sets them to ``synchronous=NORMAL``.

``python -m tests.stress.benchmarks.flexiq_peer FUNCTION FILE COUNT OPTIONS`` calls one function, with keyword
arguments in JSON, and prints the seconds that it returns. Each call needs a process of its own, because flexiq
configures logging and keeps threads. Python 3.14 runs this file, without durable_queue.
"""

from __future__ import annotations

import itertools
import json
import os
import sys
import threading
import time
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Final

from flexiq import Queue

from tests.stress.benchmarks.measuring import seconds

_TEXT: Final = "x" * 100
_LONGEST: Final = 300
"""How many seconds a run may take."""

_TUNED: Final = {"scheduler_batch_size": 64, "scheduler_poll_interval_ms": 1}
"""The defaults are 1 and 50. Larger batches gain nothing, and ``push_dispatch=True`` is far slower on SQLite."""


def enqueue(file: Path, count: int) -> float:
    """Enqueue tasks one by one."""
    job = Queue(db_path=str(file)).task(name="job")(_nothing)
    job.delay(_TEXT)
    return sum(seconds(lambda: job.delay(_TEXT)) for _ in range(count))


def enqueue_many(file: Path, count: int) -> float:
    """Enqueue tasks in one transaction."""
    queue = Queue(db_path=str(file))
    queue.task(name="job")(_nothing).delay(_TEXT)
    return seconds(lambda: queue.enqueue_many("job", [(_TEXT,)] * count))


def run(file: Path, count: int, *, slots: int, is_async: bool, is_tuned: bool) -> float:
    """Run stored tasks, from the start of the worker until every outcome is stored."""
    calls, all_called = itertools.count(1), threading.Event()

    def function(text: str) -> None:
        if next(calls) == count:
            all_called.set()

    async def coroutine(text: str) -> None:
        function(text)

    def work() -> None:
        worker.start()
        deadline = time.monotonic() + _LONGEST
        # Asking the database any earlier would slow the worker down.
        all_called.wait(_LONGEST)
        while (completed := queue.stats()["completed"]) < count:
            if time.monotonic() > deadline:
                raise RuntimeError(f"{completed} of {count} tasks completed")
            time.sleep(0.001)

    # By default it logs two lines for each task.
    os.environ["FLEXIQ_LOG_LEVEL"] = "WARNING" if is_tuned else "INFO"
    queue = Queue(db_path=str(file), workers=slots, async_concurrency=slots, **(_TUNED if is_tuned else {}))
    queue.task(name="job")(coroutine if is_async else function)
    queue.enqueue_many("job", [(_TEXT,)] * count)
    worker = threading.Thread(target=queue.run_worker)
    with (
        file.with_suffix(".log").open("w", encoding="utf-8") as log,
        redirect_stdout(log),
        redirect_stderr(log),
    ):
        try:
            return seconds(work)
        finally:
            queue.shutdown()
            worker.join()


def _nothing(text: str) -> None:
    pass


if __name__ == "__main__":
    name, file, count, options = sys.argv[1:]
    timed = {"enqueue": enqueue, "enqueue_many": enqueue_many, "run": run}[name]
    print(timed(Path(file), int(count), **json.loads(options)))
