"""Dependencies on the real queue: who is released, who is ended, by what and in which order."""

from itertools import count, pairwise

import pytest

from durable_queue import Capability, CorruptRecordError, TaskCancelled, TaskCompleted, TaskFailed, TaskGraph
from durable_queue.testing import advance, collect_events
from tests.core.engine.common import (
    CANCEL,
    ENDS,
    FAIL,
    HOUR,
    POLICIES,
    RUN,
    SECOND,
    run_all,
    statuses,
    told,
    tries,
)
from tests.helpers.support import Work


@pytest.fixture
def queue(make_queue, script):
    """A queue with four slots; its ids are t1, t2, ... in order of enqueue."""
    numbers = count(1)
    return make_queue(work=script, max_concurrent_tasks=4, id_generator=lambda: f"t{next(numbers)}")


async def test_a_dependent_waits_for_the_last_of_its_dependencies(queue, script):
    """S4.1, S4.2: it is waiting until every dependency has completed, then it becomes pending and runs."""
    script.hold(1, 2)
    a, b = await queue.enqueue_all([Work(1), Work(2)])
    join = await queue.enqueue(Work(3), depends_on=[a, b])
    await queue.start()
    script.let_go(1)
    await queue.wait(a)
    assert await statuses(queue, [join]) == ["waiting"]
    script.let_go(2)
    assert (await queue.wait(join)).result == 3
    assert script.started == [1, 2, 3]


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("other_first", [True, False])
async def test_a_diamond_whose_branches_end_in_either_order(queue, script, policy, other_first):
    """S4.3, S4.4, S4.6: cancel and fail end the join at once and once, run waits for both branches."""
    script.fails = {2: 1}
    script.hold(2, 3)
    graph = TaskGraph()
    a = graph.add(Work(1))
    b = graph.add(Work(2), depends_on=[a])
    c = graph.add(Work(3), depends_on=[a])
    d = graph.add(Work(4), depends_on=[b, c], on_dependency_failure=policy)
    e = graph.add(Work(5), depends_on=[d], on_dependency_failure=RUN)
    ids = await queue.enqueue_graph(graph)
    with collect_events(queue) as events:
        await queue.start()
        await script.reached(2, 3)
        for number in (3, 2) if other_first else (2, 3):
            script.let_go(number)
            await queue.wait(ids[b] if number == 2 else ids[c])
            if number == 2 and not other_first:
                expected = ["waiting"] if policy is RUN else [ENDS[policy]]
                assert await statuses(queue, [ids[d]]) == expected
        await queue.wait(ids[e])
    found = await statuses(queue, ids.values())
    assert found == ["completed", "failed", "completed", ENDS[policy], "completed"]
    assert script.started.count(4) == (policy is RUN)
    assert script.started[-1] == 5
    ends = [e for e in events if isinstance(e, (TaskCompleted, TaskFailed, TaskCancelled))]
    assert sorted(e.task_id for e in ends) == sorted(ids.values())


async def test_a_cascade_records_the_blocking_dependency_and_the_root(queue, script):
    """S4.5, S4.8, S11.1: events follow the chain; `run` ends a cascade, and a failure there is a new root."""
    script.fails = {0: 1, 4: 1}
    ids = [await queue.enqueue(Work(0))]
    for n, policy in enumerate([CANCEL, FAIL, CANCEL, RUN, CANCEL, RUN, CANCEL], 1):
        ids.append(await queue.enqueue(Work(n), depends_on=ids[-1:], on_dependency_failure=policy))
    with collect_events(queue, TaskFailed, TaskCancelled) as events:
        await run_all(queue)

    tasks = await queue.get_tasks()
    assert script.started == [0, 4, 6, 7]
    assert await statuses(queue, ids) == ["failed", "cancelled"] * 3 + ["completed"] * 2
    assert [(e.task_id, e.failure) for e in events] == [(task.id, task.last_failure) for task in tasks[:6]]
    assert [e.failure.cause_task_id for e in events] == [None, ids[0], ids[0], ids[0], None, ids[4]]
    for blocking, task in pairwise(tasks[:4]):
        assert (task.attempts, task.last_failure.error_type) == (0, "DependencyFailedError")
        assert f"{blocking.id!r} is {blocking.status.value}" in task.last_failure.error


@pytest.mark.parametrize("way", ["failed", "cancelled", "expired"])
@pytest.mark.parametrize("policy", POLICIES)
async def test_every_way_not_to_complete_counts_before_and_after_enqueue(queue, clock, script, way, policy):
    """S4.3, S2.4: failed, cancelled and expired dependencies end a dependent by its policy, also at enqueue."""
    script.fails = {1: 1}
    a = await queue.enqueue(Work(1), expires_in=SECOND if way == "expired" else None)
    before = await queue.enqueue(Work(2), depends_on=[a], on_dependency_failure=policy)
    await queue.start(paused=True)
    if way == "cancelled":
        await queue.cancel(a)
    clock.advance(2 * SECOND)
    await queue.resume()
    await queue.wait(a)
    await queue.pause()

    after = await queue.enqueue(Work(3), depends_on=[a], on_dependency_failure=policy)
    behind = await queue.enqueue(Work(4), depends_on=[after])
    at_once = ["pending", "waiting"] if policy is RUN else [ENDS[policy], "cancelled"]
    assert await statuses(queue, [after, behind]) == at_once
    await queue.resume()
    await queue.drain()
    assert await statuses(queue, [before, after]) == [ENDS[policy]] * 2
    assert await statuses(queue, [behind]) == ["completed" if policy is RUN else "cancelled"]


async def test_dependents_are_untouched_while_the_dependency_has_attempts_left(queue, clock, script):
    """S4.1, S5.2: nothing is judged before the dependency is terminal; attempts are counted exactly."""
    policy = tries(3, SECOND)
    script.fails = {1: 2, 11: 3, 21: 1}
    dependents = {}
    once = tries(1)
    for root, retry_policy in ((1, policy), (11, policy), (21, once)):
        parent = await queue.enqueue(Work(root), retry_policy=retry_policy)
        dependents[root] = [
            await queue.enqueue(Work(root + n), depends_on=[parent], on_dependency_failure=p)
            for n, p in enumerate(POLICIES, 1)
        ]
    waiting = [await queue.get_task(task_id) for task_id in dependents[1] + dependents[11]]
    assert {task.status.value for task in waiting} == {"waiting"}
    await run_all(queue)
    assert await statuses(queue, dependents[21]) == ["cancelled", "failed", "completed"]
    for _ in range(2):
        assert [await queue.get_task(task.id) for task in waiting] == waiting
        await advance(queue, clock, SECOND)
    assert await statuses(queue, dependents[1]) == ["completed"] * 3
    assert await statuses(queue, dependents[11]) == ["cancelled", "failed", "completed"]
    assert [script.started.count(n) for n in (1, 11, 21)] == [3, 3, 1]
    assert sorted(n for n in script.started if n not in (1, 11, 21)) == [2, 3, 4, 14, 24]


async def test_events_come_in_causal_order(queue, script):
    """S4.8: the finished task first, then each dependent after the one that settled it."""
    script.fails = {1: 1}
    a = await queue.enqueue(Work(1))
    graph = TaskGraph()
    # Added in an order that is not the order of the edges.
    graph.add(Work(5), name="e", depends_on=["d", "c"])
    graph.add(Work(4), name="d", depends_on=["b"], on_dependency_failure=FAIL)
    graph.add(Work(3), name="c", depends_on=[a])
    graph.add(Work(2), name="b", depends_on=[a])
    ids = await queue.enqueue_graph(graph)
    with collect_events(queue) as events:
        await run_all(queue)
    order = told(events)
    assert order[:2] == [("TaskStarted", a), ("TaskFailed", a)]
    cancelled = [("TaskCancelled", ids[name]) for name in "bce"]
    assert sorted(order[2:]) == sorted([*cancelled, ("TaskFailed", ids["d"])])
    place = {task_id: index for index, (_, task_id) in enumerate(order)}
    assert place[ids["b"]] < place[ids["d"]]
    last = await queue.get_task(ids["e"])
    settled_by = ids["c"] if ids["c"] in last.last_failure.error else ids["d"]
    assert settled_by in last.last_failure.error
    assert place[settled_by] < place[ids["e"]]


@pytest.mark.parametrize("fails", [[], [1], [2], [1, 2]])
async def test_two_parents_that_end_in_the_same_turn(queue, script, fails):
    """S4.4, S4.6: each join is settled once by its policy, in whatever order it names its parents."""
    script.fails = dict.fromkeys(fails, 1)
    script.hold(1, 2)
    a, b = await queue.enqueue_all([Work(1), Work(2)])
    ends = {}
    for policy in POLICIES:
        for order in ([a, b], [b, a], [a, b, a]):
            join = await queue.enqueue(Work(3), depends_on=order, on_dependency_failure=policy)
            ends[join] = ENDS[policy] if fails else "completed"
    with collect_events(queue, TaskCompleted, TaskFailed, TaskCancelled) as events:
        await queue.start()
        await script.reached(1, 2)
        script.let_go(1, 2)
        await queue.drain()

    assert await statuses(queue, ends) == list(ends.values())
    assert sorted(event.task_id for event in events) == sorted([a, b, *ends])
    assert script.started == [1, 2] + [3] * (3 if fails else 9)


async def test_a_dependent_that_is_cancelled_is_left_alone_by_what_ends_later(queue, script):
    """S4.6, S6.1: a waiting task that the user cancels settles those behind it, and nothing touches it again."""
    script.hold(1)
    a = await queue.enqueue(Work(1))
    b = await queue.enqueue(Work(2), depends_on=[a])
    c = await queue.enqueue(Work(3), depends_on=[a, b], on_dependency_failure=RUN)
    await queue.start()
    await script.reached(1)
    await queue.cancel(b)
    cancelled = await queue.get_task(b)
    assert await statuses(queue, [b, c]) == ["cancelled", "waiting"]
    script.let_go(1)
    await queue.wait(c)
    assert await queue.get_task(b) == cancelled
    assert script.started == [1, 3]


async def test_a_dependent_of_a_completed_task_is_pending_and_outlives_it(queue, script):
    """S4.1, S4.2, S5.8, S6.4: the dependency can be deleted, and asking for its result is then an error."""
    a = await queue.enqueue(Work(1))
    await run_all(queue)
    await queue.pause()
    b = await queue.enqueue(Work(2), depends_on=[a])
    assert await statuses(queue, [b]) == ["pending"]

    await queue.delete(a)
    await queue.resume()
    assert (await queue.wait(b)).last_failure.error_type == "TaskNotFoundError"
    assert script.started == [1, 2]


async def test_an_outcome_and_the_claim_of_what_it_released_are_one_write(make_queue, storage, flaky, script):
    """S3.6, S4.7: on an atomic storage a chain of n tasks takes n + 1 writes: each end starts the next one."""
    queue = make_queue(storage=flaky, work=script)
    await queue.enqueue_chain([Work(n) for n in range(5)])
    before = flaky.calls["apply"]
    await run_all(queue)
    assert script.started == [0, 1, 2, 3, 4]
    # Without transactions the claim and the outcome are separate writes.
    assert flaky.calls["apply"] - before == (6 if Capability.ATOMIC in storage.capabilities else 10)


async def test_what_waits_for_an_unreadable_record_is_judged_when_that_is_deleted(make_queue, flaky, script):
    """S4.3, S7.3: a deleted dependency is missing: its dependents end by their policies, or run, at once."""
    queue = make_queue(storage=flaky, work=script)
    a = await queue.enqueue(Work(1), delay=HOUR)
    ids = [
        await queue.enqueue(Work(n), depends_on=[a], on_dependency_failure=policy)
        for n, policy in enumerate(POLICIES, 2)
    ]
    behind = await queue.enqueue(Work(9), depends_on=[ids[0]])
    await queue.start()
    flaky.fail("get", error=CorruptRecordError("must be a string", task_id=a))
    await queue.delete(a)
    await queue.drain()
    assert await statuses(queue, [*ids, behind]) == ["cancelled", "failed", "completed", "cancelled"]
    assert (await queue.get_task(behind)).last_failure.cause_task_id == a
