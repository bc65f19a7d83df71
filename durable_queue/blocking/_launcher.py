"""`ensure_worker`: starts one detached worker for a SQLite file, and waits until that worker has begun (S13.20).

Callers take turns under the lock ``FILE.worker.lock``, so that they start one process between them.

The consumer lock does not show every worker. One with little to do can come and go between two looks, and another may
be waiting for a stopping predecessor. So a worker also *reports* that it is about to look at the tasks, by increasing
the number in ``FILE.worker``. A caller has stored its tasks before it reads that number. If the number then grows, a
worker will find those tasks.
"""

from __future__ import annotations

import logging
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from durable_queue._engine.lifecycle.until_done import LOCK_POLL_SECONDS, is_leaving, runs_tasks
from durable_queue.blocking._worker_log import WorkerLog, open_beside
from durable_queue.clock import SystemQueueClock
from durable_queue.errors import DurableQueueError
from durable_queue.health import Consumer
from durable_queue.storage import ForwardingStorage, QueueStorage
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._file.lock_file import LockFile

logger = logging.getLogger("durable_queue")

PATIENCE, _POLL_SECONDS = 10.0, 0.02
"""For how many seconds a caller waits for the worker, and how many seconds apart it looks."""

_SUCCESSOR_SECONDS = 3 * LOCK_POLL_SECONDS

_STARTED_FOR = "DURABLE_QUEUE_WORKER_OF"
"""The environment variable with the files for which this process and its ancestors were started, one on each line."""

_MAX_ANCESTORS = 3
"""How many workers may start each other in a row. A program with a new temporary file each time would never end."""


def file_of(storage: QueueStorage) -> Path | None:
    """Return the SQLite file of a storage, or None if it has none."""
    while isinstance(storage, ForwardingStorage):
        storage = storage.inner
    return (
        Path(storage.path) if isinstance(storage, SqliteQueueStorage) and storage.path != ":memory:" else None
    )


@contextmanager
def as_worker(database: Path | None) -> Iterator[Callable[[], None]]:
    """Do the worker's part during a block, and yield the function with which it reports."""

    def report() -> None:
        # The file is missing if the program never calls `ensure_worker`.
        if database is not None and Path(f"{database}.worker").exists():
            with suppress(OSError):
                _write_reports(database, _read_reports(database) + 1)

    with ExitStack() as stack:
        if database is not None and str(database) in _started_for():
            stack.enter_context(WorkerLog(database).kept_short())
        yield report


class Launch:
    """One call of `ensure_worker`.

    Args:
        database: the queue's file.
        command: the worker's program and its arguments.
        find_holder: returns who has the consumer lock.
    """

    def __init__(
        self, database: Path, command: Sequence[str], find_holder: Callable[[], Consumer | None]
    ) -> None:
        self._database, self._command, self._find_holder = database, command, find_holder
        self._log = WorkerLog(database)
        self._clock = SystemQueueClock()
        self._deadline = self._clock.monotonic() + PATIENCE
        self._reports = 0

    def run(self) -> None:
        """Return once a worker will find the stored tasks, or the time is over."""
        if runs_tasks(holder := self._find_holder()):
            return
        if str(self._database) in _started_for() or len(_started_for()) >= _MAX_ANCESTORS:
            raise DurableQueueError(
                "this process was started by ensure_worker, and would start itself again and again; "
                "the worker's command must call work_until_done, and must not call ensure_worker"
            )
        self._reports = _read_reports(self._database)
        if is_leaving(holder):
            self._let_successor_report()
        turn = LockFile(f"{self._database}.worker.lock", str(self._database))
        while not turn.try_acquire():
            if self._has_report() or not self._pause():
                return
        try:
            if not self._has_worker():
                self._wait_for(self._start_process())
        finally:
            turn.release()

    def _let_successor_report(self) -> None:
        """Wait for the next report of a worker that may already stand behind the stopping one."""
        end = self._clock.monotonic() + _SUCCESSOR_SECONDS
        while not self._has_report() and self._clock.monotonic() < end:
            threading.Event().wait(_POLL_SECONDS)

    def _has_worker(self) -> bool:
        return runs_tasks(self._find_holder()) or self._has_report()

    def _has_report(self) -> bool:
        return _read_reports(self._database) > self._reports

    def _pause(self) -> bool:
        """Wait a moment, and return whether there is time left."""
        if self._clock.monotonic() < self._deadline:
            threading.Event().wait(_POLL_SECONDS)
            return True
        logger.warning(
            "the worker has not begun work_until_done within %.0f s; if the tasks do not run, read %s",
            PATIENCE,
            self._log,
            extra={"task_id": None, "task_type": None},
        )
        return False

    def _start_process(self) -> subprocess.Popen[bytes]:
        environment = {**os.environ, _STARTED_FOR: "\n".join([*_started_for(), str(self._database)])}
        if getattr(sys, "frozen", False):
            # Otherwise a one-file build shares our unpacked folder, which is deleted when we exit.
            environment["PYINSTALLER_RESET_ENVIRONMENT"] = "1"
        with self._log.open() as output:
            start: Callable[..., subprocess.Popen[Any]] = partial(
                subprocess.Popen,
                self._command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=environment,
            )
            if sys.platform == "win32":
                # A hidden console is better than none, because each subprocess would open a visible one.
                flags = subprocess.CREATE_NO_WINDOW | subprocess.CREATE_NEW_PROCESS_GROUP
                # A terminal may end its whole job when it closes. Not every job lets a process leave.
                with suppress(PermissionError):
                    return start(creationflags=flags | subprocess.CREATE_BREAKAWAY_FROM_JOB)
                return start(creationflags=flags)
            return start(start_new_session=True)

    def _wait_for(self, process: subprocess.Popen[bytes]) -> None:
        # The thread sets `returncode`, and leaves no zombie in a program that outlives its worker.
        threading.Thread(target=process.wait, name="durable_queue worker", daemon=True).start()
        while self._pause():
            # Read first, because the process may work and end during the look.
            status = process.returncode
            # A start can still fail after it has the lock, so the lock counts only once our process has ended.
            if self._has_report() or (status is not None and self._has_worker()):
                return
            if status is not None:
                output = self._log.quote()
                raise DurableQueueError(
                    f"the worker's command has ended with status {status} before work_until_done had started the "
                    f"queue of {self._database}; the tasks stay stored. "
                    + (
                        f"Its log, {self._log}, ends with:\n{output}"
                        if output
                        else f"It wrote nothing to {self._log}"
                    )
                )
        # Report for the slow worker, or each waiting caller would start another one.
        _write_reports(self._database, self._reports + 1)


def _started_for() -> list[str]:
    return os.environ.get(_STARTED_FOR, "").splitlines()


def _read_reports(database: Path) -> int:
    with open_beside(database, ".worker", "rb") as file:
        return int.from_bytes(file.read(8))


def _write_reports(database: Path, count: int) -> None:
    with open_beside(database, ".worker", "r+b") as file:
        file.write(count.to_bytes(8))
