"""Which context variables the handlers of a `BlockingQueue` start with."""

from contextvars import ContextVar, copy_context

import pytest

from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.support import Work

user = ContextVar("user")


def as_user(name, function, *arguments, **options):
    variables = copy_context()
    variables.run(user.set, name)
    return variables.run(function, *arguments, **options)


async def coroutine(task, context):
    return user.get()


@pytest.mark.parametrize("handler", [coroutine, lambda task, context: user.get()])
@pytest.mark.parametrize(("start", "seen"), [("start", "maker"), ("__enter__", "starter")])
def test_only_a_with_statement_passes_its_variables_on(make_queue, handler, start, seen):
    """S5.13."""
    queue = as_user("maker", make_queue, work=handler)
    early = as_user("ann", queue.enqueue, Work())
    as_user("starter", getattr(queue, start))

    assert [queue.result(task_id) for task_id in (early, as_user("bob", queue.enqueue, Work()))] == [seen] * 2


def test_a_standby_takes_over_without_the_variables_of_its_starter(make_queue, file):
    """S5.13."""
    consumer = make_queue(SqliteQueueStorage(file))
    consumer.start()
    standby = as_user("maker", make_queue, SqliteQueueStorage(file), coroutine, standby=True, clock=None)
    as_user("ann", standby.start)
    consumer.close()

    assert standby.result(standby.enqueue(Work())) == "maker"
