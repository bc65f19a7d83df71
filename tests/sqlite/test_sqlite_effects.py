"""Markers in the application's own transaction (S17); what they do to tasks is tested with both storages."""

import sqlite3
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import pytest

from durable_queue import DurableQueue, PayloadError, RetryPolicy, StorageError, TaskNotFoundError
from durable_queue_sqlite import SqliteEffects, SqliteEnqueuer, SqliteQueueStorage
from tests.helpers.support import Other, Work
from tests.sqlite.application import KINDS, application

TWICE = RetryPolicy.fixed(max_attempts=2, delay=timedelta(0))


@pytest.fixture(name="storage")
async def _storage(tmp_path):
    async with SqliteQueueStorage(tmp_path / "queue.db") as storage:
        yield storage


@pytest.fixture(name="app", params=KINDS)
async def _app(request, storage):
    async with application(request.param, Path(storage.path), check_same_thread=False) as made:
        yield made


async def run(storage, handler):
    """Run one task, with two attempts."""
    queue = DurableQueue(storage)
    queue.register(Work, handler, retry_policy=TWICE)
    async with queue:
        return await queue.wait(await queue.enqueue(Work(1)))


async def test_a_marker_is_committed_with_the_effect_or_not_at_all(app, storage):
    """S17.1, S17.13: what the first attempt rolls back is done by the second, and once."""
    seen = []

    async def work(task, context):
        seen.append(await app.orders())
        await app.order(context.attempt)
        result = await app.call(SqliteEffects(app.connection).done, context, "receipt")
        if context.attempt == 1:
            await app.rollback()
            raise ValueError
        await app.commit()
        return result

    task = await run(storage, work)

    assert (task.attempts, task.skipped, task.result) == (2, False, "receipt")
    assert seen == [[], []]
    assert await app.orders() == [2]


async def test_what_cannot_be_marked_is_refused(tmp_path, storage):
    """S17.8: without a transaction, for a task of another file, with a result that is no JSON."""
    errors = []

    def attempt(context, path, result=None, **settings):
        with closing(sqlite3.connect(path, **settings)) as database:
            try:
                SqliteEffects(database).done(context, result)
            except Exception as error:  # noqa: BLE001 - compared below
                errors.append(error)
            assert not database.in_transaction or not settings

    async def work(task, context):
        attempt(context, storage.path, isolation_level=None)
        attempt(context, str(tmp_path / "other.db"))
        attempt(context, storage.path, 1j)

    async with SqliteQueueStorage(tmp_path / "other.db"):
        task = await run(storage, work)

    assert [type(error) for error in errors] == [StorageError, TaskNotFoundError, PayloadError]
    assert await storage.get_markers([task]) == {}


async def test_an_effect_its_marker_and_a_new_task_share_a_commit(app, storage):
    """S17.2: the first attempt rolls all three back."""

    async def work(task, context):
        await app.order(context.attempt)
        await app.call(SqliteEnqueuer(app.connection, queue).enqueue, Other(context.attempt))
        await app.call(SqliteEffects(app.connection).done, context, context.attempt)
        await (app.rollback() if context.attempt == 1 else app.commit())
        raise ValueError

    queue = DurableQueue(storage)
    queue.register(Work, work, retry_policy=RetryPolicy.fixed(max_attempts=3, delay=0))
    queue.register(Other, lambda task, context: None)
    async with queue:
        assert await queue.result(await queue.enqueue(Work())) == 2
        assert [one.payload for one in await queue.get_tasks(type=Other)] == [{"n": 2}]
    assert await app.orders() == [2]
