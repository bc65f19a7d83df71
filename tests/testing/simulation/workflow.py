"""A workflow with all that could make two runs differ. As a program it prints the digests of its histories."""

import asyncio
import hashlib
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from durable_queue import BlockingQueue, MemoryQueueStorage, RateLimit, TaskContext, task
from durable_queue.testing import advance, collect_events, crash, simulate

calls = []


def note(what):
    context = TaskContext.current()
    calls.append((what, context.task_id, context.attempt, context.now()))
    return what


@task(retries=4)
def fetch(number: int) -> int:
    context = TaskContext.current()
    context.call(context.step("ask", note, f"ask {number}"))
    try:
        time.sleep(number % 3 * 7)
    finally:
        note(f"awake {number}")
    context.report_progress(0.5)
    if context.attempt <= number % 3:
        raise ConnectionError
    context.call(context.step("store", note, f"store {number}"))
    return number


@task(retries=1, timeout=10)
async def convert(number: int) -> int:
    context = TaskContext.current()
    await asyncio.gather(*(context.step(side, note, f"{side} {number}") for side in ("left", "right", "top")))
    await asyncio.sleep(60 if context.attempt == 1 and number % 2 else 1)
    return number


@task(rate_limit=RateLimit(2, per=5))
def total(numbers: list[int]) -> int:
    note(f"total {numbers}")
    return sum(numbers)


@task
def report(size: int) -> int:
    note(f"report {size}")
    return total.bind([convert.bind(fetch.bind(number).output).output for number in range(size)]).output


@task(retries=2)
def send(number: int) -> None:
    note(f"send {number}")
    time.sleep(4)
    if number == 1 and TaskContext.current().attempt == 1:
        raise ConnectionError


def history(seed, new_storage):
    """Return the calls, the events and the records of one run, with all their ids and times."""
    calls.clear()
    with simulate(seed=seed, sleeps_in=[sys.modules[__name__]]) as clock:
        options = {"tasks": [fetch, convert, total, report, send], "max_concurrent_tasks": 4}
        with BlockingQueue(new_storage(), **options) as queue, collect_events(queue) as before:
            reports = queue.enqueue_all([report.bind(4), report.bind(3)], group="reports")
            for number in range(4):
                queue.enqueue(send.bind(number), group="outbox", in_order="skip_failed")
            queue.schedule("sum", total.bind([1]), every=9)
            advance(queue, clock, 10)
            running = queue.counts()["running"]
            crash(queue)
        with BlockingQueue(new_storage(), **options) as queue, collect_events(queue) as after:
            results = [queue.result(one) for one in reports]
            queue.wait_group("outbox")
            records = queue.get_tasks()
    assert running > 1, "the crash has to cut some functions off"
    assert results == [6, 3]
    return [*calls, *before, *after, *((one.id, one.status, one.attempts, one.updated_at) for one in records)]


def digest_of(entries):
    return hashlib.sha256(repr(entries).encode()).hexdigest()


def digests(seed, runs):
    """Return the different digests of some runs, which alternate between memory and SQLite."""
    found = set()
    for run in range(runs):
        with tempfile.TemporaryDirectory() as folder:
            storage = Path(folder, "tasks.db") if run % 2 else MemoryQueueStorage()
            found.add(digest_of(history(seed, lambda storage=storage: storage)))
    return found


def digests_of_processes(seed, *, processes, runs):
    """Return the different digests of several processes that run at once, each with another hash seed."""
    command = [sys.executable, "-m", __spec__.name, str(seed), str(runs)]
    options = {"cwd": Path(__file__).parents[3], "stdout": subprocess.PIPE, "text": True}
    started = [
        subprocess.Popen(command, env=os.environ | {"PYTHONHASHSEED": str(number)}, **options)
        for number in range(processes)
    ]
    printed = [process.communicate()[0] for process in started]
    assert [process.returncode for process in started] == [0] * processes
    return set("".join(printed).split())


def order_of_calls(seed, *, is_declared):
    """Return the order of two calls, of which the second needs the first."""
    names = []

    @task
    def work(name: str) -> None:
        names.append(name)

    with (
        simulate(seed=seed),
        BlockingQueue(MemoryQueueStorage(), tasks=[work], max_concurrent_tasks=4) as queue,
    ):
        first, _, _ = queue.enqueue_all(map(work.bind, ["write", "other", "another"]))
        queue.enqueue(work.bind("read"), depends_on=[first] if is_declared else [])
        queue.drain()
    return [name for name in names if name in ("write", "read")]


if __name__ == "__main__":
    sys.stdout.write("".join(f"{digest}\n" for digest in sorted(digests(int(sys.argv[1]), int(sys.argv[2])))))
