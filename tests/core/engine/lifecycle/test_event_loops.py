"""A queue and the event loop that it belongs to (S2.8)."""

import asyncio
import gc
import weakref

import pytest

from durable_queue import DurableQueue, MemoryQueueStorage, QueueStateError, RunState, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import run_all, settle, started
from tests.core.engine.handlers import Handler, succeed
from tests.helpers import settling
from tests.helpers.support import Work
from tests.helpers.waiting import DEADLINE, until


@pytest.fixture(params=["memory", "sqlite"])
def storage(request, tmp_path):
    """A storage that is made where no loop runs, to be entered in each."""
    return MemoryQueueStorage() if request.param == "memory" else SqliteQueueStorage(tmp_path / "queue.db")


CALLS = {
    "enqueue": lambda queue: queue.enqueue(Work()),
    "enqueue_all": lambda queue: queue.enqueue_all([Work()]),
    "start": lambda queue: queue.start(),
    "pause": lambda queue: queue.pause(),
    "resume": lambda queue: queue.resume(),
    "stop": lambda queue: queue.stop(),
    "drain": lambda queue: queue.drain(),
    "wait": lambda queue: queue.wait("id"),
    "cancel": lambda queue: queue.cancel("id"),
    "cancel_group": lambda queue: queue.cancel_group("g"),
    "retry": lambda queue: queue.retry("id"),
    "delete": lambda queue: queue.delete("id"),
    "purge": lambda queue: queue.purge(),
    "get_task": lambda queue: queue.get_task("id"),
    "get_tasks": lambda queue: queue.get_tasks(),
    "counts": lambda queue: queue.counts(),
    "hand_offs": lambda queue: queue.hand_offs(),
    "complete_hand_off": lambda queue: queue.complete_hand_off("id", reference="r"),
    "fail_hand_off": lambda queue: queue.fail_hand_off("id", "no", reference="r"),
}


@pytest.mark.parametrize("name", CALLS)
async def test_a_call_from_another_loop_is_refused_at_once(name):
    """S2.8: every call from the loop of another thread is refused with a word about what to use, and harms nothing."""
    async with DurableQueue(MemoryQueueStorage()) as queue:
        queue.register(Work, succeed)

        with pytest.raises(QueueStateError, match="another event loop") as caught:
            await asyncio.to_thread(lambda: asyncio.run(CALLS[name](queue)))
        assert "run_coroutine_threadsafe" in str(caught.value)
        assert queue.run_state is RunState.RUNNING
        assert (await queue.wait(await queue.enqueue(Work()))).status is TaskStatus.COMPLETED


async def test_other_threads_enqueue_through_the_loop():
    """S2.8: threads that use `run_coroutine_threadsafe` with the queue's loop wake it, each at once."""
    async with DurableQueue(MemoryQueueStorage()) as queue:
        queue.register(Work, succeed)
        loop = asyncio.get_running_loop()
        ended = []

        async def submit(n):
            return (await queue.wait(await queue.enqueue(Work(n)))).status

        def produce():
            ended.extend(
                asyncio.run_coroutine_threadsafe(submit(n), loop).result(DEADLINE) for n in range(10)
            )

        await asyncio.gather(*(asyncio.to_thread(produce) for _ in range(4)))
        assert ended == [TaskStatus.COMPLETED] * 40


def test_built_before_any_loop(storage, tmp_path):
    """S2.8: queue and storage may be made where no loop runs; one file serves one loop after another."""

    async def main(storage, queue):
        queue.register(Work, succeed)
        async with storage, queue:
            await queue.wait(await queue.enqueue(Work()))
            return {task.status for task in await queue.get_tasks()}

    for each in (storage, *(SqliteQueueStorage(tmp_path / "queue.db") for _ in range(2))):
        assert asyncio.run(main(each, DurableQueue(each))) == {TaskStatus.COMPLETED}


def test_stopped_and_used_in_another_loop(storage):
    """S2.8: the binding of a queue ends with stop, that of a storage with close; both can then be used again."""
    queue = DurableQueue(storage)
    queue.register(Work, succeed)

    async def main(n):
        async with storage:
            await queue.enqueue(Work(n))
            await run_all(queue)
            tasks = await queue.get_tasks()
            await queue.stop()
            return [task.status for task in tasks]

    for n in range(3):
        assert asyncio.run(main(n)) == [TaskStatus.COMPLETED] * (n + 1)


def test_an_idle_queue_is_let_go_by_stop():
    """S2.8: a queue that has only enqueued is bound to its loop too, until stop."""
    queue = DurableQueue(MemoryQueueStorage())
    queue.register(Work, succeed)

    async def enqueue(n):
        await queue.enqueue(Work(n))
        with pytest.raises(QueueStateError, match="another event loop"):
            await asyncio.to_thread(lambda: asyncio.run(queue.counts()))
        await queue.stop()

    for n in range(2):
        asyncio.run(enqueue(n))
    assert asyncio.run(queue.counts())[TaskStatus.PENDING] == 2


def test_not_stopped_and_used_in_another_loop(storage):
    """A started queue whose loop has ended refuses a second loop with a clear error and does not hang."""
    queue = DurableQueue(storage)
    queue.register(Work, succeed)

    async def first():
        await storage.__aenter__()
        await queue.start()
        await queue.enqueue(Work())

    async def second(call):
        async with asyncio.timeout(DEADLINE):
            await call(queue)

    asyncio.run(first())
    for call in CALLS.values():
        with pytest.raises(QueueStateError, match="another event loop"):
            asyncio.run(second(call))
    asyncio.run(storage.close())


def run_and_leave(coroutine):
    """Run a coroutine in a loop that is closed with whatever is still pending in it."""
    loop = settling.SettlingLoop()
    loop.run_until_complete(coroutine)
    loop.close()


@pytest.fixture
def abandoned():
    """A weak set for the tasks that a test leaves pending. asyncio logs their end, so they must end with the test."""
    tasks = weakref.WeakSet()

    def are_gone():
        gc.collect()
        return all(task.done() for task in tasks)

    yield tasks
    until(are_gone)


@pytest.mark.parametrize("run", [settling.run, run_and_leave])
def test_a_file_whose_queue_was_not_stopped_in_another_loop(tmp_path, abandoned, run):
    """S10.8: once the storage is closed, which the second loop can do, a new queue over it runs what was left."""
    storage, handler = SqliteQueueStorage(tmp_path / "queue.db"), Handler()

    async def first():
        await storage.__aenter__()
        queue = DurableQueue(storage)
        left.append(queue)
        queue.register(Work, handler)
        await queue.start()
        await queue.enqueue_all([Work(1), Work(2)])
        await handler.began.wait()
        await settle()
        abandoned.update(asyncio.all_tasks())

    async def second():
        await storage.close()
        queue = DurableQueue(storage)
        queue.register(Work, succeed)
        async with storage, queue:
            await queue.drain()
            return [task.status for task in await queue.get_tasks()]

    left = []
    run(first())
    assert asyncio.run(second()) == [TaskStatus.FAILED, TaskStatus.COMPLETED]


def test_a_handler_left_behind_by_its_loop_is_recovered(tmp_path):
    """S5.12: a task whose loop was torn down is left running and recovered by the next queue over the file."""

    async def first():
        async with SqliteQueueStorage(tmp_path / "queue.db") as storage:
            return await started(DurableQueue(storage), Handler())

    async def second(task_id):
        async with SqliteQueueStorage(tmp_path / "queue.db") as storage, DurableQueue(storage) as queue:
            task = await queue.get_task(task_id)
            return task.status, task.interruptions

    assert asyncio.run(second(asyncio.run(first()))) == (TaskStatus.FAILED, 1)


async def test_a_loop_that_starts_tasks_eagerly(storage):
    """S2.8: a queue works with `asyncio.eager_task_factory`."""
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    async with storage, DurableQueue(storage) as queue:
        queue.register(Work, succeed)
        assert (await queue.wait(await queue.enqueue(Work()))).status is TaskStatus.COMPLETED
