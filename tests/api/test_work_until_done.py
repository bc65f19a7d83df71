"""`work_until_done`: what a worker stays for, and that its exit strands no task."""

import asyncio
import itertools
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import attrs
import pytest

from durable_queue import (
    DurableQueueError,
    ManualGate,
    MemoryQueueStorage,
    PollingGate,
    QueueStateError,
    RateLimit,
    RetryPolicy,
    RunState,
    StorageError,
    TaskContext,
    TaskStatus,
    batched,
    stop_on_signals,
    task,
)
from durable_queue.testing import FlakyStorage
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.platforms import removes_open_files, signal_main_thread
from tests.helpers.support import Work
from tests.helpers.waiting import DEADLINE, eventually, until
from tests.worker.tools import OutdatedOnRequest

pytestmark = pytest.mark.medium


@pytest.fixture
def in_thread():
    """Starts a call in another thread. Closing the queue ends it."""
    pool = ThreadPoolExecutor()
    yield pool.submit
    pool.shutdown(wait=False)


def wants_to_launch(queue):
    try:
        queue.ensure_worker(["no-such-program"])
    except DurableQueueError as error:
        return "cannot be started" in str(error)
    return False


class Interleaved(SqliteQueueStorage):
    """Calls a function before one of its operations, which are counted once `countdown` is set."""

    countdown = -1

    def _open_connection(self):
        self.countdown -= 1
        if self.countdown == 0:
            self.action()
        return super()._open_connection()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["plain", "depends_on", "read before the dependency ended"])
def test_an_add_before_any_operation_of_the_exit_is_not_stranded(make_queue, tmp_path, kind):
    """S13.19, S13.20: either this worker runs the task, or the add starts another worker."""

    def play(moment):
        file, launches = tmp_path / f"{moment}.db", []
        storage, of_tool = (
            Interleaved(file, synchronous="NORMAL"),
            SqliteQueueStorage(file, synchronous="NORMAL"),
        )
        tool = make_queue(of_tool)
        first = tool.get_task(tool.enqueue(Work(1)))

        def add():
            if kind.startswith("read"):
                waiting = attrs.evolve(
                    first, id="late", sequence=9, status=TaskStatus.WAITING, depends_on=(first.id,)
                )
                tool.call(of_tool.save(waiting))
            else:
                tool.enqueue(Work(2), depends_on=[first.id] if kind == "depends_on" else [])
            launches.append(wants_to_launch(tool))

        async def begin_countdown(task, context):
            if context.record.id == first.id:
                storage.action, storage.countdown = add, moment

        worker = make_queue(storage, begin_countdown)
        worker.work_until_done()
        if launches == [True]:
            make_queue(file).work_until_done()
        assert tool.counts()["completed"] == 1 + len(launches), f"stranded at operation {moment}"
        return launches

    launches = [one for [one] in itertools.takewhile(bool, map(play, itertools.count(1)))]
    assert launches.count(False) >= 5
    assert launches.count(True) >= 2


@pytest.mark.slow
def test_it_stays_for_retries_postponements_rates_and_dependents(make_queue, storage):
    """S13.19."""
    calls = []

    @task(retry_policy=RetryPolicy.fixed(max_attempts=2, delay=0.03), rate_limit=RateLimit(1, per=0.05))
    def flaky() -> None:
        calls.append(None)
        if len(calls) == 1:
            TaskContext.current().postpone(delay=1)
        if len(calls) == 2:
            raise OSError

    queue = make_queue(storage, tasks=[flaky], clock=None)
    last = queue.enqueue(Work(7), depends_on=[queue.enqueue(flaky.bind())])
    queue.work_until_done()
    assert (len(calls), queue.get_task(last).result, queue.run_state) == (3, 7, RunState.IDLE)


def test_it_leaves_held_and_parked_tasks_their_dependents_and_future_runs(make_queue, file, caplog):
    """S13.19."""

    @task
    def unknown() -> None: ...

    parked = make_queue(file, tasks=[unknown]).enqueue(unknown.bind())
    queue = make_queue(file)
    queue.hold(held := queue.enqueue(Work(1)))
    queue.enqueue(Work(2), depends_on=[held, parked])
    queue.schedule("hourly", Work(3), every=3600)
    queue.enqueue(Work(4))
    queue.work_until_done()
    assert [one.result for one in queue.get_tasks(status="completed")] == [4]
    assert queue.get_task(parked).hold_reason == "parked"
    assert "hourly" not in caplog.text


@pytest.fixture
def begin_to_wait(in_thread, caplog, monkeypatch):
    """Starts `work_until_done`, and returns once it has warned that the fake clock keeps a delayed task waiting."""

    def begin(queue):
        monkeypatch.setattr("durable_queue._core.engine.advice.standstill.PATIENCE", 0.01)
        working = in_thread(queue.work_until_done)
        until(lambda: "clock" in caplog.text)
        return working

    return begin


def test_it_ends_when_the_task_that_it_stays_for_is_cancelled(make_queue, file, begin_to_wait):
    """S13.19."""
    tool = make_queue(file)
    later = tool.enqueue(Work(1), delay=3600)
    working = begin_to_wait(make_queue(file))
    assert tool.consumer() is not None
    tool.cancel(later)
    working.result(DEADLINE)
    assert tool.consumer() is None


@task(requires=["online"])
def needs_gate() -> None: ...


def test_it_stays_for_a_task_behind_a_closed_manual_gate(make_queue, in_thread, caplog):
    """S13.19."""
    queue = make_queue(gates={"online": (gate := ManualGate(is_open=False))}, tasks=[needs_gate])
    task_id = queue.enqueue(needs_gate.bind())
    working = in_thread(queue.work_until_done)
    until(lambda: queue.run_state is RunState.RUNNING)
    for number in range(3):
        queue.wait(queue.enqueue(Work(number)), timeout=DEADLINE)
    gate.open()
    working.result(DEADLINE)
    assert (queue.get_task(task_id).status, caplog.messages) == ("completed", [])


def test_it_stays_for_a_task_behind_a_polling_gate(make_queue, caplog):
    """S13.19: each poll gives the event loop a turn, and a storage in memory needs nothing else."""
    polls = itertools.count()
    gate = PollingGate(lambda: next(polls) > 50, every=0.002)
    queue = make_queue(gates={"online": gate}, tasks=[needs_gate], clock=None)
    queue.enqueue(needs_gate.bind())
    queue.work_until_done()
    assert (queue.counts()["completed"], caplog.messages) == (1, [])


@pytest.mark.parametrize("standby", [False, True])
def test_it_returns_without_a_word_beside_a_consumer(make_queue, file, caplog, standby):
    """S13.19, S13.20."""
    make_queue(file).start(paused=True)
    queue = make_queue(file, standby=standby)
    queue.enqueue(Work(1))
    queue.work_until_done()
    assert (queue.counts()["pending"], queue.run_state, caplog.messages) == (1, RunState.IDLE, [])
    assert not wants_to_launch(queue)


def test_a_borrowed_lock_is_no_consumer(make_queue, file, in_thread):
    """S13.20."""
    borrower = make_queue(storage := SqliteQueueStorage(file))
    borrower.call(storage.borrow_consumer())
    waited = threading.Event()
    queue = make_queue(watched := Interleaved(file))
    queue.enqueue(Work(1))
    assert wants_to_launch(queue)
    watched.action, watched.countdown = waited.set, 30
    working = in_thread(queue.work_until_done)
    assert waited.wait(DEADLINE)
    borrower.call(storage.release_consumer())
    working.result(DEADLINE)
    assert queue.counts()["completed"] == 1


@pytest.mark.parametrize("method", ["work_until_done", "start"])
def test_a_stopping_queue_is_no_consumer_and_does_not_start_again(make_queue, file, in_thread, method):
    """S13.19, S13.20."""
    may_end, waited = threading.Event(), threading.Event()
    first, second = (
        make_queue(file, lambda task, context: may_end.wait(DEADLINE)),
        make_queue(watched := Interleaved(file)),
    )
    first.enqueue(Work(1))
    working = in_thread(getattr(first, method))
    until(lambda: first.counts()["running"])
    in_thread(first.stop)
    until(lambda: wants_to_launch(second))
    assert second.counts()["running"] == 1
    task_id = second.enqueue(Work(2))
    watched.action, watched.countdown = waited.set, 2
    succeeding = in_thread(second.work_until_done)
    assert waited.wait(DEADLINE)
    may_end.set()
    working.result(DEADLINE)
    succeeding.result(DEADLINE)
    assert second.get_task(task_id).result == 2


def test_a_stop_during_the_write_of_a_claim_is_published(make_queue, file):
    """S13.20: the claimed task still runs, so the stop may take long."""

    class Stopping(SqliteQueueStorage):
        async def apply(self, changes):
            queue.begin(queue.asynchronous.stop())
            await eventually(lambda: queue.run_state is RunState.STOPPING)
            await super().apply(changes)

    tool = make_queue(file)
    task_id = tool.enqueue(Work(1))
    queue = make_queue(Stopping(file), lambda task, context: until(lambda: wants_to_launch(tool)))
    queue.work_until_done()
    assert tool.get_task(task_id).result is True


def test_a_locked_file_only_delays_the_start(make_queue, file):
    """S13.19."""
    refusals = [StorageError("database is locked", kind="locked")]

    class LockedOnce(SqliteQueueStorage):
        async def changes_elsewhere(self):
            if refusals:
                raise refusals.pop()
            return await super().changes_elsewhere()

    queue = make_queue(LockedOnce(file))
    queue.enqueue(Work(1))
    queue.work_until_done()
    assert (queue.counts()["completed"], refusals) == (1, [])


def test_a_locked_storage_without_a_mailbox_is_not_taken_for_another_consumer(make_queue):
    """S13.19."""
    queue = make_queue(storage := FlakyStorage(MemoryQueueStorage()))
    queue.enqueue(Work(1))
    storage.fail("acquire_consumer", error=StorageError("database is locked", kind="locked"))
    queue.work_until_done()
    assert queue.counts()["completed"] == 1


def test_a_signal_ends_it_without_an_error(make_queue, file):
    """S13.19: also a signal that came before the call."""
    queue = make_queue(file, lambda task, context: signal_main_thread(signal.SIGTERM))
    queue.enqueue(Work(1))
    queue.enqueue(Work(2), delay=3600)
    with stop_on_signals(queue):
        queue.work_until_done()
        until(lambda: queue.is_closed)
        queue.work_until_done()
    assert [one.status for one in queue.get_tasks()] == ["completed", "pending"]


def test_a_started_queue_finishes_its_work_and_stops(make_queue):
    """S13.19."""
    with make_queue() as queue:
        queue.enqueue_all(map(Work, range(20)))
        queue.work_until_done()
        assert (queue.counts()["completed"], queue.run_state) == (20, RunState.IDLE)


def test_an_exit_in_a_task_fails_only_that_task(make_queue):
    """S13.7."""
    queue = make_queue(work=lambda task, context: task.n or sys.exit("not found"))
    queue.enqueue_all([Work(0), Work(1)])
    queue.work_until_done()
    assert [one.status for one in queue.get_tasks()] == ["failed", "completed"]


def test_a_task_cannot_call_it(make_queue):
    """S13.3."""
    with make_queue(work=lambda task, context: queue.work_until_done()) as queue:
        assert queue.wait(queue.enqueue(Work(1))).last_failure.error_type == QueueStateError.__name__


@removes_open_files
@pytest.mark.slow
def test_it_ends_when_its_file_is_deleted(make_queue, tmp_path):
    """S13.19."""
    queue = make_queue(file := tmp_path / "queue.db", lambda task, context: file.unlink(), clock=None)
    queue.enqueue(Work(1))
    with pytest.raises(StorageError, match="the worker has stopped"):
        queue.work_until_done()


@pytest.mark.parametrize("kind", ["plain", "cached", "unknown", "scheduled"])
def test_an_outdated_worker_stores_its_outcome_and_leaves_the_next_task_as_it_is(
    make_queue, file, clock, monkeypatch, kind
):
    """S13.21: the claim, the hit or the parking would share a write with that outcome."""

    @task(cache=True)
    def cached() -> int:
        return 1

    @task
    def unknown() -> None: ...

    def upgrade(task, context):
        if kind == "scheduled":
            left.append(tool.schedule("feed", Work(2), every=60).task_id)
            clock.advance(60)
        else:
            left.append(
                tool.enqueue({"plain": Work(2), "cached": cached.bind(), "unknown": unknown.bind()}[kind])
            )
        duty.is_outdated = True

    duty, left = OutdatedOnRequest(monkeypatch), []
    tool, worker = make_queue(file, tasks=[cached, unknown]), make_queue(file, upgrade, tasks=[cached])
    last = tool.enqueue(Work(1), depends_on=[tool.enqueue(cached.bind())])
    worker.work_until_done()
    [record] = map(tool.get_task, left)
    assert (tool.get_task(last).status, tool.counts()["pending"], duty.has_ended) == ("completed", 1, True)
    assert (record.status, record.held, record.attempts) == ("pending", False, 0)


def test_an_outdated_worker_keeps_a_schedule_whose_run_expires(make_queue, file, clock, monkeypatch):
    """S13.21: the expiry shares a write with a claim that is taken back."""

    async def upgrade(task, context):
        clock.advance(90)
        duty.is_outdated = True

    duty, queue = OutdatedOnRequest(monkeypatch), make_queue(file, upgrade)
    first = queue.schedule("feed", Work(1), every=60, expires_in=10)
    queue.enqueue_all([Work(2), Work(3)])
    queue.work_until_done()
    assert (queue.get_task(first.task_id).status, len(queue.schedules())) == ("cancelled", 1)


def test_after_a_failed_restart_no_newer_item_joins_a_batch(make_queue, file, monkeypatch):
    """S13.21."""

    @task
    @batched(10, wait=0)
    def send(numbers: list[int]) -> None:
        sent.extend(numbers)

    queue, sent = make_queue(file, tasks=[send]), []
    ids = queue.enqueue_all([send.bind(number) for number in range(6)])
    OutdatedOnRequest(monkeypatch).fail_restart(newer=ids[1::2])
    queue.work_until_done(when_done=lambda: sent.append("done"))
    assert sent == [0, 2, 4]


def test_after_a_failed_restart_the_cache_completes_no_newer_task(make_queue, file, monkeypatch):
    """S13.21: the stored result is that of the old code."""

    @task(cache=True)
    def cached() -> int:
        return 1

    queue = make_queue(file, tasks=[cached])
    queue.enqueue(cached.bind())
    queue.work_until_done()
    newer, older = queue.enqueue(cached.bind()), queue.enqueue(cached.bind())
    OutdatedOnRequest(monkeypatch).fail_restart(newer=[newer])
    queue.work_until_done()
    assert (queue.get_task(newer).status, queue.get_task(older).status) == ("pending", "completed")


def test_when_done_is_called_after_the_last_task_and_may_use_the_queue(make_queue, file):
    """S13.19."""
    queue, seen = make_queue(file), []
    queue.enqueue(Work(2), depends_on=[queue.enqueue(Work(1))])
    queue.hold(queue.enqueue(Work(3)))

    def report():
        seen.append((queue.counts()["completed"], queue.run_state, threading.current_thread()))
        return "ignored"

    assert queue.work_until_done(when_done=report) is None
    assert seen == [(2, RunState.IDLE, threading.current_thread())]
    with pytest.raises(ZeroDivisionError):
        queue.work_until_done(when_done=lambda: 1 / 0)


def test_when_done_is_not_called_after_a_stop_or_beside_another_consumer(make_queue, file, in_thread):
    """S13.19."""
    queue, calls = make_queue(file), []
    queue.enqueue(Work(1), delay=3600)
    working = in_thread(queue.work_until_done, when_done=lambda: calls.append("stopped"))
    until(lambda: queue.run_state is RunState.RUNNING)
    make_queue(file).work_until_done(when_done=lambda: calls.append("beside"))
    queue.stop()
    working.result(DEADLINE)
    assert calls == []


@pytest.mark.parametrize("wrong", ["a result", asyncio.sleep])
def test_when_done_must_be_a_plain_function(make_queue, file, wrong):
    """S13.19."""
    with pytest.raises(TypeError, match="when_done must be a plain function"):
        make_queue(file).work_until_done(when_done=wrong)
