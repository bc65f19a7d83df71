"""`max_tasks_per_process`, with real processes."""

import asyncio
import sys

import psutil
import pytest

from durable_queue import BlockingQueue, DurableQueue, MemoryQueueStorage, TaskFailedError, run
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.testing import crash
from tests.core.engine.common import MINUTE, NOW, assert_task, begin_stop, memory_only, settle, tries
from tests.helpers.threads import new_threads
from tests.helpers.waiting import eventually, until
from tests.processes.process.process_handlers import Call, cached_pid, dispatch, pids_of_three
from tests.processes.process.test_run_in_process import ended, running

pytestmark = [pytest.mark.medium, pytest.mark.slow]


@pytest.fixture
async def start(make_queue):
    """Start a queue with one slot, whose processes are replaced after so many attempts."""
    queues = []

    async def start(attempts):
        queues.append(queue := make_queue(max_tasks_per_process=attempts))
        queue.register(Call, dispatch, run_in="process", timeout=MINUTE, retry_policy=tries(1))
        await queue.start()
        return queue

    yield start
    for queue in queues:
        await crash(queue)


async def pid(queue):
    return (await ended(queue, "pid")).result


@memory_only
async def test_failed_and_cancelled_attempts_count_and_a_cached_result_does_not(start):
    """S21.9."""
    queue = await start(4)
    queue.register(cached_pid)
    first = await queue.result(await queue.enqueue(cached_pid.bind()))
    assert await queue.result(await queue.enqueue(cached_pid.bind())) == first
    assert_task(await ended(queue, "fail", "decode"), "failed", error_type="UnicodeDecodeError")
    task_id, _ = await running(queue, "until_asked")
    await queue.cancel(task_id, force=False)

    assert await pid(queue) == first
    assert await pid(queue) == await pid(queue) != first
    assert not psutil.pid_exists(first)


@memory_only
@pytest.mark.parametrize("end", ["timeout", "death"])
async def test_the_count_begins_anew_after_a_process_has_died(start, clock, end):
    """S21.9, S21.2: it dies in its last attempt."""
    queue = await start(2)
    first = await pid(queue)
    if end == "timeout":
        task_id, *_ = await running(queue, "hold_the_gil")
        clock.advance(MINUTE)
        assert_task(await queue.wait(task_id), "failed", error_type="TaskTimeoutError")
    else:
        assert_task(await ended(queue, "fail", "_exit"), "failed", error_type="ChildProcessError")

    assert await pid(queue) == await pid(queue) != first


@pytest.fixture
async def exiting(start, monkeypatch, tmp_path):
    """A queue whose process has had its attempt, and is in an exit handler until there is a file "go"."""
    queue = await start(1)
    for name in "EXIT_SECONDS", "MIN_EXIT_SECONDS":
        monkeypatch.setattr(sys.modules["durable_queue._processes.pool"], name, 60)
    assert_task(await ended(queue, "flush_at_exit", str(tmp_path / "flushing")), "completed")
    await eventually((tmp_path / "flushing").exists)
    yield queue
    (tmp_path / "go").touch()


async def waiting_attempt(queue):
    task_id = await queue.enqueue(Call("pid"))
    await settle()
    assert_task(await queue.get_task(task_id), "running")
    [pool] = engine_of(queue).consumer.runners.all
    assert len(pool.children) == 1
    return task_id


@memory_only
async def test_the_next_attempt_waits_for_the_exit_handlers_without_using_its_timeout(
    exiting, clock, tmp_path, caplog
):
    """S21.9."""
    task_id = await waiting_attempt(exiting)
    clock.advance(MINUTE)

    (tmp_path / "go").touch()

    assert_task(await exiting.wait(task_id), "completed", attempts=1)
    assert ((tmp_path / "sent").exists(), caplog.messages) == (True, [])


@memory_only
async def test_an_attempt_that_is_cancelled_while_it_waits_calls_nothing(exiting, tmp_path):
    """S21.9."""
    task_id = await waiting_attempt(exiting)

    await exiting.cancel(task_id, force=False)
    (tmp_path / "go").touch()

    assert_task(await exiting.wait(task_id), "cancelled")


@memory_only
async def test_a_process_that_does_not_exit_is_killed_with_a_warning(exiting, monkeypatch, caplog):
    """S21.9."""
    task_id = await waiting_attempt(exiting)

    monkeypatch.setattr("durable_queue._processes.pool.EXIT_SECONDS", 0)

    await eventually(lambda: "is killed: its exit handlers" in caplog.text)
    assert_task(await exiting.wait(task_id), "completed", attempts=1)


@memory_only
@pytest.mark.parametrize("how", ["force", "grace"])
async def test_ending_the_attempt_that_waits_spares_the_exit_handlers(exiting, clock, tmp_path, how):
    """S21.9, S7.11."""
    task_id = await waiting_attempt(exiting)

    if how == "force":
        await exiting.cancel(task_id, force=True)
        assert_task(await exiting.wait(task_id), "cancelled")
    stopping = await begin_stop(exiting, NOW)
    clock.advance(NOW)
    await settle()
    if how == "grace":
        assert_task(await exiting.get_task(task_id), "pending", attempts=0)

    assert not stopping.done()
    (tmp_path / "go").touch()
    await stopping
    assert (tmp_path / "sent").exists()


def test_a_stopped_queue_goes_on_in_another_event_loop(monkeypatch):
    """S21.9: even if the stop has given up waiting for a process, whose end the old event loop then never sees."""
    monkeypatch.setattr("durable_queue._processes.pool.REAP_SECONDS", -60)
    queue = DurableQueue(MemoryQueueStorage(), max_tasks_per_process=1)
    queue.register(Call, dispatch, run_in="process")

    async def work():
        await queue.start()
        task = await ended(queue, "pid")
        await queue.stop()
        return task

    for _ in range(2):
        assert_task(asyncio.run(work()), "completed")


@pytest.mark.long
def test_replacements_leave_no_process_thread_or_descriptor():
    """S21.9: not even while the queue runs."""
    me = psutil.Process()
    # Python itself keeps handles of Windows for a while.
    descriptors = getattr(me, "num_fds", int)
    with BlockingQueue(MemoryQueueStorage(), max_concurrent_tasks=2, max_tasks_per_process=1) as queue:
        queue.register(Call, dispatch, run_in="process")
        children, threads, count = set(me.children()), set(new_threads()), descriptors()

        tasks = queue.wait_all(queue.enqueue_all([Call("pid")] * 6))

        assert len({task.result for task in tasks}) == 6
        until(lambda: set(me.children()) <= children and set(new_threads()) <= threads)
        until(descriptors, lambda now: now <= count)


def test_a_run_takes_the_option_and_resumes_with_another_value(tmp_path):
    """S21.9."""
    call, file = pids_of_three.bind(str(tmp_path)), tmp_path / "run.db"
    with pytest.raises(TaskFailedError):
        run(call, file)
    (tmp_path / "go").touch()

    pids = run(call, file, max_tasks_per_process=1)

    assert len(set(pids)) == 3
    assert (tmp_path / "calls").read_text() == "012" + "12"


@pytest.mark.parametrize(("value", "error"), [(0, ValueError), (1.0, TypeError), (True, TypeError)])
def test_a_bad_value_is_refused(value, error):
    """S21.9."""
    with pytest.raises(error, match="max_tasks_per_process must be"):
        BlockingQueue(MemoryQueueStorage(), max_tasks_per_process=value)
