"""A replacing call as a request, and beside the requests that other programs have left."""

import asyncio
import json
import sqlite3
from contextlib import closing

import pytest

from durable_queue import QueueInUseError, StorageError, TaskStateError, task
from durable_queue.capabilities import Request
from durable_queue_sqlite import SqliteEnqueuer
from tests.core.engine.common import HOUR, SECOND, assert_task, memory_only, with_mailbox
from tests.core.engine.handlers import succeed
from tests.core.engine.two_programs import POLL
from tests.helpers.settling import settle
from tests.helpers.support import Other, Work
from tests.helpers.waiting import eventually


@task
def keep(text: str, *numbers: float, **table: dict[str, int]) -> None: ...


def save(queue, n, **options):
    return queue.enqueue(Work(n), deduplication_key="note", replace=True, delay=HOUR, **options)


async def leave_request(storage, verb, *, is_taken=False, **arguments):
    """Store a request as a program does that is killed before it gets the answer."""
    request = Request(f"left {verb} {hash(json.dumps(arguments))}", verb, json.dumps(arguments))
    await storage.consumer_mailbox.post(request)
    if is_taken:
        await storage.acquire_consumer()
        await storage.consumer_mailbox.take()
        await storage.release_consumer()
    return request.id


async def leave_replace(storage, n, **options):
    call = {"id": f"left {n}", "type": "work", "status": "pending", "createdAt": "2020-01-01T00:00:00Z"}
    call |= {"payload": {"n": n}, "deduplicationKey": "note", "nextAttemptAt": "2040-01-01T00:00:00Z"}
    return await leave_request(storage, "replace", call=call, max_delay=None, **options)


async def is_answered(storage, request_id):
    return (await storage.consumer_mailbox.get(request_id)).is_answered


@pytest.fixture
def queue(make_queue):
    return make_queue(work=succeed, other=succeed, tasks=[keep])


@pytest.fixture(params=["as the consumer", "as a request", "without a consumer"])
async def caller(request, make_queue, queue):
    """A queue in each of the three places where a replacing call can be decided."""
    if request.param == "as the consumer":
        await queue.start()
    elif request.param == "as a request":
        await make_queue(work=succeed).start()
    return queue


@with_mailbox
async def test_a_call_arrives_as_a_plain_enqueue_stores_it(caller, clock):
    """S19.3: the order of a dict, NaN and the form of the call cross the mailbox too."""
    call = keep.bind("\0é$", float("nan"), 1.0, 1e300, z={"b": 10**30, "a": 1}, a={})
    options = {"delay": HOUR, "name": "é", "metadata": {"a": "b"}, "priority": 3}
    plain = await caller.get_task(await caller.enqueue(call, **options))
    first = await caller.enqueue(keep.bind("old"), deduplication_key="k", replace=True, delay=5)

    assert await caller.enqueue(call, deduplication_key="k", replace=True, max_delay=60, **options) == first

    replaced = await caller.get_task(first)
    for field in "payload_text", "payload_facts", "call_form", "name", "metadata", "priority":
        assert getattr(replaced, field) == getattr(plain, field)
    assert replaced.next_attempt_at == clock.now() + HOUR / 60


@with_mailbox
async def test_a_refusal_reaches_the_caller(caller):
    """S2.20."""
    await caller.enqueue(Other(), deduplication_key="note", delay=HOUR)

    with pytest.raises(TaskStateError, match="different keys"):
        await save(caller, 1)


@with_mailbox
async def test_a_replace_that_a_dead_program_has_left_goes_first(storage, caller):
    """S2.18."""
    task_id = await save(caller, 1)
    left = await leave_replace(storage, 2)

    await save(caller, 3)

    assert await is_answered(storage, left)
    assert (await caller.get_task(task_id)).payload == {"n": 3}


@with_mailbox
async def test_a_cancel_that_a_dead_program_has_left_spares_the_later_call(storage, caller):
    """S2.18."""
    first = await save(caller, 1)
    await leave_request(storage, "cancel", task_id=first, force=False)

    second = await save(caller, 2)

    assert_task(await caller.get_task(first), "cancelled", payload={"n": 1})
    assert_task(await caller.get_task(second), "pending", payload={"n": 2})


@with_mailbox
async def test_requests_that_a_dead_consumer_has_taken_go_first(storage, queue):
    """S2.18."""
    left = [await leave_replace(storage, n, is_taken=True) for n in (1, 2)]

    task_id = await save(queue, 3)

    assert [await is_answered(storage, one) for one in left] == [True, True]
    assert (task_id, (await queue.get_task(task_id)).payload) == ("left 1", {"n": 3})


@with_mailbox
async def test_a_request_that_cannot_be_read_holds_nothing_up(storage, caller):
    await leave_request(storage, "of a later release")

    assert (await caller.get_task(await save(caller, 1))).payload == {"n": 1}


@with_mailbox
@pytest.mark.parametrize("turns_between", [0, 1, 5])
async def test_calls_that_are_not_awaited_take_effect_in_their_order(storage, caller, turns_between):
    """S2.18."""
    await leave_replace(storage, 0)
    calls = []
    for n in range(1, 13):
        calls.append(asyncio.create_task(save(caller, n)))
        for _ in range(turns_between):
            await asyncio.sleep(0)

    [task_id] = set(await asyncio.gather(*calls))

    assert (await caller.get_task(task_id)).payload == {"n": 12}


@with_mailbox
async def test_a_handler_does_not_wait_for_a_request_that_waits_for_the_handler(storage, make_queue):
    """S2.18: a report that comes early is answered when the handler has returned."""

    async def handler(other, context):
        context.hand_off("r")
        await leave_request(storage, "complete_hand_off", task_id=context.task_id, reference="r", result=None)
        await save(queue, 1)

    queue = make_queue(work=succeed, other=handler)
    await queue.start()

    assert_task(await queue.wait(await queue.enqueue(Other())), "completed")


@with_mailbox
async def test_a_call_whose_write_fails_stores_no_earlier_request(storage, flaky, make_queue):
    """S2.18."""
    queue = make_queue(work=succeed, storage=flaky)
    await leave_replace(storage, 1)
    flaky.fail("apply", error=StorageError("no room", kind="full"), times=1000)

    with pytest.raises(StorageError, match="no room"):
        await save(queue, 2)

    await settle()
    assert await queue.get_tasks() == []


async def test_a_request_does_not_overtake_one_that_waits_for_another_try(programs):
    """S2.18."""
    consumer, other = await programs.open(), await programs.open()
    other.register(Work)
    await consumer.start()
    await consumer.drain()
    consumer.flaky.fail("apply", error=StorageError("locked", kind="locked"))
    left = await leave_replace(other.flaky, 1)
    with consumer.subscribe() as events:
        programs.clock.advance(POLL)
        await eventually(events.take)

    calling = await programs.post(save(other, 2))
    programs.clock.advance(POLL / 2)
    await eventually(lambda: ("replace", 0) not in programs.requests())
    await consumer.counts()
    await settle()
    programs.clock.advance(5 * SECOND)
    task_id = await calling

    assert await is_answered(other.flaky, left)
    assert (await other.get_task(task_id)).payload == {"n": 2}


@with_mailbox
async def test_an_earlier_request_has_its_usual_effect_and_answer(storage, make_queue, handler):
    """S2.18: the handler is told of its cancel, the schedule goes on, and a refusal undoes nothing else."""
    queue = make_queue(work=succeed, other=handler)
    run = (await queue.schedule("hourly", Work(), every=HOUR)).task_id
    running = await queue.enqueue(Other())
    await queue.start()
    await handler.began.wait()
    await queue.pause()
    arguments = [{"task_id": task_id, "force": True} for task_id in (running, run, "unknown")]
    left = [await leave_request(storage, "cancel", **one) for one in arguments]

    await save(queue, 1)

    answers = [json.loads((await storage.consumer_mailbox.get(one)).body) for one in left]
    assert (answers[:2], "TaskNotFoundError" in str(answers[2])) == ([{"value": True}] * 2, True)
    assert_task(await queue.wait(running), "cancelled")
    assert [one.task_id != run for one in await queue.schedules()] == [True]


@with_mailbox
async def test_a_refused_call_leaves_the_earlier_requests_to_be_carried_out(storage, queue):
    """S2.18."""
    await queue.start()
    await leave_replace(storage, 1)

    with pytest.raises(TaskStateError, match="'left 1'"):
        await queue.enqueue(Other(), deduplication_key="note", replace=True)

    await eventually(lambda: queue.get_task("left 1"))


@with_mailbox
async def test_a_purge_that_was_left_is_not_cut_short(storage, queue):
    """S2.18: it takes several transactions, so the call only sets it going."""
    await queue.start()
    await queue.wait(await queue.enqueue(Work()))
    await queue.cancel(await queue.enqueue(Work(), delay=HOUR))
    await leave_request(storage, "purge", statuses=["completed", "cancelled"], not_after=None)

    task_id = await save(queue, 1)

    await eventually(queue.get_tasks, lambda tasks: [one.id for one in tasks] == [task_id])


@with_mailbox
@pytest.mark.parametrize("is_started", [False, True])
async def test_calls_that_were_begun_before_a_close_are_stored(storage, make_queue, queue, is_started):
    """S2.18: as when the user closes a window right after the last keys."""
    if is_started:
        await queue.start()
    await leave_replace(storage, 0)
    calls = [asyncio.create_task(save(queue, n)) for n in range(1, 21)]
    await asyncio.sleep(0)

    await queue.close()

    [task_id] = set(await asyncio.gather(*calls))
    assert (await make_queue().get_task(task_id)).payload == {"n": 20}


@with_mailbox
async def test_a_close_waits_for_the_calls_behind_a_slow_write(storage, flaky, make_queue):
    """S2.18: the stop releases the consumer lock after that write, so the later calls have to borrow it."""
    queue = make_queue(work=succeed, storage=flaky)
    await queue.start()
    await queue.drain()
    gate = flaky.gate("apply")
    calls = [asyncio.create_task(save(queue, 1))]
    await gate.reached()
    calls += [asyncio.create_task(save(queue, n)) for n in (2, 3)]
    closing = asyncio.create_task(queue.close())
    await settle()

    gate.release()
    await closing

    assert [one.payload for one in await storage.get_all()] == [{"n": 3}]
    await asyncio.gather(*calls)


@with_mailbox
async def test_a_reschedule_that_a_dead_program_has_left_goes_first(storage, caller):
    """S2.18."""
    task_id = await save(caller, 1)
    left = await leave_request(storage, "reschedule", task_id=task_id, priority=1)

    await caller.reschedule(task_id, priority=2)

    assert (await is_answered(storage, left), (await caller.get_task(task_id)).priority) == (True, 2)


@with_mailbox
async def test_a_cancel_does_not_overtake_the_calls_before_it(queue):
    """S2.18."""
    await queue.start()

    *_, count = await asyncio.gather(*(save(queue, n, group="g") for n in range(3)), queue.cancel_group("g"))

    [task] = await queue.get_tasks()
    assert (count, task.status.value, task.payload) == (1, "cancelled", {"n": 2})


@memory_only
async def test_without_a_mailbox_only_the_consumer_replaces(make_queue, queue):
    await make_queue(work=succeed).start()

    with pytest.raises(QueueInUseError):
        await save(queue, 1)


async def test_an_enqueuer_refuses_to_replace(programs):
    """S2.20."""
    queue = await programs.open()

    with closing(sqlite3.connect(programs.path)) as connection:
        enqueuer = SqliteEnqueuer(connection)
        enqueuer.register(keep)
        with pytest.raises(TypeError, match="only a queue's enqueue"), connection:
            enqueuer.enqueue(keep.bind("a"), deduplication_key="k", replace=True)

    assert await queue.get_tasks() == []
