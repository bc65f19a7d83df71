"""Effects that are marked as done: whatever becomes of the attempt, nothing does them again (S17)."""

import asyncio
from datetime import timedelta

import pytest

from durable_queue import EffectDoneError, FakeQueueClock, QueueStorageFailure, TaskStatus
from durable_queue.testing import crash
from tests.core.engine.common import NOW, SECOND, atomic_only, outcome, started, submit, tries
from tests.core.engine.effects import effects_of
from tests.core.engine.handlers import Handler, fail, succeed
from tests.helpers.support import Other, Work
from tests.helpers.waiting import eventually

TWICE = tries(2)

pytestmark = atomic_only  # an adapter of thirteen methods has no markers


def purge(storage, clock):
    with effects_of(storage, clock) as effects:
        return effects.purge(older_than=timedelta(days=1))


@pytest.fixture
def mark(storage, clock):
    """A function that marks the effect of a task as done and returns the result."""

    def mark(context, result=None):
        with effects_of(storage, clock) as effects:
            return effects.done(context, result)

    return mark


class Marking:
    """A handler that records the attempt, marks its effect, and continues as the handler `then`."""

    def __init__(self, mark, then):
        self.calls = []
        self.began = asyncio.Event()
        self._mark = mark
        self._then = then

    async def __call__(self, task, context):
        self.calls.append(context.attempt)
        self._mark(context, {"receipt": 7})
        self.began.set()
        await self._then(task, context)


async def test_an_attempt_that_fails_after_its_commit_is_not_repeated(queue, mark):
    """S17.2: the next attempt completes without a call, with the result of the marker, and says so."""
    handler = Marking(mark, fail)
    task = await outcome(queue, handler, retry_policy=TWICE)

    assert handler.calls == [1]
    assert (task.status, task.skipped, task.attempts) == (TaskStatus.COMPLETED, True, 2)
    assert task.result == {"receipt": 7}


async def test_an_attempt_that_takes_too_long_after_its_commit_is_not_repeated(queue, clock, mark):
    """S17.2: a time-out is a failure like any other."""
    handler = Marking(mark, Handler())
    task_id = await started(queue, handler, retry_policy=TWICE, timeout=SECOND)
    clock.advance(SECOND)
    task = await queue.wait(task_id)

    assert (handler.calls, task.skipped, task.last_failure.error_type) == ([1], True, "TaskTimeoutError")


async def test_a_task_that_was_put_back_after_its_commit_is_not_repeated(queue, mark):
    """S17.2: a stop takes the attempt back; the next start completes the task."""
    handler = Marking(mark, Handler())
    task_id = await started(queue, handler)
    assert await queue.stop(grace=NOW) == [task_id]
    await queue.start()
    task = await queue.wait(task_id)

    assert (handler.calls, task.skipped, task.attempts) == ([1], True, 1)


async def test_a_crash_after_the_commit_leaves_a_completed_task(make_queue, mark):
    """S17.2: the next start completes it, also when its only attempt was the one that was interrupted."""
    handler = Marking(mark, Handler())
    first, second = make_queue(), make_queue(work=handler)
    marked_id = await submit(first, handler)
    dependent_id = await first.enqueue(Work(), depends_on=[marked_id], idempotency_key="another")
    await handler.began.wait()
    await crash(first)
    await second.start(paused=True)
    task, dependent = [await second.get_task(task_id) for task_id in (marked_id, dependent_id)]

    assert (task.status, task.skipped, task.attempts) == (TaskStatus.COMPLETED, True, 1)
    assert task.result == {"receipt": 7}
    assert dependent.status is TaskStatus.PENDING
    assert handler.calls == [1]


async def test_a_retry_by_hand_does_not_repeat_the_effect(queue, mark):
    """S17.2: `retry` keeps id and key, so that the marker protects."""
    handler = Marking(mark, fail)
    task_id = await submit(queue, handler)
    assert (await queue.wait(task_id)).status is TaskStatus.FAILED
    await queue.retry(task_id)
    task = await queue.wait(task_id)

    assert (handler.calls, task.status, task.skipped) == ([1], TaskStatus.COMPLETED, True)


async def test_a_marker_stands_for_a_type_and_a_key(make_queue, mark):
    """S17.1, S17.2: a later task is skipped when both are the same, and only then."""
    calls = []

    async def work(task, context):
        calls.append(task)
        return mark(context, "first")

    queue = make_queue(work=work, other=work)
    await queue.start()
    tasks = [
        await queue.wait(await queue.enqueue(task, idempotency_key=key))
        for task, key in [(Work(1), "k"), (Work(2), "k"), (Other(3), "k"), (Work(4), "l"), (Work(5), None)]
    ]

    assert calls == [Work(1), Other(3), Work(4), Work(5)]
    assert [task.skipped for task in tasks] == [False, True, False, False, False]
    assert {(task.status, task.result) for task in tasks} == {(TaskStatus.COMPLETED, "first")}


@pytest.mark.parametrize("is_plain", [False, True])
async def test_of_two_tasks_at_once_one_does_the_effect(make_queue, mark, is_plain):
    """S17.4: `done` raises for the second one; its task completes as skipped, without another attempt."""
    both = asyncio.Barrier(2)

    async def work(task, context):
        await both.wait()
        return mark(context, task.n)

    def work_in_thread(task, context):
        context.call(both.wait())
        return mark(context, task.n)

    queue = make_queue(max_concurrent_tasks=2, work=work_in_thread if is_plain else work)
    await queue.start()
    ids = [await queue.enqueue(Work(n), idempotency_key="k") for n in (1, 2)]
    tasks = [await queue.wait(task_id) for task_id in ids]

    assert {task.status for task in tasks} == {TaskStatus.COMPLETED}
    assert sorted(task.skipped for task in tasks) == [False, True]
    # The result of the one that did it.
    assert len({task.result for task in tasks}) == 1


async def test_an_attempt_that_a_stop_has_left_behind_may_be_quicker(make_queue, handler, mark):
    """S17.4: `done` raises for the next attempt as for another task, and the task completes as skipped."""

    async def work(task, context):
        mark(handler.contexts[0], "first")
        return mark(context, "second")

    first, second = make_queue(), make_queue(work=work)
    task_id = await started(first, handler)
    await first.stop(grace=NOW)
    await second.start()
    task = await second.wait(task_id)
    assert (task.status, task.skipped, task.result) == (TaskStatus.COMPLETED, True, "first")


async def test_a_handler_that_marks_twice_is_told(queue, mark):
    """S17.4: its own marker is no sign that all of its work is done."""

    async def work(task, context):
        mark(context)
        mark(context)

    task = await outcome(queue, work)

    assert (task.status, task.last_failure.error_type) == (TaskStatus.FAILED, "TaskStateError")


async def test_markers_are_not_read_until_one_exists(make_queue, flaky, mark):
    """S17.3: as long as nothing is marked, a task costs no call more."""
    queue = make_queue(storage=flaky)

    async def work(task, context):
        if task.n == 5:
            mark(context)

    queue.register(Work, work)
    await queue.start()
    for n in range(6):
        await queue.wait(await queue.enqueue(Work(n)))
    assert flaky.calls["get_markers"] == 0
    await queue.wait(await queue.enqueue(Work(6)))
    assert flaky.calls["get_markers"] == 1


async def test_no_handler_is_called_before_the_storage_has_answered(make_queue, flaky, clock, mark):
    """S10.1, S17.2: a storage that cannot say whether the effect is done is asked until it can."""
    handler = Marking(mark, fail)
    queue = make_queue(storage=flaky)
    queue.register(Work, handler, retry_policy=TWICE)
    await queue.start()
    flaky.fail("get_markers", times=2)
    with queue.subscribe(QueueStorageFailure) as failures:
        task_id = await queue.enqueue(Work())
        operations = []
        for _ in range(2):
            operations.append((await anext(failures)).operation)
            clock.advance(SECOND)
        task = await queue.wait(task_id)

    assert (handler.calls, task.skipped, task.attempts) == ([1], True, 2)
    assert operations == ["get_markers"] * 2


async def test_old_markers_are_deleted_on_request(queue, storage, clock, mark):
    """S17.5: those that are old enough, but for the ones that count for tasks which have not completed."""

    async def work(task, context):
        mark(context)
        if task.n == 1:
            raise ValueError

    queue.register(Work, work)
    await queue.start()
    old, failed = [await queue.enqueue(Work(n), idempotency_key=f"k{n}") for n in (0, 1)]
    await queue.drain()
    clock.advance(timedelta(days=2))
    await queue.enqueue(Work(2), idempotency_key="k2")
    await queue.drain()

    assert purge(storage, clock) == 1
    again = [await queue.wait(await queue.enqueue(Work(n), idempotency_key=f"k{n}")) for n in (0, 2)]
    assert [task.skipped for task in again] == [False, True]
    await queue.retry(failed)
    assert (await queue.wait(failed)).skipped
    assert purge(storage, clock) == 1
    assert await queue.get_task(old) is not None


async def test_a_marker_stays_for_a_later_task_with_its_key(queue, storage, clock, mark):
    """S17.5: also when the task that made it has completed long ago."""
    handler = Marking(mark, succeed)
    queue.register(Work, handler)
    await queue.start()
    first = await queue.enqueue(Work(1), idempotency_key="k")
    await queue.drain()
    later = await queue.enqueue(Work(1), idempotency_key="k", delay=timedelta(days=3))
    await queue.enqueue(Work(1), delay=timedelta(days=3))
    clock.advance(timedelta(days=2))

    assert purge(storage, clock) == 0
    await queue.delete(first)
    assert purge(storage, clock) == 0
    clock.advance(timedelta(days=1))
    assert (await queue.wait(later)).skipped
    assert purge(storage, clock) == 1


async def test_a_marker_is_tested_and_set_at_once(make_queue, storage, handler, mark):
    """S17.4: another thread marks the effect while this one makes its marker."""

    class Interrupting(FakeQueueClock):
        def now(self):
            mark(handler.contexts[0], "first")
            return super().now()

    queue = make_queue(max_concurrent_tasks=2, work=handler)
    await queue.enqueue_all([Work()] * 2)
    await queue.start()
    await eventually(lambda: len(handler.contexts) == 2)
    handler.contexts[1].idempotency_key = handler.contexts[0].idempotency_key

    with pytest.raises(EffectDoneError), effects_of(storage, Interrupting()) as effects:
        effects.done(handler.contexts[1], "second")
    await queue.stop(grace=NOW)
