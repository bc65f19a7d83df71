"""What the background workers of one SQLite file and their callers share, apart from the tasks.

**The turn** is the lock ``FILE.worker.lock``. Whoever starts a worker holds it until that worker has begun, so that
one process is started at a time.

**A report** is a worker's promise that a worker will look at the tasks. The consumer lock cannot show that: a worker
with little to do can come and go between two looks, and another may be waiting for a stopping predecessor. A worker
reports by increasing the number in the first eight bytes of ``FILE.worker``. A caller has stored its tasks before it
reads that number. If the number then grows, a worker will find those tasks.

**A stop request** follows in the same file, with a random id. Each worker knows the id from before its launch, and is
*dismissed* once the file has another. So a request ends all workers that were launched before it, and no later one.
It also counts as a report, because the callers that are waiting came before the stop, and need no worker now.

**The facts** of a worker are in its note in the consumer lock. Any other consumer has none.
`record` has what a worker publishes about its files.
"""

import math
import os
import struct
from collections.abc import Mapping
from contextlib import AbstractContextManager, suppress
from datetime import timedelta
from pathlib import Path
from typing import NamedTuple, Self

import attrs

from durable_queue._core.model.states import Consumer
from durable_queue._worker.log import open_beside
from durable_queue_sqlite._file.consumer_lock import FileConsumerLock, noting_worker
from durable_queue_sqlite._file.lock_file import LockFile

_REPORT_BYTES = 8
_STOP_REQUEST = struct.Struct("!d8s")


class StopRequest(NamedTuple):
    """A call of `stop_worker`, or of an `ensure_worker` that replaces the worker."""

    id: str
    grace: timedelta | None


class WorkerFacts(NamedTuple):
    """What a worker tells other processes about itself.

    Attributes:
        program: the file that its command runs, behind a wrapper such as ``nice``.
        script: the `WorkerCommand.script` of that command.
        last_stop: the id of the last stop request before its launch.
        package: the file of the package that ``-m`` runs; empty if that is unknown.
    """

    program: str
    script: str
    last_stop: str
    package: str

    @classmethod
    def from_json(cls, noted: Mapping[str, str]) -> Self:
        """Read the facts of any release, which may have more or fewer of them."""
        return cls(*(noted.get(name, "") for name in cls._fields))


class WorkerState:
    """Reads and writes the shared state of one database."""

    def __init__(self, database: Path) -> None:
        self._database = database
        self._path = Path(f"{database}.worker")

    def turn(self) -> LockFile:
        """Return the lock for starting a worker, not yet acquired."""
        return LockFile(f"{self._path}.lock", str(self._database))

    def is_turn_taken(self) -> bool:
        """Whether a caller is starting a worker, or a worker is restarting."""
        turn = self.turn()
        if is_free := turn.try_acquire():
            turn.release()
        return not is_free

    def reports(self) -> int:
        """Return the number of reports so far."""
        return _reports_in(self._read())

    def report(self, last_stop: str | None = None) -> None:
        """Promise that a worker will look at the tasks, unless the worker with this `last_stop` is dismissed."""
        # The file is missing if the program never calls `ensure_worker`.
        if not self._path.exists():
            return
        with suppress(OSError):
            # One read, so that a stop request that comes after it takes the same number, and this report adds nothing.
            data = self._read()
            if last_stop is None or _stop_in(data, last_stop) is None:
                self._write((_reports_in(data) + 1).to_bytes(_REPORT_BYTES))

    def request_stop(self, grace: timedelta | None) -> None:
        """Dismiss all workers that have been launched so far."""
        request = _STOP_REQUEST.pack(math.inf if grace is None else grace.total_seconds(), os.urandom(8))
        self._write((self.reports() + 1).to_bytes(_REPORT_BYTES) + request)

    def last_stop(self) -> str:
        """Return the id of the last stop request, or an empty text."""
        return request.id if (request := self.stop_after("")) else ""

    def stop_after(self, last_stop: str) -> StopRequest | None:
        """Return the last stop request, unless it has this id."""
        with suppress(OSError):
            return _stop_in(self._path.read_bytes(), last_stop)
        return None

    def publishing(self, facts: WorkerFacts) -> AbstractContextManager[None]:
        """Return a context in which this process shows these facts whenever it holds the consumer lock."""
        return noting_worker(str(self._database), facts._asdict())

    def reread_holder(self, holder: Consumer | None) -> tuple[Consumer | None, WorkerFacts | None]:
        """Return the holder of the consumer lock as its note shows it now, and its facts if it is a worker.

        A dismissed worker is shown as stopping, although it may not have noticed the request yet. A holder that has
        just gone is shown without `since`.
        """
        if holder is None or holder.since is None:
            return holder, None
        # Both must come from one read. A worker that goes between two reads would look like a running consumer
        # of another kind, and the tasks would be left to it.
        holder, noted = FileConsumerLock(str(self._database)).read_holder_and_facts()
        if noted is None:
            return holder, None
        facts = WorkerFacts.from_json(noted)
        if self.is_dismissed(facts):
            holder = attrs.evolve(holder, is_stopping=True)
        return holder, facts

    def is_dismissed(self, facts: WorkerFacts | None) -> bool:
        """Whether these are the facts of a worker that has to stop."""
        return facts is not None and self.stop_after(facts.last_stop) is not None

    def _read(self) -> bytes:
        with open_beside(self._database, ".worker", "rb") as file:
            return file.read()

    def _write(self, data: bytes) -> None:
        with open_beside(self._database, ".worker", "r+b") as file:
            file.write(data)


def _reports_in(data: bytes) -> int:
    return int.from_bytes(data[:_REPORT_BYTES])


def _stop_in(data: bytes, last_stop: str) -> StopRequest | None:
    if len(data) < _REPORT_BYTES + _STOP_REQUEST.size:
        return None
    seconds, id_ = _STOP_REQUEST.unpack_from(data, _REPORT_BYTES)
    grace = timedelta(seconds=seconds) if seconds < timedelta.max.total_seconds() else None
    return None if id_.hex() == last_stop else StopRequest(id_.hex(), grace)
