"""Queues that are made from a path or an address, `start=False`, and the warning for a forgotten start."""

import asyncio
from contextlib import asynccontextmanager, closing

import pytest

from durable_queue import (
    BlockingQueue,
    DurableQueue,
    MemoryQueueStorage,
    QueueClosedError,
    QueueInUseError,
    RunState,
    StorageError,
    task,
)
from durable_queue._core.engine.queue_base import engine_of
from tests.helpers.threads import new_threads
from tests.helpers.waiting import eventually, until

pytestmark = pytest.mark.medium


@task
async def double(number: int) -> int:
    return 2 * number


@pytest.fixture
def file(tmp_path):
    return tmp_path / "queue.db"


@pytest.fixture(
    params=["path", pytest.param("address", marks=[pytest.mark.postgres, pytest.mark.integration])]
)
def place(request, file, tmp_path):
    if request.param == "path":
        return file
    postgres = request.getfixturevalue("postgres")
    postgres.execute(f'CREATE DATABASE "{tmp_path.name}"')
    return postgres.dsn_of(database=tmp_path.name)


@asynccontextmanager
async def aclosing_queue(storage, **options):
    """Yield a queue that is not entered, and close it afterwards."""
    queue = DurableQueue(storage, tasks=[double], **options)
    try:
        yield queue
    finally:
        await queue.close()


def connections():
    return len([thread for thread in new_threads() if not thread.name.startswith("asyncio")])


async def test_an_asynchronous_queue_opens_and_closes_its_storage(place):
    """S13.17."""
    async with DurableQueue(place, tasks=[double], start=False) as queue:
        task_id = await queue.enqueue(double.bind(2))
        assert (queue.run_state, await queue.consumer()) == (RunState.IDLE, None)
    async with DurableQueue(place, tasks=[double]) as queue:
        assert await queue.result(task_id) == 4
    await eventually(lambda: connections() == 0)
    with pytest.raises(QueueClosedError):
        await queue.counts()


def test_a_blocking_queue_works_until_it_is_done(place):
    """S13.17, S13.19."""
    with BlockingQueue(str(place), tasks=[double], start=False) as queue:
        task_id = queue.enqueue(double.bind(double.bind(2).output))
        assert queue.run_state is RunState.IDLE
        queue.work_until_done()
        assert queue.result(task_id) == 8
    until(lambda: connections() == 0)


async def test_without_a_block_the_first_calls_open_the_storage_in_order(file):
    """S13.17."""
    async with aclosing_queue(file) as queue:
        assert not file.exists()
        ids = await asyncio.gather(*(queue.enqueue(double.bind(number)) for number in range(5)))
        assert [one.id for one in await queue.get_tasks()] == ids
        await queue.cancel(ids[0])
    async with aclosing_queue(file) as queue:
        assert [one.status async for one in queue.as_completed(ids[:1])] == ["cancelled"]
    await eventually(lambda: connections() == 0)


async def test_a_block_can_read_after_its_queue_was_closed(file):
    """S13.17: `stop_on_signals` closes the queue before the block ends."""
    async with DurableQueue(file) as queue:
        await queue.close()
        assert await queue.get_tasks() == []


async def test_a_refused_start_closes_the_storage_and_can_be_repeated(file):
    """S13.17."""
    second = DurableQueue(file)
    async with DurableQueue(file):
        with pytest.raises(QueueInUseError):
            await second.__aenter__()
    await eventually(lambda: connections() == 0)
    async with second:
        assert second.run_state is RunState.RUNNING


def test_a_file_that_is_no_database_is_refused_at_the_with_statement(file):
    """S13.17."""
    file.write_text("some text " * 100)
    with pytest.raises(StorageError, match=r"queue\.db"):
        BlockingQueue(file, start=False).__enter__()


PATIENCE = "durable_queue._core.engine.advice.reminder.PATIENCE"


async def end_of_reminder(queue):
    if waiting := engine_of(queue).reminder._waiting:
        await waiting


@pytest.mark.parametrize("options", [{}, {"deduplication_key": "note", "replace": True}])
def test_a_forgotten_start_is_named_once(file, monkeypatch, caplog, options):
    monkeypatch.setattr(PATIENCE, 0)
    with BlockingQueue(file, tasks=[double], start=False) as earlier:
        earlier.enqueue(double.bind(0))
    with closing(BlockingQueue(file, tasks=[double])) as queue:
        for number in (1, 2):
            queue.enqueue(double.bind(number), **options)
            queue.call(end_of_reminder(queue.asynchronous))
    [message] = caplog.messages
    assert "call start()" in message


@pytest.mark.parametrize("case", ["start=False", "storage object", "was started", "consumer", "not ready"])
async def test_right_programs_get_no_reminder(file, monkeypatch, caplog, case):
    monkeypatch.setattr(PATIENCE, 0)
    storage, delay = (
        MemoryQueueStorage() if case == "storage object" else file,
        60 if case == "not ready" else None,
    )
    async with (
        aclosing_queue(storage, start=False) as other,
        aclosing_queue(storage, start=case != "start=False") as queue,
    ):
        await other.enqueue(double.bind(1), delay=delay)
        if case == "consumer":
            await other.start(paused=True)
        if case == "was started":
            await queue.start(paused=True)
            await queue.stop()
        await queue.enqueue(double.bind(2), delay=delay)
        await end_of_reminder(queue)
    assert caplog.messages == []


async def test_the_first_call_of_a_preview_opens_the_storage(tmp_path):
    """S6.10."""
    async with DurableQueue(tmp_path / "queue.db", tasks=[double], start=False) as earlier:
        task_id = await earlier.enqueue(double.bind(1))
    queue = DurableQueue(tmp_path / "queue.db")

    try:
        assert await queue.preview().cancel(task_id)
        assert (await queue.get_task(task_id)).status == "pending"
    finally:
        await queue.close()
