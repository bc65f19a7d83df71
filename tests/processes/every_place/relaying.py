"""Puts each task of a test into a relay: it follows a quick task, and another quick task is ready to follow it."""

from itertools import count

from durable_queue import RunState, TaskCompleted, TaskStatus, task
from tests.helpers.waiting import until

SLOTS = 2


_numbers = count()


@task
def quick(number):
    pass


@task
async def quick_async(number):
    pass


def enqueue_between(queue, enqueue, neighbour, *arguments, **options):
    """Enqueue a task between two calls of `neighbour`. Return its id once the first of those is stored as completed.

    Args:
        queue: a blocking queue, whose relay is forced on.
        enqueue: its original method of that name.
        neighbour: `quick` or `quick_async`. A function passes its slot on in its thread, and a coroutine in the loop.
        arguments: those of `enqueue`.
        options: those of `enqueue`.
    """
    if queue.run_state is not RunState.RUNNING or (running := queue.counts()[TaskStatus.RUNNING]) >= SLOTS:
        return enqueue(*arguments, **options)
    queue.pause()
    # With a second free slot, the task would be claimed beside the first one.
    queue.set_max_concurrent_tasks(running + 1)
    try:
        with queue.subscribe(TaskCompleted) as events:
            try:
                task_id = enqueue(*arguments, **options)
                first = enqueue(neighbour.bind(next(_numbers)), priority=1000)
                last = enqueue(neighbour.bind(next(_numbers)), priority=-1000)
            finally:
                queue.resume()
            # By events, because a read could end the relay. The handler may also stop the queue.
            until(
                lambda: (
                    first in {one.task_id for one in events.take()} or queue.run_state is not RunState.RUNNING
                )
            )
        if queue.run_state is RunState.RUNNING:
            # The relay has ended, and the test must not meet this task.
            queue.cancel(last)
            queue.wait(last)
    finally:
        queue.set_max_concurrent_tasks(SLOTS)
    return task_id
