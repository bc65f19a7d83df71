"""What the child processes of these tests do: ``python child.py SCENARIO FILE MARKS``.

They print a line for whatever the test waits for. A handler appends a line to MARKS, and syncs it, at every start, so
that starts are counted across processes.
"""

import asyncio
import inspect
import os
import sqlite3
import sys
import threading
import time
from datetime import timedelta
from pathlib import Path

from durable_queue import DurableQueue, QueueInUseError, RetryPolicy, StorageError
from durable_queue_sqlite import SqliteEffects, SqliteQueueStorage
from tests.helpers.support import Work

FILE, MARKS = Path(sys.argv[2]), Path(sys.argv[3])
RETRIED = RetryPolicy.fixed(max_attempts=3, delay=timedelta(0))


def say(line):
    """Print a line without a buffer. Python aborts if it exits while a daemon thread has the lock of that buffer."""
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def mark(task):
    """Note a start in the file."""
    with MARKS.open("a") as marks:
        marks.write(f"{task.n}\n")
        marks.flush()
        os.fsync(marks.fileno())


async def forever(task, context):
    mark(task)
    say("started")
    await asyncio.Event().wait()


def forever_in_thread(task, context):
    mark(task)
    say("started")
    time.sleep(600)


async def stubborn(task, context):
    mark(task)
    say("started")
    try:
        await asyncio.Event().wait()
    except asyncio.CancelledError:
        say("swallowed")
    return "after the end"


async def hand_off(task, context):
    mark(task)
    say(context.hand_off())
    await asyncio.Event().wait()


async def interrupt(task, context):
    mark(task)
    raise KeyboardInterrupt


async def leave(task, context):
    mark(task)
    sys.exit(3)


def leave_in_thread(task, context):
    mark(task)
    sys.exit(3)


async def run_forever(handler, *, jobs=1, slots=1, **options):
    """Run some jobs, of which the first ones do not end, until something ends the process."""
    async with SqliteQueueStorage(FILE) as storage:
        queue = DurableQueue(storage, max_concurrent_tasks=slots, **options)
        queue.register(Work, handler, retry_policy=RETRIED)
        await queue.enqueue_all([Work(n) for n in range(jobs)])
        async with queue:
            await asyncio.Event().wait()


async def run_unclosed(handler, *, jobs, slots):
    """Leave the program while handlers run, with nothing closed."""
    storage = await SqliteQueueStorage.open(FILE)
    queue = DurableQueue(storage, max_concurrent_tasks=slots)
    began = asyncio.Semaphore(0)

    async def work(task, context):
        began.release()
        return await handler(task, context)

    def work_in_thread(task, context):
        context.call(release())
        return handler(task, context)

    async def release():
        began.release()

    queue.register(
        Work, work if inspect.iscoroutinefunction(handler) else work_in_thread, retry_policy=RETRIED
    )
    await queue.enqueue_all([Work(n) for n in range(jobs)])
    await queue.start()
    for _ in range(slots):
        await began.acquire()


async def cancel_everything():
    """End by cancelling every other task, as many programs do at their end, and look at what is left."""
    await run_unclosed(forever, jobs=5, slots=3)
    others = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)


async def enqueue_only():
    """Leave the loop right after an enqueue, with nothing closed."""
    storage = await SqliteQueueStorage.open(FILE)
    queue = DurableQueue(storage)
    queue.register(Work, None)
    await queue.enqueue(Work(1))


async def close_while_starting():
    """Close queue and storage before start has returned."""
    storage = await SqliteQueueStorage.open(FILE)
    queue = DurableQueue(storage)
    queue.register(Work, forever)
    starting = asyncio.create_task(queue.start())
    await asyncio.sleep(0)
    say("closing" if not starting.done() else "too late")
    await queue.close()
    await storage.close()


async def open_what_is_none():
    """Open a file that is no database, and go on without it."""
    try:
        await SqliteQueueStorage.open(FILE)
    except StorageError:
        say("refused")


async def close_twice():
    """Close everything twice and tell what is left of threads and descriptors."""
    storage = await SqliteQueueStorage.open(FILE)
    queue = DurableQueue(storage)

    async def work(task, context):
        mark(task)

    queue.register(Work, work)
    await queue.start()
    await queue.wait(await queue.enqueue(Work(1)))
    for _ in range(2):
        await queue.close()
        await storage.close()
    await asyncio.to_thread(lambda: None)
    say(
        f"threads {sorted(t.name for t in threading.enumerate() if not t.name.startswith(('Main', 'asyncio_')))}"
    )
    say(f"files {held()}")


def held():
    """Return the names of the open files that begin like that of the queue's."""
    names = [str(number.resolve()) for number in Path("/proc/self/fd").iterdir()]
    return sorted(name for name in names if name.startswith(str(FILE.resolve())))


async def consume():
    """Start over the file, say how that went, and stay."""
    async with SqliteQueueStorage(FILE) as storage:
        queue = DurableQueue(storage)
        queue.register(Work, forever)
        try:
            await queue.start()
        except QueueInUseError:
            say("in use")
            return
        say("consuming")
        await asyncio.Event().wait()


async def pay(*, commit):
    """Do an effect, mark it as done, and hang before or after its commit."""

    async def work(task, context):
        database.execute("INSERT INTO payments VALUES (?)", (task.n,))
        SqliteEffects(database).done(context, "paid by the first process")
        if commit:
            database.commit()
        await forever(task, context)

    queue = DurableQueue(await SqliteQueueStorage.open(FILE))
    queue.register(Work, work, rerun_interrupted=not commit)
    database = sqlite3.connect(FILE)
    database.execute("CREATE TABLE payments (amount INTEGER)")
    await queue.enqueue(Work(5))
    async with queue:
        await asyncio.Event().wait()


SCENARIOS = {
    "before the commit": lambda: pay(commit=False),
    "after the commit": lambda: pay(commit=True),
    "forever": lambda: run_forever(forever),
    "hand off": lambda: run_forever(hand_off),
    "forever in a thread": lambda: run_forever(forever_in_thread),
    "graceful": lambda: run_forever(forever, stop_grace=timedelta(0)),
    "interrupt": lambda: run_forever(interrupt, jobs=2),
    "leave": lambda: run_forever(leave, jobs=2),
    "leave in a thread": lambda: run_forever(leave_in_thread, jobs=2),
    "unclosed": lambda: run_unclosed(forever, jobs=5, slots=3),
    "unclosed in threads": lambda: run_unclosed(forever_in_thread, jobs=5, slots=3),
    "unclosed and stubborn": lambda: run_unclosed(stubborn, jobs=3, slots=3),
    "cancel everything": cancel_everything,
    "enqueue only": enqueue_only,
    "close while starting": close_while_starting,
    "close twice": close_twice,
    "open what is none": open_what_is_none,
    "consume": consume,
}

if __name__ == "__main__":
    asyncio.run(SCENARIOS[sys.argv[1]]())
