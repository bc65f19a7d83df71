"""What a queue holds does not grow with what is scheduled, what has ended, or waits that were given up."""

import asyncio
import gc
import tracemalloc
from itertools import pairwise

import pytest

from durable_queue import SystemQueueClock, TaskStatus
from tests.core.engine.common import (
    DAY,
    SECOND,
    assert_task,
    memory_only,
    run_all,
    settle,
    sqlite_only,
    started,
)
from tests.core.engine.handlers import succeed
from tests.helpers.support import Anything, Work, fill_meter
from tests.sqlite.support import execute

pytestmark = pytest.mark.slow


@pytest.fixture
def peak():
    """Traces memory; a call returns the peak, in bytes, of what was allocated since the last call."""

    def measure():
        size = tracemalloc.get_traced_memory()[1]
        tracemalloc.clear_traces()
        return size

    tracemalloc.start()
    yield measure
    tracemalloc.stop()


def multiply(file, count):
    """Make `count` tasks of the one in the file."""
    copies = (
        f"WITH RECURSIVE copies (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM copies WHERE n + 1 < {count})"
    )
    others = {"row": '"row" + n', "id": "id || n", "sequence": "sequence + n"}
    values = ", ".join(others.get(name, name) for _, name, *_ in execute(file, "PRAGMA table_info(tasks)"))
    execute(file, f"{copies} INSERT INTO tasks SELECT {values} FROM copies, tasks")
    execute(file, f'{copies} INSERT INTO payloads SELECT "row" + n, text FROM copies, payloads')


@sqlite_only
async def test_a_start_reads_no_task_that_is_due_tomorrow(make_queue, tmp_path, peak):
    """S7.1: it takes less than 100 bytes for each."""
    await make_queue(work=succeed).enqueue(Work(), delay=DAY)
    multiply(tmp_path / "queue.db", 20_000)
    queue = make_queue(work=succeed)
    peak()
    await queue.start()
    assert_task(await queue.wait(await queue.enqueue(Work(1))), "completed")
    assert peak() < 20_000 * 100
    assert (await queue.counts())[TaskStatus.PENDING] == 20_000


@sqlite_only
async def test_large_payloads_are_not_held_in_memory(queue, peak):
    """S3.7: counting, listing in pages and claiming 60 MB of payloads take less than 20 MB at any time."""
    queue.register(Anything, succeed)
    for _ in range(60):
        await queue.enqueue(Anything("x" * 1_000_000))
    peak()
    assert (await queue.counts())[TaskStatus.PENDING] == 60
    assert peak() < 1_000_000

    seen, last = 0, None
    while page := await queue.get_tasks(status=TaskStatus.PENDING, limit=5, after=last):
        seen, last = seen + len(page), page[-1]
    assert seen == 60
    assert peak() < 20_000_000

    await run_all(queue)
    assert (await queue.counts())[TaskStatus.COMPLETED] == 60
    assert peak() < 20_000_000


@sqlite_only
async def test_ten_rounds_of_tasks_take_no_more_memory_than_two(make_queue, peak):
    """S5.1: nothing of a finished task, not even an entry in a map, stays in the queue or its storage object."""
    queue, sizes = make_queue(work=succeed, clock=SystemQueueClock(), max_concurrent_tasks=16), []
    await queue.start()
    fill_meter(queue)
    for _ in range(10):
        for task_id in await queue.enqueue_all([Work(n) for n in range(100)], group="g"):
            await queue.wait(task_id)
        gc.collect()
        sizes.append(tracemalloc.get_traced_memory()[0])
    # Without the largest step: a table that was made before the tracing counts whole when it is resized.
    steps = sorted(after - before for before, after in pairwise(sizes[1:]))
    assert sum(steps[:-1]) < 35_000


@memory_only
async def test_a_thousand_waits_that_are_given_up_leave_no_waiter(queue, clock, handler):
    """S7.15: a wait that timed out or was cancelled holds neither a future nor a timer."""
    task_id = await started(queue, handler)

    def held():
        gc.collect()
        return sum(isinstance(thing, asyncio.Future) for thing in gc.get_objects())

    async def give_up():
        timing_out = [asyncio.create_task(queue.wait(task_id, timeout=SECOND)) for _ in range(500)]
        cancelled = [asyncio.create_task(queue.wait(task_id, timeout=2 * SECOND)) for _ in range(500)]
        await settle()
        for waiting in cancelled:
            waiting.cancel()
        clock.advance(SECOND)
        ends = await asyncio.gather(*timing_out, *cancelled, return_exceptions=True)
        assert [type(end) for end in ends] == [TimeoutError] * 500 + [asyncio.CancelledError] * 500

    await settle()
    before, timer = held(), clock.next_timer_at()
    await give_up()
    await settle()
    after = held()
    handler.released.set()
    assert after <= before + 10
    assert clock.next_timer_at() == timer
