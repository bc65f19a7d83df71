"""How a process may end, and what the next one finds: crashes, interrupts, exits, unclosed queues, one consumer."""

import signal
import sqlite3
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import attrs
import pytest

from durable_queue import DurableQueue, HandOffError, RetryPolicy, TaskStatus
from durable_queue.testing import FAKE_START, advance, run_until_idle
from durable_queue_sqlite import SqliteEffects, SqliteQueueStorage
from tests.core.engine.several_processes.bench import Ended
from tests.core.engine.several_processes.schedule_child import HOUR
from tests.helpers.platforms import IS_WINDOWS, needs_linux, needs_posix
from tests.helpers.support import Work
from tests.sqlite.support import execute

pytestmark = pytest.mark.slow

PENDING, RUNNING = TaskStatus.PENDING, TaskStatus.RUNNING
COMPLETED, FAILED = TaskStatus.COMPLETED, TaskStatus.FAILED
REFUSED = "the queue was not started: another queue consumes this storage (QueueInUseError)\n"


def states(tasks):
    return [(task.status, task.attempts) for task in tasks]


async def records(bench):
    """Return what is stored, without recovering it; the file is whole and not locked."""
    assert execute(bench.file, "PRAGMA integrity_check") == [("ok",)]
    async with SqliteQueueStorage(bench.file) as storage:
        return await storage.get_all()


async def run_on(bench):
    """Recover and run what is left with a handler that succeeds; return the records."""

    async def work(task, context):
        with bench.marks.open("a") as marks:
            marks.write(f"{task.n}\n")
        return "done"

    async with SqliteQueueStorage(bench.file) as storage:
        queue = DurableQueue(storage)
        queue.register(Work, work)
        await queue.start(paused=True)
        assert (await queue.counts())[RUNNING] == 0, "what was running is recovered when start returns"
        await queue.resume()
        await queue.drain(within=timedelta(seconds=1))
        await queue.close()
        return await storage.get_all()


@pytest.mark.parametrize("scenario", ["forever", "forever in a thread"])
async def test_a_killed_process_is_recovered(bench, scenario):
    """S7.2: after SIGKILL the task is running in the file; the next start recovers it by its policy."""
    assert bench.kill(scenario) == "started"
    assert states(await records(bench)) == [(RUNNING, 1)]
    (after,) = await run_on(bench)

    assert (after.status, after.attempts, after.interruptions) == (COMPLETED, 2, 1)
    assert after.last_failure.error_type == "TaskInterruptedError"
    assert bench.starts() == ["0", "0"]


async def test_a_killed_process_whose_task_has_no_attempts_left(bench):
    """S7.2: it fails with an error that says so, and its handler is not called again."""
    assert bench.kill("forever") == "started"
    async with SqliteQueueStorage(bench.file) as storage:
        (task,) = await storage.get_all()
        await storage.update(attrs.evolve(task, retry_policy=RetryPolicy.none()))
    (after,) = await run_on(bench)

    assert (after.status, after.attempts) == (FAILED, 1)
    assert after.updated_at > task.updated_at
    assert "interrupted" in after.last_failure.error
    assert bench.starts() == ["0"]


async def test_a_process_killed_before_its_hand_off_was_stored(bench, open_queue):
    """S9.3: outside work has the reference already; its report is refused once the recovered task has a new one."""
    old = bench.kill("hand off")
    queue = await open_queue(lambda task, context: context.hand_off(), clock=None)
    async with queue:
        await queue.drain(within=timedelta(seconds=1))
        (task,) = await queue.hand_offs()
        assert (task.attempts, task.interruptions) == (2, 1)
        with pytest.raises(HandOffError, match="another reference"):
            await queue.complete_hand_off(task.id, reference=old)
        assert await queue.complete_hand_off(task.id, reference=task.hand_off_reference, result=5)
        assert (await queue.wait(task.id)).result == 5


@pytest.mark.parametrize(
    ("scenario", "status"),
    [pytest.param("interrupt", -signal.SIGINT, marks=needs_posix), ("leave", 3), ("leave in a thread", 3)],
)
async def test_keyboard_interrupt_and_exit_leave_through_the_loop(bench, scenario, status):
    """S5.4: the process ends with the usual status; the task is recovered, the one behind it was not begun."""
    ended = bench.start(scenario).end()
    assert ended.status == status
    assert "never retrieved" not in ended.errors
    assert "was destroyed" not in ended.errors
    assert states(await records(bench)) == [(RUNNING, 1), (PENDING, 0)]

    assert states(await run_on(bench)) == [(COMPLETED, 2), (COMPLETED, 1)]
    assert bench.starts() == ["0", "0", "1"]


@pytest.mark.parametrize("scenario", ["unclosed", "unclosed in threads", "cancel everything"])
async def test_a_program_that_ends_with_handlers_running(bench, scenario):
    """S5.12: it exits in silence, nothing is written for what ran, nothing new was begun; all is recovered."""
    assert bench.start(scenario).end() == Ended(0, "")
    before = await records(bench)
    assert states(before) == [(RUNNING, 1)] * 3 + [(PENDING, 0)] * 2
    assert {task.last_failure for task in before} == {None}

    assert states(await run_on(bench)) == [(COMPLETED, 2)] * 3 + [(COMPLETED, 1)] * 2


async def test_handlers_that_swallow_the_end_of_the_program(bench):
    """S5.11: whether their results are stored in time or not, the process exits and nothing is lost."""
    # Not always in silence: their write begins after `asyncio.run` has cancelled all tasks, and may outlast the loop.
    assert bench.start("unclosed and stubborn").end().status == 0
    assert {task.status for task in await records(bench)} <= {RUNNING, COMPLETED}

    assert {task.status for task in await run_on(bench)} == {COMPLETED}


@needs_posix
async def test_an_interrupt_from_the_keyboard_closes_the_queue(bench):
    """S7.11: Ctrl-C ends the main task; async with stops with its grace and puts the running task back."""
    child = bench.start("graceful")
    assert child.line() == "started"
    child.process.send_signal(signal.SIGINT)
    ended = child.end()

    assert ended.status == -signal.SIGINT
    assert states(await records(bench)) == [(PENDING, 0)]


@needs_posix
async def test_a_second_interrupt_ends_a_program_that_waits_for_its_handlers(bench):
    """S5.12, S13.4: without a grace the first Ctrl-C waits for the handler, the second one tears the program down."""
    child = bench.start("forever")
    assert child.line() == "started"
    child.process.send_signal(signal.SIGINT)
    while child.process.poll() is None:
        child.process.send_signal(signal.SIGINT)
    ended = child.end()

    assert ended.status == -signal.SIGINT
    assert "was destroyed" not in ended.errors
    assert states(await records(bench)) == [(RUNNING, 1)]


async def test_what_was_enqueued_is_there_although_nothing_was_closed(bench):
    """S2.1: the process exits by itself and in silence."""
    assert bench.start("enqueue only").end() == Ended(0, "")

    assert [task.status for task in await records(bench)] == [PENDING]


async def test_closing_while_start_has_not_returned(bench):
    """S7.6: the program ends in silence; what a crash had left running is recovered, then or by the next start."""
    assert bench.kill("forever") == "started"
    closing = bench.start("close while starting")
    assert closing.line() == "closing"
    assert closing.end() == Ended(0, "")
    (after,) = await run_on(bench)

    assert (after.status, after.attempts, after.interruptions) == (COMPLETED, 2, 1)
    assert bench.starts() == ["0", "0"]


def test_a_program_that_could_not_open_its_file_ends(bench):
    """S10.8: after the error of a file that is no database no thread keeps the program alive."""
    bench.file.write_text("no database " * 1000)
    child = bench.start("open what is none")
    assert child.line() == "refused"
    assert child.end() == Ended(0, "")


@needs_linux
def test_closing_twice_leaves_neither_thread_nor_descriptor(bench):
    """S7.6: after close no thread and no open file is left, and the file can be deleted."""
    child = bench.start("close twice")
    assert child.line() == "threads []"
    assert child.line() == "files []"
    assert child.end() == Ended(0, "")

    bench.file.unlink()


async def test_one_consumer_per_file_among_processes(bench, open_queue, tmp_path):
    """S7.9: a second process is refused by whatever spelling of the path and touches nothing, until the first dies."""
    (tmp_path / "elsewhere").mkdir()
    if IS_WINDOWS:
        alias = tmp_path / "QUEUE.DB"
    else:
        alias = tmp_path / "elsewhere" / "link.db"
        alias.symlink_to(bench.file)
    first = bench.start("consume")
    assert first.line() == "consuming"
    queue = await open_queue(None, clock=None)
    task_id = await queue.enqueue(Work(7))
    assert first.line() == "started"
    before = await queue.get_task(task_id)
    for spelling in (bench.file, "queue.db", "./elsewhere/../queue.db", alias):
        second = bench.start("consume", file=spelling)
        assert second.line() == "in use"
        assert second.end() == Ended(0, REFUSED)
    assert await queue.get_task(task_id) == before
    first.process.kill()
    first.end()
    third = bench.start("consume", file=alias)

    assert third.line() == "consuming"


@pytest.mark.parametrize(
    ("scenario", "calls", "skipped", "result"),
    [
        ("before the commit", [Work(5)], False, "paid by the second process"),
        ("after the commit", [], True, "paid by the first process"),
    ],
)
async def test_a_process_killed_around_the_commit_pays_once(bench, file, scenario, calls, skipped, result):
    """S17.1, S17.2: the effect is there once, wherever the process died, also with a single attempt."""
    assert bench.kill(scenario) == "started"
    called = []

    async def pay(task, context):
        called.append(task)
        with closing(sqlite3.connect(bench.file)) as database, database:
            database.execute("INSERT INTO payments VALUES (?)", (task.n,))
            return SqliteEffects(database).done(context, "paid by the second process")

    async with SqliteQueueStorage(bench.file) as storage:
        queue = DurableQueue(storage)
        queue.register(Work, pay, rerun_interrupted=scenario == "before the commit")
        async with queue:
            await queue.drain(within=timedelta(seconds=1))
        (task,) = await storage.get_all()

    assert called == calls
    assert (task.status, task.skipped, task.result) == (COMPLETED, skipped, result)
    assert execute(file, "SELECT amount FROM payments") == [(5,)]


@pytest.mark.skipif(not hasattr(signal, "SIGKILL"), reason="this system does not kill")
@pytest.mark.parametrize(
    ("kill", "stored", "left"),
    [
        ("1:after", 1, [1, 2]),
        ("2:before", 1, [1, 2]),
        ("2:after", 2, [1, 2]),
        ("3:before", 2, [1, 2]),
        ("3:after", 2, [2]),
    ],
)
async def test_a_kill_around_the_start_of_a_run_neither_loses_nor_doubles_one(
    bench, open_queue, clock, kill, stored, left
):
    """S18.1, S10.10: before the commit nothing has happened, after it the next run is there; always exactly one."""
    bench.program = Path(__file__).with_name("schedule_child.py")
    assert bench.start(kill).end().status == -signal.SIGKILL
    keys = []

    async def work(task, context):
        keys.append(context.idempotency_key)

    clock.advance(HOUR)
    queue = await open_queue(work)
    assert len(await queue.get_tasks()) == stored
    await queue.start()
    await run_until_idle(queue)

    [planned] = await queue.get_tasks(status=PENDING)
    assert planned.next_attempt_at == FAKE_START + 2 * HOUR
    assert [one.task_id for one in await queue.schedules()] == [planned.id]
    await advance(queue, clock, HOUR)
    assert keys == [f"hourly@2030-01-01T0{hour}:00:00.000000+00:00" for hour in left]
