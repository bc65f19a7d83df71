"""Calls that change stored tasks, made where another queue consumes the file."""

import asyncio
import errno
import os
from urllib.error import URLError

import pytest

from durable_queue import (
    DeadReason,
    FakeQueueClock,
    HandOffError,
    QueueClosedError,
    QueueInUseError,
    QueueStateError,
    RunState,
    StorageError,
    TaskStatus,
)
from durable_queue.capabilities import Request
from durable_queue.testing import crash
from tests.core.engine.common import (
    HOUR,
    SECOND,
    assert_task,
    handed_off,
    record_of,
    run_all,
    started,
    statuses,
    tries,
)
from tests.core.engine.handlers import HandsOff, HandsOffAndWaits, fail, succeed
from tests.core.engine.two_programs import POLL
from tests.helpers.support import Anything, Work
from tests.helpers.waiting import DEADLINE, eventually
from tests.sqlite.support import execute

pytestmark = pytest.mark.medium


@pytest.fixture
async def consumer(programs):
    return await programs.open()


@pytest.fixture
async def other(programs):
    return await programs.open()


@pytest.fixture
async def later(consumer):
    """The id of a task that is due in an hour, in a running queue."""
    consumer.register(Work, succeed)
    task_id = await consumer.enqueue(Work(), delay=HOUR)
    await run_all(consumer)
    return task_id


async def test_a_running_handler_is_cancelled_from_elsewhere(programs, consumer, other, handler):
    task_id = await started(consumer, handler)
    assert await programs.answer(other.cancel(task_id, force=True)) is True
    assert_task(await other.wait(task_id), "cancelled")
    assert handler.cancelled.is_set()


async def test_a_function_cannot_be_scheduled_from_elsewhere(later, other):
    other.register(Work)
    with pytest.raises(QueueInUseError, match="schedule a task"):
        await other.schedule("hourly", lambda at: Work(), every=HOUR)
    assert await other.schedules() == []


async def test_a_request_that_is_not_taken_up_is_withdrawn(
    programs, consumer, other, later, clock, monkeypatch
):
    """S19.4: the error names the holder, and no later consumer carries the request out."""
    # Real time counts for such a wait too, and would end it whatever the clock of the queue says.
    monkeypatch.setattr("durable_queue._core.storage.mailbox.SystemQueueClock", FakeQueueClock)
    await consumer.stop()
    await consumer.flaky.acquire_consumer()
    calling = await programs.post(other.cancel(later))
    # The request is visible before its caller starts to count the time. A later call on its connection ends after that.
    await other.counts()
    clock.advance(10 * SECOND)
    with pytest.raises(QueueInUseError, match=f"process {os.getpid()} .*nothing was changed"):
        await asyncio.wait_for(calling, DEADLINE)
    assert programs.requests() == []
    assert await statuses(other, [later]) == ["pending"]


@pytest.mark.parametrize("error", [asyncio.CancelledError, QueueClosedError])
async def test_a_caller_that_leaves_withdraws_its_request(programs, other, later, monkeypatch, error):
    monkeypatch.undo()
    calling = await programs.post(other.cancel(later))
    calling.cancel() if error is asyncio.CancelledError else await other.close()
    assert calling.done() is (error is QueueClosedError)
    with pytest.raises(error):
        await calling
    assert programs.requests() == []


async def test_a_write_that_raises_after_its_commit_is_not_repeated(programs, consumer, other, later):
    """S19.5: a second hold would answer 0."""
    consumer.flaky.fail("apply", after_commit=True)
    assert await programs.answer(other.hold(later)) == 1


async def test_a_failed_write_is_the_answer(programs, consumer, other, later):
    consumer.flaky.fail("apply", error=StorageError("no room", kind="full"))
    with pytest.raises(StorageError, match="no room") as raised:
        await programs.answer(other.hold(later))
    assert (raised.value.kind, (await other.get_task(later)).held) == ("full", False)


@pytest.mark.parametrize("after_commit", [False, True])
@pytest.mark.parametrize("verb", ["purge", "replay"])
@pytest.mark.slow
async def test_batches_go_on_after_a_crash(programs, consumer, other, clock, verb, after_commit):
    """S19.5, S19.6: the caller takes the claim, and the answer counts the batches of both."""
    consumer.register(Work, fail)
    await consumer.enqueue_all([Work()] * 250)
    await run_all(consumer)
    await consumer.pause()
    gate = consumer.flaky.gate("apply", nth=2, after_commit=after_commit)
    call = (
        other.purge(statuses={TaskStatus.FAILED})
        if verb == "purge"
        else other.replay(reason=DeadReason.ATTEMPTS)
    )
    calling = await programs.post(call)
    clock.advance(POLL)
    await gate.reached()
    assert (await other.counts())[TaskStatus.FAILED] == (50 if after_commit else 150)
    clock.advance(HOUR)
    if verb == "purge":
        await other.flaky.save(record_of("newer", TaskStatus.FAILED, 0, created_at=clock.now()))
    await consumer.flaky.close()
    gate.release()

    answer = await calling
    assert (answer if verb == "purge" else answer.replayed) == 250
    assert (await other.counts())[TaskStatus.FAILED] == (verb == "purge")


async def test_a_waiting_caller_serves_others_and_gives_the_claim_back(programs, consumer, other, later):
    """S19.6."""
    await other.flaky.consumer_mailbox.post(
        Request("left", "hold", f'{{"task_id": "{later}", "group": null}}')
    )
    calling = await programs.post(other.release(later))
    await crash(consumer)
    assert await calling == 1
    assert programs.requests() == [("hold", 2)]
    assert await other.flaky.consumer_mailbox.consumer() is None


async def test_a_request_of_a_killed_caller_comes_before_the_first_claim(consumer, other):
    consumer.register(Work, succeed)
    task_id = await consumer.enqueue(Work())
    await other.flaky.consumer_mailbox.post(
        Request("left", "cancel", f'{{"task_id": "{task_id}", "force": false}}')
    )
    await consumer.start()
    assert_task(await consumer.wait(task_id), "cancelled", attempts=0)


async def test_a_start_waits_for_a_claim_that_is_held_for_one_call(consumer, other, later):
    """S19.6."""
    await consumer.stop()
    gate = other.flaky.gate("apply")
    calling = asyncio.create_task(other.cancel(later))
    await gate.reached()
    starting = asyncio.create_task(consumer.start())
    await eventually(lambda: consumer.flaky.calls["acquire_consumer"] > 10 or starting.done())
    gate.release()
    await starting
    assert (await calling, consumer.run_state) == (True, RunState.RUNNING)


async def test_a_stop_keeps_the_claim_until_a_call_is_written(consumer, other, later):
    gate = consumer.flaky.gate("apply")
    calling = asyncio.create_task(consumer.cancel(later))
    await gate.reached()
    stopping = asyncio.create_task(consumer.stop())
    with pytest.raises(QueueInUseError):
        await other.start()
    gate.release()
    assert await asyncio.gather(calling, stopping) == [True, []]
    await other.start()


@pytest.mark.parametrize(
    ("verb", "arguments"), [("drop", {}), ("delete", {"task_id": "a", "new": 1}), ("hold", [])]
)
async def test_a_request_of_another_version_is_refused(programs, other, later, clock, verb, arguments):
    asking = other.flaky.consumer_mailbox.ask(
        verb, arguments, clock=clock, meanwhile=lambda: asyncio.sleep(0)
    )
    with pytest.raises(QueueStateError, match="same version"):
        await programs.answer(asking)


@pytest.mark.parametrize("returns", [True, False])
async def test_an_early_report_is_answered_with_the_outcome(programs, consumer, other, clock, returns):
    """S19.5: however long the handler takes, and other requests pass meanwhile."""
    handler = HandsOffAndWaits()
    handler.error = None if returns else ValueError()
    task_id = await started(consumer, handler)
    calling = await programs.post(other.complete_hand_off(task_id, reference="ref", result=5))
    assert await programs.answer(other.hold(group="none")) == 0
    clock.advance(HOUR)
    assert programs.requests() == [("complete_hand_off", 1)]
    gate = consumer.flaky.gate("apply", nth=1 if returns else 3, after_commit=True)
    handler.released.set()
    if returns:
        assert (await calling, await other.result(task_id)) == (True, 5)
    else:
        with pytest.raises(HandOffError, match="void"):
            await calling
    gate.release()


def local_error():
    class BusyError(ConnectionError):
        def __init__(self, *, status):
            self.status, self.socket = status, object()

    return BusyError(status=429)


@pytest.mark.parametrize(
    ("error", "retry_if"),
    [
        (
            OSError(errno.ENOSPC, "full", "a"),
            lambda error: type(error) is OSError and error.errno == errno.ENOSPC,
        ),
        (URLError(TimeoutError("slow")), lambda error: isinstance(error, URLError)),
        (local_error(), lambda error: isinstance(error, ConnectionError) and error.status == 429),
        (ExceptionGroup("both", [KeyError(1)]), lambda error: isinstance(error, KeyError)),
    ],
)
async def test_the_consumer_judges_a_reported_error(programs, consumer, other, error, retry_if):
    """S19.3, S9.2: `retry_if` sees its class and attributes, and the record has its name, text and traceback."""
    task_id = await handed_off(consumer, HandsOff("r"), retry_if=retry_if, retry_policy=tries(2, HOUR))
    with pytest.raises(type(error)):
        raise error
    await programs.answer(other.fail_hand_off(task_id, error, reference="r"))
    task = await other.get_task(task_id)
    assert_task(task, "retryScheduled", error_type=type(error).__name__)
    assert str(error) in task.last_failure.error
    assert "raise error" in task.last_failure.stack_trace


async def test_the_copy_of_a_reported_error_has_no_cause(programs, consumer, other):
    """S9.2."""
    judged = []
    task_id = await handed_off(consumer, HandsOff("r"), retry_policy=tries(2), retry_if=judged.append)
    error = ValueError("outer")
    error.__cause__ = OSError()
    await programs.answer(other.fail_hand_off(task_id, error, reference="r"))
    assert [(str(copy), copy.__cause__) for copy in judged] == [("outer", None)]


@pytest.mark.parametrize("is_alive", [True, False])
async def test_compact_is_a_request_too(programs, consumer, other, clock, is_alive):
    """S17.9: if the consumer goes first, the caller does it."""
    consumer.register(Anything, succeed)
    await consumer.enqueue(Anything("x" * 500_000))
    await run_all(consumer)
    await consumer.purge()
    calling = await programs.post(other.flaky.inner.compact())
    clock.advance(POLL) if is_alive else await consumer.stop()
    assert await calling > 400_000
    assert programs.requests() == []


async def test_an_abandoned_request_is_void(programs, consumer, other, later):
    """S19.4: it must not undo what was decided since."""
    await consumer.stop()
    await other.flaky.consumer_mailbox.post(
        Request("left", "cancel", f'{{"task_id": "{later}", "force": false}}')
    )
    execute(programs.path, "UPDATE consumer_requests SET written_at = written_at - 31")
    await run_all(consumer)
    assert (programs.requests(), await statuses(other, [later])) == ([("cancel", 2)], ["pending"])


async def test_a_caller_that_cannot_write_its_own_answer_is_told(programs, consumer, other, later):
    calling = await programs.post(other.cancel(later))
    other.flaky.fail_until_cleared("apply")
    await consumer.stop()
    with pytest.raises(StorageError, match="may still take effect"):
        await calling


async def test_a_caller_with_the_rules_judges_the_whole_error(programs, consumer, other):
    """S9.2."""
    rules = {"retry_if": lambda error: error.__cause__ is not None, "retry_delay": lambda error: error.wait}
    task_id = await handed_off(consumer, HandsOff("r"), retry_policy=tries(2), **rules)
    other.register(Work, **rules)
    error = ValueError()
    error.wait, error.__cause__ = HOUR, OSError()
    await programs.answer(other.fail_hand_off(task_id, error, reference="r"))
    assert_task(await other.get_task(task_id), "retryScheduled", next_attempt_at=programs.clock.now() + HOUR)


async def test_a_call_that_never_ends_holds_neither_a_standby_nor_a_close(programs, consumer, other, later):
    await consumer.stop()
    gate, standby = other.flaky.gate("apply"), await programs.open(standby=True)
    calling = asyncio.create_task(other.cancel(later))
    await gate.reached()
    starting = asyncio.create_task(consumer.start())
    await standby.start()
    await consumer.close()
    assert (standby.run_state, type(starting.exception())) == (RunState.STANDBY, QueueInUseError)
    gate.release()
    await calling


async def test_a_close_leaves_time_for_an_answer(programs, other, later):
    """A user clicks "cancel" and closes the window."""
    assert await programs.answer(asyncio.gather(other.cancel(later), other.close())) == [True, None]
