"""What others have written to the file, noticed without looking into its tables."""

import sqlite3

import pytest

from durable_queue import DependencyFailurePolicy, Save, StorageError, TaskStatus
from tests.sqlite.support import count_steps, execute, on_connection, task, waiting


async def test_waiting_tasks_of_others_are_named_once(storage, other):
    """S7.14: the consumer learns of waiting tasks that others have inserted, in between its own."""
    await storage.apply([Save(waiting("own-1", "a"))])
    await other.apply([Save(waiting("w1", "a")), Save(task("pending"))])
    await storage.apply([Save(waiting("own-2", "a"))])
    await other.apply([Save(waiting("w2", "a"))])

    assert await storage.changes_elsewhere() == ["w1", "w2"]
    assert await storage.changes_elsewhere() is None
    await other.delete("pending")
    assert await storage.changes_elsewhere() == []
    await other.apply([Save(waiting("w3", "a"))])
    assert await storage.changes_elsewhere() == ["w3"]
    assert await storage.changes_elsewhere() is None
    await other.apply([Save(waiting("w4", "a"))])
    assert await storage.changes_elsewhere() == ["w4"]


async def test_a_foreign_program_is_noticed(storage, path):
    """S7.9: any commit counts, whoever made it and to whatever table."""
    execute(path, "CREATE TABLE notes (text TEXT)")

    assert await storage.changes_elsewhere() == []
    assert await storage.changes_elsewhere() is None


async def test_the_question_touches_no_table(storage):
    """S3.4: as long as nothing has happened, no table and no index is read."""
    await storage.apply([Save(waiting("own", "a"))])
    read = []

    def authorize(action, first, *_):
        if action == sqlite3.SQLITE_READ:
            read.append(first)
        return sqlite3.SQLITE_OK

    await on_connection(storage, lambda database: database.set_authorizer(authorize))
    await storage.changes_elsewhere()

    assert read == []


async def test_own_rows_are_not_walked_over_again(storage, other):
    """S3.4: the first commit of another program after many own ones costs no walk over those."""
    await other.apply([Save(waiting("w0", "a"))])
    assert await storage.changes_elsewhere() == ["w0"]
    await storage.apply([Save(task(f"own-{number}")) for number in range(3000)])
    assert await storage.changes_elsewhere() is None
    await other.apply([Save(waiting("w1", "a"))])
    steps = await count_steps(storage, 100)

    assert await storage.changes_elsewhere() == ["w1"]
    assert len(steps) < 10


async def test_a_number_that_was_taken_back_hides_nobody(storage, other, path):
    """S7.14: rows of a failed own write do not count as told of when others get their numbers."""
    execute(
        path,
        "CREATE TRIGGER fault BEFORE INSERT ON payloads WHEN new.text LIKE '%bad%' "
        "BEGIN SELECT RAISE(ABORT, 'no'); END",
    )
    await storage.changes_elsewhere()
    with pytest.raises(StorageError):
        await storage.apply([Save(task("bad"))])
    assert await storage.changes_elsewhere() is None
    await other.apply([Save(waiting("w1", "a"))])

    assert await storage.changes_elsewhere() == ["w1"]


async def test_a_new_consumer_looks_back(storage):
    """S7.14: after the claim the first answer names the waiting tasks whose verdict nobody was there to give."""
    await storage.apply(
        [
            Save(task("done", status=TaskStatus.COMPLETED)),
            Save(task("bad", status=TaskStatus.FAILED)),
            Save(task("open")),
            Save(waiting("free", "done")),
            Save(waiting("blocked", "bad", "open")),
            Save(waiting("patient", "done", "open")),
            Save(waiting("gone", "never", "open")),
            Save(
                waiting(
                    "run",
                    "bad",
                    "open",
                    on_dependency_failure=DependencyFailurePolicy.RUN,
                )
            ),
        ]
    )
    await storage.acquire_consumer()

    assert sorted(await storage.changes_elsewhere() or []) == ["blocked", "free", "gone"]
    assert await storage.changes_elsewhere() is None
