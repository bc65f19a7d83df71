"""The notes about rates and pauses in a file; the contract tests have the rules that all storages share."""

import pytest

from durable_queue import Save
from durable_queue.storage import SetLimitNotes
from durable_queue_sqlite import ReadOnlySqliteStorage, SqliteQueueStorage
from durable_queue_sqlite._operations.writing import SHORT_TEXT, is_short
from tests.sqlite.support import execute, on_connection, task, undo_migrations


@pytest.mark.parametrize("shared", [False, True])
async def test_notes_outlast_the_connection_and_are_in_a_backup(path, tmp_path, shared):
    """In a shared database the table has the prefix."""
    async with SqliteQueueStorage(path, shared=shared) as storage:
        await storage.apply([SetLimitNotes({"a": "1", "b": "2", "c": ""})])
        await storage.apply([SetLimitNotes({"a": "3", "b": None})])
        await storage.backup(tmp_path / "copy.db")

    table = "durable_queue_limit_notes" if shared else "limit_notes"
    assert execute(path, "SELECT name FROM sqlite_master WHERE name LIKE '%limit_notes%'") == [(table,)]
    for file in (path, tmp_path / "copy.db"):
        async with ReadOnlySqliteStorage(file) as reader:
            assert await reader.get_limit_notes() == {"a": "3", "c": ""}


async def test_a_file_of_schema_9_has_no_notes(path):
    """It is read without a migration, and takes notes after one."""
    async with SqliteQueueStorage(path):
        pass
    undo_migrations(path, 9)
    execute(path, "PRAGMA user_version = 9")

    async with ReadOnlySqliteStorage(path) as reader:
        assert (await reader.get_limit_notes(), await reader.find_damage()) == ({}, None)
    async with SqliteQueueStorage(path) as storage:
        await storage.apply([SetLimitNotes({"a": "1"})])
        assert await storage.get_limit_notes() == {"a": "1"}


@pytest.mark.parametrize("column", ["name", "text"])
async def test_a_damaged_note_is_left_out(storage, path, column):
    """The queue still starts, and knows the other notes."""
    await storage.apply([SetLimitNotes({"a": "1", "b": "2"})])
    execute(path, f"UPDATE limit_notes SET {column} = CAST(x'61ff' AS TEXT) WHERE name = 'a'")

    assert await storage.get_limit_notes() == {"b": "2"}


async def test_notes_cost_one_statement_and_nothing_where_there_are_none(storage):
    """Each claim of a task with a rate writes some."""
    statements = []
    await on_connection(storage, lambda database: database.set_trace_callback(statements.append))

    await storage.apply([Save(task("a"))])
    await storage.apply([Save(task("b")), SetLimitNotes({"a": "1", "b": "2"})])

    assert sum("limit_notes" in statement for statement in statements) == 1


def test_only_a_write_with_few_and_short_notes_is_short():
    """A long one would block the event loop."""
    assert is_short([Save(task("a")), SetLimitNotes({"a": "1" * 300, "b": "2", "c": None})])
    assert not is_short([SetLimitNotes(dict.fromkeys(map(str, range(1000))))])
    assert not is_short([SetLimitNotes({"a": "1" * (SHORT_TEXT + 1)})])
