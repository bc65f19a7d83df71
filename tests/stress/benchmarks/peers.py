"""The others: huey, persist-queue, litequeue, and plain `sqlite3` that inserts the same rows as this queue.

Each in its fastest form of the durability that is asked for: a write-ahead log and ``synchronous`` as given, set on the
peer's own connections and read back from them.
"""

from __future__ import annotations

import signal
import sqlite3
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final, Self

from huey import SqliteHuey
from litequeue import LiteQueue
from persistqueue import SQLiteAckQueue

from tests.stress.benchmarks.measuring import seconds

LEVELS: Final = {"NORMAL": 1, "FULL": 2}
"""What ``PRAGMA synchronous`` answers for the names that it takes."""

Tables = Mapping[str, list[tuple[Any, ...]]]
"""The rows of a file by table, the key of a row first."""


class Huey:
    """huey without a result store, which would cost it a commit more a task."""

    def __init__(self, folder: Path) -> None:
        self._huey = SqliteHuey(
            "benchmark", filename=str(folder / "huey.db"), journal_mode="wal", fsync=True, results=False
        )
        self._left = 0
        self._counting = threading.Lock()
        self._ended = threading.Event()
        self.put = self._huey.task(name="job")(self._job)
        self.connections = [self._huey.storage.conn]

    def run(self, count: int, workers: int) -> float:
        """Run so many stored tasks in huey's own consumer.

        Returns:
            The seconds from its start to the end of the last task.
        """
        self._left = count
        handlers = {number: signal.getsignal(number) for number in _CAUGHT_BY_HUEY}
        consumer = self._huey.create_consumer(workers=workers, worker_type="thread", periodic=False)

        def work() -> None:
            consumer.start()
            self._ended.wait()

        time = seconds(work)
        consumer.stop()
        for number, handler in handlers.items():
            signal.signal(number, handler)
        for _, thread in consumer.worker_threads:
            thread.join()
        consumer.scheduler.join()
        return time

    def close(self) -> None:
        self._huey.storage.close()

    def _job(self, text: str) -> None:
        with self._counting:
            self._left -= 1
            if not self._left:
                self._ended.set()


_CAUGHT_BY_HUEY: Final = [
    getattr(signal, name) for name in ("SIGINT", "SIGTERM", "SIGHUP") if hasattr(signal, name)
]


class PersistQueue:
    """persist-queue's queue with acknowledgements."""

    def __init__(self, folder: Path) -> None:
        self._queue = SQLiteAckQueue(str(folder / "persist-queue"), auto_commit=True)
        self._last: int | None = None
        self.put = self._queue.put
        self.connections = [self._queue._getter, self._queue._putter]

    def take(self) -> None:
        """Get a task and acknowledge it."""
        if self._last is None:
            item = self._queue.get(block=False, raw=True)
        else:
            # From where it was: without, it reads past all that is acknowledged.
            item = self._queue.get(block=False, raw=True, id=self._last, next_in_order=True)
        self._last = item["pqid"]
        self._queue.ack(id=self._last)

    def close(self) -> None:
        self._queue.close()


class Litequeue:
    """litequeue, whose own setting is NORMAL."""

    def __init__(self, folder: Path) -> None:
        self._queue = LiteQueue(folder / "litequeue.db")
        self.put = self._queue.put
        self.connections = [self._queue.conn]

    def take(self) -> None:
        """Pop a task and mark it done."""
        message = self._queue.pop()
        self._queue.done(message.message_id, claim_id=message.claim_id)

    def close(self) -> None:
        self._queue.close()


@contextmanager
def opened(kind: type[Any], folder: Path, synchronous: str) -> Iterator[Any]:
    """Open a peer in a folder, with every connection of it set to this durability and asked whether it is."""
    peer = kind(folder)
    try:
        for connection in peer.connections:
            connection.execute(f"PRAGMA synchronous = {synchronous}")
            told = settings(connection)
            if told != f"wal, {LEVELS[synchronous]}":
                raise RuntimeError(f"{kind.__name__} is not at {synchronous} with a write-ahead log: {told}")
        yield peer
    finally:
        peer.close()


def settings(connection: sqlite3.Connection) -> str:
    """Return what a connection says of its journal and its ``synchronous``."""
    return ", ".join(
        str(connection.execute(f"PRAGMA {name}").fetchall()[0][0]) for name in ("journal_mode", "synchronous")
    )


def rows_of(file: Path) -> Tables:
    """Return all rows of a database but SQLite's own."""
    with closing(sqlite3.connect(file)) as database:
        names = database.execute(
            "SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY rowid"
        ).fetchall()
        return {
            name: database.execute(f'SELECT * FROM "{name}" ORDER BY 1').fetchall()
            for (name,) in names
            if not name.startswith("sqlite_")
        }


class PlainSqlite:
    """One thread that inserts the rows of this queue by ``executemany``, and nothing else: what SQLite can do.

    Args:
        file: a file of this queue's.
        synchronous: the durability.
    """

    def __init__(self, file: Path, synchronous: str) -> None:
        self._database = sqlite3.connect(file, isolation_level=None)
        self._database.execute(f"PRAGMA synchronous = {synchronous}")
        if settings(self._database) != f"wal, {LEVELS[synchronous]}":
            raise RuntimeError(f"{file.name} is not at {synchronous} with a write-ahead log")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._database.close()

    def insert(self, rows: Tables, batch: int) -> None:
        """Insert the rows of many tasks, so many tasks a transaction."""
        filled = {table: (_insert(table, len(stored[0])), stored) for table, stored in rows.items() if stored}
        count = max(len(stored) for _, stored in filled.values())
        for first in range(0, count, batch):
            self._commit((statement, stored[first : first + batch]) for statement, stored in filled.values())

    def _commit(self, writes: Iterable[tuple[str, Sequence[tuple[Any, ...]]]]) -> None:
        self._database.execute("BEGIN IMMEDIATE")
        for statement, rows in writes:
            self._database.executemany(statement, rows)
        self._database.execute("COMMIT")


def _insert(table: str, width: int) -> str:
    return f'INSERT INTO "{table}" VALUES ({", ".join(f"?{place}" for place in range(1, width + 1))})'
