"""Print the SQL of a file with tasks of every kind, left by a crash at 00:01 on 1 January 2030.

Run it with the source of the release to be recorded on ``PYTHONPATH``. A dump is never made anew by a later one.
"""

import asyncio
import sqlite3
import tempfile
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from unittest import mock

import attrs

from durable_queue import DependencyFailurePolicy, DurableQueue, FakeQueueClock, RetryPolicy
from durable_queue.testing import advance, crash, run_until_idle
from durable_queue_sqlite import SqliteEffects, SqliteQueueStorage

MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)
TWICE = RetryPolicy.fixed(max_attempts=2, delay=MINUTE)


@attrs.frozen
class Job:
    task_type = "job"
    name: str


@attrs.frozen
class Report:
    task_type = "report"
    name: str


async def fill(storage, database):
    clock = FakeQueueClock()
    names, hanging = [], asyncio.Queue()
    numbers = iter(range(1, 100))

    async def handle(task, context):
        if task.name in ("failed", "retry", "parked"):
            raise ConnectionError(f"refused {context.attempt}")
        if task.name == "handed off":
            context.hand_off("parcel-7", deadline=clock.now() + 24 * HOUR)
            return None
        if task.name in ("completed", "marked"):
            with database:
                SqliteEffects(database, clock=clock).done(context, result={"paid": "5 €"})
        if task.name in ("running", "marked"):
            hanging.put_nowait(task.name)
            await asyncio.Event().wait()
        return {"paid": "5 €"}

    def program():
        made = DurableQueue(
            storage,
            clock=clock,
            id_generator=lambda: names.pop() if names else f"run {next(numbers)}",
            max_concurrent_tasks=2,
            failure_history=5,
            on_unknown_type="hold",
        )
        made.register(Job, handle)
        return made

    async def enqueue(name, kind=Job, **options):
        names.append(name)
        await queue.enqueue(kind(name), **options)

    queue = program()
    queue.register(Report, handle)
    async with queue:
        await enqueue("completed", idempotency_key="order-1")
        await enqueue("failed", retry_policy=TWICE)
        await enqueue("cancelled", depends_on=["failed"])
        await enqueue("retry", retry_policy=RetryPolicy.fixed(max_attempts=3, delay=HOUR))
        await enqueue("parked", Report, retry_policy=TWICE)
        await enqueue("handed off")
        await enqueue(
            "waiting",
            depends_on=["handed off", "completed", "failed"],
            on_dependency_failure=DependencyFailurePolicy.RUN,
        )
        await enqueue("held", delay=MINUTE)
        await queue.hold("held")
        await queue.schedule("hourly", Job("hourly"), every=HOUR)
        await queue.schedule("nightly", Job("nightly"), cron="1 1 * * *", timezone="Europe/Berlin")
        await run_until_idle(queue)

    # The next program knows neither reports nor the time zone.
    queue = program()
    with mock.patch("durable_queue._cron.ZoneInfo", side_effect=KeyError):
        await queue.start()
        await advance(queue, clock, MINUTE)
    for name in ("running", "marked"):
        await enqueue(name, retry_policy=TWICE)
        await hanging.get()
    await enqueue("pending", priority=7, group="Grüße", deduplication_key="once", expires_in=HOUR)
    await crash(queue)


async def main():
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "queue.db")
        async with SqliteQueueStorage(path) as storage:
            with closing(sqlite3.connect(path)) as database:
                await fill(storage, database)
                for name in ("journal_mode", "application_id", "user_version"):
                    print(f"PRAGMA {name} = {database.execute(f'PRAGMA {name}').fetchone()[0]};")
                print(*database.iterdump(), sep="\n")


if __name__ == "__main__":
    asyncio.run(main())
