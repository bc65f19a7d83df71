"""What `retry` and `reschedule` say about a task that is stored as running."""

import pytest

from durable_queue import TaskStateError, TaskStatus
from tests.core.engine.common import record_of, started
from tests.core.engine.handlers import Handler

pytestmark = pytest.mark.parametrize(("method", "options"), [("retry", {}), ("reschedule", {"delay": 0})])


async def test_the_task_of_a_dead_program_was_interrupted(make_queue, storage, method, options):
    await storage.save(record_of("left", TaskStatus.RUNNING, 1, attempts=1))

    with pytest.raises(TaskStateError, match=r"'left' was interrupted.*start a queue"):
        await getattr(make_queue(), method)("left", **options)


async def test_the_task_of_a_living_program_is_running(make_queue, method, options):
    queue, handler = make_queue(), Handler()
    task_id = await started(queue, handler)

    with pytest.raises(TaskStateError, match="is running"):
        await getattr(queue, method)(task_id, **options)
    handler.released.set()
