"""Why a task does not run, asked of a queue at work (S15.7 to S15.9)."""

import re
from datetime import timedelta

import pytest

from durable_queue import (
    CorruptRecordError,
    ExplanationReason,
    ManualGate,
    MemoryQueueStorage,
    RateLimit,
    ReasonKind,
    RunState,
    StorageError,
    TaskNotFoundError,
    TaskStateError,
    TaskStatus,
)
from durable_queue.testing import FAKE_START, FlakyStorage
from tests.core.engine.common import SECOND, memory_only, run_all, settle, started, tries
from tests.core.engine.handlers import Handler, succeed
from tests.helpers.support import Anything, Other, Work


def reason(kind, **details):
    return ExplanationReason(kind=kind, **details)


async def reasons(queue, task_id):
    """What a task waits for."""
    return (await queue.explain(task_id)).reasons


async def test_each_limit_gate_and_rate_that_holds_a_task_back(make_queue, clock):
    """S15.7: all of them at once, each gone as soon as it holds nothing back any more; then the task starts."""
    queue, handler, gate = make_queue(max_concurrent_tasks=4), Handler(), ManualGate()
    queue.add_gate("network", gate)
    queue.add_rate_limit("api", RateLimit(1, per=timedelta(minutes=1)), key_of=lambda task: task.n % 2)
    first = await started(queue, handler, max_concurrent=1, requires={"network"})
    other_key, same_key = await queue.enqueue_all([Work(2), Work(3)])
    gate.close()
    clock.advance(SECOND)
    await settle()

    network = reason(ReasonKind.GATE, name="network")
    limit = reason(ReasonKind.LIMIT, count=1)
    rate = reason(ReasonKind.RATE, name="api", until=FAKE_START + timedelta(minutes=1))
    assert (await reasons(queue, first))[0].kind is ReasonKind.RUNNING
    assert await reasons(queue, other_key) == (network, limit)
    assert await reasons(queue, same_key) == (network, limit, rate)
    handler.released.set()
    await queue.wait(first)
    assert await reasons(queue, other_key) == (network,)
    assert await reasons(queue, same_key) == (network, rate)
    gate.open()
    await queue.wait(other_key)
    assert await reasons(queue, same_key) == (rate,)
    clock.advance(timedelta(seconds=59))
    assert (await queue.wait(same_key)).status is TaskStatus.COMPLETED


async def test_a_task_that_waits_for_a_slot(queue, handler):
    """S15.7: the slots are taken, and what comes first is counted where the storage can tell."""
    await started(queue, handler)
    waiting = await queue.enqueue_all([Work(n) for n in range(3)])

    (first,), (last,) = await reasons(queue, waiting[0]), await reasons(queue, waiting[2])

    assert first == reason(ReasonKind.SLOTS, count=1, ahead=0)
    assert (last.kind, last.ahead in (2, None)) == (ReasonKind.SLOTS, True)
    handler.released.set()


async def test_the_cause_of_a_cascade_and_of_a_wait(queue, clock):
    """S15.7: a chain waits for the retry of its first task, and ends with it."""

    async def fail(task, context):
        raise ConnectionError("SECRET")

    queue.register(Work, fail, retry_policy=tries(2, SECOND))
    queue.register(Other, succeed)
    first, second, third = await queue.enqueue_chain([Work(), Other(), Other()], group="SECRET")
    await run_all(queue)

    explained = await queue.explain(third)
    assert explained.reasons == (reason(ReasonKind.DEPENDENCY, count=1, task_ids=(second, first)),)
    assert explained.cause.reasons == (reason(ReasonKind.RETRY, until=FAKE_START + SECOND),)
    assert explained.can_run
    clock.advance(SECOND)
    await queue.drain()

    explained = await queue.explain(third)
    assert explained.status is TaskStatus.CANCELLED
    assert not explained.can_run
    assert explained.cause.task_id == first
    assert explained.cause.failure.error == "SECRET"
    assert "SECRET" not in f"{explained} {explained!r}"
    assert "ConnectionError on attempt 2 of 2" in str(explained)


async def test_what_the_queue_itself_does(make_queue, handler):
    """S15.7: idle, paused or stopping, and a type without a handler."""
    queue = make_queue(work=handler)
    queue.register(Other)
    work, other = await queue.enqueue(Work()), await queue.enqueue(Other(), delay=SECOND)
    idle = reason(ReasonKind.QUEUE_IDLE)
    assert await reasons(queue, work) == (idle,)
    assert await reasons(queue, other) == (
        reason(ReasonKind.SCHEDULED, until=FAKE_START + SECOND),
        reason(ReasonKind.NO_HANDLER),
        idle,
    )
    await queue.start(paused=True)
    assert await reasons(queue, work) == (reason(ReasonKind.QUEUE_PAUSED),)
    enqueued_only = await queue.enqueue(Other())
    assert await reasons(queue, enqueued_only) == (
        reason(ReasonKind.NO_HANDLER),
        reason(ReasonKind.QUEUE_PAUSED),
    )
    await queue.resume()
    await handler.began.wait()
    later = await queue.enqueue(Work())
    await queue.stop(grace=timedelta(0))
    assert queue.run_state is RunState.IDLE
    assert await reasons(queue, later) == (idle,)


async def test_a_group_is_explained(queue):
    """S15.9: how far it is, what the rest waits for, and no name of it in the sentence."""
    queue.register(Work, succeed)
    await queue.enqueue_all([Work(n) for n in range(100)], group="SECRET")
    await run_all(queue)
    held = await queue.enqueue(Work(), group="SECRET", delay=SECOND)
    await queue.hold(held)
    await queue.enqueue(Work(), depends_on=[held], group="SECRET")

    explained = await queue.explain_group("SECRET")

    assert explained.reasons == {ReasonKind.HELD: 1, ReasonKind.DEPENDENCY: 1}
    assert explained.statuses[TaskStatus.COMPLETED] == 100
    assert [member.cause and member.cause.task_id for member in explained.members] == [None, held]
    assert "SECRET" not in f"{explained} {explained!r}"
    assert str(explained).startswith("102 tasks: 100 completed, 2 unfinished (")
    assert str(await queue.explain_group("unknown")) == "No task of this group is stored."


@memory_only
async def test_what_cannot_be_explained(make_queue):
    """S15.7: an unknown id is an error that names it, a bad one is refused, and so is a failure of the storage told."""
    queue = make_queue()
    with pytest.raises(TaskNotFoundError, match="'unknown'"):
        await queue.explain("unknown")
    with pytest.raises(TypeError, match="task_id must be a string"):
        await queue.explain(3)
    with pytest.raises(ValueError, match="group must not be blank"):
        await queue.explain_group(" ")
    storage = FlakyStorage(MemoryQueueStorage())
    queue = make_queue(storage=storage)
    queue.register(Anything)
    task_id = await queue.enqueue(Anything())
    for error in (StorageError("locked"), CorruptRecordError("is odd")):
        storage.fail("get", error=error)
        with pytest.raises(StorageError) as raised:
            await queue.explain(task_id)
        assert raised.value is error


async def test_another_program_tells_why_a_task_is_parked(make_queue):
    """S15.7, S16.4: whoever asks, the reason is the one that parked it."""
    writer = make_queue()
    writer.register(Work, version=2)
    task_id = await writer.enqueue(Work())
    old = make_queue(work=succeed)
    await run_all(old)
    await old.stop()

    parked, idle = await reasons(writer, task_id)
    assert (parked.kind, idle.kind) == (ReasonKind.PARKED, ReasonKind.QUEUE_IDLE)
    assert "the payload has version 2, and this program knows the type 'work' up to version 1" in parked.name


async def test_what_stands_behind_a_hold_or_a_time_is_named_too(queue):
    """S15.7: releasing the task, or waiting for its time, leads to no second surprise."""
    queue.add_gate("network", ManualGate(is_open=False))
    queue.register(Work, succeed, requires={"network"})
    queue.register(Other)
    held, without_handler = await queue.enqueue_all([Work(), Other()], group="held")
    later = await queue.enqueue(Work(), delay=SECOND)
    waiting = await queue.enqueue(Work(), depends_on=[later])
    await queue.hold(group="held")
    await queue.start()

    assert [
        [r.kind for r in await reasons(queue, id_)] for id_ in (held, without_handler, later, waiting)
    ] == [
        [ReasonKind.HELD, ReasonKind.GATE],
        [ReasonKind.HELD, ReasonKind.NO_HANDLER],
        [ReasonKind.SCHEDULED, ReasonKind.GATE],
        [ReasonKind.DEPENDENCY, ReasonKind.GATE],
    ]
    assert str(await queue.explain(held)).endswith("Besides, it waits for the gate 'network' to open.")


def advised(message):
    """The ids in the calls of `retry` that a message names."""
    return re.findall(r"queue\.retry\('(\w+)'\)", str(message))


@pytest.mark.parametrize(
    ("cancelled", "expected"),
    [("a", "a"), ("t", "t"), ("ac", "ac"), ("ta", "at"), ("ba", "ab"), ("tbac", "abct")],
)
async def test_the_calls_that_an_explanation_names_reopen_the_task(make_queue, cancelled, expected):
    """S15.7: t needs b and c, and b needs a; each call is carried out as it is written."""
    queue = make_queue(id_generator=iter("abct").__next__, work=succeed)
    for needs in ("", "a", "", "bc"):
        await queue.enqueue(Work(), depends_on=list(needs))
    for task_id in cancelled:
        await queue.cancel(task_id)

    calls = advised(await queue.explain("t"))
    for task_id in calls:
        await queue.retry(task_id)
    await queue.start()

    assert (await queue.wait("t")).status is TaskStatus.COMPLETED
    assert "".join(calls) == expected


async def test_no_call_is_named_that_would_be_refused(make_queue):
    """S15.7: a refused retry names the task to begin with; a taken key and a deleted dependency leave no way."""
    queue = make_queue(id_generator=iter("abcd").__next__, work=succeed)
    await queue.enqueue(Work(), deduplication_key="k")
    await queue.enqueue_chain([Work(), Work()], depends_on=["a"])
    await queue.cancel("a")
    with pytest.raises(TaskStateError, match=r"dependency 'b' is cancelled; retry 'a' first"):
        await queue.retry("c")

    await queue.enqueue(Work(), deduplication_key="k")
    assert advised(await queue.explain("a")) == advised(await queue.explain("c")) == []
    await queue.delete("a")
    with pytest.raises(TaskStateError, match="enqueue it again"):
        await queue.retry("c")
