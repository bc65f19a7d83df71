"""Faults of a real file or disk that come while a storage is open, and go again."""

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing
from pathlib import Path

import attrs

from durable_queue_sqlite import SqliteQueueStorage
from tests.sqlite.support import on_connection


@attrs.frozen
class Fault:
    """A fault.

    Attributes:
        lasts: is entered when it comes and left when it goes, with the storage and its file.
        says: what the error of a public call tells of it.
        kind: the same for programs.
        hits_reads: whether reads fail too.
        hits_all_writes: whether no write comes through.
    """

    lasts: Callable[[SqliteQueueStorage, Path], AbstractAsyncContextManager[None]]
    says: str
    kind: str
    hits_reads: bool = False
    hits_all_writes: bool = True


async def pragma(storage, text):
    """Run a pragma on the storage's own connection, and return its first answer, if it has one."""
    rows = await on_connection(storage, lambda database: database.execute(f"PRAGMA {text}").fetchall())
    return int(rows[0][0]) if rows else 0


@asynccontextmanager
async def _locked(storage, file):
    """Another program writes for longer than the storage waits."""
    await pragma(storage, "busy_timeout = 1")
    with closing(sqlite3.connect(file, isolation_level=None)) as other:
        other.execute("BEGIN IMMEDIATE")
        yield


@asynccontextmanager
async def _full(storage, file):
    """The database may take no more pages; what fits into those that it has is still stored."""
    await pragma(storage, f"max_page_count = {await pragma(storage, 'page_count')}")
    yield
    await pragma(storage, "max_page_count = 1000000")


@asynccontextmanager
async def _read_only(storage, file):
    """The connection may not write any more."""
    await pragma(storage, "query_only = ON")
    yield
    await pragma(storage, "query_only = OFF")


@asynccontextmanager
async def _moved(storage, file):
    """The file is moved away, and back."""
    elsewhere = file.with_name("elsewhere.db")
    await asyncio.to_thread(file.rename, elsewhere)
    yield
    await asyncio.to_thread(elsewhere.rename, file)


@asynccontextmanager
async def _damaged(storage, file):
    """The first page of the tasks cannot be read, until the disk gives it back."""
    # Closing a descriptor of its own drops the locks of the storage, which no test here needs.
    await pragma(storage, "wal_checkpoint(TRUNCATE)")
    root = await on_connection(
        storage,
        lambda database: database.execute(
            "SELECT rootpage FROM sqlite_schema WHERE name = 'tasks'"
        ).fetchone()[0],
    )
    size = await pragma(storage, "page_size")
    place = (root - 1) * size
    with file.open("rb+", buffering=0) as raw:
        raw.seek(place)
        page = raw.read(size)
        raw.seek(place)
        raw.write(b"\xff" * size)
        await pragma(storage, "shrink_memory")
        yield
        raw.seek(place)
        raw.write(page)
        await pragma(storage, "shrink_memory")


@asynccontextmanager
async def _failing(storage, file):
    """The system refuses every write that would make the log longer; only for a process of its own."""
    import resource  # noqa: PLC0415 - Windows has none

    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (file.with_name(f"{file.name}-wal").stat().st_size, hard))
    yield
    resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


@asynccontextmanager
async def _crowded(storage, file):
    """Another file takes all that is left of the disk; only for a small disk of its own."""
    crowd = file.with_name("crowd")
    with crowd.open("wb", buffering=0) as other:
        try:
            while True:
                other.write(bytes(4096))
        except OSError:
            pass
    yield
    crowd.unlink()


LOCKED = Fault(_locked, "database is locked", "locked")
FULL = Fault(_full, "database or disk is full", "full", hits_all_writes=False)
READ_ONLY = Fault(_read_only, "attempt to write a readonly database", "denied")
MOVED = Fault(_moved, "the file was moved, replaced or deleted", "missing")
DAMAGED = Fault(_damaged, "database disk image is malformed", "damaged", hits_reads=True)
FAILING = Fault(_failing, "disk I/O error", "other")
CROWDED = Fault(_crowded, "database or disk is full", "full")
