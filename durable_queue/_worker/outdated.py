"""What `ensure_worker` does about a worker whose files have changed, and which will not run new tasks (S13.27).

The caller waits for the restart of that worker, unless running tasks hold the restart up. If the worker cannot restart,
the caller dismisses it and starts its own command. A caller replaces no other worker, because the tasks would get
another folder and other variables.
"""

import logging
from collections.abc import Callable, Sequence
from datetime import timedelta
from enum import Enum, auto
from pathlib import Path

from durable_queue._core.clock import SystemQueueClock
from durable_queue._core.model.states import Consumer
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.util.living import is_alive
from durable_queue._worker.log import NO_TASK
from durable_queue._worker.record import Mark, RecordFile, WorkerRecord
from durable_queue._worker.state import WorkerState

logger = logging.getLogger("durable_queue")

SHORT_TASK_SECONDS = 1.0
"""A caller waits for a restart until a running task has run for so long."""

LONG_TASK_SECONDS = 10.0
"""A task that has run for so long is not likely to end while the caller waits."""


class Found(Enum):
    """What has become of an outdated worker."""

    NOTHING_TO_AWAIT = auto()
    """There is none, or it will restart after its running tasks. The caller goes on as usual."""
    RESTARTED = auto()
    """Its successor has begun, after the caller had stored its tasks."""
    DISMISSED = auto()
    """It cannot restart, so the caller has to replace it."""
    GIVEN_UP = auto()
    """The caller must start no worker, because its time is over or somebody has stopped the worker meanwhile."""


class OutdatedWorker:
    """Finds the outdated worker of a database, if there is one.

    Args:
        database: the queue's file.
        find_holder: returns who has the consumer lock.
        find_running: returns the tasks that are stored as running.
    """

    def __init__(
        self,
        database: Path,
        find_holder: Callable[[], Consumer | None],
        find_running: Callable[[], Sequence[StoredTask]],
    ) -> None:
        self._find_holder, self._find_running = find_holder, find_running
        self._state, self._record_file = WorkerState(database), RecordFile(database)

    def follow(self, pause: Callable[[], bool]) -> Found:
        """Wait for the restart, or dismiss the worker. `pause` waits a moment, and returns whether time is left."""
        last_stop, awaited = self._state.last_stop(), None
        while (worker := self._find()) is not None:
            self._warn_of_long_tasks(worker)
            if worker.has_failed or worker.is_uninstalled():
                self._dismiss(worker)
                return Found.DISMISSED
            if self._state.is_dismissed(worker.facts):
                break
            if Mark.ASKED not in worker.marks:
                self._record_file.add_mark(worker.id, Mark.ASKED)
            if self.busy_for(SHORT_TASK_SECONDS):
                return Found.NOTHING_TO_AWAIT
            if not pause():
                return Found.GIVEN_UP
            awaited = worker.id
        if awaited is None:
            return Found.NOTHING_TO_AWAIT
        if (latest := self._record_file.read()) is not None and latest.id != awaited:
            return Found.RESTARTED
        return Found.NOTHING_TO_AWAIT if self._state.last_stop() == last_stop else Found.GIVEN_UP

    def busy_for(self, seconds: float) -> Sequence[StoredTask]:
        """Return the tasks that a stop has to wait for, if one of them has run for so long; otherwise none."""
        running = [task for task in self._find_running() if task.hand_off_reference is None]
        limit = SystemQueueClock().now() - timedelta(seconds=seconds)
        return running if any((task.started_at or task.updated_at) <= limit for task in running) else ()

    def _find(self) -> WorkerRecord | None:
        """Return the record of the latest worker, if that worker is still there and its files have changed."""
        if (record := self._record_file.read()) is None or not record.is_outdated():
            return None
        if (holder := self._find_holder()) is not None and holder.pid == record.pid:
            return record
        if is_alive(record.pid) and self._state.is_turn_taken():
            return record
        # A worker whose restart has failed has neither lock for a moment. It adds its mark before that.
        record = self._record_file.read()
        return record if record is not None and record.has_failed and is_alive(record.pid) else None

    def _dismiss(self, worker: WorkerRecord) -> None:
        # Just before the request, which would also dismiss a worker that another caller has started meanwhile.
        if not self._state.is_dismissed(worker.facts):
            self._state.request_stop(None)

    def _warn_of_long_tasks(self, worker: WorkerRecord) -> None:
        if Mark.WARNED not in worker.marks and (running := self.busy_for(LONG_TASK_SECONDS)):
            self._record_file.add_mark(worker.id, Mark.WARNED)
            logger.warning(
                "the tool has changed, and no task begins until these tasks have ended with the old code: %s; "
                "to interrupt them, call stop_worker with a grace and then ensure_worker",
                ", ".join(f"{task.id!r} ({task.type})" for task in running),
                extra=NO_TASK,
            )
