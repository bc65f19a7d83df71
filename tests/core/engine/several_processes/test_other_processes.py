"""Several processes, or connections, over one file: who may do what, and when it is noticed (S7.9, S7.13)."""

import asyncio
import logging
import os
import sqlite3
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import attrs
import pytest

from durable_queue import (
    DependencyFailurePolicy,
    QueueInUseError,
    QueueStorageFailure,
    RunState,
    StoredTask,
    TaskGraph,
    TaskHandedOff,
    TaskStarted,
    TaskStatus,
    UnknownTaskTypeError,
)
from durable_queue.testing import collect_events, run_until_idle
from tests.helpers.platforms import needs_symlinks
from tests.helpers.support import Other, Work
from tests.sqlite.support import run_python, start_python

pytestmark = pytest.mark.slow

SECOND = timedelta(seconds=1)
HOUR = timedelta(hours=1)

ENQUEUE_ELSEWHERE = """
    import asyncio, sys
    from durable_queue import DurableQueue
    from durable_queue_sqlite import SqliteQueueStorage
    from tests.helpers.support import Work

    async def main():
        async with SqliteQueueStorage(sys.argv[1]) as storage:
            queue = DurableQueue(storage)
            queue.register(Work)
            first = await queue.enqueue(Work(7))
            await queue.enqueue(Work(8), depends_on=[first])
            print(len(await queue.get_tasks()), flush=True)
            await queue.close()

    asyncio.run(main())
"""


@pytest.fixture(autouse=True)
def no_wake_ups(monkeypatch):
    """These promises rest on the poll alone."""
    monkeypatch.setattr("durable_queue_sqlite._wake.wake_ups.WakeUps.open", lambda self, file: None)


@pytest.fixture
async def elsewhere(open_queue, consumer):
    """A queue that only enqueues, over a connection of its own, as in another process."""
    return await open_queue()


async def test_what_another_process_enqueues_starts_within_a_second(file, clock, consumer, notes):
    """S7.9: an idle consumer runs a foreign task and its dependent when a second has passed."""
    await run_until_idle(consumer)
    assert await asyncio.to_thread(run_python, ENQUEUE_ELSEWHERE, file) == "2\n"
    assert notes.seen == []
    with consumer.subscribe(TaskStarted) as starts:
        clock.advance(SECOND)
        await anext(starts)
        await anext(starts)
    assert notes.seen[0] == 7


@pytest.mark.parametrize("delay", [None, HOUR])
async def test_a_foreign_task_is_noticed_by_its_own_time(clock, consumer, elsewhere, notes, delay):
    """S7.9: due at once or later, in the middle of a longer wait of the consumer."""
    await consumer.enqueue(Work(1), delay=10 * HOUR)
    await run_until_idle(consumer)
    task_id = await elsewhere.enqueue(Work(2), delay=delay)
    clock.advance(SECOND)
    if delay is not None:
        await run_until_idle(consumer)
        assert notes.seen == []
        clock.advance(delay)
    await consumer.wait(task_id)
    assert notes.seen == [2]


async def test_a_foreign_expiry_is_noticed(clock, consumer, elsewhere):
    """S7.9, S8.2: also by a paused consumer, which starts nothing of it."""
    await consumer.pause()
    task_id = await elsewhere.enqueue(Work(2), expires_in=2 * SECOND)
    clock.advance(SECOND)
    waiting = asyncio.create_task(consumer.wait(task_id))
    await consumer.get_tasks()
    clock.advance(SECOND)
    clock.advance(SECOND)
    assert (await waiting).status is TaskStatus.CANCELLED


@pytest.mark.parametrize("policy", list(DependencyFailurePolicy))
@pytest.mark.parametrize("ended", ["completed", "cancelled"])
async def test_waiting_tasks_of_others_are_judged(storage, clock, consumer, notes, policy, ended):
    """S7.14: a waiting task that was inserted just when its dependency ended is judged when it is noticed."""
    parent = await consumer.enqueue(Work(1), delay=None if ended == "completed" else HOUR)
    if ended == "cancelled":
        await consumer.cancel(parent)
    else:
        await consumer.wait(parent)
    record = StoredTask(
        id="foreign",
        type="work",
        payload={"n": 5},
        status=TaskStatus.WAITING,
        depends_on=[parent],
        on_dependency_failure=policy,
        created_at=clock.now(),
    )
    later = attrs.evolve(record, id="later", depends_on=["foreign"], payload={"n": 6}, result=None)
    await storage.save(record)
    await storage.save(later)
    clock.advance(SECOND)
    waiting = [asyncio.create_task(consumer.wait(task_id)) for task_id in ("foreign", "later")]
    first, second = await asyncio.gather(*waiting)
    runs = ended == "completed" or policy is DependencyFailurePolicy.RUN
    bad = TaskStatus.FAILED if policy is DependencyFailurePolicy.FAIL else TaskStatus.CANCELLED
    assert first.status is (TaskStatus.COMPLETED if runs else bad)
    assert second.status is (TaskStatus.COMPLETED if runs else bad)
    assert [n for n in notes.seen if n > 1] == ([5, 6] if runs else [])


async def test_a_consumer_that_is_never_idle_notices_too(storage, open_queue):
    """S7.9: a stream of tasks of its own does not keep a consumer from judging what others insert."""

    async def again(task, context):
        await queue.enqueue(Work(task.n + 1), priority=5)

    queue = await open_queue(again, clock=None, max_concurrent_tasks=8)
    done = await queue.enqueue(Work())
    await queue.start()
    await queue.enqueue_all([Work() for _ in range(16)])
    changes = {"id": "foreign", "status": TaskStatus.WAITING, "depends_on": [done], "priority": 9}
    await storage.save(attrs.evolve(await queue.wait(done), payload={"n": 0}, result=None, **changes))

    assert (await queue.wait("foreign", timeout=3 * SECOND)).status is TaskStatus.COMPLETED


@pytest.mark.parametrize(
    "verb",
    ["cancel", "cancel_group", "retry", "delete", "purge", "complete_hand_off", "fail_hand_off", "start"],
)
async def test_other_verbs_borrow_the_consumer_claim(consumer, elsewhere, verb):
    """S7.13: without a live consumer they are carried out by their caller."""

    async def hand_off(task, context):
        context.hand_off("ref")

    consumer.register(Other, hand_off)
    waiting = await consumer.enqueue(Work(1), delay=HOUR, group="g")
    ended = await consumer.enqueue(Work(2), delay=HOUR)
    await consumer.cancel(ended)
    with consumer.subscribe(TaskHandedOff) as events:
        handed_off = await consumer.enqueue(Other())
        await anext(events)
    verbs = {
        "cancel": lambda: elsewhere.cancel(waiting),
        "cancel_group": lambda: elsewhere.cancel_group("g"),
        "retry": lambda: elsewhere.retry(ended),
        "delete": lambda: elsewhere.delete(ended),
        "purge": lambda: elsewhere.purge(statuses={TaskStatus.CANCELLED}),
        "complete_hand_off": lambda: elsewhere.complete_hand_off(handed_off, reference="ref"),
        "fail_hand_off": lambda: elsewhere.fail_hand_off(handed_off, "x", reference="ref"),
        "start": elsewhere.start,
    }
    before = await consumer.get_tasks()
    await consumer.stop()
    await verbs[verb]()
    if verb == "start":
        with pytest.raises(QueueInUseError):
            await consumer.start()
        await elsewhere.stop()
    else:
        assert await consumer.get_tasks() != before
    # The claim was taken for the call only.
    await consumer.start()


async def test_enqueue_and_reads_are_open_to_all(clock, consumer, elsewhere, notes):
    """S7.13: every enqueue and every read works beside a live consumer, deduplication included."""
    held = await consumer.enqueue(Work(1), deduplication_key="k", delay=HOUR)
    assert await elsewhere.enqueue(Work(2), deduplication_key="k") == held
    ids = await elsewhere.enqueue_all([Work(3), Work(4)])
    chain = await elsewhere.enqueue_chain([Work(5), Work(6)])
    graph = TaskGraph()
    graph.add(Work(8), depends_on=[graph.add(Work(7)), held])
    nodes = await elsewhere.enqueue_graph(graph)
    assert len(await elsewhere.get_tasks()) == 7
    assert (await elsewhere.get_task(held)).status is TaskStatus.PENDING
    assert sum((await elsewhere.counts()).values()) == 7
    assert await elsewhere.hand_offs() == []
    clock.advance(SECOND)
    for task_id in (*ids, *chain, nodes["#1"]):
        assert (await consumer.wait(task_id)).status is TaskStatus.COMPLETED
    assert sorted(notes.seen) == [3, 4, 5, 6, 7]


async def test_register_without_a_handler_is_for_enqueueing_only(open_queue):
    """S7.13: the class can be enqueued; a consumer without a handler fails its tasks, once."""
    queue = await open_queue()
    with pytest.raises(UnknownTaskTypeError):
        await queue.enqueue(Other())
    task_id = await queue.enqueue(Work(1))
    await queue.start()
    task = await queue.wait(task_id)
    assert (task.status, task.last_failure.error_type) == (TaskStatus.FAILED, "UnknownTaskTypeError")


@pytest.mark.parametrize(
    "spelling", [pytest.param("symlink", marks=needs_symlinks), "relative", "dots", "string"]
)
async def test_one_consumer_by_whatever_path(file, open_queue, consumer, monkeypatch, spelling):
    """S7.9: a second start over another spelling of the path raises QueueInUseError and touches nothing."""
    monkeypatch.chdir(file.parent)
    link = file.parent / "link.db"
    if spelling == "symlink":
        link.symlink_to(file)
    path = {
        "symlink": link,
        "relative": Path(file.name),
        "dots": file.parent / ".." / file.parent.name / file.name,
        "string": os.fspath(file),
    }[spelling]
    running = await consumer.enqueue(Work(1), delay=HOUR)
    before = await consumer.get_task(running)
    second = await open_queue(path=path, clock=None)
    with collect_events(second) as events:
        with pytest.raises(QueueInUseError):
            await second.start()
        assert events == []
    assert second.run_state is RunState.IDLE
    assert await second.get_task(running) == before
    assert await consumer.get_task(running) == before


async def test_a_lock_of_another_program_is_waited_out(file, open_queue):
    """S7.9: enqueue, claims, outcomes, cancel and purge succeed after the lock has gone, each handler started once."""
    # A fifth of a second is enough: a transaction that does not wait is refused at once.
    gate, starts = asyncio.Event(), []

    async def work(task, context):
        starts.append(task.n)
        if task.n == 1:
            await gate.wait()

    queue = await open_queue(work, max_concurrent_tasks=2)
    await queue.start()
    gone = await queue.enqueue(Work(0), delay=HOUR)
    await queue.cancel(gone)
    with queue.subscribe(TaskStarted) as began, queue.subscribe(QueueStorageFailure) as failures:
        running = await queue.enqueue(Work(1))
        await anext(began)
        later = await queue.enqueue(Work(2), delay=HOUR)
        with closing(sqlite3.connect(file, isolation_level=None)) as other:
            other.execute("BEGIN IMMEDIATE")
            gate.set()
            calls = [
                asyncio.create_task(queue.wait(running)),
                asyncio.create_task(queue.cancel(later)),
                asyncio.create_task(queue.purge(statuses={TaskStatus.CANCELLED})),
                *(asyncio.create_task(queue.enqueue(Work(n))) for n in range(3, 13)),
            ]
            done, _ = await asyncio.wait(calls, timeout=0.2)
            assert not done
            other.execute("COMMIT")
            ended, _, purged, *ids = await asyncio.gather(*calls)
        assert ended.status is TaskStatus.COMPLETED
        assert purged >= 1
        assert await queue.get_task(gone) is None
        for task_id in ids:
            assert (await queue.wait(str(task_id))).status is TaskStatus.COMPLETED
        assert failures.take() == []
    assert sorted(starts) == [1, *range(3, 13)]


WRITE_ALL_THE_TIME = """
    import os, sqlite3, sys, time

    other = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=10)
    other.execute("CREATE TABLE foreign_rows (n)")
    print("writing", flush=True)
    written = 0
    parent = os.getppid()
    # To the end of the test, however that comes.
    while os.getppid() == parent and not other.execute(
        "SELECT count(*) FROM foreign_rows WHERE n = -1"
    ).fetchone()[0]:
        other.execute("INSERT INTO foreign_rows VALUES (?)", (written,))
        written += 1
        time.sleep(0.005)
    print(written)
"""


async def test_another_program_writes_and_reads_all_the_time(file, consumer, notes, caplog):
    """S7.9: a process that writes every 5 ms and a reader with an old snapshot cause no failure."""
    with (
        closing(sqlite3.connect(file, isolation_level=None, timeout=10)) as reader,
        consumer.subscribe(QueueStorageFailure) as failures,
        start_python(WRITE_ALL_THE_TIME, file) as writer,
    ):
        assert await asyncio.to_thread(writer.stdout.readline) == "writing\n"
        reader.execute("BEGIN")
        before = reader.execute("SELECT count(*) FROM tasks").fetchone()
        for first in range(0, 500, 5):
            ids = await consumer.enqueue_all([Work(first + n) for n in range(5)])
            for task_id in ids:
                assert (await consumer.wait(task_id)).attempts == 1
        assert reader.execute("SELECT count(*) FROM tasks").fetchone() == before == (0,)
        reader.execute("COMMIT")
        reader.execute("INSERT INTO foreign_rows VALUES (-1)")
        written, complaints = await asyncio.to_thread(writer.communicate, timeout=10)
        assert (complaints, writer.returncode) == ("", 0)
        assert int(written) > 10
        assert failures.take() == []
    assert sorted(notes.seen) == list(range(500))
    assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []
