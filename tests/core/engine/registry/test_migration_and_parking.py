"""Versions: older payloads are migrated; newer ones and unknown types are parked for a later program (S16)."""

import attrs
import pytest

from durable_queue import RetryPolicy, TaskStarted, TaskStatus
from durable_queue.testing import FlakyStorage, advance, collect_events, crash
from tests.core.engine.common import (
    HOUR,
    NOW,
    SECOND,
    assert_task,
    atomic_only,
    memory_only,
    registered,
    run_all,
    settle,
    tries,
)
from tests.core.engine.handlers import Handler, fail, succeed
from tests.core.engine.registry.versions import MailV1, MailV2, MailV3, Program, migrate
from tests.helpers.support import Other, ThirteenMethodStorage, Work


@pytest.fixture
def producer(make_queue):
    return registered(make_queue(), None)


@pytest.fixture
def old(make_queue):
    return Program(make_queue, 1)


@pytest.fixture
def new(make_queue):
    return Program(make_queue, 2)


@pytest.mark.parametrize(
    ("options", "unknown", "known"),
    [
        ({}, "pending", "failed"),
        ({"on_unknown_type": "hold"}, "pending", "pending"),
        ({"on_unknown_type": "fail"}, "failed", "failed"),
    ],
)
async def test_a_type_without_a_handler_waits_or_fails_as_configured(
    make_queue, producer, options, unknown, known
):
    """S16.5, S5.2: one that is not registered, perhaps that of a newer release, and one that is for enqueueing only."""
    ids = [await producer.enqueue(Work()), await producer.enqueue(Other())]
    queue = make_queue(**options)
    queue.register(Other)
    await run_all(queue)
    await queue.stop()
    for task_id, name, status in zip(ids, ("work", "other"), (unknown, known), strict=True):
        task = await queue.get_task(task_id)
        waits = status == "pending"
        assert (task.status.value, task.held, task.attempts) == (status, waits, 1 - waits)
        assert f"no handler is registered for the type '{name}'" in task.last_failure.error


@memory_only
def test_a_misspelt_choice_is_refused(make_queue):
    """S16.5: it must not turn into another one."""
    with pytest.raises(ValueError, match='on_unknown_type must be "fail" or "hold"'):
        make_queue(on_unknown_type="park")


async def test_an_old_release_leaves_the_tasks_and_schedules_of_a_new_one_alone(make_queue, clock):
    """S16.4, S16.5: the new one takes both up, and the schedule goes on."""
    old, new = make_queue(), make_queue()
    old.register(Other, succeed)
    new.register(Work, succeed)
    run = await new.schedule("hourly", Work(), every=HOUR)
    await old.start()
    task_id = await new.enqueue(Work())
    await advance(old, clock, 3 * HOUR)
    await old.drain()
    assert [(await old.get_task(name)).held for name in (task_id, run.task_id)] == [True, True]
    await old.stop()

    await new.start()
    for name in (task_id, run.task_id):
        assert_task(await new.wait(name), "completed")
    [schedule] = await new.schedules()
    assert (schedule.held, schedule.next_at) == (False, clock.now() + HOUR)


@memory_only
async def test_the_log_tells_of_the_first_task_that_waits(queue, caplog, producer):
    """S16.4: one line for a type, however many tasks and starts there are."""
    first, *_ = await producer.enqueue_all([Work(n) for n in range(3)])
    for _ in range(2):
        assert (await run_all(queue)).held == 3
        await queue.release(first)
        await queue.stop()
    [line] = [line.getMessage() for line in caplog.records if line.name == "durable_queue"]
    assert line == (
        f"task {first!r} of type 'work' does not start, nor will others like it: no handler is registered for the "
        "type 'work'; the task waits for a program that can run it"
    )


@pytest.mark.parametrize("is_late", [False, True])
async def test_a_parked_task_waits_until_its_type_is_registered(make_queue, producer, is_late):
    """S16.4, S16.5: before or after the start; programs in between that fail unknown types leave it alone."""
    task_id = await producer.enqueue(Work())
    for choice in ("hold", "fail", "fail"):
        queue = make_queue(on_unknown_type=choice)
        queue.register(Other, succeed, version=2)
        assert (await run_all(queue)).held == 1
        await queue.stop()
    queue = make_queue(on_unknown_type="hold")
    if is_late:
        assert (await run_all(queue)).held == 1
    queue.register(Work, succeed)
    if not is_late:
        await queue.start()
    assert_task(await queue.wait(task_id), "completed")


@pytest.mark.parametrize("slots", [1, 1000])
async def test_a_backlog_that_cannot_run_is_parked_whole_and_hides_nothing(make_queue, producer, slots):
    """S16.4: more tasks than one step looks at, however many slots there are; another type behind them starts."""
    await producer.enqueue_all([Work(n) for n in range(1100)])
    last = await producer.enqueue(Other())
    queue = make_queue(on_unknown_type="hold", max_concurrent_tasks=slots, other=succeed)
    assert (await run_all(queue)).held == 1100
    assert_task(await queue.get_task(last), "completed")


@memory_only
async def test_a_type_that_is_registered_during_the_look_is_not_missed(make_queue):
    """S16.4: the look for parked tasks has been answered without it, and is made again."""
    storage = FlakyStorage(ThirteenMethodStorage())
    task_id = await registered(make_queue(storage=storage), None).enqueue(Work())
    queue = make_queue(storage=storage, on_unknown_type="hold")
    await run_all(queue)
    gate = storage.gate("get_held_ids", after_commit=True)
    queue.register(Other, succeed)
    await gate.reached()
    queue.register(Work, succeed)
    gate.release()
    assert_task(await queue.wait(task_id), "completed")


async def test_what_the_user_holds_stays_held_whatever_program_starts(old, new):
    """S16.4, S14.7: held before, or parked and then held; release lets both start."""
    first, second, _ = await new.queue.enqueue_all([MailV2("1"), MailV2("2"), MailV2("3")], group="g")
    assert await old.queue.hold(first) == 1
    await old.run()
    assert await old.queue.hold(second) == 1
    assert await old.queue.hold(second) == 0

    await new.run()
    assert new.ran == [MailV2("3")]
    for task_id in (first, second):
        task = await new.queue.get_task(task_id)
        assert (task.held, task.last_failure) == (True, None)

    assert await new.queue.release(group="g") == 2
    await new.run()
    assert new.ran == [MailV2("3"), MailV2("1"), MailV2("2")]


async def test_a_running_task_that_is_held_is_not_taken_for_a_parked_one(make_queue, old):
    """S16.4: once a parked task has been let go nothing of it is left that could end a later hold."""
    new = make_queue()
    handler = Handler(ends=ValueError())
    new.register(MailV2, handler, version=2)
    task_id = await new.enqueue(MailV2(), retry_policy=tries(9))
    await old.run()
    await new.start()
    await handler.began.wait()
    assert await new.hold(task_id) == 1
    await new.stop(grace=NOW)
    assert (await run_all(new)).held == 1


async def test_release_of_a_task_that_still_cannot_run_parks_it_again(old, new):
    """S16.4: a release cannot make a program run what it does not know."""
    task_id = await new.queue.enqueue(MailV2("a"))
    await run_all(old.queue)
    assert await old.queue.release(task_id) == 1
    assert (await old.queue.drain()).held == 1
    await old.queue.stop()
    assert old.ran == []
    await new.run()
    assert new.ran == [MailV2("a")]


async def test_the_failure_before_comes_back_with_the_task(make_queue, clock, old):
    """S16.4: a task that waits for its retry keeps its time, its attempts and what is known of its last attempt."""
    new = make_queue()
    new.register(MailV2, fail, version=2)
    task_id = await new.enqueue(MailV2(), retry_policy=tries(2, SECOND))
    await run_all(new)
    await new.stop()
    failed = await new.get_task(task_id)

    clock.advance(SECOND)
    await old.run()
    parked = await old.queue.get_task(task_id)
    assert_task(parked, "retryScheduled", attempts=1, failures=(failed.last_failure,))

    again = make_queue()
    again.register(MailV2, succeed, version=2)
    await again.start()
    task = await again.wait(task_id)
    assert_task(task, "completed", attempts=2, last_failure=failed.last_failure, failures=())


async def test_a_parked_task_is_cancelled_and_retried_like_any_other(old, new):
    """S16.4, S6.1, S6.3: it holds its key until then, and nothing holds it after the fresh start."""
    task_id = await new.queue.enqueue(MailV2("a"), deduplication_key="key")
    dependent = await new.queue.enqueue(MailV2("dependent"), depends_on=[task_id])
    await run_all(old.queue)
    assert await old.queue.enqueue(MailV1("again"), deduplication_key="key") == task_id

    await old.queue.cancel(task_id)
    task = await old.queue.get_task(task_id)
    assert_task(task, "cancelled", held=False, failures=(), error_type="TaskCancelledError")
    assert_task(await old.queue.get_task(dependent), "cancelled")

    await old.queue.retry(task_id, dependents=True)
    assert (await old.queue.drain()).held == 1
    await old.queue.stop()
    await new.run()
    assert new.ran == [MailV2("a"), MailV2("dependent")]


@atomic_only
async def test_a_parked_task_expires(clock, old, new):
    """S16.4, S8.1: it has not started in time, whoever was to start it."""
    task_id = await new.queue.enqueue(MailV2("late"), expires_in=HOUR)
    await old.queue.start()
    await advance(old.queue, clock, HOUR)
    assert_task(await old.queue.get_task(task_id), "cancelled", held=False, error_type="TaskExpiredError")


@pytest.mark.parametrize(
    ("policy", "status"),
    [(RetryPolicy.none(), "failed"), (tries(2), "retryScheduled")],
    ids=["one attempt", "two attempts"],
)
async def test_an_interruption_counts_whoever_recovers_it(make_queue, handler, old, policy, status):
    """S16.7, S7.2: a task of one attempt never starts twice; one with more is parked with those it has left."""
    new = make_queue()
    new.register(MailV2, handler, version=2)
    task_id = await new.enqueue(MailV2(), retry_policy=policy)
    await new.start()
    await handler.began.wait()
    await crash(new)
    await old.run()
    task = await old.queue.get_task(task_id)
    assert (task.status.value, task.attempts, task.interruptions) == (status, 1, 1)
    assert task.held is (status == "retryScheduled")


async def test_a_task_of_another_process_is_parked_when_it_is_met(old, new):
    """S16.4: a newer program may enqueue while an older one runs; its dependents wait with it."""
    await old.queue.start()
    first, second = await new.queue.enqueue_chain([MailV2("1"), MailV2("2")])
    await old.queue.enqueue(MailV1("old"))
    await old.queue.drain()
    assert old.ran == [MailV1("old")]
    assert (await old.queue.get_task(first)).held
    assert_task(await old.queue.get_task(second), "waiting")
    await old.queue.stop()
    await new.run()
    assert new.ran == [MailV2("1"), MailV2("2")]


async def test_a_storage_that_fails_at_the_look_is_asked_again(make_queue, flaky, clock, old):
    """S16.4, S10.1: the parked tasks are found after the outage."""
    new = Program(make_queue, 2, storage=flaky)
    await new.queue.enqueue(MailV2("a"))
    await old.run()
    flaky.fail("get_held_ids")
    await new.queue.start()
    await settle()
    assert new.ran == []
    clock.advance(SECOND)
    await new.queue.drain()
    assert new.ran == [MailV2("a")]


async def test_a_task_is_stored_with_the_version_of_its_type(queue):
    """S16.1: in every form of enqueue; types without versions have version 1."""
    queue.register(MailV3, succeed, version=3)
    queue.register(Work, succeed)
    ids = [
        await queue.enqueue(MailV3(["a"])),
        *await queue.enqueue_chain([MailV3(["b"]), Work(), MailV3(["c"])]),
        *await queue.enqueue_all([Work(), MailV3(["d"]), MailV3(["e"])]),
    ]
    assert [(await queue.get_task(task_id)).payload_version for task_id in ids] == [3, 3, 1, 3, 1, 3, 3]


async def test_an_old_payload_is_migrated_step_by_step(make_queue):
    """S16.2: version 1 takes two steps and version 2 one, whatever is between; the records stay as they are."""
    old, middle, new = (Program(make_queue, version) for version in (1, 2, 3))
    first = await old.queue.enqueue(MailV1("a"))
    second = await middle.queue.enqueue(MailV2("b"))
    third = await new.queue.enqueue(MailV3(["c", "d"]))
    await new.run()
    assert new.ran == [MailV3(["a"]), MailV3(["b"]), MailV3(["c", "d"])]
    records = [await new.queue.get_task(task_id) for task_id in (first, second, third)]
    assert [record.payload for record in records] == [{"address": "a"}, {"to": "b"}, {"to": ["c", "d"]}]
    assert [record.payload_version for record in records] == [1, 2, 3]
    assert {record.status for record in records} == {TaskStatus.COMPLETED}


@memory_only
async def test_each_attempt_and_each_step_gets_a_payload_of_its_own(queue, old):
    """S16.2, S1.6: what a step keeps or changes of its payload reaches neither the next step nor the next attempt."""
    seen, kept = [], []

    def spoiling(payload, version):
        seen.append((version, dict(payload)))
        for earlier in kept:
            earlier.clear()
        kept.append(payload)
        payload["to"] = [payload.pop("address")] if version == 1 else payload["to"]
        return payload

    task_id = await old.queue.enqueue(MailV1("a"), retry_policy=tries(2))
    queue.register(MailV3, fail, version=3, migrate=spoiling)
    await run_all(queue)

    assert seen == [(1, {"address": "a"}), (2, {"to": ["a"]})] * 2
    assert (await queue.get_task(task_id)).payload == {"address": "a"}


@memory_only
async def test_without_a_migration_an_old_payload_is_decoded_as_it_is(queue, old):
    """S16.2: a field with a default may be new; the version only keeps older programs from running it."""

    @attrs.frozen
    class Grown:
        task_type = "mail"
        address: str
        urgent: bool = False

    await old.queue.enqueue(MailV1("a"))
    ran = []
    queue.register(Grown, lambda task, context: ran.append(task), version=2)
    await run_all(queue)
    assert ran == [Grown("a")]


def broken(payload, version):
    """Fail with a part of the payload in the error."""
    raise KeyError(payload["address"])


FAILED = "the payload of type 'mail' could not be migrated from version 1 to 2"


@memory_only
@pytest.mark.parametrize(
    ("faulty", "expected"),
    [
        (broken, f"$: {FAILED}: KeyError"),
        (lambda payload, version: None, f"$: {FAILED}: migrate returned NoneType instead of a dict"),
        (lambda payload, version: {"to": object()}, "$.to: must be of type str, not object"),
    ],
    ids=["raises", "returns None", "returns another type"],
)
async def test_a_migration_that_fails_fails_the_task_at_once(queue, old, faulty, expected):
    """S16.6, S1.8: after one start, whatever its policy; type and versions are told, nothing of the payload."""
    task_id = await old.queue.enqueue(MailV1("a secret"), retry_policy=tries(9))
    queue.register(MailV2, succeed, version=2, migrate=faulty)
    await queue.start()
    task = await queue.wait(task_id)
    assert_task(task, "failed", attempts=1, error_type="PayloadError", error=expected)
    assert "secret" not in repr(task.last_failure.to_json())
    # Where it was raised is what its author needs.
    assert faulty is not broken or "in broken" in str(task.last_failure.stack_trace)


async def test_a_task_of_a_newer_version_waits_for_a_program_that_knows_it(old, new):
    """S16.3, S16.4: the old program parks it without an attempt and does the rest; the new one runs it."""
    task_id = await new.queue.enqueue(MailV2("new"), priority=9)
    await old.queue.enqueue(MailV1("old"))

    with collect_events(old.queue, TaskStarted) as starts:
        assert (await run_all(old.queue)).held == 1
    task = await old.queue.get_task(task_id)
    await old.queue.stop()

    assert old.ran == [MailV1("old")]
    assert len(starts) == 1
    assert_task(task, "pending", attempts=0, interruptions=0, held=True, error_type="TaskParkedError")
    assert task.last_failure.error == (
        "the payload has version 2, and this program knows the type 'mail' up to version 1; "
        "the task waits for a program that can run it"
    )

    await old.run()
    assert await old.queue.get_task(task_id) == task
    await new.run()
    task = await new.queue.get_task(task_id)
    assert new.ran == [MailV2("new")]
    assert (task.status, task.held, task.last_failure) == (TaskStatus.COMPLETED, False, None)


async def test_a_long_row_of_newer_tasks_blocks_no_other(old, new):
    """S16.4: they are parked many at a time, and each of them comes back, in order."""
    newer = [MailV2(str(number)) for number in range(130)]
    await new.queue.enqueue_all(newer)
    await old.queue.enqueue(MailV1("old"))
    assert (await run_all(old.queue)).held == 130
    assert old.ran == [MailV1("old")]
    await old.queue.stop()
    await new.run()
    assert sorted(new.ran, key=newer.index) == newer
    assert new.ran[:100] == newer[:100]


@memory_only
async def test_a_version_is_a_small_number_and_a_migration_a_plain_function(queue):
    """S16.1: what cannot work is refused when the type is registered, and the type stays free."""

    async def later(payload, version):
        return payload

    options = [
        ({"version": 0}, ValueError, "version must be at least 1, not 0"),
        ({"version": 20261217}, ValueError, "version must be at most 10000"),
        ({"version": "2"}, TypeError, "version must be an int"),
        ({"version": True}, TypeError, "version must be an int"),
        ({"version": 2, "migrate": later}, TypeError, "migrate must be a plain function"),
        ({"version": 2, "migrate": lambda payload: payload}, TypeError, "migrate must take two arguments"),
        ({"version": 2, "migrate": 2}, TypeError, "migrate must be a function"),
    ]
    for wrong, kind, message in options:
        with pytest.raises(kind, match=message):
            queue.register(MailV2, succeed, **wrong)
    queue.register(MailV2, succeed, version=2, migrate=migrate)
