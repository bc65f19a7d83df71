"""The file of a queue as a process has left it, seen through eyes that do not change it."""

import asyncio
import json
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import attrs

from durable_queue import CorruptRecordError, DurableQueue, QueueClock, StoredTask, TaskNotFoundError
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._sql import queries, row_format
from durable_queue_sqlite._sql.schema import MIGRATIONS


@attrs.frozen
class Look:
    """What was found.

    Attributes:
        stored: the records by id.
        faults: what is wrong with the file, whatever the records say.
        open_requests: how many requests have no answer.
    """

    stored: dict[str, StoredTask]
    faults: list[str]
    open_requests: int = 0


def look(file: Path, copy: Path, *, replays: bool = True, clock: QueueClock | None = None) -> Look:
    """Read a copy of the file: opening the file itself would bring it in order for the next process.

    Args:
        file: the database.
        copy: a folder for the copy, which is made.
        replays: whether to see what the side file of the relay adds, as the next process will.
        clock: that of the next process, if it is fake.
    """
    copy.mkdir()
    for suffix in ("", "-wal", "-relay"):
        if (part := file.with_name(file.name + suffix)).exists():
            shutil.copy(part, copy)
    if replays and (copy / f"{file.name}-relay").exists():
        asyncio.run(_replay(copy / file.name, clock))
    with closing(sqlite3.connect(copy / file.name)) as database:
        if database.execute("PRAGMA user_version").fetchone()[0] < len(MIGRATIONS):
            return Look({}, [])
        stored: dict[str, StoredTask] = {}
        unreadable: list[str] = []
        for row in database.execute(queries.GET_ALL):
            try:
                stored[row[1]] = row_format.read(row)
            except CorruptRecordError as error:
                unreadable.append(str(error))
        (requests,) = database.execute("SELECT count(*) FROM consumer_requests WHERE state < 2").fetchone()
        return Look(stored, [*unreadable, *_faults(database, stored)], requests)


async def _replay(file: Path, clock: QueueClock | None) -> None:
    """Borrow the consumer lock for a call that changes nothing. Unlike a start, that recovers no task."""
    async with SqliteQueueStorage(file, synchronous="NORMAL") as storage:
        queue = DurableQueue(storage, clock=clock)
        with suppress(TaskNotFoundError):
            await queue.cancel("nobody")
        await queue.close()


def _faults(database: sqlite3.Connection, stored: dict[str, StoredTask]) -> Iterator[str]:
    for check in ("integrity_check", "foreign_key_check"):
        answer = database.execute(f"PRAGMA {check}").fetchall()
        if answer not in ([], [("ok",)]):
            yield f"{check}: {answer}"
    row_of = dict(database.execute('SELECT id, "row" FROM tasks'))
    edges = {
        (dependency, row): bool(open_)
        for dependency, row, open_ in database.execute("SELECT dependency_id, task, open FROM edges")
    }
    expected = {
        (dependency, row_of[task.id]): dependency in stored and not stored[dependency].status.is_terminal
        for task in stored.values()
        for dependency in task.depends_on
    }
    if edges != expected:
        yield f"edges that are wrong, missing or too many: {sorted(edges.items() ^ expected.items())}"
    for table in ("payloads", "results"):
        rows = {row for (row,) in database.execute(f'SELECT "row" FROM {table}')}
        if not rows <= set(row_of.values()):
            yield f"{table} hold something of tasks that are gone"
    stages = dict(database.execute("SELECT id, stage FROM tasks"))
    for task in stored.values():
        claimable = task.status.value in {"pending", "retryScheduled"} and not task.held
        allowed = ({1} if task.next_attempt_at is None else {1, 2}) if claimable else {None}
        if stages[task.id] not in allowed:
            yield f"{told(task)} has the stage {json.dumps(stages[task.id])}"


def name_of(task: StoredTask) -> str:
    """Return the name in the arguments of a task, or else the name of the task."""
    return str(task.payload.get("name", task.name))


def told(task: StoredTask) -> str:
    """Name a task in a finding."""
    return f"{name_of(task)!r} ({task.status.value}, attempts {task.attempts}, {task.id})"
