"""Leave work unfinished, and finish it: ``interrupted_program.py ADDRESS KEYS COMMAND...``."""

import asyncio
import json
import os
import sys
from contextlib import closing
from pkgutil import resolve_name

from consuming_program import queue_at, storage_at

import durable_queue
from durable_queue import RetryAfter, TaskContext, TaskFailedError, task
from durable_queue.encryption import Keys

calls, caught = [], []


def pay(name):
    calls.append(name)
    return name


def die():
    print(json.dumps(calls), flush=True)
    os._exit(0)


@task(type="order")
async def order() -> list[str]:
    context = TaskContext.current()
    charged = await context.step("charge", pay, "charge")
    if "die_between_steps" in sys.argv:
        die()
    return [charged, await context.step("ship", pay, "ship")]


@task(type="refuse", retries=0)
async def refuse(how: str) -> None:
    if how == "timeout":
        await asyncio.Event().wait()
    raise RetryAfter(0) if how == "pause" else caught[0]


@task(type="square", cache="arguments")
def square(number: int) -> int:
    return work_on(number)


@task(type="plain_square")
def plain_square(number: int) -> int:
    return work_on(number)


def work_on(number):
    if number == 2 and "die" in sys.argv[-1]:
        die()
    return pay(number) ** 2


def die_between_steps(queue):
    queue.enqueue(order.bind())
    finish(queue)


def finish(queue):
    queue.start()
    for one in queue.get_tasks():
        queue.wait(one.id, timeout=60)
    return {"calls": calls, "results": [one.result for one in queue.get_tasks()]}


def die_in_request(queue):
    """Hold the consumer lock, take another queue's request to cancel a task, and carry out nothing."""
    task_id = queue.enqueue(order.bind())

    async def take():
        async with storage_at(sys.argv[1]) as storage:
            await storage.acquire_consumer()
            cancelling = asyncio.create_task(asyncio.to_thread(queue.cancel, task_id))
            while not await storage.consumer_mailbox.take():
                await asyncio.wait([cancelling], timeout=0.01)
            die()

    asyncio.run(take())


def answer_requests(queue):
    queue.start(paused=True)
    return [queue.wait(one.id, timeout=60).status.value for one in queue.get_tasks()]


def fail(queue):
    """Let three tasks fail with errors of the library."""
    queue.start()
    try:
        queue.result(queue.enqueue(refuse.bind("timeout")))
    except TaskFailedError as error:
        caught.append(error)
    for how in "pause", "pass on":
        queue.wait(queue.enqueue(refuse.bind(how)))


def errors(queue):
    """Return the stored class of each failure, and whether that name leads to the class of this release."""
    return [
        [failure.error_class, resolve_name(failure.error_class) is getattr(durable_queue, failure.error_type)]
        for failure in (one.last_failure for one in queue.get_tasks())
    ]


def script(_queue):
    """Make four calls as a script does, which opens the store itself."""
    options = {"encryption": Keys([sys.argv[2]]) if sys.argv[2] else None, "max_concurrent_tasks": 1}
    if "each" in sys.argv[-1]:
        results = durable_queue.run_each(map(square.bind, range(4)), sys.argv[1], **options)
    else:
        results = durable_queue.run([plain_square.bind(n) for n in range(4)], sys.argv[1], **options)
    return {"results": list(results), "calls": calls}


def plan(_queue):
    return str(durable_queue.plan([plain_square.bind(n) for n in range(4)], sys.argv[1]))


die_in_run = run = die_in_run_each = run_each = script

if __name__ == "__main__":
    print(json.dumps(durable_queue.__file__))
    with closing(queue_at(sys.argv[1], sys.argv[2])) as queue:
        queue.register(order)
        queue.register(refuse, timeout=0.5)
        for command in sys.argv[3:]:
            print(json.dumps(globals()[command](queue)))
