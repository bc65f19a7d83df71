"""The cache of ready tasks saves reads and never changes which task starts next (S3.7)."""

from datetime import timedelta

import attrs
import pytest

from durable_queue import DurableQueue, FakeQueueClock, RetryPolicy, StorageError, TaskStatus
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.testing import FlakyStorage, crash, run_until_idle
from tests.core.engine.common import SECOND, begin_stop, settle, status_of
from tests.core.engine.handlers import Counting, Handler
from tests.helpers.support import Other, ThirteenMethodStorage, Work

MICROSECOND = timedelta(microseconds=1)
BATCH = 64
"""How many tasks are read at once for one slot."""

pytestmark = pytest.mark.parametrize("storage", ["memory", "sqlite"], indirect=True)


@attrs.frozen
class Scene:
    """A queue with one slot, taken by a task that the test holds, and the others read ahead meanwhile.

    Attributes:
        queue: the queue.
        flaky: its storage.
        handler: that of the running task; release it to let the others start.
        order: the numbers of the `Work` tasks in the order of their starts.
        fails: how often the attempts of a number are to fail, each after it has enqueued a better task, 100.
        ids: the ids of those that were stored before, by number.
    """

    queue: DurableQueue
    flaky: FlakyStorage
    handler: Handler
    order: list[int]
    fails: dict[int, int]
    ids: dict[int, str]

    async def reads_of(self, action):
        """Return how often the ready order is read while something is done."""
        before = self.flaky.calls["get_ready"]
        await action
        await settle()
        return self.flaky.calls["get_ready"] - before

    async def go_on(self):
        """Let everything run, and return the order of the starts."""
        self.handler.released.set()
        await run_until_idle(self.queue)
        return self.order


@pytest.fixture
def set_scene(make_queue, flaky, clock, handler):
    """Sets the scene with so many tasks of priority 0 behind the one that is held; each of them takes a tick."""

    async def set_scene(count=3, *, before=None, tick=timedelta(0)):
        queue = make_queue(storage=flaky, max_concurrent_tasks=1)
        order = []
        fails = {}

        async def run(task, context):
            order.append(task.n)
            clock.advance(tick)
            if fails.get(task.n, 0):
                fails[task.n] -= 1
                await queue.enqueue(Work(100), priority=100)
                raise ValueError("told to fail")

        queue.register(Work, run)
        queue.register(Other, handler)
        await queue.enqueue(Other(), priority=1_000)
        ids = dict(enumerate(await queue.enqueue_all([Work(n) for n in range(count)])))
        if before is not None:
            await before(queue)
        await queue.start()
        await handler.began.wait()
        await settle()
        assert flaky.calls["get_ready"] == 1
        return Scene(queue, flaky, handler, order, fails, ids)

    yield set_scene
    # A test that has failed is not to hold up the clean-up.
    handler.released.set()


@pytest.mark.parametrize(("count", "reads"), [(BATCH - 2, 0), (BATCH - 1, 1), (5 * BATCH, 5)])
async def test_many_claims_cost_one_read(set_scene, count, reads):
    """S3.7: tasks are claimed in their order from what was read at once; then the next lot is read."""
    scene = await set_scene(count)
    taken = await scene.reads_of(scene.go_on())
    assert scene.order == list(range(count))
    # Once more when nothing runs.
    assert taken <= reads + 1


@pytest.mark.parametrize("count", [3, 2 * BATCH])
async def test_a_better_task_goes_first_and_a_worse_one_last(set_scene, count):
    """S3.1, S3.7: what is enqueued while others are read ahead takes its place among them, and among those behind."""
    scene = await set_scene(count)
    for n, priority in ((1001, 1), (1002, -1), (1003, 2), (1004, 0)):
        assert await scene.reads_of(scene.queue.enqueue(Work(n), priority=priority)) == 0
    assert await scene.go_on() == [1003, 1001, *range(count), 1004, 1002]


async def test_what_does_not_fit_is_read_again(set_scene):
    """S3.7: when more is enqueued than is kept ahead, the rest is found in the storage, in its order."""
    scene = await set_scene(0)
    for n in range(5 * BATCH):
        await scene.queue.enqueue(Work(n), priority=n % 3)
    assert len(engine_of(scene.queue).consumer.ready.cache._order) <= 2 * BATCH
    assert await scene.go_on() == [n for rest in (2, 1, 0) for n in range(5 * BATCH) if n % 3 == rest]


@pytest.mark.parametrize("then", ["nothing", "delete", "purge"])
@pytest.mark.parametrize("count", [3, 2 * BATCH])
async def test_a_cancelled_task_does_not_start(set_scene, count, then):
    """S6.1, S6.4, S3.7: a task that was read ahead and is cancelled, or deleted after that, is left out."""
    scene = await set_scene(count)
    await scene.queue.cancel(scene.ids[0])
    await scene.queue.cancel(scene.ids[2])
    if then == "delete":
        await scene.queue.delete(scene.ids[0])
    elif then == "purge":
        assert await scene.queue.purge(statuses={TaskStatus.CANCELLED}) == 2
    assert await scene.go_on() == [1, *range(3, count)]
    if then == "nothing":
        assert await status_of(scene.queue, scene.ids[0]) is TaskStatus.CANCELLED


async def test_a_cancelled_group_does_not_start(set_scene):
    """S6.2, S3.7: all members that were read ahead are left out."""
    scene = await set_scene(
        before=lambda queue: queue.enqueue_all([Work(n) for n in (7, 8, 9)], group="g", priority=1)
    )
    assert await scene.queue.cancel_group("g") == 3
    assert await scene.go_on() == [0, 1, 2]


async def test_a_reopened_task_starts_once_at_its_old_place(set_scene):
    """S6.3, S3.7: a task that was read ahead, cancelled and retried by hand starts as it is now."""
    scene = await set_scene()
    await scene.queue.cancel(scene.ids[1])
    assert await scene.reads_of(scene.queue.retry(scene.ids[1])) == 0
    assert await scene.go_on() == [0, 1, 2]
    task = await scene.queue.get_task(scene.ids[1])
    assert (task.status, task.attempts) == (TaskStatus.COMPLETED, 1)


async def test_a_task_that_fails_has_its_place_again(set_scene):
    """S5.1, S3.7: a retry without a wait has its place among what was read ahead, as the clock moves on."""
    again = RetryPolicy.fixed(max_attempts=3, delay=timedelta(0))
    scene = await set_scene(
        before=lambda queue: queue.enqueue(Work(9), priority=5, retry_policy=again), tick=MICROSECOND
    )
    scene.fails[9] = 2
    assert await scene.reads_of(scene.go_on()) <= 1
    assert scene.order == [9, 100, 9, 100, 9, 0, 1, 2]


@pytest.mark.parametrize("when", ["before", "after"])
async def test_a_task_that_comes_due_takes_its_place(set_scene, clock, when):
    """S3.1, S3.4, S3.7: a delayed task starts before worse ones that were read ahead when its time comes."""

    async def enqueue(queue):
        # The later one first, so that a time already known is brought forward.
        await queue.enqueue(Work(8), priority=6, delay=2 * SECOND)
        await queue.enqueue(Work(9), priority=5, delay=SECOND)
        await queue.enqueue(Work(7), priority=4, delay=3 * SECOND)

    scene = await set_scene(before=enqueue if when == "before" else None)
    if when == "after":
        await enqueue(scene.queue)
    clock.advance(SECOND)
    assert await scene.go_on() == [9, 0, 1, 2]
    clock.advance(SECOND)
    await run_until_idle(scene.queue)
    assert scene.order == [9, 0, 1, 2, 8]


async def test_nothing_starts_early_on_a_clock_that_has_gone_back(set_scene, clock):
    """S12.3, S3.7: what was due when it was read ahead, or enqueued since, waits when its time is to come again."""
    began = clock.now()

    async def enqueue(queue):
        await queue.enqueue(Work(9), priority=5, delay=SECOND)
        clock.advance(2 * SECOND)

    scene = await set_scene(before=enqueue)
    clock.set(began)
    await scene.queue.enqueue(Work(8), priority=6, delay=SECOND)
    assert await scene.go_on() == [0, 1, 2]
    clock.advance(SECOND)
    await run_until_idle(scene.queue)
    assert scene.order == [0, 1, 2, 8, 9]


@pytest.mark.parametrize("after_commit", [False, True])
async def test_a_failed_write_clears_the_cache(set_scene, after_commit):
    """S10.1, S3.7: after a write that failed, or was perhaps carried out, the next claim is from a fresh read."""
    scene = await set_scene()
    scene.flaky.fail("apply", after_commit=after_commit)
    with pytest.raises(StorageError):
        await scene.queue.enqueue(Work(9), priority=9)
    assert await scene.reads_of(scene.go_on()) >= 1
    assert scene.order == ([9] if after_commit else []) + [0, 1, 2]


async def test_a_write_of_unknown_outcome_is_found(set_scene):
    """S3.7, S10.5: a cancellation whose write cannot be verified is honoured, and the others start."""
    scene = await set_scene()
    scene.flaky.fail("apply", after_commit=True)
    scene.flaky.fail("get_many")
    with pytest.raises(StorageError):
        await scene.queue.cancel(scene.ids[0])
    assert await scene.go_on() == [1, 2]


async def test_another_queue_may_enqueue_a_better_task(set_scene, make_queue):
    """S3.7, S7.14: what another queue object of the program stores comes before what was read ahead."""
    scene = await set_scene()
    producer = make_queue(storage=scene.flaky)
    producer.register(Work)
    await producer.enqueue(Work(9), priority=9)
    assert await scene.go_on() == [9, 0, 1, 2]


async def test_a_read_that_crosses_a_write_is_not_kept(make_queue, flaky):
    """S3.7: what was read before another queue object wrote serves the step that has asked, and no other."""
    consumer, producer = make_queue(storage=flaky, max_concurrent_tasks=1), make_queue(storage=flaky)
    consumer.register(Work, counting := Counting())
    producer.register(Work)
    await consumer.enqueue_all([Work(n) for n in range(3)])
    gate = flaky.gate("get_ready", after_commit=True)
    await consumer.start()
    await gate.reached()
    await producer.enqueue(Work(9), priority=9)
    await settle()
    gate.release()
    await run_until_idle(consumer)
    assert counting.starts == [0, 9, 1, 2]


@pytest.mark.parametrize("end", ["stop", "crash"])
async def test_a_queue_that_has_stopped_keeps_nothing(set_scene, end):
    """S7.5, S3.7: the records that were read ahead are let go when the queue no longer works."""
    scene = await set_scene()
    ahead = engine_of(scene.queue).consumer.ready.cache
    assert len(ahead._by_id) == 3
    if end == "crash":
        await crash(scene.queue)
    else:
        stopping = await begin_stop(scene.queue)
        scene.handler.released.set()
        await stopping
    assert (ahead._by_id, ahead._order, ahead.childless) == ({}, [], set())
    if end == "stop":
        await scene.queue.start()
        assert await scene.go_on() == [0, 1, 2]


async def test_what_was_stored_while_nothing_ran_is_found(set_scene, storage):
    """S3.7: an idle worker reads the storage again, and finds a record that was saved directly."""
    scene = await set_scene(before=lambda queue: queue.enqueue(Work(7), delay=SECOND, priority=7))
    assert await scene.go_on() == [0, 1, 2]
    template = await scene.queue.get_task(scene.ids[0])
    assert template is not None
    await storage.save(
        attrs.evolve(
            template, id="by hand", status=TaskStatus.PENDING, attempts=0, payload={"n": 5}, result=None
        )
    )
    await scene.queue.enqueue(Work(6), priority=-1)
    await run_until_idle(scene.queue)
    assert scene.order == [0, 1, 2, 5, 6]


async def test_the_default_of_read_ahead_names_the_alternative(storage):
    """S10.7."""
    with pytest.raises(
        NotImplementedError,
        match="ThirteenMethodStorage does not override read_ahead, which Capability",
    ):
        await ThirteenMethodStorage().read_ahead(FakeQueueClock().now(), 1)
