"""Retry by hand of a task, of its dependents and of a group (S6.3, S6.6, S6.8, S6.7)."""

import asyncio

import pytest

from durable_queue import (
    DependencyFailurePolicy,
    QueueStateError,
    RetryPolicy,
    StorageError,
    TaskCancelledError,
    TaskGraph,
    TaskNotFoundError,
    TaskStateError,
    TaskStatus,
)
from durable_queue.testing import FAKE_START
from tests.core.engine.common import (
    HOUR,
    NOW,
    assert_task,
    recorded,
    run_all,
    started,
    statuses,
    statuses_by_name,
    submit,
    tries,
)
from tests.core.engine.handlers import Failing, fail, succeed
from tests.helpers.support import Other, Work


async def test_a_retry_is_a_fresh_start(queue, clock):
    """S6.3, S6.7: id, order and keys stay; attempts, requests, times and the result are those of a new task."""
    queue.register(Other, Failing(2))
    await queue.start()
    options = {"deduplication_key": "k", "idempotency_key": "i", "group": "g", "priority": 3}
    task_id = await queue.enqueue(Other(5), retry_policy=tries(2), delay=HOUR, expires_in=2 * HOUR, **options)
    clock.advance(HOUR)
    await queue.drain()
    failed = await queue.get_task(task_id)
    assert_task(failed, "failed", attempts=2)
    await queue.pause()
    clock.advance(5 * HOUR)
    assert await queue.retry(task_id) == task_id
    task = await queue.get_task(task_id)
    assert_task(task, "pending", attempts=0, interruptions=0, cancel_requested=False)
    assert (task.next_attempt_at, task.expires_at, task.result) == (None, None, None)
    for name in ("id", "type", "payload", "created_at", "sequence", "deduplication_key", "idempotency_key"):
        assert getattr(task, name) == getattr(failed, name)
    for name in ("group", "priority", "retry_policy", "depends_on"):
        assert getattr(task, name) == getattr(failed, name)
    assert task.updated_at == FAKE_START + 6 * HOUR
    await queue.resume()
    await queue.drain()
    assert_task(await queue.get_task(task_id), "completed", attempts=1)


async def test_a_retry_keeps_its_place_in_the_order(queue):
    """S6.3: a retried task starts before those that were enqueued after it."""
    order = recorded(queue, fails_once=0)
    first = await queue.enqueue(Work(0))
    await run_all(queue)
    await queue.pause()
    await queue.enqueue(Work(1))
    await queue.retry(first)
    await queue.resume()
    await queue.drain()
    assert order == [0, 0, 1]


async def test_a_short_id_is_told_how_to_get_the_whole_one(queue):
    """S6.3, S2.4: any other unknown id is not."""
    queue.register(Other, succeed)
    for refused in (queue.retry, lambda short: queue.enqueue(Other(), depends_on=[short])):
        with pytest.raises(TaskNotFoundError, match=r"needs the whole id, which find_tasks\('8de44aba'\)"):
            await refused("8de44aba")
    for other in ("report-1", "0" * 32):
        with pytest.raises(TaskNotFoundError, match="is stored; if the id is right"):
            await queue.retry(other)


@pytest.mark.parametrize("dependents", [False, True])
async def test_only_failed_and_cancelled_tasks(queue, handler, dependents):
    """S6.3: any other task is refused with its status and left as it is; an id that is not stored is not found."""
    queue.register(Other, succeed)
    ids = {"completed": await queue.enqueue(Other()), "running": await started(queue, handler)}
    ids["pending"] = await queue.enqueue(Work(), delay=HOUR)
    ids["waiting"] = await queue.enqueue(Work(), depends_on=[ids["pending"]])
    before = await queue.get_tasks()
    for status, task_id in ids.items():
        with pytest.raises(TaskStateError, match=f"{task_id}.*{status}; only failed or cancelled"):
            await queue.retry(task_id, dependents=dependents)
    with pytest.raises(TaskNotFoundError, match="no-such-task"):
        await queue.retry("no-such-task", dependents=dependents)
    assert await queue.get_tasks() == before
    handler.released.set()


async def test_a_scheduled_retry_is_due_at_once(queue):
    """S6.3: the next attempt does not wait for its time; it counts on, and a new policy replaces the old one."""
    handler = Failing(3)
    task_id = await submit(queue, handler, retry_policy=tries(3, HOUR))
    await queue.drain()
    assert (await queue.get_task(task_id)).next_attempt_at == FAKE_START + HOUR
    assert await queue.retry(task_id) == task_id
    await queue.drain()
    assert_task(await queue.get_task(task_id), "retryScheduled", attempts=2)
    await queue.retry(task_id, retry_policy=tries(4))
    task = await queue.wait(task_id)
    assert (task.status, task.attempts, handler.starts) == (TaskStatus.COMPLETED, 4, 4)


async def test_a_scheduled_retry_that_is_held_stays_held(queue):
    """S6.3, S14.7: it is due, and starts once it is released."""
    task_id = await submit(queue, Failing(1), retry_policy=tries(2, HOUR))
    await queue.drain()
    await queue.hold(task_id)
    await queue.retry(task_id)
    await queue.drain()
    assert_task(await queue.get_task(task_id), "retryScheduled", held=True, attempts=1)
    await queue.release(task_id)
    assert_task(await queue.wait(task_id), "completed")


async def test_a_cancelled_and_an_expired_task_can_be_retried(make_queue, clock, handler):
    """S6.7, S6.3: a task cancelled by force or by expiry, runs after a retry and is not asked to stop."""
    queue = make_queue(work=handler, other=succeed)
    await queue.start()
    expired = await queue.enqueue(Other(), delay=HOUR, expires_in=HOUR / 2)
    clock.advance(HOUR)
    forced = await queue.enqueue(Work())
    await handler.began.wait()
    await queue.cancel(forced, force=True)
    await queue.wait(forced)
    handler.began.clear()
    for task_id in (expired, forced):
        await queue.drain()
        assert_task(await queue.get_task(task_id), "cancelled")
        await queue.retry(task_id)
        if task_id == forced:
            await handler.began.wait()
            assert not handler.contexts[-1].cancellation_requested
            handler.released.set()
        expires_at = clock.now() + HOUR / 2 if task_id == expired else None
        assert_task(await queue.wait(task_id), "completed", attempts=1, expires_at=expires_at)


async def test_a_new_policy(queue):
    """S6.3: a retry may bring its own policy, and nothing but a policy is taken for one."""
    handler = Failing(3)
    task_id = await submit(queue, handler)
    assert (await queue.wait(task_id)).attempts == 1
    with pytest.raises(TypeError, match="retry_policy"):
        await queue.retry(task_id, retry_policy="none")
    await queue.retry(task_id, retry_policy=tries(3))
    task = await queue.wait(task_id)
    assert (task.status, task.attempts, handler.starts) == (TaskStatus.COMPLETED, 3, 4)


@pytest.mark.parametrize("policy", [DependencyFailurePolicy.CANCEL, DependencyFailurePolicy.FAIL])
async def test_a_dependency_that_did_not_complete_is_named(make_queue, policy):
    """S6.3: a retry is refused while a dependency did not complete; once that is retried the task waits for it."""
    queue = make_queue(other=Failing(1), work=succeed)
    await queue.start()
    parent = await queue.enqueue(Other())
    child = await queue.enqueue(Work(), depends_on=[parent], on_dependency_failure=policy)
    await queue.drain()
    with pytest.raises(TaskStateError, match=f"{parent}.*failed"):
        await queue.retry(child)
    await queue.pause()
    await queue.retry(parent)
    await queue.retry(child)
    assert_task(await queue.get_task(child), "waiting", attempts=0)
    await queue.resume()
    assert_task(await queue.wait(child), "completed")


async def test_the_policy_run_is_not_refused(make_queue):
    """S6.3: a dependent with the policy `run` may be retried although its dependency did not complete, or is gone."""
    queue = make_queue(other=fail, work=Failing(2))
    await queue.start()
    parent = await queue.enqueue(Other())
    child = await queue.enqueue(
        Work(), depends_on=[parent], on_dependency_failure=DependencyFailurePolicy.RUN
    )
    assert_task(await queue.wait(child), "failed")
    await queue.retry(child)
    assert_task(await queue.wait(child), "failed")
    await queue.delete(parent)
    await queue.retry(child)
    assert_task(await queue.wait(child), "completed")


@pytest.mark.parametrize("had_started", [True, False])
async def test_a_dependency_that_is_gone(make_queue, had_started):
    """S6.7: for a task that had started a missing dependency counts as completed, for another it does not."""
    queue = make_queue(work=succeed, other=Failing(1))
    await queue.start()
    parent = await queue.enqueue(Work())
    child = await queue.enqueue(Other(), depends_on=[parent], delay=None if had_started else HOUR)
    await queue.wait(parent)
    if not had_started:
        await queue.cancel(child)
    await queue.wait(child)
    await queue.delete(parent)
    if had_started:
        await queue.retry(child)
        assert_task(await queue.wait(child), "completed")
    else:
        with pytest.raises(TaskStateError, match=f"{parent}.*missing"):
            await queue.retry(child)
        assert_task(await queue.get_task(child), "cancelled")


async def test_an_overdue_holder_does_not_refuse(queue, clock):
    """S8.3: a holder of the key that is past its expires_at is settled in the same step and refuses no retry."""
    queue.register(Work, succeed)
    target = await queue.enqueue(Work(), deduplication_key="k")
    await queue.cancel(target)
    holder = await queue.enqueue(Work(), deduplication_key="k", expires_in=HOUR)
    clock.advance(HOUR)
    await queue.retry(target)
    assert await statuses(queue, [holder, target]) == ["cancelled", "pending"]


async def test_of_two_retries_at_once_one_counts(queue):
    """S6.3: a second retry finds the task pending and does nothing; the task runs once."""
    handler = Failing(1)
    task_id = await submit(queue, handler)
    await queue.drain()
    answers = await asyncio.gather(queue.retry(task_id), queue.retry(task_id))
    assert answers == [task_id] * 2
    await queue.drain()
    assert handler.starts == 2


@pytest.mark.parametrize("dependents", [True, False])
@pytest.mark.parametrize(("policy", "end"), [("cancel", "cancelled"), ("fail", "failed")])
async def test_retrying_a_parent_whose_dependents_were_cancelled(make_queue, policy, end, dependents):
    """S6.8: with `dependents` all that fell with the task come back, at any depth, and nothing else does."""
    handler = Failing(3)
    queue = make_queue(other=handler, work=succeed)
    await queue.start(paused=True)
    ids = {"P": await queue.enqueue(Other(), retry_policy=tries(2))}
    ids["C"] = await queue.enqueue(Work(), depends_on=[ids["P"]], retry_policy=tries(2))
    ids["G"] = await queue.enqueue(
        Work(), depends_on=[ids["C"]], on_dependency_failure=DependencyFailurePolicy(policy)
    )
    ids["X"] = await queue.enqueue(Work(), depends_on=[ids["P"]])
    ids["Y"] = await queue.enqueue(Work(), depends_on=[ids["X"]])
    await queue.cancel(ids["X"])
    await queue.resume()
    await queue.drain()
    assert handler.starts == 2
    ended = {"P": "failed", "C": "cancelled", "G": end, "X": "cancelled", "Y": "cancelled"}
    assert await statuses_by_name(queue, ids) == ended
    await queue.retry(ids["P"], dependents=dependents)
    await queue.drain()
    assert handler.starts == 4
    if dependents:
        wanted = {"P": "completed", "C": "completed", "G": "completed", "X": "cancelled", "Y": "cancelled"}
        assert await statuses_by_name(queue, ids) == wanted
        return
    assert await statuses_by_name(queue, ids) == ended | {"P": "completed"}
    await queue.retry(ids["C"])
    assert_task(await queue.wait(ids["C"]), "completed")
    await queue.retry(ids["X"], dependents=True)
    await queue.drain()
    assert_task(await queue.get_task(ids["Y"]), "completed")


async def test_a_diamond_comes_back_whole(queue):
    """S6.8: the join of a diamond is reopened once its last branch is, and runs after both."""
    queue.register(Other, Failing(1))
    order = recorded(queue)
    await queue.start()
    graph = TaskGraph()
    graph.add(Work(3), name="join", depends_on=["left", "right"])
    graph.add(Work(1), name="left", depends_on=["top"])
    graph.add(Work(2), name="right", depends_on=["top"])
    graph.add(Other(), name="top")
    ids = await queue.enqueue_graph(graph)
    await queue.drain()
    assert set((await statuses_by_name(queue, ids)).values()) == {"failed", "cancelled"}
    await queue.retry(ids["top"], dependents=True)
    await queue.drain()
    assert order == [1, 2, 3]


async def test_a_dependent_that_something_else_blocks_stays(make_queue):
    """S6.8: a dependent of two failed tasks comes back with the second of them, not with the first."""
    queue = make_queue(other=Failing(2), work=succeed)
    await queue.start()
    first, second = await queue.enqueue_all([Other(1), Other(2)])
    both = await queue.enqueue(Work(), depends_on=[first, second])
    behind = await queue.enqueue(Work(), depends_on=[both])
    await queue.drain()
    await queue.retry(first, dependents=True)
    await queue.drain()
    assert_task(await queue.get_task(both), "cancelled")
    await queue.retry(second, dependents=True)
    await queue.drain()
    assert await statuses(queue, [both, behind]) == ["completed", "completed"]


@pytest.mark.parametrize("where", ["active", "twice"])
async def test_a_dependent_whose_key_is_held_stays_cancelled(make_queue, where):
    """S2.3, S6.3, S6.8: an active task or another dependent may hold it."""
    queue = make_queue(other=Failing(1), work=succeed)
    await queue.start()
    parent = await queue.enqueue(Other())
    first = await queue.enqueue(Work(1), depends_on=[parent])
    held = await queue.enqueue(Work(2), depends_on=[first], deduplication_key="secret-key")
    await queue.drain()
    if where == "active":
        holder = await queue.enqueue(Work(3), deduplication_key="secret-key", delay=HOUR)
    else:
        holder = held
        held = await queue.enqueue(Work(3), depends_on=[first], deduplication_key="secret-key")
    await queue.pause()

    await queue.retry(parent)
    with pytest.raises(TaskStateError, match=holder) as caught:
        await queue.retry(held)
    assert held in str(caught.value)
    assert "secret-key" not in str(caught.value)
    assert_task(await queue.get_task(first), "waiting")
    assert_task(await queue.get_task(held), "cancelled")


async def test_a_retry_that_is_not_written_changes_nothing(make_queue, flaky):
    """S6.3: when the storage fails, the call raises; where it is atomic, no dependent has come back either."""
    queue = make_queue(storage=flaky, other=Failing(1), work=succeed)
    await queue.start()
    chain = await queue.enqueue_chain([Other(), Work(), Work()])
    await queue.drain()
    before = await queue.get_tasks()
    flaky.fail("apply")
    with pytest.raises(StorageError):
        await queue.retry(chain[0], dependents=True)
    assert await queue.get_tasks() == before
    await queue.retry(chain[0], dependents=True)
    assert_task(await queue.wait(chain[2]), "completed")


async def test_a_cancelled_group_comes_back(queue):
    """S6.6: what cancel_group has ended, in one call; a member that is still ending is waited for."""
    done = []
    began, may_end = asyncio.Event(), asyncio.Event()

    async def work(task, context):
        if not may_end.is_set():
            began.set()
            await context.wait_cancelled()
            await may_end.wait()
            raise TaskCancelledError
        done.append(task.n)

    queue.register(Work, work)
    await queue.start()
    pack, send = await queue.enqueue_chain([Work(1), Work(2)], group="photo")
    outside = await queue.enqueue(Work(3), depends_on=[send])
    await began.wait()
    assert await queue.cancel_group("photo", force=False) == 2
    assert await statuses(queue, [send, outside]) == ["cancelled", "cancelled"]
    retrying = asyncio.create_task(queue.retry_group("photo", retry_policy=tries(2)))
    await asyncio.sleep(0)
    assert_task(await queue.get_task(pack), "running")
    may_end.set()
    assert await retrying == 2
    await queue.drain()
    assert done == [1, 2, 3]
    policies = [(await queue.get_task(task_id)).retry_policy for task_id in (pack, send, outside)]
    assert policies == [tries(2), tries(2), RetryPolicy.none()]
    assert await queue.retry_group("photo") == 0


async def test_members_that_ended_before_or_cannot_come_back_stay(queue, clock):
    """S6.6: they are not counted, and hinder no other."""
    queue.register(Work, succeed)
    await queue.start(paused=True)
    needed = await queue.enqueue(Work())
    ids = {
        "old": await queue.enqueue(Work(), group="g"),
        "blocked": await queue.enqueue(Work(), group="g", depends_on=[needed]),
        "replaced": await queue.enqueue(Work(), group="g", deduplication_key="k"),
        "free": await queue.enqueue(Work(), group="g"),
    }
    await queue.cancel(ids["old"])
    clock.advance(HOUR)
    noon = clock.now()
    await queue.cancel(needed)
    await queue.cancel_group("g")
    await queue.enqueue(Work(), deduplication_key="k")
    assert await queue.retry_group("g", newer_than=noon) == 1
    wanted = dict.fromkeys(ids, "cancelled") | {"free": "pending"}
    assert await statuses_by_name(queue, ids) == wanted
    clock.advance(HOUR)
    assert await queue.retry_group("g", newer_than=HOUR) == 0
    assert await queue.retry_group("g") == 1
    assert await statuses_by_name(queue, ids) == wanted | {"old": "pending"}


@pytest.mark.slow
async def test_a_group_that_is_ending_needs_a_queue_that_runs(queue, storage):
    """S6.6: an idle queue cannot end what a crash has left; the error says what to do, and nothing has changed."""
    began = asyncio.Event()

    async def work(task, context):
        began.set()
        await context.wait_cancelled()
        with pytest.raises(QueueStateError, match="retry_group"):
            await queue.retry_group("g")
        raise TaskCancelledError

    queue.register(Work, work)
    await queue.start()
    task_id = await queue.enqueue(Work(), group="g")
    await began.wait()
    await queue.cancel(task_id)
    asked = await queue.get_task(task_id)
    await queue.wait(task_id)
    await queue.stop()
    await storage.update(asked)
    with pytest.raises(QueueStateError, match="start it first"):
        await queue.retry_group("g")
    assert await queue.get_task(task_id) == asked
    await queue.start()
    assert await queue.retry_group("g") == 1
    await queue.stop(grace=NOW)


@pytest.mark.parametrize("whole", [True, False])
async def test_a_task_that_follows_another_with_its_key_comes_back(queue, handler, whole):
    """S6.6: it comes back behind the one that it follows, or without it: it never needed that one to complete."""
    queue.register(Work, handler)
    options = {"deduplication_key": "k", "deduplicate_running": False, "group": "g"}
    first = await queue.enqueue(Work(1), **options)
    await queue.start()
    await handler.began.wait()
    second = await queue.enqueue(Work(2), **options)
    await queue.cancel(second)
    await queue.cancel(first, force=True)
    await queue.wait(first)
    handler.released.set()
    await (queue.retry_group("g") if whole else queue.retry(second))
    assert_task(await queue.wait(second), "completed")


async def test_under_the_policy_run_a_dependency_may_be_gone_before_the_first_start(make_queue):
    """S6.7."""
    queue = make_queue(work=succeed)
    await queue.start()
    parent = await queue.enqueue(Work())
    child = await queue.enqueue(
        Work(), depends_on=[parent], on_dependency_failure=DependencyFailurePolicy.RUN, delay=HOUR
    )
    await queue.wait(parent)
    await queue.cancel(child)
    await queue.delete(parent)

    await queue.retry(child)

    assert_task(await queue.wait(child), "completed")
