"""The cancel of a task that a failed dependency has already cancelled (S6.11)."""

import pytest

from durable_queue import DeadReason, task
from durable_queue.testing import collect_events
from tests.core.engine.common import HOUR, assert_task, memory_only, run_all, statuses
from tests.core.engine.handlers import fail, succeed
from tests.helpers.support import Other, Work


@pytest.fixture
async def chain(queue):
    """The ids of a failed task, and of two tasks behind it that it has cancelled; the queue is paused."""
    queue.register(Other, fail)
    queue.register(Work, succeed)
    first = await queue.enqueue(Other(), group="first")
    second = await queue.enqueue(Work(), depends_on=[first], group="second", delay=HOUR)
    third = await queue.enqueue(Work(), depends_on=[second])
    await run_all(queue)
    await queue.pause()
    return first, second, third


@pytest.mark.parametrize(
    ("cancelled", "after"),
    [(1, ["pending", "cancelled", "cancelled"]), (2, ["pending", "waiting", "cancelled"])],
)
async def test_it_lasts_through_a_retry_with_dependents(queue, chain, cancelled, after):
    """S6.11, S6.8: at any depth."""
    assert await queue.cancel(chain[cancelled])

    await queue.retry(chain[0], dependents=True)

    assert await statuses(queue, chain) == after


@memory_only
async def test_it_lasts_if_the_failed_task_was_retried_before(queue, chain):
    """S6.11, S16.10."""
    await queue.retry(chain[0])
    await queue.cancel(chain[1])
    await queue.resume()
    await queue.wait(chain[0])
    await queue.pause()

    await queue.replay(reason=DeadReason.ATTEMPTS, dependents=True)

    assert await statuses(queue, chain) == ["pending", "cancelled", "cancelled"]


@memory_only
async def test_only_its_failure_changes(queue, clock, chain):
    """S6.11: an earlier release does not reopen a task with this kind of failure either."""
    before = await queue.get_task(chain[1])
    clock.advance(HOUR)

    with collect_events(queue) as events:
        await queue.cancel(chain[1])
        await queue.cancel(chain[1])

    after = await queue.get_task(chain[1])
    assert_task(after, "cancelled", error_type="TaskCancelledError", updated_at=before.updated_at)
    assert (after.last_failure.kind, after.last_failure.cause_task_id, events) == ("cancelled", chain[0], [])
    assert (await queue.explain(chain[1])).retries == chain[:2]


@pytest.mark.parametrize("way", ["itself", "its group", "the group of its dependency"])
async def test_its_own_retry_and_that_of_a_group_reopen_it(queue, clock, chain, way):
    """S6.11: with its earliest start."""
    await queue.cancel(chain[1])

    if way == "the group of its dependency":
        await queue.retry_group("first")
    else:
        await queue.retry(chain[0])
        await (queue.retry(chain[1]) if way == "itself" else queue.retry_group("second"))

    assert_task(await queue.get_task(chain[1]), "waiting", next_attempt_at=clock.now() + HOUR)


@memory_only
async def test_that_of_a_group_does_not_last(queue, chain):
    """S6.11."""
    await queue.cancel_group("second")

    await queue.retry(chain[0], dependents=True)

    assert await statuses(queue, chain) == ["pending", "waiting", "waiting"]


@memory_only
async def test_it_also_lasts_behind_a_cancelled_dependency(queue):
    """S6.11."""
    queue.register(Work, succeed)
    first = await queue.enqueue(Work())
    second = await queue.enqueue(Work(), depends_on=[first])
    await queue.cancel(first)
    await queue.cancel(second)

    await queue.retry(first)

    assert await statuses(queue, [first, second]) == ["pending", "cancelled"]


@task
async def render() -> str:
    raise ConnectionError


@task
async def send(text: str) -> None: ...


@task
async def campaign() -> None:
    return send.bind(render.bind().output).output


@memory_only
async def test_that_of_a_tree_does_not_last(make_queue):
    """S6.11."""
    queue = make_queue(tasks=[render, send, campaign])
    root = await queue.enqueue(campaign.bind())
    await run_all(queue)
    await queue.pause()
    ids = {one.type: one.id for one in await queue.get_tasks()}
    await queue.cancel(root)

    await queue.retry(ids["render"], dependents=True)

    assert await statuses(queue, [ids["send"], root]) == ["waiting", "waiting"]


@pytest.mark.medium
async def test_it_lasts_from_another_program(programs):
    """S6.11, S19.3."""
    consumer, other = await programs.open(), await programs.open()
    consumer.register(Other, fail)
    consumer.register(Work, succeed)
    first = await consumer.enqueue(Other())
    second = await consumer.enqueue(Work(), depends_on=[first])
    await run_all(consumer)
    await consumer.pause()

    assert await programs.answer(other.cancel(second))
    await consumer.retry(first, dependents=True)

    assert await statuses(consumer, [first, second]) == ["pending", "cancelled"]
