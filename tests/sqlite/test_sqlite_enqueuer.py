"""Tasks that are enqueued in the application's own transaction (S17)."""

import sqlite3
from contextlib import closing
from datetime import timedelta
from itertools import count
from threading import Event, Thread

import attrs
import pytest

from durable_queue import (
    BlockingQueue,
    CorruptRecordError,
    DependencyCycleError,
    DurableQueue,
    FakeQueueClock,
    PayloadError,
    QueueStateError,
    RetryPolicy,
    SchemaTooNewError,
    StorageError,
    TaskGraph,
    TaskNotFoundError,
    TaskStatus,
    UnknownTaskTypeError,
)
from durable_queue.testing import run_until_idle
from durable_queue_sqlite import SqliteEnqueuer, SqliteQueueStorage
from tests.helpers.support import Anything, Other, Work
from tests.sqlite.application import KINDS, application, settled
from tests.sqlite.support import execute, ids, other_connection, task

pytestmark = pytest.mark.medium

SECOND = timedelta(seconds=1)
POLICY = RetryPolicy.fixed(max_attempts=4, delay=SECOND)


@pytest.fixture(name="queue")
async def _queue(storage, clock):
    queue = make_queue(storage, clock)
    yield queue
    await queue.close()


def make_queue(storage, clock, **options):
    queue = DurableQueue(storage, clock=clock, **options)
    queue.register(Work, lambda task, context: task.n, retry_policy=POLICY)
    queue.register(Anything)
    return queue


@pytest.fixture(name="app", params=KINDS)
async def _app(request, path, storage):
    async with application(request.param, path) as made:
        yield made


async def test_a_task_is_stored_with_the_changes_of_the_application(app, queue):
    """S17.6: after a rollback neither is there, after a commit both are; before it nobody else sees the task."""
    enqueuer = SqliteEnqueuer(app.connection, queue)
    await app.order(1)
    await app.call(enqueuer.enqueue, Work(1))
    await app.rollback()
    assert (await app.orders(), await queue.get_tasks()) == ([], [])

    await app.order(2)
    task_id = await app.call(enqueuer.enqueue, Work(2))
    assert await queue.get_tasks() == []
    await app.commit()
    assert (await app.orders(), ids(await queue.get_tasks())) == ([2], [task_id])


async def test_a_task_with_a_key_may_wait_for_an_unfinished_one(app, queue):
    """S32.3: so an outbox with a backlog takes further changes."""
    enqueuer, options = SqliteEnqueuer(app.connection, queue), {"group": "item", "in_order": "skip_failed"}
    await app.order(1)
    first = await app.call(enqueuer.enqueue, Work(1), key="a", **options)
    second = await app.call(enqueuer.enqueue, Work(2), key="b", **options)
    await app.commit()

    await queue.hold(first)
    await queue.start()
    await run_until_idle(queue)
    assert (await queue.get_task(second)).depends_on == (first,)


async def test_a_running_queue_notices_the_commit(app, queue, clock):
    """S17.7: within a second, dependents included."""
    await queue.start()
    first, second = await app.call(SqliteEnqueuer(app.connection, queue).enqueue_chain, [Work(1), Work(2)])
    await app.commit()
    clock.advance(SECOND)
    await run_until_idle(queue)

    assert [(await queue.wait(task_id)).result for task_id in (first, second)] == [1, 2]


@pytest.mark.parametrize("isolation_level", ["", "IMMEDIATE", "EXCLUSIVE", None])
@pytest.mark.parametrize("text_factory", [str, bytes, lambda raw: raw[::-1]])
async def test_the_settings_of_a_connection_do_not_matter_and_stay(
    path, queue, isolation_level, text_factory
):
    """S17.8: rows and texts may come in any form, and transactions may begin in any way."""
    stored = await queue.enqueue(Anything("é"), deduplication_key="ü")
    with closing(sqlite3.connect(path, isolation_level=isolation_level)) as database:
        database.row_factory, database.text_factory = sqlite3.Row, text_factory
        if isolation_level is None:
            database.execute("BEGIN")
        enqueuer = SqliteEnqueuer(database, queue)
        assert enqueuer.enqueue(Anything("é"), deduplication_key="ü") == stored
        new = enqueuer.enqueue(Anything("é"), depends_on=[stored])
        assert database.in_transaction
        database.commit()

        assert (database.isolation_level, database.row_factory) == (isolation_level, sqlite3.Row)
        assert database.text_factory is text_factory
    found = await queue.get_task(new)
    assert found is not None
    assert (found.payload, found.status) == ({"value": "é"}, TaskStatus.WAITING)


async def test_temporary_tables_of_a_connection_do_not_matter(path, queue):
    """S17.8: one that numbers its rows has a count of its own, which is not that of the tasks."""
    stored = await queue.enqueue(Work(1))
    with closing(sqlite3.connect(path)) as database:
        database.execute("CREATE TEMP TABLE basket (number INTEGER PRIMARY KEY AUTOINCREMENT)")
        new = SqliteEnqueuer(database, queue).enqueue(Work(2))
        database.commit()

    assert ids(await queue.get_tasks()) == [stored, new]


def graph():
    made = TaskGraph()
    first = made.add(Work(1), priority=3)
    made.add(Work(2), depends_on=[first, "stored"], group="g")
    made.add(Work(3), deduplication_key="held")
    return made


CALLS = [
    ("enqueue", Work(1), {}),
    ("enqueue", Work(1), {"retry_policy": RetryPolicy.none(), "idempotency_key": "i", "delay": SECOND}),
    ("enqueue", Work(1), {"deduplication_key": "held"}),
    ("enqueue", Work(1), {"deduplication_key": "free", "expires_in": SECOND, "priority": -2}),
    ("enqueue", Work(1), {"deduplication_key": "taken", "deduplicate_running": False}),
    ("enqueue", Work(1), {"deduplication_key": "taken anew", "deduplicate_running": False}),
    ("enqueue", Work(1), {"depends_on": ["stored"]}),
    ("enqueue", Work(1), {"depends_on": ["failed"]}),
    ("enqueue_all", [Work(1), Work(2)], {"group": "g", "depends_on": ["completed"]}),
    ("enqueue_all", [], {}),
    ("enqueue_chain", [Work(1), Work(2), Work(3)], {"run_at": FakeQueueClock().now() + SECOND}),
    ("enqueue_graph", graph(), {}),
]


@pytest.mark.parametrize(("verb", "argument", "options"), CALLS)
async def test_it_stores_and_answers_what_the_queue_would(tmp_path, clock, verb, argument, options):
    """S17.6: the same records, with the type's retry policy, and the same answer."""
    found = []
    for name in ("by the queue", "in a transaction"):
        path = tmp_path / name
        numbers = count(1)
        async with SqliteQueueStorage(path) as storage:
            queue = make_queue(storage, clock, id_generator=lambda numbers=numbers: f"id{next(numbers)}")
            await storage.save(task("stored", deduplication_key="held", sequence=3))
            await storage.save(task("failed", status=TaskStatus.FAILED))
            await storage.save(task("completed", status=TaskStatus.COMPLETED))
            running = {"status": TaskStatus.RUNNING, "attempts": 1}
            await storage.save(task("runs", deduplication_key="taken", **running))
            await storage.save(task("runs too", deduplication_key="taken anew", **running))
            await storage.save(
                task(
                    "next",
                    status=TaskStatus.WAITING,
                    deduplication_key="taken anew",
                    depends_on=("runs too",),
                )
            )
            if name == "by the queue":
                answer = await getattr(queue, verb)(argument, **options)
            else:
                with closing(sqlite3.connect(path)) as database, database:
                    answer = getattr(SqliteEnqueuer(database, queue), verb)(argument, **options)
            found.append((answer, await storage.get_all()))
            await queue.close()

    assert found[1] == found[0]


def ring():
    made = TaskGraph()
    made.add(Work(1), name="a", depends_on=["b"])
    made.add(Work(2), name="b", depends_on=["a"])
    return made


@pytest.mark.parametrize(
    ("verb", "argument", "options", "error"),
    [
        ("enqueue", Other(1), {}, UnknownTaskTypeError),
        ("enqueue", Anything(1j), {}, PayloadError),
        ("enqueue", Work(1), {"depends_on": ["absent"]}, TaskNotFoundError),
        ("enqueue", Work(1), {"depends_on": ["unreadable"]}, CorruptRecordError),
        ("enqueue", Work(1), {"priority": 2**31}, ValueError),
        ("enqueue", Work(1), {"colour": "red"}, TypeError),
        ("enqueue_graph", ring(), {}, DependencyCycleError),
    ],
)
async def test_it_refuses_what_the_queue_refuses(
    app,
    path,
    queue,
    verb,
    argument,
    options,
    error,
):
    """S17.6, S17.8: the same errors, and the transaction goes on as it was."""
    await queue.enqueue(Work(0))
    execute(path, "UPDATE tasks SET id = 'unreadable', created_at = -1, retry_policy = 'x'")
    await app.order(1)
    with pytest.raises(error):
        await app.call(getattr(SqliteEnqueuer(app.connection, queue), verb), argument, **options)
    await app.commit()

    assert await app.orders() == [1]
    assert execute(path, "SELECT count(*) FROM tasks") == [(1,)]


async def test_a_call_that_fails_half_way_leaves_nothing(app, path, queue):
    """S17.8: what it had written is taken back, what the application had written is not."""
    execute(path, "CREATE TRIGGER no BEFORE INSERT ON payloads BEGIN SELECT RAISE(ABORT, 'no room'); END")
    await app.order(1)
    with pytest.raises(StorageError, match="enqueue failed: no room"):
        await app.call(SqliteEnqueuer(app.connection, queue).enqueue, Work(1))
    await app.commit()

    assert await app.orders() == [1]
    assert execute(path, "SELECT count(*) FROM tasks") == [(0,)]


async def test_an_error_tells_that_the_whole_transaction_is_gone(app, path, queue):
    """S17.8: without room SQLite takes back what the application had written too, and it should know."""
    ((pages,),) = execute(path, "PRAGMA page_count")
    await settled(app.connection.execute(f"PRAGMA max_page_count = {pages}"))
    await app.order(1)
    with pytest.raises(StorageError, match="full; SQLite has rolled back the whole transaction"):
        await app.call(SqliteEnqueuer(app.connection, queue).enqueue, Anything("x" * 100_000))
    await app.commit()

    assert await app.orders() == []


async def test_a_key_is_looked_up_once_nobody_else_can_write(path, queue):
    """S17.6: two transactions with the same key at the same moment store one task."""
    waits = Event()
    found = []

    def enqueue_second():
        with closing(sqlite3.connect(path)) as second, second:
            second.set_trace_callback(lambda statement: waits.set() if "DELETE" in statement else None)
            found.append(SqliteEnqueuer(second, queue).enqueue(Work(2), deduplication_key="k"))

    with closing(sqlite3.connect(path)) as first:
        task_id = SqliteEnqueuer(first, queue).enqueue(Work(1), deduplication_key="k")
        thread = Thread(target=enqueue_second)
        thread.start()
        assert waits.wait(20)
        first.commit()
        thread.join()

    assert found == [task_id]
    assert ids(await queue.get_tasks()) == [task_id]


async def test_a_transaction_that_has_seen_an_old_state_is_refused(path, queue):
    """S17.6: it could not be written any more; the application begins anew."""
    with other_connection(path) as database:
        database.execute("BEGIN")
        database.execute("SELECT count(*) FROM tasks").fetchall()
        await queue.enqueue(Work(1))
        with pytest.raises(StorageError, match="locked"):
            SqliteEnqueuer(database, queue).enqueue(Work(2))
        database.execute("ROLLBACK")
        database.execute("BEGIN IMMEDIATE")
        SqliteEnqueuer(database, queue).enqueue(Work(2))
        database.execute("COMMIT")

    assert len(await queue.get_tasks()) == 2


async def test_without_a_transaction_nothing_is_stored(path, queue):
    """S17.8: a connection that commits by itself has to begin one."""
    with (
        other_connection(path) as database,
        pytest.raises(StorageError, match="BEGIN IMMEDIATE"),
    ):
        SqliteEnqueuer(database, queue).enqueue(Work(1))

    assert await queue.get_tasks() == []


async def test_a_connection_to_something_else_is_refused(tmp_path, path, queue):
    """S17.8: another file, one without the tables, and one in which a table of the connection's own hides them."""
    async with SqliteQueueStorage(tmp_path / "other.db"):
        pass
    with (
        closing(sqlite3.connect(tmp_path / "other.db")) as other,
        pytest.raises(StorageError, match="not to the queue's file"),
    ):
        SqliteEnqueuer(other, queue).enqueue(Work(1))
    with closing(sqlite3.connect(tmp_path / "plain.db")) as plain:
        enqueuer = SqliteEnqueuer(plain)
        enqueuer.register(Work)
        with pytest.raises(StorageError, match="not the file of a queue"):
            enqueuer.enqueue(Work(1))
        assert not plain.in_transaction
    with closing(sqlite3.connect(path)) as hiding:
        hiding.execute("CREATE TEMP TABLE Payloads (row, text)")
        with pytest.raises(StorageError, match="hides"):
            SqliteEnqueuer(hiding, queue).enqueue(Work(1))
    with pytest.raises(TypeError, match="not str"):
        SqliteEnqueuer("queue.db", queue)


@pytest.mark.parametrize(("version", "error"), [(1, StorageError), (99, SchemaTooNewError)])
async def test_a_file_of_another_version_is_refused(path, storage, version, error):
    """S17.8: an older one is to be opened by a storage first, a newer one is not touched."""
    execute(path, f"PRAGMA user_version = {version}")
    with closing(sqlite3.connect(path)) as database:
        enqueuer = SqliteEnqueuer(database)
        enqueuer.register(Work)
        with pytest.raises(error, match="version"):
            enqueuer.enqueue(Work(1))


async def test_types_are_registered_on_the_enqueuer_or_on_the_queue(path, queue):
    """S17.6: without a queue the enqueuer has types of its own; with one, the types are the queue's."""
    with closing(sqlite3.connect(path)) as database, database:
        alone = SqliteEnqueuer(database)
        alone.register(Work, retry_policy=POLICY)
        task_id = alone.enqueue(Work(1))
        with pytest.raises(QueueStateError, match="register this one there"):
            SqliteEnqueuer(database, queue).register(Other)

    found = await queue.get_task(task_id)
    assert found is not None
    assert attrs.asdict(found)["retry_policy"] == attrs.asdict(POLICY)


def test_a_program_without_an_event_loop_gives_its_own_queue(path):
    """S17.6: the types and their policies are those of the `BlockingQueue`."""
    with BlockingQueue(SqliteQueueStorage(path)) as queue:
        queue.register(Work, retry_policy=POLICY)
        with closing(sqlite3.connect(path)) as connection, connection:
            task_id = SqliteEnqueuer(connection, queue).enqueue(Work(1), delay=SECOND)

        assert queue.get_task(task_id).retry_policy == POLICY


async def test_tasks_join_the_end_of_their_group(app, queue, storage, clock):
    """Although the clock of the enqueuer is behind, and later tasks have higher priorities."""
    calls, order = [], {"group": "item", "in_order": "skip_failed"}
    queue.register(Work, lambda task, context: calls.append(task.n), replace=True)
    await queue.enqueue(Work(1), **order)
    enqueuer = SqliteEnqueuer(app.connection, make_queue(storage, FakeQueueClock(clock.now() - SECOND)))

    await app.order(1)
    await app.call(enqueuer.enqueue_all, [Work(2), Work(3)], priority=1, **order)
    await app.call(enqueuer.enqueue, Work(4), priority=2, **order)
    await app.commit()

    await queue.start()
    await queue.drain()
    assert calls == [1, 2, 3, 4]
