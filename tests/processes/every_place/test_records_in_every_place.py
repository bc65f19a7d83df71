"""A function that the queue resolves by its name sees its record, and its errors keep their class, wherever it runs."""

from contextlib import closing

from durable_queue import BlockingQueue, TaskContext, task
from durable_queue.testing import make_context
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import tries
from tests.processes.every_place import functions

FUNCTIONS = {}
QUEUE_OPTIONS = {"resolve_type": FUNCTIONS.get}


def test_a_retry_of_a_resolved_function_sees_the_class_of_the_last_error(place):
    """S16.11, S16.12."""
    plain = functions.last_error

    async def coroutine():
        return plain()

    function = FUNCTIONS["late"] = task(
        coroutine if place.name == "coroutine" else plain, run_in=place.run_in
    )
    with closing(BlockingQueue(SqliteQueueStorage(place.file))) as other:
        other.register(function, type="late", run_in="thread")
        task_id = other.enqueue(function.bind(), retry_policy=tries(2))

    assert place.wait(task_id).result == [
        task_id,
        2,
        "tests.processes.every_place.functions.UnpicklableError",
    ]


def test_a_program_may_keep_an_attribute_of_its_own_under_that_name():
    with make_context() as context:
        context.record = "of a middleware"
        assert TaskContext.current().record == "of a middleware"
