"""The hand-over of an outdated background worker to its successor (S13.21).

1. The worker takes the turn of `state`, and keeps it to the end. No caller starts a second successor, and
   `stop_worker` can see that a worker is there.
2. It waits for its running tasks, and then until its files have rested. It keeps reporting, because it answers for
   the tasks that are added meanwhile.
3. It starts its own command, and waits for that process to report.

If the command ends without a report, the restart has *failed*. A worker whose files are all there then goes back to
its older tasks. Any other worker would fail those tasks, so it only tries its command again for some minutes.
"""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack
from itertools import count
from pathlib import Path

from durable_queue._core.clock import SystemQueueClock
from durable_queue._core.engine.client.holders import LOCK_POLL_SECONDS
from durable_queue._worker.command import WorkerCommand
from durable_queue._worker.loaded_files import LoadedFiles
from durable_queue._worker.log import NO_TASK, WorkerLog
from durable_queue._worker.state import WorkerState

logger = logging.getLogger("durable_queue")

REST_SECONDS = 1.0
"""For how long the files must stay the same before a restart. An upgrade writes many, one after the other."""

MAX_REST_WAIT_SECONDS = 60.0
"""For how long a stopped worker waits for that rest. Another program may rewrite a file all the time."""

MAX_START_SECONDS = 30.0
"""For how long a worker waits for a successor that lives. That one may be waiting for a lock that this process has."""

MAX_MISSING_SECONDS = 300.0
"""For how long a worker with missing files tries its command. A new environment may take that long to install."""

MAX_RETRY_SECONDS = 30.0
"""The longest pause between those tries. The cure may be in a file that the old code has never loaded."""

MAX_TRIES_IN_A_ROW = 3
"""How often a failing command is started at once. It may itself be what changes the files during each try."""


class Predecessor(ABC):
    """The worker that hands over.

    Attributes:
        command: what has started it.
        variables: the environment variables that it has begun with.
        files: what it was loaded from.
    """

    command: WorkerCommand
    variables: Mapping[str, str]
    files: LoadedFiles

    @abstractmethod
    def look(self) -> None:
        """Bring `files` up to date."""

    @abstractmethod
    def report(self) -> None:
        """Promise that a worker will look at the tasks, if this one still can."""

    @abstractmethod
    def note_failed_restart(self) -> None:
        """Take note that the command has not taken over."""


class Restart:
    """One hand-over.

    Args:
        worker: the outdated worker.
        is_stopped: returns whether somebody has stopped its queue or dismissed it.
    """

    def __init__(self, worker: Predecessor, is_stopped: Callable[[], bool]) -> None:
        self._worker, self._files, self._is_stopped = worker, worker.files, is_stopped
        self._database = Path(worker.command.database)
        self._state, self._log = WorkerState(self._database), WorkerLog(self._database)
        self._clock = SystemQueueClock()

    async def run(self, stop: Callable[[], Awaitable[object]]) -> bool:
        """Stop the queue and start the command. Return whether this worker has to go on with its older tasks."""
        try:
            with ExitStack() as stack:
                turn = self._state.turn()
                while not turn.try_acquire():
                    await self._pause()
                stack.callback(turn.release)
                self._files.watch_installers()
                stopping = asyncio.ensure_future(stop())
                while not stopping.done():
                    self._worker.report()
                    await self._pause()
                await stopping
                return await self._try_command()
        except _CalledOffError:
            return False
        except OSError as error:
            logger.warning("the worker cannot start again: %s; the tasks stay stored", error, extra=NO_TASK)
            return False

    async def _pause(self) -> None:
        await asyncio.sleep(LOCK_POLL_SECONDS)
        if self._is_stopped() or not self._database.exists():
            raise _CalledOffError

    async def _try_command(self) -> bool:
        """Try the command once, or for as long as files are missing. Return what `run` does."""
        give_up_at, seconds = self._clock.monotonic() + MAX_MISSING_SECONDS, REST_SECONDS
        while (failure := await self._try_latest_files()) is not None:
            self._worker.note_failed_restart()
            if not self._files.are_missing:
                self._warn(
                    failure,
                    "it runs only the older tasks; new ones, and those with run_in='process', wait for a new worker",
                )
                return True
            if self._clock.monotonic() >= give_up_at:
                self._warn(failure, "its files are missing, so it ends; the tasks stay stored")
                return False
            seconds = min(2 * seconds, MAX_RETRY_SECONDS)
            self._warn(
                failure, f"its files are missing, so it runs no task, and tries again in {seconds:g} s"
            )
            await self._wait_for_change(seconds)
        return False

    def _warn(self, failure: str, consequence: str) -> None:
        logger.warning("the worker's command %s; %s", failure, consequence, extra=NO_TASK)

    async def _wait_for_change(self, seconds: float) -> None:
        changes, end = self._files.changes, self._clock.monotonic() + seconds
        while self._files.changes == changes and self._clock.monotonic() < end:
            await self._pause()
            self._worker.look()

    async def _try_latest_files(self) -> str | None:
        """Do what `_start_successor` does, and repeat it if the files have changed during a try that has failed."""
        for tries in count(1):
            await self._wait_for_rest()
            changes = self._files.changes
            if (failure := await self._start_successor()) is None:
                break
            self._log.move_to_end()
            self._worker.look()
            if self._files.changes == changes or tries == MAX_TRIES_IN_A_ROW:
                return failure
        return None

    async def _wait_for_rest(self) -> None:
        give_up_at = self._clock.monotonic() + MAX_REST_WAIT_SECONDS
        while True:
            self._worker.look()
            if self._clock.monotonic() >= min(self._files.changed_at + REST_SECONDS, give_up_at):
                return
            self._worker.report()
            await self._pause()

    async def _start_successor(self) -> str | None:
        """Return None once a successor has taken over, or else what has become of the command."""
        command = self._worker.command
        restarts = 0 if self._files.has_certain_change else command.suspect_restarts + 1
        reports, give_up_at = self._state.reports(), self._clock.monotonic() + MAX_START_SECONDS
        try:
            with self._log.open() as output:
                process = command._replace(suspect_restarts=restarts).start(self._worker.variables, output)
        except OSError as error:
            return f"cannot be started: {error}"
        while self._clock.monotonic() < give_up_at:
            await self._pause()
            # Read first, because the process may work and end during the look.
            status = process.returncode
            if self._state.reports() > reports:
                return None
            if status is not None:
                return f"has ended with status {status} before it had begun to work (see {self._log})"
        logger.warning(
            "the new worker has not begun work_until_done within %.0f s; this one leaves the tasks to it",
            MAX_START_SECONDS,
            extra=NO_TASK,
        )
        # Report for the slow worker, or each waiting caller would start another one.
        self._worker.report()
        return None


class _CalledOffError(Exception):
    """The queue was stopped, the worker was dismissed or the database was deleted during a hand-over."""
