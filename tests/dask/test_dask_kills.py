"""A graph on a cluster, while every kind of process is killed."""

import asyncio
import signal
import subprocess
import sys
from collections import Counter
from datetime import timedelta

import pytest

from durable_queue import RetryPolicy, TaskStatus
from tests.dask.conftest import connect, cuts_connections
from tests.dask.jobs import Job, calls
from tests.dask.servers import ROOT
from tests.helpers.platforms import needs_posix
from tests.helpers.waiting import eventually

CONSUMER = "import asyncio, sys; from tests.dask.jobs import consume; asyncio.run(consume(*sys.argv[1:]))"
LONG = timedelta(minutes=2)


@needs_posix
@cuts_connections
@pytest.mark.long
async def test_a_thousand_tasks_end_whatever_is_killed(cluster, make, tmp_path):
    """S21.5, S21.6, S21.8: the queue's process is killed ten times, a worker twice, the scheduler once."""
    queue = await make(
        retry_policy=RetryPolicy.fixed(max_attempts=2, delay=timedelta(0)), rerun_interrupted=True
    )
    ids = []
    for chain in range(25):
        ids += await queue.enqueue_chain([Job(str(tmp_path), f"{chain}.{link}") for link in range(40)])

    held, held_ids = {}, set()
    async with connect(cluster) as client:
        for kill in range(10):
            command = [sys.executable, "-c", CONSUMER, tmp_path / "queue.db", cluster.address, str(40 + kill)]
            done = await asyncio.to_thread(subprocess.run, command, cwd=ROOT, timeout=LONG.seconds)
            assert done.returncode == -signal.SIGKILL
            for task in await queue.hand_offs():
                if (future := await client.get_dataset(task.hand_off_reference, default=None)) is not None:
                    await future
                    future.release()
                    held.setdefault(name := task.payload["name"], calls(tmp_path).count(name))
                    held_ids.add(task.id)
        assert held

        (block := tmp_path / "block").touch()
        await queue.start()
        await queue.wait_all(held_ids, timeout=LONG)

        async def busy_workers():
            return len(await client.call_stack())

        for _ in range(2):
            await eventually(busy_workers, lambda found: found == 2)
            cluster.kill_worker()
            await asyncio.to_thread(cluster.start, 2)
            block.unlink()
            await queue.pause()
            await eventually(queue.hand_offs, lambda found: found == [])
            block.touch()
            await queue.resume()
        await eventually(busy_workers, lambda found: found == 2)
    assert max(task.attempts for task in await queue.get_tasks()) == 1

    cluster.kill_all()
    block.unlink()
    await asyncio.to_thread(cluster.start, 2)
    tasks = await queue.wait_all(ids, timeout=LONG)
    await queue.close()

    assert {task.status for task in tasks} == {TaskStatus.COMPLETED}
    assert [task.result for task in tasks] == [*range(1, 41)] * 25
    assert 0 < sum(task.attempts == 2 for task in tasks) <= 25
    assert held.items() <= Counter(calls(tmp_path)).items()
    async with connect(cluster) as client:
        assert not await client.list_datasets()
