"""Store tasks with keys and orders, and finish them: ``keyed_program.py ADDRESS KEYS COMMAND...``."""

import asyncio
import json
import os
import sys
from contextlib import closing

from consuming_program import queue_at, storage_at

import durable_queue
from durable_queue import TaskContext, TaskGraph, task

calls = []


@task(type="send", retries=0)
async def send(text: str) -> None:
    calls.append(text)
    if text == "handed off":
        TaskContext.current().hand_off("outside")
    elif text.startswith("bad"):
        raise PermissionError


def add(queue, name, **options):
    return queue.enqueue(send.bind(name), name=name, **options)


def enqueue_with_keys(queue):
    """Make the calls that a program repeats at each start, and return their ids."""
    graph = TaskGraph()
    first = graph.add(send.bind("first node"), name="first node")
    graph.add(send.bind("second node"), name="second node", depends_on=[first])
    return [
        add(queue, "keyed", key="keyed"),
        add(queue, "keyed and cancelled", key="cancelled"),
        *queue.enqueue_graph(graph, key="graph").values(),
    ]


def store(queue):
    """Leave a holder that is handed off, and other tasks of which none has started."""
    add(queue, "handed off", deduplication_key="sync")
    work(queue)
    queue.stop()
    for group, in_order in {"True": True, "strict": "strict"}.items():
        add(queue, f"bad front of {group}", group=group, in_order=in_order)
        add(queue, f"behind {group}", group=group, in_order=in_order)
    add(queue, "successor", deduplication_key="sync", deduplicate_running=False)
    add(queue, "holder", deduplication_key="click")
    ids = enqueue_with_keys(queue)
    queue.cancel(ids[1])
    return ids


def cancel_holder(queue):
    return [queue.cancel(one.id) for one in queue.get_tasks(status="running")]


def click_again(queue):
    return add(queue, "second click", deduplication_key="click")


def die_in_requests(queue):
    """Hold the consumer lock, take another queue's requests to cancel a task and a group, and carry out nothing."""
    task_id = add(queue, "unwanted")
    add(queue, "dependent of unwanted", depends_on=[task_id])
    add(queue, "member", group="unwanted")

    async def take():
        async with storage_at(sys.argv[1]) as storage:
            await storage.acquire_consumer()
            cancelling = asyncio.gather(
                asyncio.to_thread(queue.cancel, task_id), asyncio.to_thread(queue.cancel_group, "unwanted")
            )
            while len(await storage.consumer_mailbox.take()) < 2:
                await asyncio.wait([cancelling], timeout=0.01)
            print(json.dumps(None), flush=True)
            os._exit(0)

    asyncio.run(take())


def work(queue):
    queue.start(paused=True)
    for one in queue.get_tasks():
        if one.name in ("unwanted", "member"):
            queue.wait(one.id, timeout=60)
    queue.resume()
    queue.drain()
    return calls


def statuses(queue):
    return {one.name: one.status.value for one in queue.get_tasks()}


if __name__ == "__main__":
    print(json.dumps(durable_queue.__file__))
    with closing(queue_at(sys.argv[1], sys.argv[2])) as queue:
        queue.register(send)
        for command in sys.argv[3:]:
            print(json.dumps(globals()[command](queue)))
