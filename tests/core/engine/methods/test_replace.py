"""`enqueue(replace=True)`: the latest call with a deduplication key wins."""

import asyncio
import itertools

import attrs
import pytest

from durable_queue import (
    Capability,
    MemoryQueueStorage,
    RetryPolicy,
    TaskAlreadyExistsError,
    TaskContext,
    TaskGraph,
    TaskId,
    TaskStateError,
    TaskStatus,
    task,
)
from durable_queue.storage import ForwardingStorage, Save, Update
from durable_queue.testing import advance, crash, run_until_idle
from tests.core.engine.common import (
    HOUR,
    MINUTE,
    NOW,
    SECOND,
    assert_task,
    atomic_only,
    memory_only,
    record_of,
    run_all,
    statuses,
    task_in,
    told,
    tries,
)
from tests.core.engine.handlers import Handler, Script, fail, hand_off, succeed
from tests.helpers.settling import settle
from tests.helpers.support import Other, Work
from tests.helpers.waiting import eventually


@task
def double(n: int) -> int:
    return 2 * n


@task
def fan_out(n: int) -> list[int]:
    return [double.bind(n).options(delay=HOUR).output]


def save(queue, n, **options):
    return queue.enqueue(Work(n), deduplication_key="note", replace=True, **options)


@pytest.fixture
def queue(make_queue, script):
    return make_queue(work=script, tasks=[double, fan_out], max_concurrent_tasks=4)


# A task that has not started


@atomic_only
async def test_the_last_of_several_calls_runs_and_every_caller_gets_its_result(queue, script, clock):
    """S2.16: there is one record and one event."""
    await queue.start()
    with queue.subscribe() as events:
        ids = {await save(queue, n, delay=3) for n in range(8)}
        assert told(events.take()) == [("TaskEnqueued", *ids)]

    await advance(queue, clock, 3)

    assert (script.started, await queue.result(*ids), len(await queue.get_tasks())) == ([7], 7, 1)


@atomic_only
async def test_a_task_takes_the_options_of_the_call_and_keeps_what_makes_it_itself(queue, clock):
    """S2.16."""
    first = await save(queue, 1, group="old", priority=5, name="old", metadata={"old": "1"}, expires_in=HOUR)
    dependent = await queue.enqueue(Work(), depends_on=[first])
    await queue.hold(first)
    before = await queue.get_task(first)
    clock.advance(SECOND)

    policy = RetryPolicy.fixed(max_attempts=3, delay=SECOND)
    await save(
        queue, 2, group="new", delay=5, retry_policy=policy, idempotency_key="new", metadata={"new": "2"}
    )

    after = await queue.get_task(first)
    assert after == attrs.evolve(
        before,
        payload={"n": 2},
        priority=0,
        retry_policy=policy,
        idempotency_key="new",
        metadata={"new": "2"},
        next_attempt_at=clock.now() + 5 * SECOND,
        expires_at=None,
        updated_at=clock.now(),
    )
    assert (after.name, after.metadata, after.group, after.held) == (None, {"new": "2"}, "old", True)
    assert (await queue.get_task(dependent)).depends_on == (first,)


@atomic_only
async def test_a_replaced_task_keeps_its_place_unless_its_priority_changes(make_queue, script):
    """S2.16: the queue has read these tasks ahead."""
    queue = make_queue(work=script)
    script.hold(0)
    await queue.enqueue(Work(0))
    await save(queue, 1)
    await queue.enqueue(Work(2))
    await queue.enqueue(Work(3), deduplication_key="other")
    await queue.start()
    await script.reached(0)

    await save(queue, 11)
    await queue.enqueue(Work(13), deduplication_key="other", replace=True, priority=1)
    script.let_go(0)
    await queue.drain()

    assert script.started == [0, 13, 11, 2]


@atomic_only
async def test_each_call_begins_the_delay_again_until_max_delay(queue, script, clock):
    """S2.16."""
    await queue.start()

    for second in range(0, 130, 2):
        await save(queue, second, delay=3, max_delay=MINUTE)
        await advance(queue, clock, 2)
    assert script.started == [58, 118]

    await advance(queue, clock, 1)
    assert script.started == [58, 118, 128]


@atomic_only
async def test_a_call_without_a_delay_starts_a_delayed_task_at_once(queue, script):
    await save(queue, 1, delay=HOUR)
    await run_all(queue)

    await queue.wait(await save(queue, 2))

    assert script.started == [2]


@memory_only
async def test_a_drain_does_not_wait_for_the_old_time(queue):
    await save(queue, 1, delay=MINUTE)
    await run_all(queue)
    await save(queue, 2, delay=HOUR)

    draining = asyncio.create_task(queue.drain(within=2 * MINUTE))
    await settle()

    assert draining.done()


@atomic_only
async def test_a_task_expires_as_the_latest_call_says(queue, clock):
    task_id = await save(queue, 1, delay=HOUR)
    await run_all(queue)

    await save(queue, 2, delay=HOUR, expires_in=MINUTE)
    await advance(queue, clock, MINUTE)

    assert_task(await queue.get_task(task_id), "cancelled", error_type="TaskExpiredError")


@memory_only
async def test_max_delay_also_bounds_the_first_call(queue, clock):
    task_id = await save(queue, 1, delay=HOUR, max_delay=MINUTE)

    assert (await queue.get_task(task_id)).next_attempt_at == clock.now() + MINUTE


@atomic_only
async def test_a_new_limit_key_counts(make_queue, script):
    """S2.16."""
    queue = make_queue(max_concurrent_tasks=4)
    queue.register(Work, script, max_concurrent=1, limit_by=lambda work: work.n % 2)
    script.hold(0)
    await queue.enqueue(Work(0))
    await save(queue, 2)
    await queue.start()
    await script.reached(0)

    task_id = await save(queue, 3)

    await eventually(lambda: script.started == [0, 3])
    assert await queue.result(task_id) == 3
    script.let_go(0)


@memory_only
async def test_a_task_that_was_parked_for_its_old_arguments_runs_with_the_new(make_queue, queue, script):
    newer = make_queue()
    newer.register(Work, version=2, migrate=lambda payload, version: payload)
    task_id = await save(newer, 1)
    await run_all(queue)
    assert (await queue.get_task(task_id)).hold_reason == "parked"

    assert await queue.result(await save(queue, 2)) == 2


@memory_only
async def test_a_task_takes_the_facts_of_the_call_too(make_queue, queue):
    """The input had its time from the task that takes its output, and its function may run twice."""
    keyed = double.bind(1).options(deduplication_key="k")
    await queue.enqueue(double.bind(keyed.output), delay=HOUR)
    careful = make_queue()
    careful.register(double, rerun_interrupted=False)

    task = await queue.get_task(await careful.enqueue(keyed, replace=True, delay=MINUTE))

    assert (task.is_input, task.has_turn_time, task.runs_once) == (True, False, True)


@memory_only
async def test_the_key_may_come_from_the_call_and_the_id_knows_the_result(queue):
    await queue.enqueue(double.bind(1), deduplication_key="k")

    task_id = await queue.enqueue(double.bind(2).options(deduplication_key="k"), replace=True)

    await queue.start()
    assert (type(task_id), await queue.result(task_id)) == (TaskId, 4)


@memory_only
async def test_a_replacing_call_captures_metadata(make_queue):
    numbers = itertools.count(1)
    queue = make_queue(work=succeed, capture=lambda: {"request": str(next(numbers))})
    await save(queue, 1)

    assert (await queue.get_task(await save(queue, 2))).metadata == {"request": "2"}


@atomic_only
@pytest.mark.parametrize("state", ["completed", "cancelled", "expired"])
async def test_a_task_that_has_ended_is_not_replaced(make_queue, clock, state):
    queue = make_queue(work=succeed)
    await queue.start()
    ended = await task_in(state, queue, clock, deduplication_key="note")
    before = await queue.get_task(ended)

    assert_task(await queue.wait(await save(queue, 2)), "completed", payload={"n": 2})
    assert await queue.get_task(ended) == before


@atomic_only
async def test_a_task_past_its_expiry_is_not_brought_back(queue, clock):
    expired = await save(queue, 1, expires_in=MINUTE)
    clock.advance(HOUR)

    assert await statuses(queue, [expired, await save(queue, 2)]) == ["cancelled", "pending"]


# A task that has started


@atomic_only
@pytest.mark.parametrize("end", ["completed", "failed", "cancelled"])
async def test_calls_behind_a_running_task_share_one_task_that_starts_after_it(queue, script, clock, end):
    """S2.17: `max_delay` does not let it start beside the first."""
    script.hold(0)
    script.fails[0] = end != "completed"
    first = await save(queue, 0)
    await queue.start()
    await script.reached(0)

    ids = {await save(queue, n, delay=3, max_delay=5) for n in range(1, 6)}
    clock.advance(HOUR)
    await queue.wait(await queue.enqueue(double.bind(1)))
    assert await statuses(queue, [first, *ids]) == ["running", "waiting"]

    if end == "cancelled":
        await queue.cancel(first)
    script.let_go(0)
    assert (await queue.result(*ids), script.started) == (5, [0, 5])
    assert_task(await queue.get_task(first), end, payload={"n": 0})


@atomic_only
async def test_a_hundred_edits_while_offline_upload_two_versions(queue, script, clock):
    """S2.17."""
    script.fails[0] = 60
    await queue.start()

    for n in range(100):
        await save(queue, n, delay=3, max_delay=MINUTE, retry_policy=tries(100, MINUTE))
        await advance(queue, clock, 36)
    await advance(queue, clock, MINUTE)

    assert script.started == [0] * 61 + [99]
    assert len(await queue.get_tasks()) == 2


@atomic_only
@pytest.mark.parametrize("put_back_by", ["stop", "crash", "hold", "gate", "postpone"])
async def test_a_task_that_was_put_back_keeps_its_arguments(make_queue, network, queue, put_back_by):
    """S2.17: its attempt does not count, but a service may have seen its idempotency key."""
    began = asyncio.Event()

    async def handler(work, context):
        began.set()
        if put_back_by == "gate":
            network.close()
            raise ConnectionError
        return context.postpone(delay=HOUR) if put_back_by == "postpone" else await asyncio.Event().wait()

    queue.register(Work, handler, replace=True, requires=["network"], defer_on={ConnectionError: "network"})
    first = await save(queue, 1)
    await queue.start()
    await began.wait()
    if put_back_by == "crash":
        await crash(queue)
        queue = make_queue()
        queue.register(Work, succeed, rerun_interrupted=True)
        await queue.start(paused=True)
    elif put_back_by == "stop":
        await queue.stop(grace=NOW)
    else:
        await queue.hold(first, interrupt=put_back_by == "hold")
        await run_until_idle(queue)

    second = await save(queue, 2)

    assert (await queue.get_task(first)).payload == {"n": 1}
    assert (await queue.get_task(first)).attempts == 0
    assert_task(await queue.get_task(second), "waiting", payload={"n": 2}, depends_on=(first,))


@memory_only
async def test_a_task_whose_start_an_earlier_release_has_dropped_keeps_its_arguments(storage, queue):
    """S2.17."""
    await storage.save(record_of("old", TaskStatus.RETRY_SCHEDULED, 1, attempts=1, deduplication_key="note"))

    assert (await queue.get_task(await save(queue, 2))).depends_on == ("old",)


@atomic_only
async def test_the_second_task_waits_for_outside_work(make_queue):
    """S2.17."""
    queue = make_queue(work=hand_off)
    first = await save(queue, 1)
    await run_all(queue)

    second = await save(queue, 2)
    await queue.drain()
    assert await statuses(queue, [first, second]) == ["running", "waiting"]

    await queue.complete_hand_off(first, reference="r1")
    await queue.drain()
    assert await statuses(queue, [first, second]) == ["completed", "running"]


@atomic_only
async def test_the_second_task_waits_for_the_children_of_the_first(queue, clock):
    """S2.17."""
    first = await queue.enqueue(fan_out.bind(1), deduplication_key="k", replace=True)
    await run_all(queue)

    [second] = {await queue.enqueue(fan_out.bind(n), deduplication_key="k", replace=True) for n in (2, 3)}
    await queue.drain()
    assert (await queue.get_task(second)).started_at is None

    await advance(queue, clock, 2 * HOUR)
    assert (await queue.result(first), await queue.result(second)) == ([2], [6])


@atomic_only
async def test_a_call_waits_for_every_task_of_its_key(make_queue):
    """S2.17: two that have started are retried by hand, and the later one is cancelled while the earlier runs."""
    script = Script(fails=[1, 2])
    queue = make_queue(work=script, max_concurrent_tasks=4)
    script.hold(1)
    first = await queue.enqueue(Work(1), deduplication_key="note")
    await queue.start()
    await script.reached(1)
    second = await save(queue, 2)
    script.let_go(1)
    await queue.wait(second)
    script.hold(1)
    await queue.retry(first)
    await queue.retry(second)
    await script.reached(1)

    third = await save(queue, 3)
    await queue.cancel(second)

    assert await statuses(queue, [first, second, third]) == ["running", "cancelled", "waiting"]
    script.let_go(1)
    assert await queue.result(third) == 3


@memory_only
async def test_a_handler_may_replace_under_its_own_key(make_queue):
    seen = []

    async def handler(work, context):
        seen.append(work.n)
        for n in (2, 3) if work.n == 1 else ():
            await save(queue, n)

    queue = make_queue(work=handler)
    await save(queue, 1)
    await run_all(queue)

    assert seen == [1, 3]


@memory_only
async def test_a_retry_by_hand_does_not_pass_a_later_call(queue, script):
    """S2.16: it is refused while a later call waits, and after that call has run."""
    script.fails[1] = 1
    first = await save(queue, 1)
    await run_all(queue)
    second = await save(queue, 2, delay=HOUR)
    with pytest.raises(TaskStateError, match=second):
        await queue.retry(first)
    await queue.wait(await save(queue, 3))

    with pytest.raises(TaskStateError, match="outdated"):
        await queue.retry(first)

    assert script.started == [1, 3]


class Forgetful(ForwardingStorage):
    """Drops the fields that the contract lets an adapter drop, with or without `Capability.CHILDREN`."""

    def __init__(self, lacks):
        super().__init__(MemoryQueueStorage())
        self.capabilities = self.inner.capabilities & ~lacks

    async def apply(self, changes):
        def dropped(change):
            return attrs.evolve(change, task=attrs.evolve(change.task, behind=frozenset()))

        await super().apply([dropped(one) if isinstance(one, Save | Update) else one for one in changes])


@memory_only
@pytest.mark.parametrize("lacks", [Capability.NONE, Capability.CHILDREN])
async def test_a_storage_need_not_keep_why_a_task_waits(make_queue, script, lacks):
    """S2.17."""
    queue = make_queue(work=script, storage=Forgetful(lacks), max_concurrent_tasks=2)
    script.hold(1)
    script.fails[1] = 1
    first = await save(queue, 1)
    await queue.start()
    await script.reached(1)
    ids = {await save(queue, n, delay=HOUR) for n in (2, 3)}
    script.let_go(1)
    await queue.wait(first)

    ids.add(await save(queue, 4))

    assert (await queue.result(*ids), script.started) == (4, [1, 4])


# Refusals


@memory_only
@pytest.mark.parametrize(
    ("call", "options", "error", "message"),
    [
        (Work(), {"deduplication_key": None}, ValueError, "needs a deduplication_key"),
        (Work(), {"deduplication_key": None, "key": "k"}, ValueError, "in place of key"),
        (Work(), {"replace": None, "max_delay": 5}, ValueError, "pass replace=True"),
        (Work(), {"replace": False, "max_delay": 5}, ValueError, "pass replace=True"),
        (Work(), {"replace": "yes"}, TypeError, "replace must be True or False"),
        (Work(), {"max_delay": -1}, ValueError, "max_delay must be between"),
        (Work(), {"max_delay": "1m"}, TypeError, "max_delay must be"),
        (Work(), {"depends_on": ["1"]}, ValueError, "cannot have depends_on; .*options\\(depends_on"),
        (double.bind(double.bind(1).output), {}, ValueError, "cannot take the outputs.*task function"),
        (double.bind(1), {}, TaskStateError, "task '1' of type 'work'.*different keys"),
    ],
)
async def test_a_wrong_call_is_refused_with_the_way_out(make_queue, call, options, error, message):
    """S2.20."""
    queue = make_queue(work=succeed, tasks=[double], id_generator=map(str, itertools.count(1)).__next__)
    await save(queue, 1)
    before = await queue.get_tasks()

    with pytest.raises(error, match=message):
        await queue.enqueue(call, **{"deduplication_key": "note", "replace": True, **options})

    assert await queue.get_tasks() == before


@atomic_only
@pytest.mark.parametrize("has", ["outputs", "depends_on"])
async def test_a_waiting_task_with_outputs_or_dependencies_is_not_replaced(queue, has):
    """S2.20."""
    if has == "outputs":
        await queue.enqueue(double.bind(double.bind(1).output), deduplication_key="k")
    else:
        await queue.enqueue(double.bind(1), deduplication_key="k", depends_on=[await queue.enqueue(Work())])
    before = await queue.get_tasks()

    with pytest.raises(TaskStateError, match=f"{has}.*cancel that task"):
        await queue.enqueue(double.bind(2), deduplication_key="k", replace=True)

    assert await queue.get_tasks() == before


@memory_only
async def test_a_started_task_of_another_function_is_not_followed(make_queue):
    """S2.20."""
    queue = make_queue(work=succeed, other=fail)
    await queue.enqueue(Other(), deduplication_key="note", retry_policy=tries(2, HOUR))
    await run_all(queue)

    with pytest.raises(TaskStateError, match="different keys"):
        await save(queue, 1)


@memory_only
@pytest.mark.parametrize("options", [{"replace": True}, {"max_delay": 5}])
async def test_only_the_enqueue_of_a_queue_replaces(make_queue, options):
    """S2.20."""

    async def spawn(work, context):
        TaskContext.current().spawn(Other(), deduplication_key="k", **options)

    queue = make_queue(work=spawn, other=succeed)
    only = "only a queue's enqueue"
    with pytest.raises(TypeError, match=only):
        double.bind(1).options(deduplication_key="k", **options)
    with pytest.raises(TypeError, match=only):
        TaskGraph().add(Work(), deduplication_key="k", **options)
    for method in queue.enqueue_all, queue.enqueue_chain:
        with pytest.raises(TypeError, match=only):
            await method([Work()], **options)
    await queue.enqueue(Work())
    await run_all(queue)

    [spawner] = await queue.get_tasks()
    assert only in spawner.last_failure.error


@pytest.mark.parametrize("storage", ["thirteen"], indirect=True)
async def test_a_storage_that_does_not_keep_starts_refuses(make_queue):
    """S2.20."""
    queue = make_queue(work=succeed)

    with pytest.raises(NotImplementedError, match=r"Capability\.STEPS.*built-in storage"):
        await save(queue, 1)

    assert await queue.get_tasks() == []


@memory_only
async def test_metadata_is_refused_where_it_would_be_dropped(make_queue):
    queue = make_queue(work=succeed, storage=Forgetful(Capability.METADATA))
    task_id = await save(queue, 1)

    with pytest.raises(NotImplementedError, match=r"Capability\.METADATA"):
        await save(queue, 2, metadata={"a": "b"})

    assert (await queue.get_task(task_id)).payload == {"n": 1}


@memory_only
async def test_an_id_that_is_taken_is_refused(make_queue):
    queue = make_queue(work=succeed, id_generator=lambda: "same")

    first, second = await asyncio.gather(queue.enqueue(Work(1)), save(queue, 2), return_exceptions=True)

    assert (first, type(second)) == ("same", TaskAlreadyExistsError)
    assert (await queue.get_task("same")).payload == {"n": 1}


# Cancels and the cache


@atomic_only
async def test_another_function_follows_a_holder_that_is_being_cancelled(make_queue):
    """S2.17."""
    queue = make_queue(work=(handler := Handler()), tasks=[double], max_concurrent_tasks=4)
    await queue.start()
    running = await save(queue, 1)
    await handler.began.wait()
    await queue.cancel(running, force=False)

    follower = await queue.enqueue(double.bind(2), deduplication_key="note", replace=True)

    await settle()
    assert await statuses(queue, [running, follower]) == ["running", "waiting"]
    handler.released.set()
    assert await queue.result(follower) == 4


@memory_only
async def test_a_cancel_of_an_ordinary_successor_gets_no_warning(make_queue, caplog):
    queue = make_queue(work=hand_off)
    first = await queue.enqueue(Work(1), deduplication_key="note", retry_policy=tries(2, HOUR))
    await run_all(queue)
    latest = await queue.enqueue(Work(1), deduplication_key="note", deduplicate_running=False)
    await queue.fail_hand_off(first, OSError(), reference=(await queue.get_task(first)).hand_off_reference)

    await queue.cancel(latest)

    assert (await statuses(queue, [first, latest]), caplog.messages) == (["retryScheduled", "cancelled"], [])


@task(cache=True)
async def annotated(text: str) -> None: ...


@task(cache=True)
async def unannotated(text): ...


@task(cache=True)
async def preview(text):
    return text


@memory_only
@pytest.mark.parametrize(("function", "warnings"), [(annotated, 1), (unannotated, 1), (preview, 0)])
async def test_a_cached_function_without_a_result_gets_one_warning(make_queue, caplog, function, warnings):
    queue = make_queue(tasks=[function])
    await queue.start()

    for text in "ABA":
        await queue.result(await queue.enqueue(function.bind(text), deduplication_key="note", replace=True))

    assert ["replace=True" in one for one in caplog.messages] == [True] * warnings


@memory_only
async def test_a_hit_of_an_ordinary_call_gets_no_such_warning(make_queue, caplog):
    queue = make_queue(tasks=[unannotated])
    await queue.start()

    for text in "ABA":
        await queue.result(await queue.enqueue(unannotated.bind(text), deduplication_key="note"))

    assert caplog.messages == []
