"""`SqliteEnqueuer` and `SqliteEffects` over the sessions and connections of SQLAlchemy (S17.11)."""

import asyncio
import sqlite3
from contextlib import closing

import pytest
from sqlalchemy import NullPool, create_engine, create_mock_engine, event, insert
from sqlalchemy.exc import IntegrityError, InvalidRequestError, PendingRollbackError
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

from durable_queue import DurableQueue, RetryPolicy, StorageError, TaskContext, TaskNotFoundError, task
from durable_queue_sqlite import SqliteEffects, SqliteEnqueuer, SqliteQueueStorage
from tests.sqlite.application import settled

OWNERS = {
    "Session": Session,
    "scoped_session": lambda engine: scoped_session(sessionmaker(engine)),
    "Connection": lambda engine: engine.connect(),
    "AsyncSession": AsyncSession,
    "async_scoped_session": lambda engine: async_scoped_session(
        async_sessionmaker(engine), asyncio.current_task
    ),
    "AsyncConnection": lambda engine: engine.connect(),
}


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    number: Mapped[int] = mapped_column(primary_key=True)


@task
def confirm(number: int) -> int:
    return number


def engine_for(path, *, is_async=False, **options):
    """Return an engine that has another connection for each transaction of a session."""
    if is_async:
        return create_async_engine(f"sqlite+aiosqlite:///{path}", poolclass=NullPool, **options)
    return create_engine(f"sqlite:///{path}", poolclass=NullPool, **options)


def begin_by_event(engine):
    """Follow SQLAlchemy's recipe for transactions that also hold reads and savepoints."""
    engine = getattr(engine, "sync_engine", engine)
    event.listen(engine, "connect", lambda driver, _: setattr(driver, "isolation_level", None))
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))


def orders(path):
    with closing(sqlite3.connect(path)) as db:
        return [number for (number,) in db.execute("SELECT number FROM orders ORDER BY number")]


async def stored(queue):
    return [each.id for each in await queue.get_tasks()]


@pytest.fixture(name="path")
def _path(tmp_path):
    path = tmp_path / "shop.db"
    with closing(sqlite3.connect(path)) as db:
        db.executescript("PRAGMA journal_mode = WAL; CREATE TABLE orders (number INTEGER PRIMARY KEY)")
    return path


@pytest.fixture(name="queue")
async def _queue(path):
    async with SqliteQueueStorage(path, shared=True) as storage:
        queue = DurableQueue(storage, tasks=[confirm])
        yield queue
        await queue.close()


async def open_owner(kind, path, *, by_event=False, **options):
    engine = engine_for(path, is_async=kind.lower().startswith("async"), **options)
    if by_event:
        begin_by_event(engine)
    return await settled(OWNERS[kind](engine))


@pytest.mark.parametrize("by_event", [False, True], ids=["legacy", "begin_event"])
@pytest.mark.parametrize("kind", OWNERS)
async def test_tasks_end_with_each_transaction_and_savepoint(kind, by_event, path, queue):
    """S17.11, S17.8: also when the call comes first, or follows one that has raised."""
    owner = await open_owner(kind, path, by_event=by_event)
    enqueuer = SqliteEnqueuer(owner, queue)
    try:
        await settled(enqueuer.enqueue(confirm.bind(1)))
        await settled(owner.execute(insert(Order).values(number=1)))
        await settled(owner.rollback())

        alone = await settled(enqueuer.enqueue(confirm.bind(2)))
        assert await stored(queue) == []
        await settled(owner.commit())
        assert await stored(queue) == [alone]

        await settled(owner.execute(insert(Order).values(number=3)))
        with pytest.raises(TaskNotFoundError):
            await settled(enqueuer.enqueue(confirm.bind(3), depends_on=["missing"]))
        kept = await settled(enqueuer.enqueue(confirm.bind(3)))
        savepoint = await settled(owner.begin_nested())
        await settled(enqueuer.enqueue(confirm.bind(4)))
        await settled(savepoint.rollback())
        await settled(owner.commit())
    finally:
        await settled(owner.close())

    assert (orders(path), await stored(queue)) == ([3], [alone, kept])


async def test_a_running_queue_starts_the_task_of_an_unflushed_session(path, queue):
    """S17.11, S17.7: the call does not flush."""
    await queue.start()
    with Session(engine_for(path)) as session, session.begin():
        session.add(Order(number=7))
        task_id = SqliteEnqueuer(session, queue).enqueue(confirm.bind(7))
        assert session.new

    assert (await queue.result(task_id), orders(path)) == (7, [7])


async def test_a_listener_of_an_async_session_enqueues_without_await(path, queue):
    """S17.11: it is given the plain session, in the middle of a flush."""
    ids = []
    async with AsyncSession(engine_for(path, is_async=True)) as session, session.begin():

        @event.listens_for(session.sync_session, "after_flush")
        def confirm_order(plain, _):
            ids.append(SqliteEnqueuer(plain, queue).enqueue(confirm.bind(7)))

        session.add(Order(number=7))

    assert (orders(path), await stored(queue)) == ([7], ids)


async def test_a_scoped_session_is_that_of_the_caller(path, queue):
    """S17.11: not that of the asyncio task that awaits the call."""
    session = await open_owner("async_scoped_session", path)
    ids = await asyncio.gather(SqliteEnqueuer(session, queue).enqueue(confirm.bind(1)))
    await session.commit()
    await session.remove()

    assert await stored(queue) == ids


@pytest.mark.parametrize("kind", ["Session", "AsyncConnection"])
async def test_autocommit_is_refused(kind, path, queue):
    """S17.11, S17.8."""
    owner = await open_owner(kind, path, isolation_level="AUTOCOMMIT")
    with pytest.raises(StorageError, match="AUTOCOMMIT"):
        await settled(SqliteEnqueuer(owner, queue).enqueue(confirm.bind(1)))
    await settled(owner.close())

    assert await stored(queue) == []


async def test_a_transaction_that_has_failed_or_ended_is_refused(path, queue):
    """S17.11: with the error of SQLAlchemy."""
    with Session(engine_for(path)) as session:
        session.execute(insert(Order).values(number=1))
        session.add(Order(number=1))
        with pytest.raises(IntegrityError):
            session.flush()
        with pytest.raises(PendingRollbackError):
            SqliteEnqueuer(session, queue).enqueue(confirm.bind(1))

    with engine_for(path).begin() as connection:
        connection.commit()
        with pytest.raises(InvalidRequestError, match="closed transaction"):
            SqliteEnqueuer(connection, queue).enqueue(confirm.bind(1))


async def test_of_several_engines_the_default_is_used(path, queue):
    """S17.11: without one the error shows the way, and one for another file is refused."""
    binds = {Order: engine_for(path)}
    with Session(engine_for(path.with_name("other.db")), binds=binds) as session:
        with pytest.raises(StorageError, match="not to the queue's file"):
            SqliteEnqueuer(session, queue).enqueue(confirm.bind(1))
        session.rollback()

    with Session(binds=binds) as session, session.begin():
        with pytest.raises(StorageError, match=r"no default engine.*bind_arguments"):
            SqliteEnqueuer(session, queue).enqueue(confirm.bind(1))
        connection = session.connection(bind_arguments={"mapper": Order})
        task_id = SqliteEnqueuer(connection, queue).enqueue(confirm.bind(1))

    assert await stored(queue) == [task_id]


async def test_what_is_no_sqlite_transaction_is_refused(path, queue):
    """S17.11: another database before a connection is made, another driver, an engine and a factory of sessions."""
    with pytest.raises(StorageError, match="engine is for postgresql"):
        SqliteEffects(Session(create_mock_engine("postgresql://", None))).purge(older_than=0)

    class OtherDriver:
        def __init__(self):
            self.inner = sqlite3.connect(path)

        def __getattr__(self, name):
            return getattr(self.inner, name)

    with (
        Session(engine_for(path, creator=OtherDriver)) as session,
        pytest.raises(StorageError, match="use sqlite3 or aiosqlite"),
    ):
        SqliteEffects(session).purge(older_than=0)

    for wrong in (engine_for(path), sessionmaker()):
        with pytest.raises(TypeError, match=f"SQLAlchemy, not {type(wrong).__name__}"):
            SqliteEnqueuer(wrong, queue)


@task(retry_policy=RetryPolicy.fixed(max_attempts=3, delay=0))
def pay(path: str, in_step: bool) -> str:
    """Fail before the commit in the first attempt, and after it in the second."""
    context = TaskContext.current()

    def write() -> str:
        with Session(engine_for(path)) as session, session.begin():
            session.add(Order(number=context.attempt))
            SqliteEffects(session).done(context, "paid")
            if context.attempt == 1:
                raise ConnectionError
        raise ConnectionError

    return context.call(context.step("pay", write)) if in_step else write()


@task(retry_policy=RetryPolicy.fixed(max_attempts=3, delay=0))
async def pay_awaited(path: str, in_step: bool) -> str:
    """As `pay`."""
    context = TaskContext.current()

    async def write() -> str:
        async with AsyncSession(engine_for(path, is_async=True)) as session, session.begin():
            session.add(Order(number=context.attempt))
            await SqliteEffects(session).done(context, "paid")
            if context.attempt == 1:
                raise ConnectionError
        raise ConnectionError

    return await (context.step("pay", write) if in_step else write())


@pytest.mark.parametrize(
    ("function", "in_step", "options"),
    [
        (pay, False, {}),
        (pay, True, {}),
        (pay_awaited, False, {}),
        (pay_awaited, True, {}),
        pytest.param(pay, False, {"run_in": "process"}, marks=pytest.mark.slow),
    ],
)
async def test_a_marker_ends_with_the_transaction(function, in_step, options, path, queue):
    """S17.11, S17.2: that of a task or of a step."""
    queue.register(function, **options)
    await queue.start()

    done = await queue.wait(await queue.enqueue(function.bind(str(path), in_step)))

    assert (done.result, done.skipped, orders(path)) == ("paid", not in_step, [2])
