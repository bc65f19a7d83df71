"""Programs that end in the middle of their work, in every way there is (S2.1, S7.2, S7.11)."""

import asyncio
import signal
from collections import Counter

import pytest

from durable_queue import TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.several_processes.bench import Ended
from tests.helpers.platforms import needs_posix
from tests.sqlite.disk_faults import program
from tests.sqlite.disk_faults.program import NODES, Program
from tests.sqlite.support import execute

pytestmark = pytest.mark.slow


@pytest.fixture
def bench(bench):
    bench.program = program.__file__
    return bench


async def stored(bench):
    """Return what is in the file, as it was left; the file is whole, and so is every graph."""
    assert execute(bench.file, "PRAGMA integrity_check") == [("ok",)]
    async with SqliteQueueStorage(bench.file) as storage:
        tasks = await storage.get_all()
    assert set(Counter(task.payload["graph"] for task in tasks).values()) == {NODES}
    return {task.id: task for task in tasks}


async def finish(bench):
    """Run what is left to its end."""
    async with SqliteQueueStorage(bench.file) as storage:
        async with Program(storage, bench.marks).queue as queue:
            await queue.drain()
        return {task.id: task for task in await storage.get_all()}


@pytest.mark.parametrize(
    ("how", "graphs", "sent"),
    [
        pytest.param("works", 1, "SIGKILL", marks=needs_posix),
        pytest.param("works", 40, "SIGKILL", marks=needs_posix),
        pytest.param("works", 20, "SIGTERM", marks=needs_posix),
        pytest.param("stops", 1, "SIGTERM", marks=needs_posix),
        pytest.param("stops", 40, "SIGTERM", marks=needs_posix),
        ("leaves", 0, None),
    ],
    ids=["killed-early", "killed", "terminated", "stops-early", "stops", "leaves-all-open"],
)
async def test_a_program_that_ends_in_the_middle_of_its_work(bench, how, graphs, sent):
    """S2.1, S7.2: what it was told is stored is there, whole, and is run to its end; no start goes uncounted."""
    child = bench.start(how)
    lines = [child.line() for _ in range(graphs)]
    if sent is not None:
        child.process.send_signal(signal.Signals[sent])
    lines += child.lines()
    assert child.end() == Ended(-signal.Signals[sent] if how == "works" else 0, "")
    put_back = lines.pop().split()[1:] if how == "stops" else []
    told = {task_id for line in lines for task_id in line.split()}

    left = await stored(bench)
    assert told <= left.keys()
    assert len(left) - len(told) <= NODES
    assert how != "stops" or all(task.status is not TaskStatus.RUNNING for task in left.values())
    ended = await finish(bench)
    assert ended.keys() == left.keys()
    assert {task.status for task in ended.values()} == {TaskStatus.COMPLETED}
    starts = Counter(bench.starts())
    assert starts.keys() == ended.keys()
    # A claim that was stored just before the end has no start.
    assert all(starts[task_id] <= task.attempts + put_back.count(task_id) for task_id, task in ended.items())


async def test_a_second_program_that_is_killed_beside_the_first(bench):
    """S7.9: it stores and may not start; killed, it leaves whole graphs, and the first runs all of them, each once."""
    async with SqliteQueueStorage(bench.file) as storage:
        first = Program(storage, bench.marks)
        async with first.queue as queue:
            feeding = asyncio.create_task(first.feed(graphs=60))
            second = bench.start("beside another")
            assert await asyncio.to_thread(second.line) == "in use"
            lines = [await asyncio.to_thread(second.line) for _ in range(20)]
            second.process.kill()
            lines += second.lines()
            await feeding
            ended = {task.id: await queue.wait(task.id) for task in await queue.get_tasks()}
    told = {task_id for line in lines for task_id in line.split()}
    assert told <= ended.keys()
    assert len(ended) - len(told) - 60 * NODES in (0, NODES)
    assert {task.status for task in ended.values()} == {TaskStatus.COMPLETED}
    assert Counter(bench.starts()) == {task_id: task.attempts for task_id, task in ended.items()}
    assert {task.payload["name"]: task.attempts for task in ended.values()} == {
        "top": 1,
        "left": 2,
        "right": 1,
        "bottom": 1,
    }
