"""Under a tracing tool that wraps `sqlite3.connect`, as OpenTelemetry's instrumentation does."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from durable_queue_sqlite import ReadOnlySqliteStorage, SqliteQueueStorage
from durable_queue_sqlite._operations.maintenance import QUIET_POLLS
from tests.sqlite.support import task


@pytest.fixture
def traced(monkeypatch):
    """The cursors that were asked for; only their statements become spans."""
    connect, cursors = sqlite3.connect, []

    class Proxy:
        def __init__(self, *arguments, **options):
            object.__setattr__(self, "inner", connect(*arguments, **options))

        def __getattr__(self, name):
            return getattr(self.inner, name)

        def __setattr__(self, name, value):
            setattr(self.inner, name, value)

        def cursor(self):
            cursors.append(self.inner.cursor())
            return cursors[-1]

    monkeypatch.setattr(sqlite3, "connect", Proxy)
    return cursors


async def test_a_backup_is_made(path, tmp_path, traced):
    async with SqliteQueueStorage(path) as storage:
        await storage.save(task("a"))
        await storage.backup(tmp_path / "copy.db")

    async with SqliteQueueStorage(tmp_path / "copy.db") as copy:
        assert await copy.get("a") == task("a")


async def test_a_file_of_an_older_format_is_read(path, traced):
    with closing(sqlite3.connect(path)) as database:
        database.executescript((Path(__file__).parent / "data/d8ad652.sql").read_text("utf-8"))

    async with ReadOnlySqliteStorage(path) as storage:
        assert storage.is_outdated
        assert await storage.get_all()


async def test_the_polls_of_a_consumer_make_no_spans(path, traced):
    async with SqliteQueueStorage(path) as storage:
        await storage.acquire_consumer()
        for _ in range(QUIET_POLLS + 2):
            await storage.changes_elsewhere()

    assert traced == []
