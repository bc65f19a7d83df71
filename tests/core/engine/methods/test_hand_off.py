"""Hand-off: outside work takes a task over and reports how it ended (S9)."""

import asyncio

import pytest

from durable_queue import (
    HandOffError,
    PayloadError,
    QueueInUseError,
    TaskCancelled,
    TaskCancelledError,
    TaskCompleted,
    TaskFailed,
    TaskHandedOff,
    TaskNotFoundError,
    TaskRetryScheduled,
    TaskStarted,
    TaskStatus,
)
from durable_queue.testing import FAKE_START, collect_events, crash
from tests.core.engine.common import (
    HOUR,
    RUN,
    SECOND,
    handed_off,
    in_process,
    memory_only,
    outcome,
    run_all,
    started,
    told,
    tries,
)
from tests.core.engine.handlers import HandsOff, HandsOffAndWaits
from tests.helpers.support import Other, Work

TWICE = tries(2, SECOND)


async def test_a_handed_off_task_stays_running_and_holds_no_slot(make_queue, script):
    """S9.1: after the handler's return the task is running with its reference, and the slot takes the next."""
    queue, handler = make_queue(other=script), HandsOff("job-7")
    with collect_events(queue) as events:
        task_id = await handed_off(queue, handler)
        await queue.wait(await queue.enqueue(Other(5)))
        handed = [event for event in events if isinstance(event, TaskHandedOff)]
        assert [(event.task_id, event.attempt, event.reference) for event in handed] == [
            (task_id, 1, "job-7")
        ]
    task = await queue.get_task(task_id)
    assert (task.status, task.hand_off_reference, task.attempts) == (TaskStatus.RUNNING, "job-7", 1)
    assert (task.result, script.started, handler.references) == (None, [5], ["job-7"])
    drained = await queue.drain()
    assert drained.handed_off == 1


async def test_a_completion_stores_the_result_and_settles_dependents(make_queue, script):
    """S9.2: complete_hand_off completes the task with its result, and a dependent can read it."""
    queue, handler = make_queue(other=script), HandsOff()
    task_id = await handed_off(queue, handler)
    child = await queue.enqueue(Other(), depends_on=[task_id])
    with collect_events(queue, TaskCompleted) as events:
        assert await queue.complete_hand_off(task_id, reference=f"{task_id}:1", result={"n": [5]}) is True
        assert [event.task_id for event in events] == [task_id]
        await queue.wait(child)
    task = await queue.get_task(task_id)
    assert (task.status, task.result) == (TaskStatus.COMPLETED, {"n": [5]})
    assert script.results == {0: {task_id: {"n": [5]}}}


async def test_a_failure_follows_the_retry_rules(make_queue, clock, script):
    """S9.2: a reported failure is retried after the back-off with a new reference, then the task fails."""
    queue, handler = make_queue(other=script), HandsOff()
    task_id = await handed_off(queue, handler, retry_policy=TWICE)
    child = await queue.enqueue(Other(1), depends_on=[task_id])
    runs = await queue.enqueue(Other(2), depends_on=[task_id], on_dependency_failure=RUN)
    with collect_events(queue, TaskRetryScheduled, TaskStarted, TaskFailed, TaskCancelled) as events:
        assert await queue.fail_hand_off(task_id, ValueError("first"), reference=f"{task_id}:1") is True
        task = await queue.get_task(task_id)
        assert (task.status, task.next_attempt_at) == (TaskStatus.RETRY_SCHEDULED, clock.now() + SECOND)
        assert (task.last_failure.error_type, task.last_failure.error) == ("ValueError", "first")
        clock.advance(SECOND)
        await queue.drain()
        assert handler.references == [f"{task_id}:1", f"{task_id}:2"]
        assert await queue.fail_hand_off(task_id, "second", reference=f"{task_id}:2") is True
        await queue.wait(runs)
    assert told(events) == [
        ("TaskRetryScheduled", task_id),
        ("TaskStarted", task_id),
        ("TaskFailed", task_id),
        ("TaskCancelled", child),
        ("TaskStarted", runs),
    ]
    task = await queue.get_task(task_id)
    assert (task.status, task.attempts) == (TaskStatus.FAILED, 2)
    assert (task.last_failure.error_type, task.last_failure.error) == ("HandOffError", "second")
    assert script.started == [2]


@memory_only
@pytest.mark.parametrize(
    ("error", "kept"), [("a text", HandOffError), (KeyError("x"), KeyError), (asyncio.CancelledError(), None)]
)
async def test_retry_if_sees_the_reported_error(make_queue, error, kept):
    """S9.2: a text reaches retry_if as a HandOffError of that text, an exception as itself."""
    queue, seen = make_queue(), []

    def never(reported):
        seen.append(reported)
        return False

    task_id = await handed_off(queue, HandsOff(), retry_policy=TWICE, retry_if=never)
    assert await queue.fail_hand_off(task_id, error, reference=f"{task_id}:1") is True
    assert (await queue.get_task(task_id)).status is TaskStatus.FAILED
    assert len(seen) == 1
    assert type(seen[0]) is (kept or asyncio.CancelledError)
    if isinstance(error, str):
        assert str(seen[0]) == "a text"


async def test_a_reported_cancellation_cancels(queue):
    """S9.2, S5.2: TaskCancelledError is never retried; the task is cancelled."""
    task_id = await handed_off(queue, HandsOff(), retry_policy=TWICE)
    assert await queue.fail_hand_off(task_id, TaskCancelledError("no"), reference=f"{task_id}:1") is True
    assert (await queue.get_task(task_id)).status is TaskStatus.CANCELLED


@pytest.mark.parametrize("stop", ["stop", "crash"])
async def test_a_hand_off_survives_a_restart(make_queue, clock, stop):
    """S7.1, S9.1: recovery leaves a handed-off task as it is; a later report completes it, without a new start."""
    queue, handler = make_queue(), HandsOff()
    task_id = await handed_off(queue, handler, retry_policy=TWICE)
    before = await queue.get_task(task_id)
    if stop == "stop":
        await queue.close()
    else:
        await crash(queue)
    clock.advance(HOUR)
    again = make_queue()
    again.register(Work, handler, retry_policy=TWICE)
    await run_all(again)
    assert await again.get_task(task_id) == before
    assert [task.id for task in await again.hand_offs()] == [task_id]
    assert await again.complete_hand_off(task_id, reference=f"{task_id}:1", result=3) is True
    task = await again.get_task(task_id)
    assert (task.status, task.result) == (TaskStatus.COMPLETED, 3)
    assert handler.references == [f"{task_id}:1"]


@in_process
async def test_a_report_through_an_idle_queue(make_queue):
    """S9.2, S7.13: an idle queue takes the consumer claim for the report; a second consumer is refused."""
    queue, handler = make_queue(), HandsOff()
    task_id = await handed_off(queue, handler)
    idle = make_queue()
    with pytest.raises(QueueInUseError):
        await idle.complete_hand_off(task_id, reference=f"{task_id}:1")
    await queue.stop()
    assert await idle.complete_hand_off(task_id, reference=f"{task_id}:1", result=5) is True
    assert (await queue.get_task(task_id)).result == 5
    await queue.start()


async def test_a_second_report_changes_nothing(make_queue, clock):
    """S9.3: until a new attempt has begun a further report with the reference returns False; then it is refused."""
    queue, handler = make_queue(), HandsOff()
    first = await handed_off(queue, handler, retry_policy=TWICE)
    reference = f"{first}:1"
    assert await queue.complete_hand_off(first, reference=reference, result=1) is True
    done = await queue.get_task(first)
    assert await queue.complete_hand_off(first, reference=reference, result=2) is False
    assert await queue.fail_hand_off(first, "late", reference=reference) is False
    assert await queue.get_task(first) == done

    second = await queue.enqueue(Work(2))
    await queue.drain()
    assert await queue.fail_hand_off(second, "broken", reference=f"{second}:1") is True
    assert await queue.fail_hand_off(second, "broken", reference=f"{second}:1") is False
    assert await queue.complete_hand_off(second, reference=f"{second}:1") is False
    assert (await queue.get_task(second)).status is TaskStatus.RETRY_SCHEDULED
    clock.advance(SECOND)
    await queue.drain()
    with pytest.raises(HandOffError, match="another reference"):
        await queue.complete_hand_off(second, reference=f"{second}:1")
    assert await queue.complete_hand_off(second, reference=f"{second}:2") is True


async def test_a_report_after_cancel_changes_nothing(queue):
    """S9.3: the task is cancelled at once; a late report returns False, also after a retry."""
    handler = HandsOff()
    task_id = await handed_off(queue, handler)
    await queue.cancel(task_id)
    assert (await queue.get_task(task_id)).status is TaskStatus.CANCELLED
    assert await queue.complete_hand_off(task_id, reference=f"{task_id}:1", result=1) is False
    assert (await queue.get_task(task_id)).status is TaskStatus.CANCELLED

    await queue.pause()
    await queue.retry(task_id)
    assert await queue.complete_hand_off(task_id, reference=f"{task_id}:1") is False
    await queue.resume()
    await queue.drain()
    assert len(set(handler.references)) == 2


async def test_reports_that_do_not_fit_are_refused(make_queue):
    """S9.3: an unknown id, a task that is not handed off and a wrong reference each have their error."""
    queue, handler = make_queue(), HandsOff("right")
    queue.register(Other, lambda task, context: None)
    plain = await queue.enqueue(Other(), delay=HOUR)
    ended = await queue.enqueue(Other())
    task_id = await handed_off(queue, handler)
    before = await queue.get_tasks()
    for report in (
        lambda i, r: queue.complete_hand_off(i, reference=r),
        lambda i, r: queue.fail_hand_off(i, "x", reference=r),
    ):
        with pytest.raises(TaskNotFoundError):
            await report("unknown", "right")
        for other in (plain, ended):
            with pytest.raises(HandOffError, match="not handed off"):
                await report(other, "right")
        with pytest.raises(HandOffError, match="another reference") as caught:
            await report(task_id, "wr0ng")
        assert "right" not in str(caught.value)
        assert "wr0ng" not in str(caught.value)
        for bad in ("", " ", "a\0b", "\ud800"):
            with pytest.raises(ValueError, match="reference"):
                await report(task_id, bad)
    with pytest.raises(TypeError, match="error must be"):
        await queue.fail_hand_off(task_id, 5, reference="right")
    with pytest.raises(PayloadError):
        await queue.complete_hand_off(task_id, reference="right", result=object())
    assert await queue.get_tasks() == before


@memory_only
@pytest.mark.parametrize(
    "call",
    [
        lambda context: [context.hand_off("a"), context.hand_off("b")],
        lambda context: context.hand_off(""),
        lambda context: context.hand_off("a\0"),
        lambda context: context.hand_off("a", deadline=FAKE_START.replace(tzinfo=None)),
        lambda context: context.hand_off(5),
    ],
)
async def test_a_hand_off_that_cannot_be_is_refused_in_the_handler(queue, call):
    """S9.1: a second hand-off, an unusable reference or a naive deadline fails the attempt with the error."""
    task = await outcome(queue, lambda task, context: call(context))
    assert task.status is TaskStatus.FAILED


@memory_only
async def test_an_attempt_that_has_ended_cannot_be_handed_off(queue, handler):
    """S9.1: a context kept beyond its handler refuses."""
    handler.released.set()
    await outcome(queue, handler)
    with pytest.raises(HandOffError, match="has ended"):
        handler.contexts[0].hand_off()


@memory_only
async def test_a_plain_function_hands_off(queue):
    """S9.1: a handler in a thread hands off like a coroutine."""
    queue.register(Work, lambda task, context: context.hand_off("t"))
    task_id = await queue.enqueue(Work())
    await run_all(queue)
    assert await queue.complete_hand_off(task_id, reference="t", result=3) is True
    assert (await queue.get_task(task_id)).result == 3


async def test_hand_offs_lists_the_open_ones(make_queue):
    """S9.4: oldest first; what is reported, runs in a slot or was cancelled is not among them."""
    slow = HandsOffAndWaits()
    queue = make_queue(other=slow, max_concurrent_tasks=3)
    first = await handed_off(queue, HandsOff())
    ids = [await queue.enqueue(Work(n)) for n in range(3)]
    await queue.drain()
    soon = await queue.enqueue(Other())
    await slow.began.wait()
    assert [task.id for task in await queue.hand_offs()] == [first, *ids]
    await queue.complete_hand_off(ids[0], reference=f"{ids[0]}:1")
    await queue.cancel(ids[1])
    assert [task.id for task in await queue.hand_offs()] == [first, ids[2]]
    slow.released.set()
    await queue.drain()
    assert [task.id for task in await queue.hand_offs()] == [first, ids[2], soon]


async def test_a_hand_off_does_not_expire(make_queue, clock):
    """S8.1: expires_at passes while the task is handed off: it has started, and stays."""
    queue, handler = make_queue(), HandsOff("r")
    queue.register(Work, handler)
    task_id = await queue.enqueue(Work(), expires_in=SECOND)
    await run_all(queue)
    clock.advance(HOUR)
    await queue.drain()
    assert await queue.complete_hand_off(task_id, reference="r") is True


async def test_a_crash_before_the_hand_off_is_stored(queue, make_queue):
    """S9.3: the task is recovered as interrupted; a report of the lost attempt is refused once a new one runs."""
    task_id = await started(queue, HandsOffAndWaits(reference=None), retry_policy=tries(2))
    await crash(queue)

    again = make_queue(work=HandsOff())
    await run_all(again)
    with pytest.raises(HandOffError, match="another reference"):
        await again.complete_hand_off(task_id, reference=f"{task_id}:1")
    assert await again.complete_hand_off(task_id, reference=f"{task_id}:2") is True
