"""A chain is in the file whole or not at all, wherever its write ends (S2.6)."""

import pytest

from durable_queue import DurableQueue, StorageError, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.several_processes.conftest import Notes
from tests.helpers.support import Work
from tests.sqlite.support import execute, needs_fork, run_python

pytestmark = pytest.mark.slow

_KILLED = """
    import asyncio, os, sqlite3, sys
    from durable_queue import DurableQueue
    from durable_queue_sqlite import SqliteQueueStorage
    from tests.helpers.support import Work

    class Mortal(sqlite3.Connection):
        left = None

        def execute(self, *arguments):
            if Mortal.left is not None:
                if Mortal.left == 0:
                    os.kill(os.getpid(), 9)
                Mortal.left -= 1
            return super().execute(*arguments)

    connect = sqlite3.connect
    sqlite3.connect = lambda *arguments, **options: connect(*arguments, **options, factory=Mortal)

    async def enqueue(path, left):
        async with SqliteQueueStorage(path) as storage:
            queue = DurableQueue(storage)
            queue.register(Work)
            Mortal.left = left
            await queue.enqueue_chain([Work(n) for n in range(10)])
            Mortal.left = None

    # A fork for each statement, because a new interpreter would take longer than all the rest.
    for number in range(100):
        child = os.fork()
        if not child:
            asyncio.run(enqueue(f"{sys.argv[1]}.{number}", number))
            os._exit(0)
        if os.waitpid(child, 0)[1] == 0:
            print(number)
            break
"""


async def run_all(path):
    """Run what is in a file; return the numbers in the order of their starts."""
    notes = Notes()
    async with SqliteQueueStorage(path) as storage:
        queue = DurableQueue(storage, max_concurrent_tasks=4)
        queue.register(Work, notes)
        async with queue:
            await queue.drain()
            assert {task.status for task in await queue.get_tasks()} <= {TaskStatus.COMPLETED}
    return notes.seen


@needs_fork
async def test_a_process_killed_at_any_statement_leaves_a_whole_chain_or_nothing(file):
    """S2.6: killed before each statement in turn it leaves no task and no edge, or ten and nine, and all ten run."""
    statements = int(run_python(_KILLED, file))

    found = []
    for killed in range(statements + 1):
        path = file.with_name(f"{file.name}.{killed}")
        [(tasks,)] = execute(path, "SELECT count(*) FROM tasks")
        [(edges,)] = execute(path, "SELECT count(*) FROM edges")
        found.append((tasks, edges))
        assert await run_all(path) == list(range(tasks))
    # At least the beginning of the transaction, tasks, payloads, edges and the commit.
    assert statements >= 5
    assert found == [(0, 0)] * statements + [(10, 9)]


@pytest.mark.parametrize("table", ["tasks", "payloads", "edges"])
async def test_an_error_in_the_middle_of_a_chain_stores_nothing(file, open_queue, table):
    """S2.6: when SQLite refuses the seventh row the call raises, nothing is stored, and the same call works then."""
    queue = await open_queue(clock=None)
    execute(
        file,
        f"CREATE TRIGGER fault BEFORE INSERT ON {table} WHEN (SELECT count(*) FROM {table}) = 6 "
        "BEGIN SELECT RAISE(ABORT, 'told to fail'); END",
    )
    chain = [Work(n) for n in range(10)]
    with pytest.raises(StorageError, match="told to fail"):
        await queue.enqueue_chain(chain)
    for name in ("tasks", "payloads", "edges"):
        assert execute(file, f"SELECT count(*) FROM {name}") == [(0,)]

    execute(file, "DROP TRIGGER fault")
    assert len(await queue.enqueue_chain(chain)) == 10
    assert await run_all(file) == list(range(10))
