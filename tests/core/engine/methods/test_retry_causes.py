"""A retry that also reopens what keeps a task from running (S6.8), and the counts of a replay (S16.10)."""

import pytest

from durable_queue import BlockingQueue, DeadReason, MemoryQueueStorage, ReplayResult, TaskStateError
from tests.core.engine.common import CANCEL, FAIL, HOUR, RUN, SECOND, memory_only, run_all, statuses, tries
from tests.core.engine.handlers import fail, succeed
from tests.helpers.support import Other, Work


@pytest.fixture
def queue(make_queue):
    return make_queue(work=succeed, other=fail)


@pytest.mark.parametrize("policy", [CANCEL, FAIL])
async def test_all_causes_and_what_they_ended_are_reopened(queue, policy):
    """S6.8, S6.10: at any depth and however they ended, and nothing else."""
    *failed, unrelated = await queue.enqueue_all([Other()] * 12)
    done, unwanted = await queue.enqueue_all([Work()] * 2)
    middle, sibling, given_up = await queue.enqueue_all([Work()] * 3, depends_on=failed[:1])
    join = await queue.enqueue(
        Work(), depends_on=[done, unwanted, middle, *failed[1:]], on_dependency_failure=policy
    )
    behind = await queue.enqueue(Work(), depends_on=[join])
    blocked = await queue.enqueue(Work(), depends_on=[join, unrelated])
    await queue.cancel(unwanted)
    await queue.cancel(given_up)
    await run_all(queue)
    reopened = [*failed, unwanted, middle, sibling, join, behind]
    preview = queue.preview()
    await preview.retry(join, causes=True)
    assert preview.changes.keys() == set(reopened)

    queue.register(Other, succeed, replace=True)
    assert await queue.retry(join, causes=True, retry_policy=tries(7)) == join
    await queue.drain()
    assert set(await statuses(queue, reopened)) == {"completed"}
    assert await statuses(queue, [unrelated, given_up, blocked]) == ["failed", "cancelled", "cancelled"]
    assert [task.id for task in await queue.get_tasks() if task.retry_policy == tries(7)] == [join]


async def test_a_task_that_runs_anyway_has_no_causes(queue):
    first = await queue.enqueue(Other())
    tidy = await queue.enqueue(Other(), depends_on=[first], on_dependency_failure=RUN)
    last = await queue.enqueue(Work(), depends_on=[tidy])
    await run_all(queue)
    await queue.pause()
    await queue.retry(last, causes=True)
    assert await statuses(queue, [first, tidy, last]) == ["failed", "pending", "waiting"]


@pytest.mark.parametrize("obstacle", ["is deleted", "holds its deduplication key"])
async def test_one_cause_that_cannot_be_reopened_refuses_the_call(queue, obstacle):
    first, second = await queue.enqueue(Other()), await queue.enqueue(Other(), deduplication_key="k")
    middle = await queue.enqueue(Work(), depends_on=[second])
    join = await queue.enqueue(Work(), depends_on=[first, middle])
    await run_all(queue)
    await (
        queue.delete(second)
        if obstacle == "is deleted"
        else queue.enqueue(Work(), deduplication_key="k", delay=HOUR)
    )
    before = await queue.get_tasks()
    with pytest.raises(TaskStateError, match=f"{second}.*{obstacle}"):
        await queue.retry(join, causes=True)
    assert await queue.get_tasks() == before


async def test_as_a_request(programs):
    """S19.3: the consumer reopens the causes for another queue."""
    consumer, caller = await programs.open(), await programs.open()
    consumer.register(Work, fail)
    join = await consumer.enqueue(Work(), depends_on=await consumer.enqueue_all([Work()] * 2))
    await run_all(consumer)
    consumer.register(Work, succeed, replace=True)
    assert await programs.answer(caller.retry(join, causes=True)) == join
    await consumer.drain()
    assert await statuses(consumer, [join]) == ["completed"]


def test_on_a_blocking_queue():
    with BlockingQueue(MemoryQueueStorage()) as queue:
        queue.register(Work, fail)
        join = queue.enqueue(Work(), depends_on=queue.enqueue_all([Work()] * 2))
        queue.drain()
        queue.register(Work, lambda task, context: "done", replace=True)
        assert queue.result(queue.retry(join, causes=True)) == "done"


@memory_only
@pytest.mark.parametrize("dependents", [1, 120])
@pytest.mark.parametrize("are_older", [False, True])
async def test_a_replay_does_not_count_what_it_reopens_as_refused(
    make_queue, queue, clock, dependents, are_older
):
    root = await queue.enqueue(Work())
    middle = await queue.enqueue(Work(), depends_on=[root], on_dependency_failure=FAIL)
    clock.set(clock.now() - are_older * HOUR)
    ids = await make_queue(work=succeed).enqueue_all(
        [Work()] * dependents, depends_on=[middle], on_dependency_failure=FAIL
    )
    await queue.cancel(root)
    await queue.retry(root, dependents=False)
    assert await queue.replay(reason=DeadReason.DEPENDENCY, dependents=True) == ReplayResult(replayed=1)
    assert set(await statuses(queue, ids)) == {"waiting"}


async def test_a_postponed_task_has_started(queue):
    """S6.7: a deleted dependency counts as completed, although the attempts count anew."""
    queue.register(Other, lambda task, context: context.postpone(delay=SECOND), replace=True)
    first, second = await queue.enqueue_chain([Work(), Other()])
    await run_all(queue)
    await queue.cancel(second)
    await queue.delete(first)
    assert await queue.retry(second) == second
