"""Records that cannot be read, in a real file: they stop nothing and are left as they are (S7.3)."""

import pytest

from durable_queue import CorruptRecordError, DependencyFailurePolicy, QueueStorageFailure, TaskStatus
from durable_queue.testing import collect_events
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import (
    HOUR,
    SECOND,
    assert_task,
    leave_running,
    recorded,
    registered,
    run_all,
    settle,
    sqlite_only,
    tries,
)
from tests.core.engine.handlers import succeed
from tests.helpers.support import Other, ThirteenMethodStorage, Work
from tests.sqlite.support import execute

pytestmark = [pytest.mark.medium, sqlite_only]


@pytest.fixture
def path(tmp_path):
    return tmp_path / "queue.db"


@pytest.fixture
def queue(make_queue):
    return registered(make_queue())


def break_record(path, *ids):
    for task_id in ids:
        execute(path, "UPDATE tasks SET details = '{' WHERE id = ?", task_id)


def row(path, task_id):
    return execute(path, "SELECT * FROM tasks WHERE id = ?", task_id)[0]


async def test_unreadable_pending_records_are_passed_over(queue, path):
    """S7.3: the neighbours run, each broken record is reported once and untouched, over a restart as well."""
    ids = await queue.enqueue_all([Work(n) for n in range(5)])
    broken = [ids[0], ids[2]]
    break_record(path, *broken)
    before = [row(path, task_id) for task_id in broken]
    with collect_events(queue, QueueStorageFailure) as failures:
        await run_all(queue)
        await queue.stop()
        await queue.start()
        later = await queue.enqueue(Work(9))
        assert_task(await queue.wait(later), "completed")
        await queue.drain()

        assert sorted(event.error.task_id for event in failures) == sorted(broken)
        assert {type(event.error) for event in failures} == {CorruptRecordError}
    assert [row(path, task_id) for task_id in broken] == before
    for task_id in (ids[1], ids[3], ids[4]):
        assert_task(await queue.get_task(task_id), "completed")


async def test_more_unreadable_running_records_than_a_batch(queue, storage, path):
    """S7.1: a whole batch that cannot be read does not end recovery before the readable ones behind it."""
    ids = await queue.enqueue_all([Work(n) for n in range(130)], retry_policy=tries(9))
    await leave_running(storage, *ids)
    break_record(path, *ids[:120])
    await run_all(queue)
    for task_id in ids[120:]:
        assert_task(await queue.get_task(task_id), "completed", attempts=2)


async def test_a_record_that_breaks_while_its_task_runs_is_written_whole(make_queue, path):
    """S10.1: the outcome of a running task needs no read-back."""

    async def work(task, context):
        break_record(path, context.task_id)
        return "kept"

    queue = make_queue(work=work)
    task_id = await queue.enqueue(Work())
    await run_all(queue)
    assert (await queue.get_task(task_id)).result == "kept"


async def test_an_unreadable_dependency_keeps_its_dependent_waiting(queue, path):
    """S7.3: its outcome is unknown; others go on, and deleting the broken record settles the dependent."""
    await queue.start()
    done = await queue.enqueue(Work())
    await queue.wait(done)
    await queue.pause()
    last = await queue.enqueue(Work())
    child = await queue.enqueue(Work(), depends_on=[done, last])
    break_record(path, done)
    await queue.resume()
    assert_task(await queue.wait(last), "completed")
    assert_task(await queue.wait(await queue.enqueue(Other())), "completed")
    assert_task(await queue.get_task(child), "waiting")
    await queue.delete(done)

    assert_task(await queue.wait(child), "cancelled")


async def test_the_task_in_order_behind_an_unreadable_record_waits(queue, path):
    """S32.2: until that record is deleted."""
    damaged, behind = await queue.enqueue_all([Work(1), Work(2)], group="item", in_order="skip_failed")
    break_record(path, damaged)
    await queue.start()
    await queue.wait(await queue.enqueue(Other()))
    await settle()
    assert_task(await queue.get_task(behind), "waiting")

    await queue.delete(damaged)

    assert_task(await queue.wait(behind), "completed")


async def test_an_unreadable_hand_off_past_its_deadline_stops_nothing(make_queue, clock, path):
    """S7.3: the worker goes on when the record of a hand-off that is over cannot be read."""

    async def hand_off(task, context):
        context.hand_off("r", deadline=clock.now() + SECOND)

    queue = make_queue(work=hand_off, other=succeed)
    await queue.start()
    task_id = await queue.enqueue(Work())
    await queue.drain()
    break_record(path, task_id)
    before = row(path, task_id)
    clock.advance(SECOND)
    await settle()
    assert_task(await queue.wait(await queue.enqueue(Other())), "completed")
    assert row(path, task_id) == before


async def test_an_unreadable_waiting_record_of_another_process_stops_nothing(queue, make_queue, clock, path):
    """S7.3: the consumer looks at what others have inserted, and passes over what it cannot read."""
    await queue.start()
    parent = await queue.enqueue(Work(), delay=HOUR)
    await queue.drain()
    async with SqliteQueueStorage(path) as elsewhere:
        foreign = make_queue(storage=elsewhere, work=succeed)
        child = await foreign.enqueue(Work(), depends_on=[parent])
        await foreign.close()
    break_record(path, child)
    clock.advance(SECOND)
    await queue.drain()
    assert_task(await queue.wait(await queue.enqueue(Other())), "completed")


async def test_a_broken_payload_fails_its_task_once(queue, path):
    """S7.3: the record can be read, so the task fails at its attempt, with few writes and no handler."""
    calls = recorded(queue, replace=True)
    ids = await queue.enqueue_all([Work(n) for n in range(3)], retry_policy=tries(9))
    its_row = '(SELECT "row" FROM tasks WHERE id = ?)'
    execute(path, f'UPDATE payloads SET text = ? WHERE "row" = {its_row}', "{", ids[1])
    execute(path, "CREATE TABLE writes (id TEXT)")
    execute(path, "CREATE TRIGGER count AFTER UPDATE ON tasks BEGIN INSERT INTO writes VALUES (new.id); END")
    for _ in range(2):
        await run_all(queue)
        await queue.stop()

    first, record, last = [await queue.get_task(task_id) for task_id in ids]
    assert first.status is last.status is TaskStatus.COMPLETED
    assert (record.status, record.attempts) == (TaskStatus.FAILED, 1)
    assert record.last_failure.error_type == "PayloadError"
    assert calls == [0, 2]
    assert execute(path, "SELECT count(*) FROM writes WHERE id = ?", ids[1])[0][0] < 10


async def test_the_public_reads_raise_and_delete_removes(queue, path):
    """S7.3: get and lists raise CorruptRecordError with the id and field, counts do not; delete removes it."""
    good, bad = await queue.enqueue(Work()), await queue.enqueue(Work(), deduplication_key="k", group="g")
    break_record(path, bad)
    filters = ({}, {"status": TaskStatus.PENDING}, {"group": "g"})
    for read in (queue.get_task(bad), *(queue.get_tasks(**one) for one in filters)):
        with pytest.raises(CorruptRecordError) as caught:
            await read
        assert (caught.value.task_id, caught.value.field) == (bad, "details")
    assert (await queue.get_task(good)).id == good
    assert (await queue.counts())[TaskStatus.PENDING] == 2
    assert await queue.enqueue(Work(), deduplication_key="k") not in (good, bad)
    await queue.delete(bad)
    assert len(await queue.get_tasks()) == 2


class BrokenGetStorage(ThirteenMethodStorage):
    """An adapter whose `get` cannot read one record."""

    broken = ""

    async def get(self, task_id):
        if task_id == self.broken:
            raise CorruptRecordError("is not JSON", task_id=task_id, field="payload")
        return await super().get(task_id)


async def test_an_unreadable_dependency_in_a_minimal_storage(make_queue, clock):
    """S7.3: also where many are read one by one, the others go on and a readable end is judged."""
    minimal = BrokenGetStorage()
    queue = registered(make_queue(storage=minimal))
    parents = [await queue.enqueue(Work()), await queue.enqueue(Work(), delay=SECOND)]
    child = await queue.enqueue(Work(), depends_on=parents, on_dependency_failure=DependencyFailurePolicy.RUN)
    await queue.start()
    await queue.wait(parents[0])
    minimal.broken = parents[0]
    clock.advance(SECOND)
    await queue.wait(parents[1])
    assert_task(await queue.wait(await queue.enqueue(Other())), "completed")
    assert_task(await queue.get_task(child), "waiting")
    await queue.delete(parents[0])
    assert_task(await queue.wait(child), "completed")


async def test_a_task_is_explained_although_the_cause_of_its_end_is_unreadable(queue, path):
    cause, dependent = await queue.enqueue_chain([Work(1), Work(2)])
    await queue.cancel(cause)
    break_record(path, cause)

    explanation = await queue.explain(dependent)

    assert (explanation.reasons[0].task_ids[-1], explanation.cause) == (cause, None)
