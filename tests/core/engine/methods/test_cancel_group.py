"""Cancelling a whole group in one step (S6.2)."""

from durable_queue import TaskCancelled, TaskCompleted, TaskStatus
from durable_queue.testing import collect_events
from tests.core.engine.common import RUN, run_all, statuses
from tests.core.engine.handlers import succeed
from tests.helpers.support import Other, Work


async def test_every_active_member_is_cancelled_and_counted(make_queue, handler):
    """S6.2: pending, waiting and running members count, terminal ones and other groups are left alone."""
    queue = make_queue(work=handler, other=succeed)
    done = await queue.enqueue(Other(), group="g", priority=2)
    running = await queue.enqueue(Work(1), group="g", priority=1)
    pending = await queue.enqueue(Work(2), group="g")
    waiting = await queue.enqueue(Work(3), group="g", depends_on=[pending])
    stranger = await queue.enqueue(Work(4), group="G")
    await queue.start()
    await handler.began.wait()

    assert await queue.cancel_group("_") == await queue.cancel_group("g%") == 0  # names, not patterns
    assert await queue.cancel_group("g", force=False) == 3

    assert handler.contexts[0].cancellation_requested
    assert await statuses(queue, [done, running, stranger]) == ["completed", "running", "pending"]
    assert await statuses(queue, [pending, waiting]) == ["cancelled", "cancelled"]
    handler.released.set()
    assert (await queue.wait(running)).status is TaskStatus.CANCELLED
    assert await queue.cancel_group("g") == 0


async def test_members_go_first_then_the_dependents_outside(queue):
    """S6.2: one step: members as by the user, even where a member depends on another; then dependents, by policy."""
    queue.register(Work, succeed)
    first = await queue.enqueue(Work(1), group="g")
    second = await queue.enqueue(Work(2), group="g", depends_on=[first], on_dependency_failure=RUN)
    outside = await queue.enqueue(Work(3), depends_on=[first])
    anyway = await queue.enqueue(Work(4), depends_on=[second], on_dependency_failure=RUN)
    with collect_events(queue, TaskCancelled, TaskCompleted) as events:
        assert await queue.cancel_group("g") == 2
        await run_all(queue)

        assert [(event.task_id, type(event)) for event in events] == [
            (first, TaskCancelled),
            (second, TaskCancelled),
            (outside, TaskCancelled),
            (anyway, TaskCompleted),
        ]
        errors = [event.failure.error_type for event in events[:3]]
        assert errors == ["TaskCancelledError", "TaskCancelledError", "DependencyFailedError"]
