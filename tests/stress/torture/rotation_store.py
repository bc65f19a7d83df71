"""A file for `rotation`: tasks of every status with a secret in all their texts, some of them from before the key."""

import sqlite3
from contextlib import closing
from datetime import timedelta
from pathlib import Path

from durable_queue import DurableQueue, ManualGate, QueueStorage, RetryPolicy, TaskContext, task
from durable_queue.encryption import Keys
from durable_queue_sqlite import SqliteEffects, SqliteQueueStorage
from tests.encryption.support import SECRET, echo, hand_off, old, throw

YEAR = timedelta(days=365)

SLICE = 100
"""How many tasks `_enqueue_slice` leads to."""


@task(requires=["live"])
async def live(text: str) -> str:
    """The only type that runs during the rotation."""
    return await TaskContext.current().step("echo", _echo, text)


@task
async def stepwise(text: str) -> str:
    """Fails after its step; a retry returns the text only if it finds that step."""
    is_retry = TaskContext.current()._backend.task.attempts_reset
    found = await TaskContext.current().step("echo", _echo, "again" if is_retry else text)
    if not is_retry:
        raise ConnectionError(text)
    return found


@task
def parent(text: str) -> list[str]:
    return [text, echo.bind(text).options(delay=YEAR).output]


@task
def mark(path: str, text: str) -> str:
    with closing(sqlite3.connect(path, timeout=60)) as database, database:
        database.execute("PRAGMA synchronous = OFF")
        return SqliteEffects(database).done(TaskContext.current(), text)


@task(cache="arguments")
async def ask(text: str) -> str:
    return text


@task(cache_by=lambda text: text)
async def send(text: str) -> str:
    return text


async def _echo(text: str) -> str:
    return text


def queue_on(storage: QueueStorage, keys: Keys | None, *, is_live: bool = True) -> DurableQueue:
    """Return a queue with all types."""
    queue, gate = (
        DurableQueue(
            storage, encryption=keys, max_concurrent_tasks=16, max_interruptions=None, failure_history=2
        ),
        ManualGate(),
    )
    (gate.open if is_live else gate.close)()
    queue.add_gate("live", gate)
    for function in (echo, throw, hand_off, parent, live, stepwise, mark, ask, send):
        queue.register(function)
    return queue


async def fill(path: Path, tasks: int) -> None:
    """Store about so many tasks, the first fifth of them plain and the others with the old key."""
    slices = range(tasks // SLICE)
    for keys, numbers in (None, slices[: len(slices) // 5]), (old, slices[len(slices) // 5 :]):
        async with (
            SqliteQueueStorage(path, synchronous="NORMAL") as storage,
            queue_on(storage, keys, is_live=False) as queue,
        ):
            await queue.schedule(f"yearly {numbers[0]}", echo.bind(SECRET), every=YEAR)
            for number in numbers:
                await _enqueue_slice(queue, path, number)
            await queue.drain()


async def _enqueue_slice(queue: DurableQueue, path: Path, number: int) -> None:
    texts = (f"{SECRET} {number}.{index}" for index in range(SLICE))

    async def add(count, function, *first, **options):
        calls = [function.bind(*first, next(texts)) for _ in range(count)]
        return await queue.enqueue_all(calls, **options)

    metadata = {"request": f"{SECRET} {number}"}
    await add(20, echo)
    await add(5, ask)
    await add(5, send)
    await add(20, echo, metadata=metadata)
    await add(10, live, metadata=metadata)
    late = await add(10, echo, delay=YEAR)
    await add(5, echo, depends_on=late[:2], metadata=metadata)
    failed = await add(8, throw, retry_policy=RetryPolicy.fixed(max_attempts=2, delay=0))
    await add(5, echo, depends_on=failed[:1])
    await add(5, throw, retry_policy=RetryPolicy.fixed(max_attempts=2, delay=YEAR), metadata=metadata)
    await add(2, hand_off)
    await add(2, stepwise)
    await add(1, parent, metadata=metadata)
    await queue.enqueue(mark.bind(str(path), next(texts)), idempotency_key=f"effect {number}")
