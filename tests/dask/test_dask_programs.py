"""`DaskRunner` in scripts and notebooks: classes that no worker can import, and clusters that come and go."""

import asyncio
import signal
import subprocess
import sys
from datetime import timedelta

import pytest

from durable_queue import ReasonKind, RetryPolicy
from durable_queue.dask import DaskRunner
from durable_queue.dask._watch import AHEAD
from tests.dask.conftest import cuts_connections
from tests.dask.jobs import Job, work
from tests.dask.servers import ROOT
from tests.helpers.platforms import needs_posix
from tests.helpers.support import Work
from tests.helpers.waiting import eventually

pytestmark = cuts_connections

LONG = timedelta(seconds=60)

SCRIPT = """
import asyncio, dataclasses, datetime, enum, sys
from durable_queue import DurableQueue, MemoryQueueStorage, RetryPolicy
from durable_queue.dask import DaskRunner

rate = 1

@dataclasses.dataclass
class Price:
    task_type = "price"
    net: int
    def gross(self):
        return self.net * rate

class Reason(enum.Enum):
    FREE = 0

def check(price, context):
    if not price.net:
        raise ValueError(Reason.FREE)
    return price

async def main():
    async with DurableQueue(MemoryQueueStorage()) as queue:
        queue.register(
            Price, check, run_in=DaskRunner(sys.argv[1]),
            retry_policy=RetryPolicy.fixed(max_attempts=2, delay=datetime.timedelta(0)),
            retry_if=lambda error: bool(print(error.args[0] is Reason.FREE)),
        )
        await queue.wait(await queue.enqueue(Price(0)))
        print((await queue.result(await queue.enqueue(Price(3)))).net)

asyncio.run(main())
rate = 2
print(Price(3).gross())
"""

IN_ONE_PROCESS = """
import asyncio, pathlib, sys
import distributed
from durable_queue import DurableQueue, MemoryQueueStorage
from durable_queue.dask import DaskRunner
from tests.dask.jobs import Job, calls, work

async def main(address, folder):
    (block := pathlib.Path(folder, "block")).touch()
    async with DurableQueue(MemoryQueueStorage()) as queue:
        queue.register(Job, work, run_in=DaskRunner(address))
        task_id = await queue.enqueue(Job(folder))
        while not calls(folder):
            await asyncio.sleep(0.02)
        await queue.stop()
        block.unlink()
        await queue.start()
        print(await queue.result(task_id), *calls(folder))

# Dask would look for the address of the outward interface.
distributed.utils._get_ip = lambda *args, **options: "127.0.0.1"
with distributed.LocalCluster(
    processes=False, dashboard_address="127.0.0.1:0", worker_dashboard_address="127.0.0.1:0",
    scheduler_kwargs={"dashboard": False}, local_directory=sys.argv[1],
) as cluster:
    asyncio.run(main(cluster.scheduler_address, sys.argv[1]))
"""


def output_of(*program):
    command = [sys.executable, "-c", *program]
    return subprocess.check_output(command, cwd=ROOT, text=True, timeout=LONG.seconds).split()


def test_objects_of_a_script_come_back_and_leave_its_classes_unchanged(cluster):
    assert output_of(SCRIPT, cluster.address) == ["True", "3", "6"]


def test_a_cluster_in_the_same_process_keeps_a_call_over_a_stop(tmp_path):
    """S21.5."""
    assert output_of(IN_ONE_PROCESS, tmp_path) == ["1", "a"]


async def test_an_error_of_a_local_class_keeps_it(make, cluster):
    class BusyError(Exception):
        pass

    def refuse(task, context):
        raise BusyError

    async with await make() as queue:
        queue.register(
            Work, refuse, run_in=DaskRunner(cluster.address), retry_if=lambda error: type(error) is BusyError
        )
        await queue.enqueue(Work(), retry_policy=RetryPolicy.fixed(max_attempts=2, delay=timedelta(0)))
        assert (await queue.wait("a", timeout=LONG)).attempts == 2


@needs_posix
async def test_a_scheduler_that_hangs_closes_the_gate(make, cluster, tmp_path, monkeypatch):
    """S21.6: long before the connection is given up."""
    monkeypatch.setattr("durable_queue.dask._watch.ANSWER_WITHIN", 600)
    monkeypatch.setattr("durable_queue.dask._watch.SILENT_AFTER", 0.2)

    async def is_held_back():
        return ReasonKind.GATE in [reason.kind for reason in (await queue.explain("b")).reasons]

    async with await make(run_in=DaskRunner(cluster.address, lost_after=10 * LONG)) as queue:
        await queue.result(await queue.enqueue(Job(str(tmp_path))), timeout=LONG)
        await queue.pause()
        await queue.enqueue(Job(str(tmp_path)))
        cluster.scheduler.send_signal(signal.SIGSTOP)
        try:
            await eventually(is_held_back)
        finally:
            cluster.scheduler.send_signal(signal.SIGCONT)
        await queue.resume()
        assert await queue.result("b", timeout=LONG) == 1


async def test_a_replaced_runner_collects_its_calls_and_disconnects(make, client, tmp_path, block):
    async def clients():
        return await client.run_on_scheduler(lambda dask_scheduler: list(dask_scheduler.client_comms))

    async def is_published():
        return bool(await client.list_datasets())

    async with await make() as queue:
        await queue.enqueue(Job(str(tmp_path)))
        await eventually(is_published)
        queue.register(Job, work, replace=True)
        block.unlink()
        assert await queue.result("a", timeout=LONG) == 1
        await eventually(clients, lambda found: found == [client.id])


@needs_posix
@pytest.mark.long
async def test_a_scheduler_that_hangs_is_lost(make, cluster, tmp_path, block, monkeypatch):
    """S21.6."""
    async with await make(run_in=DaskRunner(cluster.address, lost_after=timedelta(seconds=1))) as queue:
        await queue.enqueue(Job(str(tmp_path)))
        await eventually(lambda: queue.progress_of("a") is not None)
        for name in ("SILENT_AFTER", "CONNECT_WITHIN", "STOP_WITHIN"):
            monkeypatch.setattr(f"durable_queue.dask._watch.{name}", 0.3)
        cluster.scheduler.send_signal(signal.SIGSTOP)
        try:
            task = await queue.wait("a", timeout=1.5 * LONG)
        finally:
            cluster.kill_all()
    assert "stayed unreachable" in task.last_failure.error


@pytest.mark.long
async def test_the_limit_of_a_lost_cluster_ends_with_its_runner(make, cluster, tmp_path):
    everyone = asyncio.Barrier(2 * AHEAD)

    async def meet(task, context):
        await asyncio.wait_for(everyone.wait(), LONG.seconds)

    async with await make(slots=everyone.parties) as queue:
        await queue.result(await queue.enqueue(Job(str(tmp_path))), timeout=LONG)
        cluster.kill_all()
        queue.register(Job, meet, replace=True)
        ids = await queue.enqueue_all([Job("")] * everyone.parties)
        assert not any(task.last_failure for task in await queue.wait_all(ids, timeout=LONG))


WITH_LATE_NAMES = """
import sys
from typing import TYPE_CHECKING
from durable_queue import BlockingQueue, MemoryQueueStorage, task
from durable_queue.dask import DaskRunner
lazy import statistics
lazy from math import floor
lazy from not_installed import Table

if TYPE_CHECKING:
    from logging import Logger

def rounded(number: float, table: Table | None = None) -> int:
    return floor(number)

@task(run_in=DaskRunner(sys.argv[1]))
def middle(numbers: list[int], log: Logger | None = None) -> int:
    return rounded(statistics.mean(numbers))

with BlockingQueue(MemoryQueueStorage(), tasks=[middle]) as queue:
    print(queue.result(queue.enqueue(middle.bind([1, 2, 5]))))
"""


def test_a_function_of_a_script_may_use_lazy_imports_and_types_for_checkers(cluster):
    assert output_of(WITH_LATE_NAMES, cluster.address) == ["2"]
