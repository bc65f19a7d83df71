"""How far tasks are: reports of handlers and of outside work, and what subscribers see of them (S15.1 to S15.3)."""

import asyncio
import math
import threading
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction

import pytest

from durable_queue import (
    HandOffError,
    ProgressReport,
    QueueStateError,
    TaskCompleted,
    TaskHandedOff,
    TaskNotFoundError,
    TaskProgress,
    TaskRetryScheduled,
    TaskStatus,
)
from durable_queue.testing import FAKE_START, collect_events
from tests.core.engine.common import SECOND, kinds, memory_only, outcome, started, submit, tries
from tests.core.engine.handlers import Threaded, hand_off
from tests.helpers.support import Other


def told(events):
    """The fractions of the progress events."""
    return [event.fraction for event in events if isinstance(event, TaskProgress)]


async def handed_off(queue):
    """Start the queue and return the id of a task that is handed off under the reference r1."""
    task_id = await submit(queue, hand_off, retry_policy=tries(2))
    await queue.drain()
    return task_id


@pytest.fixture
async def context(queue, handler):
    """The context of a running attempt."""
    await started(queue, handler)
    yield handler.contexts[0]
    handler.released.set()


@memory_only
async def test_a_report_is_known_at_once_and_forgotten_with_the_attempt(queue, handler, context):
    """S15.1: `progress_of` has the last report of the attempt that is under way, and nothing before and after."""
    task_id = context.task_id
    assert queue.progress_of(task_id) is None
    with collect_events(queue) as events:
        context.report_progress(0.25, "reading")
        assert queue.progress_of(task_id) == ProgressReport(fraction=0.25, message="reading", at=FAKE_START)
        assert events == [
            TaskProgress(task_id=task_id, task_type="work", at=FAKE_START, fraction=0.25, message="reading")
        ]
    context.report_progress(1)
    assert queue.progress_of(task_id) == ProgressReport(fraction=1.0, at=FAKE_START)
    handler.released.set()
    await queue.wait(task_id)

    assert queue.progress_of(task_id) is None
    context.report_progress(0.5)
    assert queue.progress_of(task_id) is None
    assert queue.progress_of("no-such-task") is None


@memory_only
async def test_a_new_attempt_begins_without_progress(queue):
    """S15.1: what a failed attempt has said is no longer true, and its context can say nothing more."""
    contexts, seen = [], []

    async def work(task, context):
        contexts.append(context)
        seen.append(queue.progress_of(context.task_id))
        if context.attempt == 1:
            context.report_progress(0.9)
            raise ValueError
        contexts[0].report_progress(0.8)
        seen.append(queue.progress_of(context.task_id))
        context.report_progress(0.1)
        contexts[0].report_progress(0.8)
        seen.append(queue.progress_of(context.task_id))

    with collect_events(queue, TaskProgress, TaskRetryScheduled, TaskCompleted) as events:
        await outcome(queue, work, retry_policy=tries(2))

    assert seen == [None, None, None, ProgressReport(fraction=0.1, at=FAKE_START)]
    assert kinds(events) == [TaskProgress, TaskRetryScheduled, TaskProgress, TaskCompleted]


@memory_only
async def test_a_plain_function_reports_from_its_thread(queue):
    """S15.1, S15.3: ten thousand reports of a thread are a handful of events, and the last one is among them."""

    def work(task, context):
        context.report_progress(0.0)
        # Until the loop has published the first report, later ones would take its place.
        context.call(asyncio.sleep(0))
        for number in range(10_000):
            context.report_progress(number / 10_000)
        helper = threading.Thread(target=context.report_progress, args=(1.0, "done"))
        helper.start()
        helper.join()

    with collect_events(queue, TaskProgress, TaskCompleted) as events:
        await outcome(queue, work)

    # The clock stands still, so that all but the first have to wait for the end of the attempt.
    assert kinds(events) == [TaskProgress, TaskProgress, TaskCompleted]
    assert (events[1].fraction, events[1].message) == (1.0, "done")


@memory_only
async def test_a_thread_that_is_just_too_late_leaves_nothing(queue, handler, context):
    """S15.1: the attempt ends while a thread that it has left behind is inside `report_progress`."""
    pause = Threaded()

    class SlowFraction(float):
        def __float__(self):
            pause(None, None)
            return 0.5

    reporting = asyncio.create_task(asyncio.to_thread(context.report_progress, SlowFraction()))
    await pause.began.wait()
    handler.released.set()
    await queue.drain()
    with collect_events(queue) as events:
        pause.released.set()
        await reporting
    assert (queue.progress_of(context.task_id), events) == (None, [])


@memory_only
async def test_events_come_four_times_a_second_at_most(queue, clock, handler, context):
    """S15.3: what is reported in between is announced when the time has come, the newest only."""
    report = context.report_progress
    with collect_events(queue, TaskProgress) as events:
        for number in range(10):
            report(number / 10)
        assert told(events) == [0.0]
        clock.advance(timedelta(milliseconds=249))
        assert told(events) == [0.0]
        clock.advance(timedelta(milliseconds=1))
        assert told(events) == [0.0, 0.9]
        report(0.95)
        assert told(events) == [0.0, 0.9]
        clock.advance(SECOND)
        assert told(events) == [0.0, 0.9, 0.95]
        clock.advance(SECOND)
        report(0.97)
        assert told(events) == [0.0, 0.9, 0.95, 0.97]
        report(0.98)
        handler.released.set()
        await queue.drain()
        clock.advance(SECOND)
        assert told(events) == [0.0, 0.9, 0.95, 0.97, 0.98]


@memory_only
@pytest.mark.parametrize(
    ("fraction", "message", "error"),
    [(fraction, None, ValueError) for fraction in (math.nan, math.inf, -math.inf, Decimal("NaN"))]
    + [(fraction, None, TypeError) for fraction in (True, "0.5", None)]
    + [(0.5, b"bytes", TypeError)],
)
async def test_what_is_no_progress_is_refused(queue, context, fraction, message, error):
    """S15.1, S15.2: a fraction is a finite number, and a message a text; nothing is known of a refused report."""
    with pytest.raises(error, match=r"fraction|message"):
        context.report_progress(fraction, message)
    with pytest.raises(error, match=r"fraction|message"):
        await queue.report_progress(context.task_id, fraction, message)
    assert queue.progress_of(context.task_id) is None


@memory_only
@pytest.mark.parametrize("is_outside", [False, True], ids=["handler", "outside work"])
@pytest.mark.parametrize(
    ("fraction", "shown"),
    [
        (1.003, 1),
        (2, 1),
        (-9e18, 0),
        (Fraction(1, 4), 0.25),
        (Decimal("0.5"), 0.5),
        (40, 1),
        pytest.param(Fraction(10**400), 1, id="too large for a float"),
    ],
)
async def test_a_finite_number_is_clamped(queue, caplog, is_outside, fraction, shown):
    """S15.1, S15.2."""

    async def report(task, context):
        context.hand_off("outside")
        for _ in range(0 if is_outside else 2):
            context.report_progress(fraction)

    task_id = await submit(queue, report)
    await queue.drain()
    for _ in range(2 if is_outside else 0):
        await queue.report_progress(task_id, fraction)

    latest = queue.progress_of(task_id).fraction
    assert (latest, type(latest)) == (shown, float)
    assert caplog.messages == []


@memory_only
async def test_a_strange_message_does_not_fail_the_task(queue, context):
    """S15.1: a message may be any line of another program; a long one is cut, and no repr has it (S1.8)."""
    context.report_progress(0.5, "\ud800 and \0")
    progress = queue.progress_of(context.task_id)
    assert progress.message == "\\ud800 and \\x00"
    assert "and" not in repr(progress)
    context.report_progress(0.5, "x" * 5_000)
    progress = queue.progress_of(context.task_id)
    assert progress.message == "x" * 500 + " ... [4000 characters cut] ... " + "x" * 500


async def test_outside_work_reports_until_it_has_ended(queue, clock):
    """S15.2: for a task that is handed off, until its outcome is stored."""
    with collect_events(queue, TaskProgress, TaskHandedOff, TaskCompleted) as events:
        task_id = await handed_off(queue)
        await queue.report_progress(task_id, 0.5, "printing")
        assert queue.progress_of(task_id) == ProgressReport(fraction=0.5, message="printing", at=FAKE_START)
        await queue.report_progress(task_id, 0.75, reference="r1")
        with pytest.raises(HandOffError, match="another reference"):
            await queue.report_progress(task_id, 0.8, reference="r0")
        await queue.complete_hand_off(task_id, reference="r1")

        assert queue.progress_of(task_id) is None
        with pytest.raises(HandOffError, match="has ended"):
            await queue.report_progress(task_id, 0.9)
        clock.advance(SECOND)
    assert kinds(events) == [TaskHandedOff, TaskProgress, TaskProgress, TaskCompleted]
    assert told(events) == [0.5, 0.75]


async def test_a_late_report_about_an_earlier_attempt_is_refused(queue):
    """S15.2: with its reference, outside work that was given up cannot speak for the one that took its place."""
    task_id = await handed_off(queue)
    await queue.report_progress(task_id, 0.5, reference="r1")
    await queue.fail_hand_off(task_id, "no paper", reference="r1")
    await queue.drain()
    assert queue.progress_of(task_id) is None
    with pytest.raises(HandOffError, match="another reference"):
        await queue.report_progress(task_id, 0.6, reference="r1")
    await queue.report_progress(task_id, 0.1, reference="r2")
    assert queue.progress_of(task_id) == ProgressReport(fraction=0.1, at=FAKE_START)


@memory_only
async def test_outside_work_may_report_before_the_handler_has_returned(queue, handler, context):
    """S15.2: from the hand-off on; before it the handler speaks for itself."""
    with pytest.raises(HandOffError, match=r"context\.report_progress"):
        await queue.report_progress(context.task_id, 0.5)
    context.hand_off("r1")
    with pytest.raises(HandOffError, match="another reference"):
        await queue.report_progress(context.task_id, 0.5, reference="r2")
    await queue.report_progress(context.task_id, 0.5)
    handler.released.set()
    await queue.drain()
    assert queue.progress_of(context.task_id) == ProgressReport(fraction=0.5, at=FAKE_START)


async def test_progress_is_for_tasks_under_way_in_a_started_queue(queue):
    """S15.1, S15.2: unknown and unfinished tasks are refused, an idle queue knows nothing, and a stop forgets."""
    with pytest.raises(QueueStateError, match="idle"):
        await queue.report_progress("no-such-task", 0.5)
    task_id = await handed_off(queue)
    queue.register(Other)
    waiting = await queue.enqueue(Other(), delay=SECOND)
    with pytest.raises(TaskNotFoundError):
        await queue.report_progress("no-such-task", 0.5)
    with pytest.raises(HandOffError, match="not handed off"):
        await queue.report_progress(waiting, 0.5)
    await queue.report_progress(task_id, 0.5)
    await queue.stop()

    assert queue.progress_of(task_id) is None
    assert (await queue.hand_offs())[0].status is TaskStatus.RUNNING


@memory_only
async def test_many_reports_of_outside_work_ask_the_storage_once(make_queue, flaky):
    """S15.2: the first report about a hand-off looks it up, the others do not."""
    queue = make_queue(storage=flaky)
    task_id = await handed_off(queue)
    await queue.report_progress(task_id, 0.0)
    calls = flaky.calls.total()
    for number in range(1_000):
        await queue.report_progress(task_id, number / 1_000)
    assert flaky.calls.total() == calls
