"""How long the overview and the timeline take on a large store; the module `postgres` measures them there too."""

import asyncio
import subprocess
import sys
import time
from datetime import UTC, datetime, timedelta

from durable_queue import DurableQueue, MemoryQueueStorage, TaskFailure, TaskStatus, task
from durable_queue_sqlite import SqliteQueueStorage
from tests.stress.benchmarks.filling import history, put, ready, record
from tests.stress.benchmarks.measuring import Row, Table, duration, median
from tests.stress.benchmarks.stock import stored
from tests.web.support import Client

TREE = 10_000
SHAPES = {"90 % completed": history, "all ready": ready}


@task
async def leaf(number: int) -> int:
    return number


@task
async def total(numbers: list[int]) -> int:
    return sum(numbers)


@task
async def fan(size: int) -> int:
    # The last tenth stays unfinished, so that the overview has to count the tree.
    delays = [timedelta(days=1) if number > 0.9 * size else None for number in range(size)]
    calls = [leaf.bind(number).options(delay=delay) for number, delay in enumerate(delays)]
    return total.bind([call.output for call in calls]).output


def tables(quick):
    count, rows = 10_000 if quick else 1_000_000, []

    async def add_to(path):
        async with SqliteQueueStorage(path, synchronous="NORMAL") as storage:
            return await add_a_busy_day(storage, count)

    for state, shape in SHAPES.items():
        with stored(shape, count) as path:
            rows += page_rows(
                "SQLite", f"{count:,} stored, {state}", asyncio.run(add_to(path)), [path], quick
            )
    yield Table(
        title="The dashboard",
        rows=rows,
        notes=("The first request for a page and its first update, so nothing is kept.",),
    )


async def add_a_busy_day(storage, count):
    """Add a tenth more tasks that have ended today, some with a traceback, and an active tree. Return its root."""
    now, ended = datetime.now(UTC), count // 10
    traceback = '  File "shop/mail.py", line 10, in send\n    server.connect()\n' * 25

    def ended_task(number):
        at = now - timedelta(days=number / ended)
        fields = {"status": TaskStatus.COMPLETED, "attempts": 1, "updated_at": at}
        if number % 40 == 0:
            failure = TaskFailure(
                error="no", error_type=f"Error{number % 3}", stack_trace=traceback, failed_at=at
            )
            fields |= {"status": TaskStatus.FAILED, "last_failure": failure}
        return record(2 * count + number, **fields)

    await put(storage, map(ended_task, range(ended)))
    # In memory, because a queue on the large store would run its backlog too.
    memory = MemoryQueueStorage()
    async with DurableQueue(memory, tasks=[leaf, total, fan], max_concurrent_tasks=16) as queue:
        root = await queue.enqueue(fan.bind(TREE - 2))
        await queue.drain()
    await put(storage, await memory.get_all())
    return root


def page_rows(store, state, root, arguments, quick):
    """Return the times of both pages, served by the command with these arguments."""
    timeline, refresh = f"timeline?id={root}", {"X-Refresh": "1"}
    # Each request with its headers and a text of its answer. A page asks for its first update at once.
    requests = {
        "the overview": ("", {}, f"of {TREE:,} · "),
        f"the timeline of a tree of {TREE:,}": (timeline, {}, f"About {TREE:,} tasks in"),
        "the overview's exact update": ("", refresh, f"8,999 of {TREE:,}"),
        "the timeline's exact update": (timeline, refresh, f"{TREE:,} tasks in"),
    }
    times = {name: [] for name in requests}
    for _ in range(1 if quick else 5):
        command = [sys.executable, "-m", "durable_queue", "web", *arguments]
        with subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
        ) as process:
            try:
                client = Client(process.stdout.readline().strip())
                for name, (page, headers, expected) in requests.items():
                    began = time.perf_counter()
                    text = client.get(page, headers).text
                    times[name].append(time.perf_counter() - began)
                    assert expected in text, text
                # The last answer is the whole timeline.
                assert "sample" not in text, text
            finally:
                process.kill()
    rows = []
    for name, (_, headers, _) in requests.items():
        seconds = median(times[name])
        bound = {} if headers else {"wanted": "at most 1 s", "met": seconds <= 1}
        rows.append(
            Row(measure=f"{name} on {store}, {state}", ours=duration(seconds), section="million", **bound)
        )
    return rows
