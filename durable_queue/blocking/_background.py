"""A worker that `ensure_worker` has started: it follows the code of its tool, and obeys `stop_worker`.

The worker is *outdated* once its files have changed. It looks at them after the reads of each claim, and before the
write. So it sees every edit that was made before one of those tasks was stored.

An outdated worker *hands over* (S13.21):

1. It takes the turn of `_worker_state`, and keeps it to the end. No caller starts a second successor, and
   `stop_worker` can see that a worker is there.
2. It waits for its running tasks, and then until its files have rested. It keeps reporting, because it answers for
   the tasks that are added meanwhile.
3. It starts its own command, and waits for that process to report.

If the successor ends without a report, this worker goes on with the old code. The cure may be in a file that the old
code has never loaded. So it tries again before it begins a task that was stored or changed after the failure.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import datetime, timedelta
from functools import cache
from pathlib import Path

from durable_queue._engine.client.holders import LOCK_POLL_SECONDS
from durable_queue._engine.lifecycle.until_done import Duty
from durable_queue._states import Consumer
from durable_queue.blocking._loaded_files import LoadedFiles
from durable_queue.blocking._worker_command import WorkerCommand, current_folder
from durable_queue.blocking._worker_log import WorkerLog
from durable_queue.blocking._worker_state import WorkerFacts, WorkerState
from durable_queue.clock import SystemQueueClock
from durable_queue.errors import QueueStateError
from durable_queue.storage import QueueStorage
from durable_queue.tasks import StoredTask

logger = logging.getLogger("durable_queue")

REST_SECONDS = 1.0
"""For how long the files must stay the same before a restart. An upgrade writes many, one after the other."""

MAX_REST_WAIT_SECONDS = 60.0
"""For how long a stopped worker waits for that rest. Another program may rewrite a file all the time."""

MAX_START_SECONDS = 30.0
"""For how long a worker waits for a successor that lives. That one may be waiting for a lock that this process has."""

MAX_NEEDLESS_RESTARTS = 3
"""How many restarts in a row may each cause the next. A tool may write a module anew in each process."""

_STOP_POLL_SECONDS = 0.25

_NO_TASK = {"task_id": None, "task_type": None}


@cache
def background_worker(database: Path) -> BackgroundWorker | None:
    """Return the part of this process as the worker of a file; None if it was started by hand or by release 0.7.0."""
    command = WorkerCommand.take_own(database)
    return None if command is None else BackgroundWorker(command)


class BackgroundWorker(Duty):
    """The duty of this process, which lasts over all its calls of `work_until_done`."""

    def __init__(self, command: WorkerCommand) -> None:
        self._command, self._database = command, Path(command.database)
        self._state, self._log = WorkerState(self._database), WorkerLog(self._database)
        self._facts = WorkerFacts(str(command.program), command.script, command.last_stop)
        # A copy, because tasks may set variables.
        self._variables = dict(os.environ)
        self._clock = SystemQueueClock()
        since = command.launched_at if command.suspect_restarts < MAX_NEEDLESS_RESTARTS else None
        self._files = LoadedFiles(command.program, since)
        # The `LoadedFiles.changes` with which the command is known not to start.
        self._tried_changes = self._failures_in_a_row = 0
        self._has_ended = self._has_left = self._has_warned_of_check = False
        self._tried_at: datetime | None = None

    @contextmanager
    def on_duty(self) -> Iterator[None]:
        """Be known to other processes as a background worker during one call of `work_until_done`."""
        if self._has_left:
            # A program that calls it in a loop would otherwise stay for ever, beside each of its successors.
            raise QueueStateError(
                "this worker has been stopped or replaced, so its program should exit; to stay for schedules, call "
                "work_until_done(schedules=True) once, in place of a loop"
            )
        with self._state.publishing(self._facts):
            yield
        self._has_left = self._has_ended

    def report(self) -> None:
        """Promise that a worker will look at the tasks, unless this one is dismissed."""
        self._state.report(self._command.last_stop)

    @property
    def has_ended(self) -> bool:
        self._has_ended = self._has_ended or self._state.stop_after(self._command.last_stop) is not None
        return self._has_ended

    def as_seen(self, holder: Consumer | None) -> Consumer | None:
        holder, _ = self._state.reread_holder(holder)
        return holder

    async def obey(self, stop: Callable[[timedelta | None], Awaitable[object]]) -> None:
        last_stop, stops = self._command.last_stop, []
        while True:
            await asyncio.sleep(_STOP_POLL_SECONDS)
            # The loop goes on during the stop, because a second request may have a shorter grace.
            if request := self._state.stop_after(last_stop):
                last_stop, self._has_ended = request.id, True
                stops.append(asyncio.ensure_future(stop(request.grace)))

    async def must_leave(self, storage: QueueStorage, task_ids: Collection[str]) -> bool:
        self._look()
        if self.has_ended or self._files.changes != self._tried_changes:
            return True
        self._failures_in_a_row = 0
        if self._tried_at is None:
            return False
        tasks = await storage.get_many(task_ids) if task_ids else {}
        return any(self._tried_at < task.updated_at <= self._clock.now() for task in tasks.values())

    def _look(self) -> None:
        try:
            if not current_folder():
                # Not the database's folder, where a relative path could begin to mean one of the user's files.
                os.chdir(self._database.anchor)
            self._files.look()
        except Exception:
            # The queue would take the error for a fault of the storage, and would run nothing.
            if not self._has_warned_of_check:
                logger.exception("the worker cannot check whether the tool has changed", extra=_NO_TASK)
            self._has_warned_of_check = True

    async def hand_over(
        self,
        running: Sequence[StoredTask],
        stop: Callable[[], Awaitable[object]],
        is_stopped: Callable[[], bool],
    ) -> None:
        async def pause() -> None:
            await asyncio.sleep(LOCK_POLL_SECONDS)
            if is_stopped():
                raise _CalledOffError

        names = ", ".join(f"{task.id!r} ({task.type})" for task in running)
        condition = f" once these tasks have ended: {names}" if running else ""
        self._log.write(f"the tool has changed; the worker starts again{condition}")
        try:
            with ExitStack() as stack:
                turn = self._state.turn()
                while not turn.try_acquire():
                    await pause()
                stack.callback(turn.release)
                await self._stop_and_rest(stop, pause)
                failure = await self._start_successor(pause)
        except _CalledOffError:
            return
        except OSError as error:
            failure, self._tried_at = f"cannot be started: {error}", self._clock.now()
        if failure is None:
            self._has_ended = True
            return
        self._log.move_to_end()
        logger.warning(
            "the worker goes on with the old code, because its command %s", failure, extra=_NO_TASK
        )
        self._failures_in_a_row += 1
        if self._failures_in_a_row >= MAX_NEEDLESS_RESTARTS:
            # Include the changes during this try, which the failing command itself may have made.
            self._look()
        self._tried_changes = self._files.changes

    async def _stop_and_rest(
        self, stop: Callable[[], Awaitable[object]], pause: Callable[[], Awaitable[None]]
    ) -> None:
        """Return once the running tasks have ended and the files have rested."""
        self._files.watch_installers()
        stopping = asyncio.ensure_future(stop())
        while not stopping.done():
            self.report()
            await pause()
        await stopping
        give_up_at = self._clock.monotonic() + MAX_REST_WAIT_SECONDS
        while True:
            self._look()
            if self._clock.monotonic() >= min(self._files.changed_at + REST_SECONDS, give_up_at):
                return
            self.report()
            await pause()

    async def _start_successor(self, pause: Callable[[], Awaitable[None]]) -> str | None:
        """Return None once a successor has taken over, or else what has become of the command."""
        self._tried_at = self._clock.now()
        restarts = 0 if self._files.has_certain_change else self._command.suspect_restarts + 1
        command = self._command._replace(suspect_restarts=restarts)
        reports, give_up_at = self._state.reports(), self._clock.monotonic() + MAX_START_SECONDS
        with self._log.open() as output:
            process = command.start(self._variables, output)
        while self._clock.monotonic() < give_up_at:
            await pause()
            # Read first, because the process may work and end during the look.
            status = process.returncode
            if self._state.reports() > reports:
                return None
            if status is not None:
                return f"has ended with status {status} before it had begun to work; see {self._log}"
        logger.warning(
            "the new worker has not begun work_until_done within %.0f s; this one leaves the tasks to it",
            MAX_START_SECONDS,
            extra=_NO_TASK,
        )
        # Report for the slow worker, or each waiting caller would start another one.
        self.report()
        return None


class _CalledOffError(Exception):
    """The queue was stopped or the worker was dismissed during a hand-over."""
