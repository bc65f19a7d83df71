"""`DaskRunner` with a real scheduler and two workers."""

import asyncio
import subprocess
import sys
import threading
from contextlib import suppress
from datetime import timedelta
from functools import partial

import pytest
from distributed import Client

from durable_queue import (
    DurableQueue,
    ManualGate,
    MemoryQueueStorage,
    QueueStorageFailure,
    ReasonKind,
    RetryPolicy,
    TaskStatus,
)
from durable_queue.dask import DaskRunner
from durable_queue.dask._watch import AHEAD
from durable_queue.testing import WRITES, FlakyStorage, crash
from tests.dask.conftest import cuts_connections
from tests.dask.jobs import Job, RefusedError, calls, work
from tests.dask.servers import HOST, ROOT
from tests.helpers.support import Work
from tests.helpers.waiting import eventually

pytestmark = [cuts_connections, pytest.mark.usefixtures("client")]

LONG = timedelta(seconds=90)
ONCE = RetryPolicy.none()
THRICE = RetryPolicy.fixed(max_attempts=3, delay=timedelta(0))


@pytest.fixture
def job(tmp_path):
    return partial(Job, str(tmp_path))


@pytest.fixture
def published(client):
    async def count():
        return len(await client.list_datasets())

    return lambda wanted: eventually(count, lambda found: found == wanted)


@pytest.fixture
def running(job):
    """Start a queue with the task "a", and wait for the progress that it reports while it is blocked."""

    async def start(queue, does="add"):
        await queue.start()
        await queue.enqueue(job(does=does), retry_policy=ONCE)
        await eventually(lambda: getattr(queue.progress_of("a"), "message", None) == "blocked")
        return queue

    return start


async def failure(queue, task_id="a"):
    return (await queue.wait(task_id, timeout=LONG)).last_failure


@pytest.mark.parametrize("is_async", [True, False])
async def test_a_client_gives_the_address_and_stays_open(make, job, client, cluster, is_async):
    own = client if is_async else await asyncio.to_thread(Client, cluster.address, set_as_default=False)
    async with await make(run_in=DaskRunner(own)) as queue:
        *_, last = await queue.enqueue_chain([job()] * 3)
        assert await queue.result(last, timeout=LONG) == 3
    assert own.status == "running"
    if not is_async:
        await asyncio.to_thread(own.close)


async def test_an_error_comes_with_its_attributes_and_traceback(make, job):
    async with await make(retry_policy=THRICE, retry_if=lambda error: error.status == 503) as queue:
        found = await failure(queue, await queue.enqueue(job(does="raise")))
    assert (found.attempt, found.error_type, found.error) == (2, "RefusedError", "status 404")
    assert "raise RefusedError(" in found.stack_trace


async def test_defer_on_closes_its_gate(make, job, cluster):
    async with await make() as queue:
        queue.add_gate("api", gate := ManualGate())
        queue.register(
            Job, work, run_in=DaskRunner(cluster.address), defer_on={RefusedError: "api"}, replace=True
        )
        await queue.enqueue(job(does="raise"))
        await eventually(lambda: not gate.is_open)
        await eventually(queue.hand_offs, lambda found: found == [])
        assert (await queue.get_task("a")).attempts == 0


@pytest.mark.parametrize(
    ("does", "attempts", "error"),
    [
        ("lock", 1, "PayloadError"),
        ("object", 1, "PayloadError"),
        ("step", 3, "QueueStateError"),
        ("postpone", 3, "QueueStateError"),
    ],
)
async def test_what_cannot_work_on_a_cluster_fails(make, job, does, attempts, error):
    async with await make(retry_policy=THRICE) as queue:
        found = await failure(queue, await queue.enqueue(job(does=does)))
    assert (found.attempt, found.error_type) == (attempts, error)


@pytest.mark.parametrize("end", [DurableQueue.stop, crash])
async def test_a_standby_gets_the_result(make, running, block, tmp_path, client, published, end):
    """S21.5: the call goes on, under its reference."""
    queue = await running(await make())
    await published(1)
    assert list(await client.list_datasets()) == [(await queue.get_task("a")).hand_off_reference]
    async with await make(standby=True) as standby:
        await end(queue)
        await eventually(lambda: standby.run_state.value == "running")
        block.unlink()
        assert await standby.result("a", timeout=LONG) == 1
    assert calls(tmp_path) == ["a"]


async def test_a_crash_before_the_call_is_sent_costs_no_attempt(make, job, tmp_path):
    """S21.5."""
    storage = FlakyStorage(MemoryQueueStorage())
    queue = await make(storage, retry_policy=ONCE)
    await queue.enqueue(job())
    write = storage.gate("apply", nth=2, after_commit=True)
    await queue.start()
    await write.reached()
    await crash(queue)
    write.release()
    assert (len(await queue.hand_offs()), calls(tmp_path)) == (1, [])
    async with await make(storage) as queue:
        assert await queue.result("a", timeout=LONG) == 1


async def test_a_crash_after_the_outcome_leaves_nothing_published(make, running, block, published):
    """S21.8: also for a storage without a lasting name."""
    storage = FlakyStorage(MemoryQueueStorage())
    queue = await running(await make(storage))
    write = storage.gate("apply", after_commit=True)
    block.unlink()
    await write.reached()
    await crash(queue)
    write.release()
    await published(1)
    async with await make(storage.inner):
        await published(0)


async def test_a_retry_does_not_get_the_old_result(make, running, block, client):
    queue = await running(await make(), "count")
    await queue.stop()
    block.unlink()
    old = await client.get_dataset((await queue.get_task("a")).hand_off_reference)
    await old
    await queue.cancel("a")
    await queue.retry("a")
    await queue.start()
    assert await queue.result("a", timeout=LONG) == 2


async def test_cancel_reaches_the_cluster(make, running, block, tmp_path):
    """S21.7."""
    queue = await running(await make())
    await queue.cancel("a")
    await eventually((tmp_path / "asked").exists)
    task = await queue.get_task("a")
    assert (task.status.value, task.attempts, calls(tmp_path)) == ("cancelled", 1, ["a"])


async def test_a_task_deleted_meanwhile_is_unpublished_by_its_own_queue(
    make, running, block, tmp_path, published
):
    """S21.8: both queues have a task "a"."""
    other = await running(await make("other.db"))
    await other.stop()
    queue = await running(await make())
    await queue.stop()
    await queue.cancel("a")
    await queue.delete("a")
    await published(2)
    async with await make():
        await eventually((tmp_path / "asked").exists)
    block.unlink()
    await other.start()
    assert await other.result("a", timeout=LONG) == 1
    assert calls(tmp_path) == ["a", "a"]


async def test_two_runners_of_a_queue_keep_each_others_calls(make, running, block, cluster, client):
    queue = await running(await make())
    queue.register(Work, lambda task, context: 7, run_in=DaskRunner(cluster.address))
    assert await queue.result(await queue.enqueue(Work()), timeout=LONG) == 7
    assert (await queue.get_task("a")).hand_off_reference in await client.list_datasets()
    await queue.cancel("a")


async def test_the_time_out_counts_from_the_start_of_the_function(make, job, block, tmp_path):
    """S21.7: four calls that ignore it fill the cluster, while a fifth waits there."""
    async with await make(timeout=timedelta(seconds=2), retry_policy=ONCE) as queue:
        ids = await queue.enqueue_all([job(does="ignore")] * 4)
        await eventually(lambda: len(calls(tmp_path)) == 4)
        waiting = await queue.enqueue(job())
        assert {(await failure(queue, one)).error_type for one in ids} == {"TaskTimeoutError"}
        block.unlink()
        assert await queue.result(waiting, timeout=LONG) == 1


async def test_the_time_out_holds_while_no_queue_runs(make, running, block, tmp_path):
    queue = await running(await make(timeout=timedelta(seconds=2)))
    await queue.stop()
    await eventually((tmp_path / "asked").exists)
    await queue.start()
    assert (await failure(queue)).error_type == "TaskTimeoutError"


async def test_an_unknown_reference_fails_the_attempt(make, running, block, client):
    """S21.6."""
    queue = await running(await make())
    await queue.stop()
    await client.unpublish_dataset((await queue.get_task("a")).hand_off_reference)
    await queue.start()
    assert "no longer knows" in (await failure(queue)).error


async def test_a_restart_of_the_cluster_fails_the_attempt(make, running, block, client, cluster):
    queue = await running(await make())
    while cluster.workers:
        cluster.kill_worker()
    await eventually(client.nthreads, lambda found: found == {})
    await client.restart(wait_for_workers=False)
    assert "no longer knows" in (await failure(queue)).error


@pytest.mark.parametrize("most", [None, 3])
async def test_a_backlog_stays_in_the_storage(make, job, block, published, most):
    """S21.5: hand-offs count for the limits, also after a restart, and hold no slot."""
    queue, expected = await make(max_concurrent=most), most or AHEAD + 8
    queue.register(Work, lambda task, context: 7)
    ids = await queue.enqueue_all([job()] * (expected + 5))

    async def reasons():
        return [reason.kind for reason in (await queue.explain(ids[-1])).reasons]

    for _ in range(2):
        await queue.stop()
        await queue.start()
        await eventually(reasons, lambda found: found == [ReasonKind.LIMIT])
        await published(expected)
        assert await queue.result(await queue.enqueue(Work()), timeout=LONG) == 7
        assert (await queue.counts())[TaskStatus.PENDING] == 5
    block.unlink()
    assert {task.result for task in await queue.wait_all(ids, timeout=LONG)} == {1}


async def test_the_scheduler_orders_calls_by_priority(make, job, block, published, client):
    """S21.5: within one upload, and across uploads."""

    def order(dask_scheduler):
        tasks = sorted(dask_scheduler.tasks.values(), key=lambda task: task.priority)
        return [int(task.key.rpartition(":")[2]) for task in tasks]

    queue = await make()
    ids = [await queue.enqueue(job(), priority=priority) for priority in (5, -5)]
    await queue.start()
    for priority in (0, 100):
        await published(len(ids))
        ids.append(await queue.enqueue(job(), priority=priority))
    await published(4)
    assert await client.run_on_scheduler(order) == [4, 1, 3, 2]
    block.unlink()
    await queue.wait_all(ids, timeout=LONG)


async def test_a_result_outlasts_an_outage_of_the_storage(make, running, block, tmp_path, published):
    storage = FlakyStorage(MemoryQueueStorage())
    queue = await running(await make(storage))
    with queue.subscribe(QueueStorageFailure) as failures:
        storage.fail_until_cleared(WRITES)
        block.unlink()
        await asyncio.wait_for(anext(failures), LONG.seconds)
    await published(1)
    storage.clear()
    assert (await queue.result("a", timeout=LONG), calls(tmp_path)) == (1, ["a"])


@pytest.fixture
async def network(cluster):
    """A relay to the scheduler that can be cut."""
    writers, relays = [], []

    async def copy(reader, writer):
        with suppress(OSError):
            while server.is_up and (data := await reader.read(65536)):
                writer.write(data)
        writer.close()

    async def relay(reader, writer):
        relays.append(asyncio.current_task())
        answers, requests = await asyncio.open_connection(HOST, cluster.port)
        writers.extend((writer, requests))
        await asyncio.gather(copy(reader, requests), copy(answers, writer))

    def cut():
        server.is_up = False
        while writers:
            writers.pop().close()

    async with await asyncio.start_server(relay, HOST, 0) as server:
        server.is_up, server.cut = True, cut
        server.address = f"tcp://{HOST}:{server.sockets[0].getsockname()[1]}"
        yield server
        cut()
        await asyncio.gather(*relays)


async def test_a_short_outage_costs_no_attempt(network, make, running, block, tmp_path, caplog):
    """S21.6."""
    queue = await running(await make(run_in=DaskRunner(network.address)))
    network.cut()
    await eventually(lambda: "no connection to the Dask scheduler" in caplog.text)
    block.unlink()
    network.is_up = True
    assert (await queue.result("a", timeout=LONG), calls(tmp_path)) == (1, ["a"])


async def test_a_long_outage_fails_only_what_is_on_the_cluster(network, make, running, block, job):
    """S21.6: the scheduler is unreachable at the start."""
    queue = await running(await make(run_in=DaskRunner(network.address, lost_after=timedelta(seconds=1))))
    await queue.stop()
    network.cut()
    await queue.enqueue(job(), retry_policy=ONCE)
    await queue.start()
    assert "stayed unreachable" in (await failure(queue)).error
    assert [reason.kind for reason in (await queue.explain("b")).reasons] == [ReasonKind.GATE]
    block.unlink()
    network.is_up = True
    assert await queue.result("b", timeout=LONG) == 1


async def test_wrong_use_is_refused(make, cluster):
    with pytest.raises(TypeError, match="scheduler_address"):
        DaskRunner(cluster)
    for address in ("", HOST, f"http://{HOST}:{cluster.port}"):
        with pytest.raises(ValueError, match="tcp://host:8786"):
            DaskRunner(address)
    runner, lock = DaskRunner(cluster.address), threading.Lock()
    queue = await make(run_in=runner)
    with pytest.raises(TypeError, match="cannot be pickled"):
        queue.register(Work, lambda task, context: lock.locked(), run_in=runner)
    with pytest.raises(ValueError, match="another queue"):
        await make(run_in=runner)


def test_the_import_names_the_extra():
    program = "import sys; sys.modules['distributed'] = None; import durable_queue.dask"
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert 'pip install "durable-queue[dask]"' in done.stderr
