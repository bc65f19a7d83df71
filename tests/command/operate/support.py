"""Queue files to run the commands on."""

import asyncio
import itertools
import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import attrs

from durable_queue import Save, StoredTask, TaskFailure, TaskStatus
from durable_queue_sqlite import ReadOnlySqliteStorage, SqliteQueueStorage

ROOT = Path(__file__).parents[3]
PAST = datetime(2020, 1, 2, 3, 4, 5, tzinfo=UTC)
FUTURE = datetime(2200, 1, 1, tzinfo=UTC)
THEN = f"{PAST.astimezone():%Y-%m-%d %H:%M:%S}"
DEADLINE = timedelta(seconds=60)

_sequence = itertools.count(1)


@attrs.frozen
class Mail:
    task_type = "mail"
    to: str = "secret"


def task(key, status="pending", *, needs=(), cause=None, **fields):
    """Return a record with the name `key` and the id ``id-KEY``."""
    values = {"id": f"id-{key}", "name": key, "type": "mail", "payload": {"to": "secret"}, "created_at": PAST}
    if cause:
        values["last_failure"] = TaskFailure(
            error="", error_type="DependencyFailedError", failed_at=PAST, cause_task_id=f"id-{cause}"
        )
    elif status in ("failed", "retryScheduled"):
        values["last_failure"] = TaskFailure(
            error="secret host", error_type="OSError", stack_trace="secret trace", failed_at=PAST, attempt=1
        )
    values["attempts"] = int(not cause and status in ("failed", "retryScheduled", "completed", "running"))
    depends_on = [f"id-{one}" for one in needs or filter(None, [cause])]
    return StoredTask(
        status=TaskStatus(status), sequence=next(_sequence), depends_on=depends_on, **values | fields
    )


def cancelled_mail():
    """Return a task of the group "g" that a caller has cancelled before its time."""
    failure = TaskFailure(error="", error_type="TaskCancelledError", failed_at=PAST, kind="cancelled")
    return task("mail", "cancelled", group="g", next_attempt_at=FUTURE, last_failure=failure)


def nightly():
    """Return a chain whose second task has failed."""
    return [
        task("dump", "completed"),
        task("upload", "failed", needs=["dump"]),
        task("prune", "cancelled", cause="upload"),
    ]


def store(*tasks, path="q.db", **options):
    async def save():
        async with SqliteQueueStorage(path, synchronous="NORMAL", **options) as storage:
            await storage.apply([Save(one) for one in tasks])

    asyncio.run(save())


def states(path="q.db"):
    """Return the status of each stored task, or ``held``, by name or id."""

    async def read():
        async with ReadOnlySqliteStorage(path) as storage:
            return {
                one.name or one.id: "held" if one.held else one.status.value
                for one in await storage.get_all()
            }

    return asyncio.run(read())


def execute(script):
    with closing(sqlite3.connect("q.db")) as database:
        database.executescript(script)


def store_earlier_release():
    execute((ROOT / "tests/sqlite/data/d8ad652.sql").read_text("utf-8"))
