"""Parents and joins in a file that a program of an earlier release has had open since before the migration."""

import asyncio
import sqlite3
from contextlib import closing

import pytest

from durable_queue import DurableQueue, ManualGate, StorageError, TaskStatus, task
from durable_queue.testing import run_until_idle
from durable_queue_sqlite import SqliteEnqueuer, SqliteQueueStorage
from durable_queue_sqlite._file import ofd
from durable_queue_sqlite._file.consumer_lock import FileConsumerLock
from durable_queue_sqlite._file.integrity import find_damage
from tests.helpers.earlier_releases import packages_of
from tests.storage.sqlite.earlier_program import earlier_program
from tests.storage.sqlite.support import other_connection

REFUSED = r"earlier release .* nothing was stored: upgrade"
KEPT = "an unfinished task of a newer release needs this record"


@task
def job(name: str) -> str:
    """The earlier program has a class of this type, and would run it."""
    return name


@task
def early(name: str) -> str:
    return name


@task
def parent(last: str) -> list[str]:
    return [early.bind("early").output, job.bind(last).output]


def make_queue(storage):
    return DurableQueue(storage, tasks=[job, early, parent])


def join():
    return job.bind(early.bind("input").output)


@pytest.fixture(scope="module", params=["d8ad652", "4901caf"])
def release(request):
    return packages_of(request.param)


@pytest.fixture(name="earlier")
def _earlier(release, path):
    with earlier_program(release, path) as ask:
        yield ask


def assert_sound(path):
    with other_connection(path) as database:
        assert find_damage(database, str(path)) is None


@pytest.mark.slow
async def test_its_consumer_goes_on_and_outputs_are_refused_until_it_stops(earlier, path):
    """S10.10: its file migrates whole, and it runs whatever takes no outputs."""
    earlier("queue.start()")
    done = earlier("queue.enqueue(Job('done'), group='g', priority=3)")
    failed = earlier("queue.enqueue(Job('fails'))")
    earlier(f"queue.wait({failed!r})")
    later = earlier("queue.enqueue(Job('later'), delay=timedelta(days=1), deduplication_key='once')")
    earlier(f"queue.enqueue(Job('waits'), depends_on={[done, later]})")
    before = earlier("as_json(storage.get_all())")

    async with SqliteQueueStorage(path) as storage:
        assert [record.to_json() for record in await storage.get_all()] == before
        queue = make_queue(storage)
        async with DurableQueue(storage, standby=True):
            refused, plain = await asyncio.gather(
                queue.enqueue(join()), queue.enqueue(job.bind("plain"), key="k"), return_exceptions=True
            )
        with pytest.raises(StorageError, match=REFUSED):
            raise refused
        with closing(sqlite3.connect(path)) as database, database, pytest.raises(StorageError, match=REFUSED):
            SqliteEnqueuer(database, queue).enqueue(join())
        assert len(await storage.get_all()) == len(before) + 1 == 5

        assert earlier("until(lambda: 'plain' in calls)") is None
        earlier("queue.stop()")
        assert (await storage.get(plain)).key == "k"
        joined = await queue.enqueue(join())
        async with queue:
            assert await queue.result(joined) == "input"
    assert_sound(path)


@pytest.mark.slow
async def test_it_leaves_parents_and_joins_to_the_next_consumer(earlier, path):
    """S10.10, S7.3: it neither runs nor changes them, and cannot delete the results that they need."""
    async with SqliteQueueStorage(path) as storage:
        first = DurableQueue(storage, tasks=[early, parent])
        first.add_gate("never", ManualGate(is_open=False))
        first.register(job, requires=["never"])
        async with first:
            joined = await first.enqueue(join())
            good, bad, cancelled = [
                await first.enqueue(parent.bind(last), group="g") for last in ("late", "fails", "no")
            ]
            await run_until_idle(first)
        before = await storage.get_many([joined, good, bad, cancelled])
        children = {t.payload["name"]: t.id for t in await storage.get_all() if t.parent_id}

        assert earlier(f"queue.cancel({good!r})").startswith("CorruptRecordError")
        assert earlier(f"queue.retry({joined!r})").startswith("CorruptRecordError")
        earlier(f"queue.cancel({children['no']!r})")
        # This is what a standby does when it takes over; release 0.1 has none.
        earlier("(queue := make_queue(retention=timedelta(microseconds=1))).start()")
        earlier(f"queue.wait({children['fails']!r})")
        assert earlier("queue.cancel_group('g')") == 0
        assert KEPT in earlier("queue.purge()")
        for needed in (*children.values(), *before[joined].depends_on, good, joined):
            assert KEPT in earlier(f"queue.delete({needed!r})")
        earlier("queue.stop()")

        assert earlier("calls") == ["late", "fails"]
        assert (await storage.get(children["late"])).parent_id == good
        assert await storage.get_many(before) == before
        async with make_queue(storage) as queue:
            assert await queue.result(joined) == "input"
            assert await queue.result(good) == ["early", "late"]
            for failed, cause in (bad, "fails"), (cancelled, "no"):
                ended = await queue.wait(failed)
                assert (ended.status, ended.last_failure.cause_task_id) == (
                    TaskStatus.FAILED,
                    children[cause],
                )
    assert_sound(path)


@pytest.mark.skipif(ofd.ABI is None, reason="this system cannot lock a folder")
async def test_a_consumer_that_has_not_named_itself_yet_is_no_earlier_one(storage, other, monkeypatch):
    """S10.10: however long it takes between the lock and its note, which a full disk prevents for good."""
    monkeypatch.setattr(FileConsumerLock, "_write_note", lambda self: None)
    await other.acquire_consumer()

    await make_queue(storage).enqueue(join())


async def test_the_note_is_enough_where_a_folder_cannot_be_locked(storage, other, monkeypatch):
    """S10.10: as on Windows."""
    monkeypatch.setattr(ofd, "ABI", None)
    await other.acquire_consumer()

    await make_queue(storage).enqueue(join())
