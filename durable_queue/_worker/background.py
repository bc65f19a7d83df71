"""A worker that `ensure_worker` has started: it follows the code of its tool, and obeys `stop_worker`.

The worker is *outdated* once its files have changed. It looks at them after the reads of each claim, and before the
write. So it sees every edit that was made before one of those tasks was stored. It then claims nothing more, and
hands over as `restart` describes.

If that restart fails, the worker goes on with the *older* tasks. Those are the tasks from before its last look that
found no change. It looks once a second even without a claim, so that this time is recent. Older tasks that run in the
process pool wait, and the worker stays for them. It tries the restart again whenever its files change. It no longer
reports, and the next `ensure_worker` replaces it.
"""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from functools import cache
from itertools import count
from pathlib import Path

from durable_queue._core.engine.lifecycle.until_done import Duty
from durable_queue._core.errors import QueueStateError
from durable_queue._core.model.states import Consumer
from durable_queue._core.model.tasks import StoredTask, TaskStatus
from durable_queue._core.rules.transitions import was_claimed
from durable_queue._worker.command import WorkerCommand, current_folder
from durable_queue._worker.installation import own_facts
from durable_queue._worker.loaded_files import LoadedFiles
from durable_queue._worker.log import NO_TASK, WorkerLog
from durable_queue._worker.record import Mark, RecordFile, WorkerRecord
from durable_queue._worker.restart import Predecessor, Restart
from durable_queue._worker.state import WorkerState

logger = logging.getLogger("durable_queue")

MAX_NEEDLESS_RESTARTS = 3
"""How many restarts in a row may each cause the next. A tool may write a module anew in each process."""

_STOP_POLL_SECONDS = 0.25

_POLLS_PER_LOOK = 4


@cache
def background_worker(database: Path) -> BackgroundWorker | None:
    """Return the part of this process as the worker of a file; None if it was started by hand."""
    command = WorkerCommand.take_own(database)
    return None if command is None else BackgroundWorker(command)


class BackgroundWorker(Duty, Predecessor):
    """The duty of this process, which lasts over all its calls of `work_until_done`."""

    def __init__(self, command: WorkerCommand) -> None:
        self.command, self._database = command, Path(command.database)
        self._state, self._log = WorkerState(self._database), WorkerLog(self._database)
        self._record_file, self._id = RecordFile(self._database), os.urandom(8).hex()
        self._facts = own_facts(command)
        # A copy, because tasks may set variables.
        self.variables = dict(os.environ)
        self.files = LoadedFiles(
            {str(command.program), self._facts.program},
            command.launched_at,
            has_suspects=command.suspect_restarts < MAX_NEEDLESS_RESTARTS,
        )
        # The `LoadedFiles.changes` with which the command is known not to start.
        self._tried_changes = 0
        # How many files the record has.
        self._published = 0
        self._spawned: set[str] = set()
        self._has_ended = self._has_left = self._has_failed = self._has_warned_of_check = False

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

    # Callers and other workers

    def report(self) -> None:
        """Promise that a worker will look at the tasks, unless this one is dismissed or cannot restart."""
        if not self._has_failed:
            self._state.report(self.command.last_stop)

    def note_lock(self) -> None:
        self._publish()

    def _publish(self) -> None:
        stamps, marks = self.files.first_stamps, [Mark.FAILED] if self._has_failed else []
        self._record_file.write(
            WorkerRecord(self._id, os.getpid(), self._facts, stamps, self.files.essentials, marks)
        )
        self._published = len(stamps)

    @property
    def has_ended(self) -> bool:
        self._has_ended = self._has_ended or self._state.stop_after(self.command.last_stop) is not None
        return self._has_ended

    def as_seen(self, holder: Consumer | None) -> Consumer | None:
        holder, _ = self._state.reread_holder(holder)
        return holder

    async def watch(
        self, stop: Callable[[timedelta | None], Awaitable[object]], veto: Callable[[], None]
    ) -> None:
        last_stop, stops = self.command.last_stop, []
        for polls in count(1):
            await asyncio.sleep(_STOP_POLL_SECONDS)
            # The loop goes on during the stop, because a second request may have a shorter grace.
            if request := self._state.stop_after(last_stop):
                last_stop, self._has_ended = request.id, True
                stops.append(asyncio.ensure_future(stop(request.grace)))
            if polls % _POLLS_PER_LOOK == 0:
                self.look()
            # Otherwise the restart waits for the next claim. The files may be back by then, or be edited again.
            if self.files.changes != self._tried_changes and (self._has_failed or self._is_asked()):
                veto()

    def _is_asked(self) -> bool:
        return (record := self._own_record()) is not None and Mark.ASKED in record.marks

    def _own_record(self) -> WorkerRecord | None:
        """Return the record, unless it is that of another worker. This one may not have had the lock yet."""
        record = self._record_file.read()
        return record if record is not None and record.id == self._id else None

    # The files

    @property
    def wants_restart(self) -> bool:
        return self.files.changes != self._tried_changes and not self.has_ended

    @property
    def has_failed_restart(self) -> bool:
        return self._has_failed

    def must_leave(self) -> bool:
        with self._checking():
            if not current_folder():
                # Not the database's folder, where a relative path could begin to mean one of the user's files.
                os.chdir(self._database.anchor)
        self.look()
        return self.has_ended or self.files.changes != self._tried_changes

    @contextmanager
    def _checking(self) -> Iterator[None]:
        try:
            yield
        except Exception:
            # The queue would take the error for a fault of the storage, and would run nothing.
            if not self._has_warned_of_check:
                logger.exception("the worker cannot check whether the tool has changed", extra=NO_TASK)
            self._has_warned_of_check = True

    def look(self) -> None:
        with self._checking():
            self.files.look()
        if self.files.changes > 0:
            # A new record would erase the marks.
            return
        self._spawned.clear()
        if self._published != len(self.files.first_stamps) and self._own_record() is not None:
            self._publish()

    def note_spawned(self, task_ids: Collection[str]) -> None:
        self._spawned.update(task_ids)

    def is_newer(self, task: StoredTask) -> bool:
        is_before_attempt = task.attempts == 0 and task.status is not TaskStatus.RETRY_SCHEDULED
        if is_before_attempt and (task.is_replacing or task.attempts_reset):
            # A caller may have replaced or retried an older record. No field dates that, so any later change counts.
            return task.updated_at.timestamp() >= self.files.unchanged_at
        is_from_queue = task.parent_id is not None or task.schedule is not None or task.id in self._spawned
        return (
            not (is_from_queue or was_claimed(task))
            and task.created_at.timestamp() >= self.files.unchanged_at
        )

    # The restart

    async def hand_over(
        self,
        running: Sequence[StoredTask],
        stop: Callable[[], Awaitable[object]],
        is_stopped: Callable[[], bool],
    ) -> None:
        names = ", ".join(f"{task.id!r} ({task.type})" for task in running)
        condition = f" once these tasks have ended: {names}" if running else ""
        self._log.write(f"the tool has changed; the worker starts again{condition}")
        if await Restart(self, is_stopped).run(stop):
            self._tried_changes = self.files.changes
        elif not is_stopped():
            self._has_ended = True

    def note_failed_restart(self) -> None:
        if not self._has_failed:
            self._record_file.add_mark(self._id, Mark.FAILED)
        self._has_failed = True
