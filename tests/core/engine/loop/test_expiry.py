"""Expiry: what has not started in time is cancelled (S8). Only atomic storages report the next expiry."""

import pytest

from durable_queue import TaskCancelled, TaskCompleted, TaskEnqueued, TaskNotFoundError, TaskStatus
from durable_queue.testing import collect_events
from tests.core.engine.common import (
    HOUR,
    RUN,
    SECOND,
    TICK,
    atomic_only,
    kinds,
    run_all,
    settle,
    started,
    told,
    tries,
)
from tests.core.engine.handlers import Failing, succeed
from tests.helpers.support import Other, Work


@pytest.fixture
def queue(make_queue):
    return make_queue(work=succeed)


def assert_expired(task):
    assert (task.status, task.attempts) == (TaskStatus.CANCELLED, 0)
    assert task.last_failure.error_type == "TaskExpiredError"
    assert task.last_failure.cause_task_id is None


@atomic_only
@pytest.mark.parametrize("paused", [False, True])
async def test_each_task_that_has_not_started_expires_on_time(make_queue, clock, handler, paused):
    """S8.1, S8.2: not a microsecond early, with every slot taken; each new expiry moves the timer forward."""
    queue = make_queue()
    blocker = await started(queue, handler)
    if paused:
        await queue.pause()
    ready = await queue.enqueue(Work(), expires_in=4 * SECOND)
    held = await queue.enqueue(Work(), expires_in=3 * SECOND)
    await queue.hold(held)
    waiting = await queue.enqueue(Work(), depends_on=[blocker], expires_in=2 * SECOND)
    scheduled = await queue.enqueue(Work(), delay=HOUR, expires_in=SECOND)

    for task_id in (scheduled, waiting, held, ready):
        with collect_events(queue) as events:
            clock.advance(SECOND - TICK)
            await settle()
            assert events == []
            clock.advance(TICK)
            assert_expired(await queue.wait(task_id))
        assert told(events) == [("TaskCancelled", task_id)]
        assert events[0].failure.error_type == "TaskExpiredError"
    assert handler.starts == 1
    handler.released.set()


async def test_a_task_whose_time_ends_between_claim_and_call_is_not_run(make_queue, clock):
    """S8.1: the event loop was busy meanwhile."""
    queue = make_queue(max_concurrent_tasks=2)

    async def compute(task, context):
        clock.advance(SECOND)

    queue.register(Other, compute)
    queue.register(Work, succeed)
    _, task_id = await queue.enqueue_all([Other(), Work()], expires_in=SECOND)
    await queue.start()

    assert_expired(await queue.wait(task_id))


@pytest.mark.parametrize("waits", [False, True])
@pytest.mark.parametrize("first_paused", [False, True])
async def test_expiry_passes_while_the_process_is_down(make_queue, clock, script, first_paused, waits):
    """S8.1: what expired without a consumer never starts, and its dependents settle by their policy."""
    queue = make_queue(work=script)
    parent = await queue.enqueue(Work(0), delay=2 * SECOND)
    expired = await queue.enqueue(Work(1), expires_in=SECOND, depends_on=[parent] if waits else [])
    runs = await queue.enqueue(Work(2), depends_on=[expired], on_dependency_failure=RUN)
    cancelled = await queue.enqueue(Work(3), depends_on=[expired])
    if first_paused:
        await queue.start(paused=True)
    await queue.close()
    clock.advance(2 * SECOND)

    again = make_queue(work=script)
    await again.start()
    assert_expired(await again.wait(expired))
    assert (await again.wait(runs)).status is TaskStatus.COMPLETED
    record = await again.wait(cancelled)
    assert (record.status, record.last_failure.cause_task_id) == (TaskStatus.CANCELLED, expired)
    assert record.last_failure.error_type == "DependencyFailedError"
    assert (await again.wait(parent)).status is TaskStatus.COMPLETED
    assert sorted(script.started) == [0, 2]


@atomic_only
async def test_expiry_while_waiting_leaves_the_dependency_alone(make_queue, clock, handler, script):
    """S8.1: C waits on P and expires first: G, which depends on C with `run`, runs once and P is undisturbed."""
    queue = make_queue(max_concurrent_tasks=2, work=handler, other=script)
    parent = await queue.enqueue(Work())
    child = await queue.enqueue(Other(1), depends_on=[parent], expires_in=SECOND)
    grandchild = await queue.enqueue(Other(2), depends_on=[child], on_dependency_failure=RUN)
    await queue.start()
    await handler.began.wait()
    clock.advance(SECOND)

    assert_expired(await queue.wait(child))
    assert (await queue.wait(grandchild)).status is TaskStatus.COMPLETED
    assert (await queue.get_task(parent)).status is TaskStatus.RUNNING
    handler.released.set()
    assert (await queue.wait(parent)).status is TaskStatus.COMPLETED
    await queue.drain()
    assert script.started == [2]


@atomic_only
async def test_paused_until_after_the_expiry(make_queue, clock, script):
    """S8.1: a ready task of a paused queue is cancelled meanwhile; after resume only its dependent starts."""
    queue = make_queue(work=script)
    await queue.start(paused=True)
    task_id = await queue.enqueue(Work(1), expires_in=SECOND)
    await queue.enqueue(Work(2), depends_on=[task_id], on_dependency_failure=RUN)
    clock.advance(SECOND)
    assert_expired(await queue.wait(task_id))
    assert script.started == []
    await queue.resume()
    await queue.drain()
    assert script.started == [2]


async def test_a_task_that_has_started_does_not_expire(make_queue, clock, handler):
    """S8.1: expiry is about the first start: a running task completes after it, and a retry starts after it."""
    queue = make_queue(work=handler)
    queue.register(Other, Failing(1), retry_policy=tries(2, 2 * SECOND))
    retried = await queue.enqueue(Other(), expires_in=SECOND)
    await run_all(queue)
    clock.advance(2 * SECOND)
    record = await queue.wait(retried)
    assert (record.status, record.attempts) == (TaskStatus.COMPLETED, 2)

    running = await queue.enqueue(Work(), expires_in=SECOND)
    await handler.began.wait()
    clock.advance(2 * SECOND)
    await settle()
    handler.released.set()
    assert (await queue.wait(running)).status is TaskStatus.COMPLETED


async def test_the_last_microsecond(make_queue, clock, script):
    """S8.1, S8.2: a task is cancelled at its expires_at, and does not hide one behind it with a microsecond left."""
    queue = make_queue(work=script)
    expired = await queue.enqueue_all([Work(1)] * 3, priority=9, expires_in=SECOND)
    in_time = await queue.enqueue(Work(2), expires_in=SECOND + TICK)
    clock.advance(SECOND)
    await queue.start()

    assert (await queue.wait(in_time)).status is TaskStatus.COMPLETED
    for task_id in expired:
        assert_expired(await queue.wait(task_id))
    assert script.started == [2]


async def test_an_expired_task_is_not_released_by_its_dependency(make_queue, clock, handler):
    """S8.2: at the latest when it is judged a waiting task is found expired."""
    queue = make_queue(work=handler)
    parent = await queue.enqueue(Work())
    child = await queue.enqueue(Work(), depends_on=[parent], expires_in=SECOND)
    await queue.start()
    await handler.began.wait()
    clock.advance(SECOND)
    handler.released.set()

    assert_expired(await queue.wait(child))
    assert handler.starts == 1


async def test_what_is_enqueued_after_its_expiry_never_starts(make_queue, clock, script):
    """S8.1: an expires_at that has passed already is no error; the task is announced, then cancelled."""
    queue = make_queue(work=script)
    await queue.start()
    with collect_events(queue) as events:
        late = await queue.enqueue(Work(1), expires_at=clock.now() - SECOND)
        assert_expired(await queue.wait(late))
        assert kinds(events) == [TaskEnqueued, TaskCancelled]
    assert script.started == []


@atomic_only
async def test_more_expire_at_once_than_fit_one_step(queue, clock):
    """S8.1: 250 tasks that expire at the same instant, and dependents of some of them, all settle."""
    await queue.start(paused=True)
    expired = await queue.enqueue_all([Work(n) for n in range(250)], expires_in=SECOND)
    dependents = [await queue.enqueue(Work(), depends_on=[task_id]) for task_id in expired[:3]]
    clock.advance(SECOND)
    for task_id in expired:
        assert_expired(await queue.wait(task_id))
    for task_id in dependents:
        assert (await queue.wait(task_id)).status is TaskStatus.CANCELLED


@atomic_only
async def test_expiry_follows_the_clock_back_and_forth(make_queue, clock):
    """S8.1: a clock that is set back postpones an expiry, one that is set forth brings it on."""
    queue, begin = make_queue(work=succeed), clock.now()
    await queue.start(paused=True)
    task_id = await queue.enqueue(Work(), expires_in=10 * SECOND)
    clock.advance(9 * SECOND)
    clock.set(begin - HOUR)
    clock.advance(59 * 60 * SECOND)
    await settle()
    assert (await queue.get_task(task_id)).status is TaskStatus.PENDING
    clock.set(begin + 10 * SECOND)
    assert_expired(await queue.wait(task_id))


@atomic_only
async def test_expiry_is_noticed_while_the_queue_never_becomes_idle(make_queue, clock):
    """S8.2: a stream of short tasks that keeps every step busy does not put an expiry off."""
    queue = make_queue(max_concurrent_tasks=8)
    over = False

    async def again(task, context):
        if not over:
            await queue.enqueue(Work(task.n + 1))

    queue.register(Work, again)
    queue.register(Other, succeed)
    await queue.start()
    for _ in range(16):
        await queue.enqueue(Work())
    later = await queue.enqueue(Other(), delay=HOUR, expires_in=SECOND)
    with queue.subscribe(TaskCompleted, TaskCancelled) as events:
        clock.advance(SECOND)
        for _ in range(2000):
            if isinstance(await anext(events), TaskCancelled):
                break
        over = True
    assert_expired(await queue.get_task(later))


async def test_an_expired_task_holds_its_key_no_longer(queue, clock):
    """S8.1, S2.2, S8.3: an overdue holder is cancelled in the step that stores the new task, not by a refused call."""
    first = await queue.enqueue(Work(1), deduplication_key="k", expires_in=SECOND)
    child = await queue.enqueue(Work(), depends_on=[first])
    clock.advance(SECOND)
    before = await queue.get_tasks()
    with pytest.raises(TaskNotFoundError):
        await queue.enqueue(Work(), deduplication_key="k", depends_on=["missing"])
    assert await queue.get_tasks() == before

    with collect_events(queue) as events:
        second = await queue.enqueue(Work(2), deduplication_key="k")
        assert told(events) == [("TaskCancelled", first), ("TaskCancelled", child), ("TaskEnqueued", second)]
    assert second != first
    assert (await queue.get_task(child)).status is TaskStatus.CANCELLED
    assert_expired(await queue.get_task(first))
    assert (await queue.get_task(second)).status is TaskStatus.PENDING


@atomic_only
@pytest.mark.parametrize("end", ["cancel", "complete", "delete"])
async def test_an_expiry_that_has_become_moot_disturbs_nothing(queue, clock, end):
    """S8.1: a task that ended before its expires_at is not touched at it."""
    await queue.start()
    task_id = await queue.enqueue(Work(), expires_in=SECOND, delay=HOUR if end != "complete" else None)
    verb = {"cancel": queue.cancel, "delete": queue.cancel, "complete": queue.wait}
    await verb[end](task_id)
    if end == "delete":
        await queue.delete(task_id)
    before = await queue.get_task(task_id)
    with collect_events(queue) as events:
        clock.advance(HOUR)
        await queue.drain()
        assert events == []
    assert await queue.get_task(task_id) == before


async def test_an_expired_holder_hides_no_task_of_another_queue(make_queue, clock):
    """S8.3, S2.3: only the consumer cancels it, and on some storages not before it asks for the key."""
    consumer, other = make_queue(work=succeed), make_queue(work=succeed)
    await consumer.start(paused=True)
    await consumer.enqueue(Work(), deduplication_key="k", expires_in=HOUR)
    clock.advance(2 * HOUR)

    ids = [await queue.enqueue(Work(), deduplication_key="k") for queue in (other, other, consumer)]

    assert len(set(ids)) == 1
