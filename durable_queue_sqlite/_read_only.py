"""`ReadOnlySqliteStorage`: a look at any queue file that leaves it as it is."""

import os
import sqlite3
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, closing
from datetime import datetime
from pathlib import Path
from typing import NoReturn

import attrs

from durable_queue.errors import StorageError
from durable_queue.storage import Survey
from durable_queue_sqlite._file import opening
from durable_queue_sqlite._file.integrity import find_damage
from durable_queue_sqlite._session import Session, set_busy_timeout
from durable_queue_sqlite._sql import statements as sql
from durable_queue_sqlite._sql.schema import MIGRATIONS, check_identity, is_shared, migrate, with_prefix
from durable_queue_sqlite._storage import SqliteQueueStorage


class ReadOnlySqliteStorage(SqliteQueueStorage):
    """Reads the file of any queue, even while it is in use. It never creates or migrates a file, or runs its tasks.

    A write raises a `StorageError` of the kind ``"denied"``. There is one exception: a question to a live consumer, as
    from `DurableQueue.explain`, is a row in the file until it is answered.

    A file of an older format is read from a temporary copy. A file without write permission can be read only while no
    program has it open. See `is_live`.

    Args:
        path: the file, which may be shared with an application.
    """

    _session: _ReadOnlySession

    def __init__(self, path: str | os.PathLike[str], **_: object) -> None:
        super().__init__(path, shared=None)

    def _make_session(self) -> Session:
        self._session = _ReadOnlySession(self.path, "NORMAL", None)
        return self._session

    @property
    def is_live(self) -> bool:
        """Whether reads show later changes; otherwise close and open the storage to see them."""
        self._open_connection()
        return self._session.is_live

    @property
    def is_outdated(self) -> bool:
        """Whether the file has an older format, which a `SqliteQueueStorage` would migrate."""
        self._open_connection()
        return self._session.is_outdated

    @property
    def is_asking_safe(self) -> bool:
        """Whether a query to the consumer, which is a write, is out of reach of SQLite's WAL-reset bug."""
        return opening.warning() is None or opening.identity(f"{self.path}-wal") is None

    @asynccontextmanager
    async def snapshot(self) -> AsyncIterator[None]:
        """Make all reads of a block see one state. The log grows meanwhile; without a log, writers wait."""
        stack = ExitStack()
        try:
            await self._run(
                "snapshot", lambda session: (stack.enter_context(session.snapshot()), session.last_row())
            )
            yield
        finally:
            await self._run("snapshot", lambda _: stack.close())

    async def is_intact(self) -> bool:
        """Return whether `find_damage` finds nothing."""
        return await self.find_damage() is None

    async def find_damage(self) -> str | None:
        """Check the queue's schema, pages, indexes and totals; return the first damage in words, or None."""
        return await self._run("find_damage", lambda session: find_damage(session.database, self.path))

    async def survey(self, now: datetime) -> Survey:
        """Count the unfinished records; the warning is about the SQLite of this process, whoever writes."""
        return attrs.evolve(await super().survey(now), warning=opening.warning())

    async def acquire_consumer(self) -> None:
        """Raise StorageError."""
        _refuse(self.path)

    async def borrow_consumer(self) -> None:
        """Raise StorageError."""
        _refuse(self.path)

    async def compact(self) -> int:
        """Raise StorageError."""
        _refuse(self.path)


def reader_of(storage: SqliteQueueStorage) -> ReadOnlySqliteStorage | None:
    """Return a storage that reads the file of another one; None if that has no queue yet.

    Raises:
        StorageError: the other storage could not be opened.
    """
    has_queue = opening.has_queue(storage.path, storage._shared)  # noqa: SLF001 - of the base class
    return ReadOnlySqliteStorage(storage.path) if has_queue else None


class _ReadOnlySession(Session):
    is_live = is_outdated = False

    def _connect(self) -> sqlite3.Connection:
        path = self.path
        if not Path(path).is_file():
            raise StorageError(f"{path}: there is no such file", kind="missing")
        if not os.access(path, os.R_OK):
            raise StorageError(f"{path}: the file cannot be read; run this as its owner", kind="denied")
        self.is_live = opening.is_writable(path)
        if not self.is_live and (
            opening.is_in_use(path) or ((holder := self.consumer_lock.holder()) and holder.is_confirmed)
        ):
            raise StorageError(
                f"{path}: a program has the file open, or was killed with it open; to read it then, SQLite needs write "
                "permission for the file and its folder; run this as its owner",
                kind="denied",
            )
        self._identity = opening.identity(path)
        database = self._database = opening.connect(path, opening.reading_mode(path))
        try:
            version = check_identity(database, path, len(MIGRATIONS), shared=None)
        except StorageError as error:
            if type(error) is not StorageError:
                raise
            version = 0
        if version == 0:
            raise StorageError(f"{path}: this is not the file of a queue")
        if version < len(MIGRATIONS):
            with closing(database) as source:
                # SQLite keeps a database without a name in a private file, which is gone however the process ends.
                database = self._database = opening.connect_target("")
                source.backup(database)
            self.is_live, self.is_outdated = False, True
        if is_shared(database):
            database = self._database = with_prefix(database)
        if version < len(MIGRATIONS):
            migrate(database, path)
        database.execute(sql.QUERY_ONLY)
        return database

    def _disconnect(self) -> None:
        database, self._database = self._database, None
        if database is not None:
            database.close()

    def refresh_markers(self) -> None:
        try:
            super().refresh_markers()
        except sqlite3.OperationalError as error:
            # A file that has lost a table still opens, so that it can be checked and exported.
            if error.sqlite_errorcode != sqlite3.SQLITE_ERROR:
                raise

    def ensure_log(self) -> bool:
        return False

    def write[Result](self, work: Callable[[], Result], *, as_consumer: bool = False) -> Result:  # noqa: ARG002
        _refuse(self.path)

    def write_requests(self, work: Callable[[sqlite3.Connection], None], timeout: float | None) -> None:
        # Inside a snapshot the answer would never be seen.
        if not self.is_live or self.database.in_transaction:
            _refuse(self.path)
        with closing(opening.connect(self.path, "rw")) as database:
            set_busy_timeout(database, timeout or opening.BUSY_SECONDS)
            # Checkpoints by two connections make SQLite's WAL-reset bug more likely.
            database.execute(sql.NO_CHECKPOINTS).fetchall()
            work(with_prefix(database) if is_shared(database) else database)
        self.on_commit(False)


def _refuse(path: str) -> NoReturn:
    raise StorageError(
        f"{path}: the storage is read-only; change tasks through a SqliteQueueStorage", kind="denied"
    )
