"""Caches one function for each object of the library that a program may keep in a variable, and reads the digests."""

import importlib
import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import durable_queue as dq
import durable_queue_sqlite
from durable_queue import storage, testing
from durable_queue.encryption import Keys

PINNED = Path(__file__).with_name("library.json")
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


@dq.task
def plain(number: int) -> int:
    return number


@dq.task(cache=True)
async def awaited(number: int) -> int:
    return number


@dq.task
@dq.batched(10)
def many(numbers: list[int]) -> list[int]:
    return numbers


class Shop:
    @dq.task
    def sell(self, number: int) -> int:
        return number


def instances():
    """Return by label what programs make of the library's classes."""
    record = dq.StoredTask(id="1", type="plain", payload={}, created_at=NOON, updated_at=NOON)
    failure = dq.TaskFailure(error="no", error_type="ValueError", failed_at=NOON, attempt=1)
    return {
        "queue": dq.DurableQueue(dq.MemoryQueueStorage()),
        "blocking queue": dq.BlockingQueue(dq.MemoryQueueStorage(), start=False),
        "memory": dq.MemoryQueueStorage(),
        "sqlite": durable_queue_sqlite.SqliteQueueStorage(":memory:"),
        "memory effects": testing.MemoryEffects(dq.MemoryQueueStorage()),
        "clock": dq.SystemQueueClock(),
        "fake clock": dq.FakeQueueClock(NOON),
        "gate": dq.ManualGate(),
        "keys": Keys([bytes(range(32))]),
        "graph": dq.TaskGraph(),
        "retries": dq.RetryPolicy.exponential(max_attempts=3, initial_delay=1),
        "rate": dq.RateLimit(3, per=timedelta(seconds=1)),
        "rule": dq.ScheduleRule(name="hourly", every=timedelta(hours=1)),
        "concurrency": dq.AdaptiveConcurrency(min=1, max=4),
        "status": dq.TaskStatus.FAILED,
        "policy": dq.DependencyFailurePolicy.FAIL,
        "state": dq.RunState.IDLE,
        "reason": dq.ReasonKind.RATE,
        "capability": storage.Capability.ATOMIC,
        "record": record,
        "failure": failure,
        "change": dq.Save(record),
        "error": dq.RetryAfter(3),
        "function": plain,
        "coroutine function": awaited,
        "batched function": many,
        "method of a class": Shop.sell,
        "method of an instance": Shop().sell,
        "shop": Shop(),
        "bind": plain.bind,
        "call": plain.bind(1),
        "output": plain.bind(1).output,
    }


def objects():
    """Return by label the public names of 0.9.0 that need no extra, some instances, and their methods."""
    found = {}
    made = instances()
    for label in json.loads(PINNED.read_text()):
        owner, _, name = label.partition(": ")
        holder = made[owner] if owner in made else importlib.import_module(owner)
        found[label] = getattr(holder, name) if name else holder
    return found


def reader_of(label, value):
    # A function that stands directly in the closure would count as one of the program's own.
    held = (value,)

    @dq.task(type=label, cache=True)
    def read() -> str:
        return label if held else ""

    return read


def stored_digests():
    """Return by label the digest of a function that reads the object."""
    functions = [reader_of(label, value) for label, value in objects().items()]
    memory = dq.MemoryQueueStorage()
    with dq.BlockingQueue(memory, tasks=functions) as queue:
        queue.enqueue_all([function.bind() for function in functions])
        queue.drain()
    results = [json.loads(entry.text)[0] for entry in memory._entries.values()]
    return {json.loads(one["result_text"]): one["digest"] for one in results}
