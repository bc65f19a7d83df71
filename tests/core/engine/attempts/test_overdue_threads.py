"""A handler in a thread that goes on after its timeout (S5.7)."""

from unittest.mock import patch

from durable_queue._core.engine.handlers.context import backend_of
from tests.core.engine.common import HOUR, assert_task, memory_only, started
from tests.core.engine.handlers import Threaded
from tests.helpers.support import Work
from tests.helpers.waiting import eventually

pytestmark = memory_only

overdue_at_once = patch("durable_queue._core.engine.attempts.stopping.OVERDUE_SECONDS", 0)


async def test_the_log_and_the_explanations_say_so(queue, clock, caplog):
    """S5.7: the handler may still complete its task."""
    handler = Threaded()
    task_id = await started(queue, handler, timeout=HOUR)

    with overdue_at_once:
        clock.advance(HOUR)
        await eventually(lambda: caplog.messages)

    [message] = caplog.messages
    assert message.startswith("a task of 'work' goes on after its timeout")
    assert 'run_in="process"' in message
    assert str(await queue.explain(task_id)).endswith("; its timeout has passed, but its thread goes on.")
    waiting = await queue.explain(await queue.enqueue(Work(2)))
    assert "the only one is taken by a thread past its timeout, and it is the next" in str(waiting)
    handler.released.set()
    assert_task(await queue.wait(task_id), "completed")


async def test_a_handler_that_ends_soon_after_its_timeout_gets_no_warning(queue, clock, caplog):
    """S5.7: however far a fake clock has jumped."""
    handler = Threaded()
    task_id = await started(queue, handler, timeout=HOUR)

    clock.advance(3 * HOUR)
    await eventually(lambda: backend_of(handler.contexts[0]).is_cancel_requested)
    clock.advance(3 * HOUR)
    assert "timeout" not in str(await queue.explain(task_id))
    handler.released.set()

    assert_task(await queue.wait(task_id), "completed")
    assert caplog.messages == []
