"""The caller's side of a background worker: `ensure_worker` starts one (S13.20), and `stop_worker` ends it (S13.22).

`state` explains the turn, the reports and the stop requests, by which callers and workers agree.
`outdated` has what a caller does first, if the files of the worker have changed.
"""

import logging
import os
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from pathlib import Path

from durable_queue._core.clock import SystemQueueClock
from durable_queue._core.engine.client.holders import LOCK_POLL_SECONDS, is_leaving, runs_tasks
from durable_queue._core.errors import DurableQueueError, QueueInUseError
from durable_queue._core.model.states import Consumer
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.storage.forwarding import ForwardingStorage
from durable_queue._core.storage.interface import QueueStorage
from durable_queue._core.util.living import is_alive
from durable_queue._worker.command import WorkerCommand, current_folder, with_safe_path
from durable_queue._worker.installation import describe_installation, own_facts, runs_same_copy
from durable_queue._worker.log import NO_TASK, WorkerLog
from durable_queue._worker.outdated import LONG_TASK_SECONDS, SHORT_TASK_SECONDS, Found, OutdatedWorker
from durable_queue._worker.record import RecordFile, WorkerRecord
from durable_queue._worker.state import WorkerFacts, WorkerState
from durable_queue_sqlite._file.consumer_lock import FileConsumerLock
from durable_queue_sqlite._storage import SqliteQueueStorage

logger = logging.getLogger("durable_queue")

PATIENCE, _POLL_SECONDS = 10.0, 0.02
"""For how many seconds a caller waits for each step of a worker, and how many seconds apart it looks."""

_SUCCESSOR_SECONDS = 3 * LOCK_POLL_SECONDS

_LOOKS = 10
"""How often in a row the holder of the consumer lock must look like another kind of consumer."""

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
    with ExitStack() as stack:
        if database is not None and str(database) in _started_for():
            stack.enter_context(WorkerLog(database).kept_short())
        yield (lambda: None) if database is None else WorkerState(database).report


class Launch:
    """One call of `ensure_worker`.

    Args:
        database: the queue's file.
        command: the worker's program and its arguments.
        find_holder: returns who has the consumer lock.
        find_running: returns the tasks that are stored as running.
    """

    def __init__(
        self,
        database: Path,
        command: Sequence[str],
        find_holder: Callable[[], Consumer | None],
        find_running: Callable[[], Sequence[StoredTask]],
    ) -> None:
        self._database, self._find_holder = database, find_holder
        self._outdated = OutdatedWorker(database, find_holder, find_running)
        self._record_file = RecordFile(database)
        self._state, self._log = WorkerState(database), WorkerLog(database)
        self._command = WorkerCommand(words=command, database=str(database), folder=current_folder())
        self._clock = SystemQueueClock()
        self._reports = 0
        self._begin_step()

    def run(self) -> None:
        """Return once a worker will find the stored tasks, or the time is over."""
        # A task that calls the tool would wait for a restart that waits for the task.
        is_from_task = str(self._database) in _started_for()
        found = Found.NOTHING_TO_AWAIT if is_from_task else self._outdated.follow(self._pause)
        if found in (Found.NOTHING_TO_AWAIT, Found.DISMISSED):
            self._ensure(is_replacing=found is Found.DISMISSED)
        elif found is Found.RESTARTED and (successor := self._record_file.read()):
            # The consumer lock would not do, because the successor may have done all the work already.
            self._warn_if_elsewhere(successor.facts)

    def _ensure(self, *, is_replacing: bool) -> None:
        self._begin_step()
        holder, facts = self._state.reread_holder(self._find_holder())
        if facts and not self._state.is_dismissed(facts):
            self._warn_if_elsewhere(facts)
        # A task may call the tool. Its worker then sees to a successor itself, unless it is meant to stop.
        if runs_tasks(holder) or (facts and str(self._database) in _started_for()):
            return
        if str(self._database) in _started_for() or len(_started_for()) >= _MAX_ANCESTORS:
            raise DurableQueueError(
                "this process was started by ensure_worker, and would start itself again and again; "
                "the worker's command must call work_until_done, and must not call ensure_worker"
            )
        self._reports = self._state.reports()
        if is_leaving(holder):
            self._let_successor_report()
        turn = self._state.turn()
        while not turn.try_acquire():
            if self._has_report() or not self._pause():
                return
        try:
            if not self._has_worker():
                self._start(is_replacing=is_replacing)
        finally:
            turn.release()

    def _start(self, *, is_replacing: bool) -> None:
        """Start the command. It may need a lock or a port of its own, which the last worker has until it exits."""
        last = self._record_file.read()
        if last is not None and is_replacing:
            self._wait_for_exit(last, unless_busy_for=SHORT_TASK_SECONDS)
        if self._has_report():
            return
        was_alive = last is not None and is_alive(last.pid)
        try:
            self._wait_for(self._start_process())
        except DurableQueueError as error:
            if last is None or not was_alive:
                raise
            self._wait_for_exit(last, unless_busy_for=LONG_TASK_SECONDS)
            if self._has_report():
                return
            if is_alive(last.pid):
                raise DurableQueueError(
                    f"{error}\nThe last worker, process {last.pid}, begins no more tasks, but it has not ended yet. "
                    "If the command needs a lock or a port that this process has, try again after its end. "
                    "All other tasks wait until then."
                ) from None
            self._wait_for(self._start_process())

    def _wait_for_exit(self, worker: WorkerRecord, *, unless_busy_for: float) -> None:
        self._begin_step()
        while self._clock.monotonic() < self._deadline and not self._has_report():
            if self._outdated.busy_for(unless_busy_for):
                return
            has_ended = not is_alive(worker.pid)
            # Also after its end, because a wrapper that has the lock ends a moment later.
            threading.Event().wait(_POLL_SECONDS)
            if has_ended:
                return

    def _warn_if_elsewhere(self, facts: WorkerFacts) -> None:
        if not runs_same_copy(self._command, facts):
            logger.warning(
                "the running worker belongs to another installation, %s, so it runs the tasks with that code and not "
                "with that of %s; call stop_worker and then ensure_worker to replace it",
                describe_installation(facts),
                describe_installation(own_facts(self._command)),
                extra=NO_TASK,
            )

    def _let_successor_report(self) -> None:
        """Wait for the next report of a worker that may already stand behind the stopping one."""
        end = self._clock.monotonic() + _SUCCESSOR_SECONDS
        while not self._has_report() and self._clock.monotonic() < end:
            threading.Event().wait(_POLL_SECONDS)

    def _has_worker(self) -> bool:
        holder, _ = self._state.reread_holder(self._find_holder())
        return runs_tasks(holder) or self._has_report()

    def _has_report(self) -> bool:
        return self._state.reports() > self._reports

    def _begin_step(self) -> None:
        self._deadline = self._clock.monotonic() + PATIENCE

    def _pause(self) -> bool:
        """Wait a moment, and return whether there is time left."""
        if self._clock.monotonic() < self._deadline:
            threading.Event().wait(_POLL_SECONDS)
            return True
        logger.warning(
            "the worker has not begun work_until_done within %.0f s; if the tasks do not run, read %s",
            PATIENCE,
            self._log,
            extra=NO_TASK,
        )
        return False

    def _start_process(self) -> subprocess.Popen[bytes]:
        # After the look at the reports: a stop request is either known to the worker, or ends our wait.
        self._command = self._command._replace(last_stop=self._state.last_stop())
        variables = {**os.environ, _STARTED_FOR: "\n".join([*_started_for(), str(self._database)])}
        with self._log.open() as output:
            return self._command._replace(words=with_safe_path(self._command.words)).start(variables, output)

    def _wait_for(self, process: subprocess.Popen[bytes]) -> None:
        self._begin_step()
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
        self._state.report(self._command.last_stop)


def dismiss(database: Path, find_holder: Callable[[], Consumer | None], grace: timedelta | None) -> bool:
    """Carry out `stop_worker`."""
    state = WorkerState(database)
    try:
        find_holder()
    except QueueInUseError:
        # The storage does not open while a worker of an earlier release runs, and its error sends the user here.
        find_holder = FileConsumerLock(str(database)).holder

    def must_wait_for_holder() -> bool:
        holder, facts = state.reread_holder(find_holder())
        # A holder has no `since` while it writes or erases its note.
        return holder is not None and (holder.since is None or state.is_dismissed(facts))

    # A worker passes from the turn to the consumer lock and back, so it could slip through two looks.
    was_running = _has_worker(state, find_holder) or state.is_turn_taken() or _has_worker(state, find_holder)
    state.request_stop(grace)
    # A program that a task has started would wait for that task, and the task for the program.
    if str(database) not in _started_for():
        while state.is_turn_taken():
            threading.Event().wait(_POLL_SECONDS)
        while must_wait_for_holder():
            threading.Event().wait(_POLL_SECONDS)
    return was_running


def _has_worker(state: WorkerState, find_holder: Callable[[], Consumer | None]) -> bool:
    """Return whether a background worker holds the consumer lock, and raise if another kind of consumer does."""
    for _ in range(_LOOKS):
        holder, facts = state.reread_holder(find_holder())
        if holder is None or holder.is_borrowed:
            return False
        if facts:
            return True
        # The note is missing for a moment, just after the lock was taken and just before it is released.
        threading.Event().wait(_POLL_SECONDS)
    raise QueueInUseError(
        f"the tasks are run by {holder}, which takes no stop request: it was probably started by hand or as a "
        "service; end that process instead"
    )


def _started_for() -> list[str]:
    return os.environ.get(_STARTED_FOR, "").splitlines()
