"""Files that are deleted, moved or replaced while a queue works with them (S10.9, S7.9)."""

import shutil
import sqlite3
import sys
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from unittest.mock import patch

import pytest

from durable_queue import (
    DurableQueue,
    FakeQueueClock,
    QueueInUseError,
    QueueStorageFailure,
    RetryPolicy,
    RunState,
    StorageError,
    TaskStatus,
)
from durable_queue.testing import collect_events
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import SECOND, settle
from tests.core.engine.handlers import Handler, succeed
from tests.helpers.support import Work
from tests.sqlite.support import task

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform == "win32", reason="Windows keeps others away from an open file"),
]


def delete(file):
    """Delete all that belongs to a queue."""
    for part in file.parent.glob(f"{file.name}*"):
        part.unlink()


def restore(file):
    """Put a copy in its place, as when a backup is restored."""
    copy = file.with_name("copy.db")
    with closing(sqlite3.connect(file)) as source, closing(sqlite3.connect(copy)) as target:
        source.backup(target)
    copy.replace(file)


@pytest.mark.parametrize("lose", [delete, restore, lambda file: shutil.rmtree(file.parent)])
async def test_nothing_is_acknowledged_that_would_go_into_a_lost_file(tmp_path, lose):
    """An enqueue raises and says why, an idle queue tells of it, and nothing appears in the place of the file.

    S10.9.
    """
    file, clock = tmp_path / "folder" / "queue.db", FakeQueueClock()
    file.parent.mkdir()
    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage, clock=clock)
        queue.register(Work, succeed)
        await queue.start()
        await queue.wait(await queue.enqueue(Work(1)))
        await queue.drain()
        lose(file)
        left = sorted(file.parent.glob("*"))
        with collect_events(queue) as events:
            with pytest.raises(StorageError, match="moved, replaced or deleted while it was open"):
                await queue.enqueue(Work(2))
            assert events == []
            clock.advance(SECOND)
            await settle()
            assert [type(event) for event in events] == [QueueStorageFailure]
        assert sorted(file.parent.glob("*")) == left
        await queue.close()


async def test_a_restored_file_is_used_once_the_storage_is_opened_again(file):
    """S10.9: what the error asks for helps: close the storage and open it again."""
    storage = SqliteQueueStorage(file)
    for n in range(2):
        async with storage:
            queue = DurableQueue(storage)
            queue.register(Work, succeed)
            await queue.enqueue(Work(n))
            assert len(await queue.get_tasks()) == n + 1
            restore(file)


async def test_a_moved_file_is_still_read_and_takes_tasks_once_it_is_back(file):
    """S10.9."""
    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage)
        queue.register(Work, succeed)
        first = await queue.enqueue(Work(1))
        moved = file.rename(file.with_name("moved.db"))
        with pytest.raises(StorageError, match="moved, replaced or deleted"):
            await queue.enqueue(Work(2))
        assert [one.id for one in await queue.get_tasks()] == [first]

        moved.rename(file)
        last = await queue.enqueue(Work(3))

    async with SqliteQueueStorage(file) as storage:
        assert {one.id for one in await storage.get_all()} == {first, last}


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has locks that tell whose log it is")
@pytest.mark.parametrize("lose", [Path.unlink, restore])
async def test_a_file_is_refused_while_the_one_before_it_is_open(file, lose):
    """S10.9: both would write into one log, and the tasks of the second be lost when the first is closed."""
    if sys.platform != "linux":
        pytest.skip("only Linux has the locks that tell whose log it is")
    async with SqliteQueueStorage(file) as storage:
        await storage.save(task("a"))
        lose(file)
        with pytest.raises(StorageError, match="was here before is still open") as refused:
            await SqliteQueueStorage.open(file)
        assert refused.value.kind == "locked"
    async with SqliteQueueStorage(file) as storage:
        await storage.save(task("b"))


async def test_a_deleted_lock_file_is_made_anew(file, storage, open_queue, clock):
    """S7.9, S10.16: a second later no other queue can start; a storage can still be given back and taken."""
    queue = await open_queue(succeed)
    await queue.start()
    await queue.drain()
    file.with_name("queue.db.lock").unlink()
    clock.advance(SECOND)
    await queue.drain()
    with pytest.raises(QueueInUseError):
        await storage.acquire_consumer()
    assert (await queue.wait(await queue.enqueue(Work(1)))).status is TaskStatus.COMPLETED
    await queue.stop()
    await storage.acquire_consumer()
    with pytest.raises(QueueInUseError):
        await queue.start()
    await storage.release_consumer()


# Other queues stand for an earlier release, which looks only at the lock file.
without_folder_lock = patch("durable_queue_sqlite._file.folder_lock.FolderLock.is_locked", lambda _: False)


@pytest.fixture
async def unlocked(open_queue, file):
    """A queue whose lock file was deleted while it runs a task; with the handler and the id of that task."""
    handler = Handler()
    queue = await open_queue(handler)
    task_id = await queue.enqueue(Work(1), retry_policy=RetryPolicy.fixed(max_attempts=2, delay=timedelta(0)))
    await queue.start()
    await handler.began.wait()
    file.with_name("queue.db.lock").unlink()
    return queue, handler, task_id


@without_folder_lock
async def test_a_queue_whose_place_was_taken_stands_by(open_queue, unlocked, clock):
    """S7.9: with the lock file deleted another queue can take over; the first leaves the tasks to it."""
    first, handler, task_id = unlocked
    second = await open_queue(succeed)
    async with second:
        assert (await second.wait(task_id)).attempts == 2
        ended = await second.get_task(task_id)
        with first.subscribe(QueueStorageFailure) as failures:
            clock.advance(SECOND)
            while (await anext(failures)).operation != "consume":
                pass
        assert first.run_state is RunState.STANDBY
        await handler.cancelled.wait()
        await first.enqueue(Work(2), delay=timedelta(hours=1))
    assert await first.stop() == []
    assert await second.get_task(task_id) == ended
    assert handler.starts == 1
    async with first:
        assert await first.get_task(task_id) == ended


@without_folder_lock
async def test_an_outcome_that_comes_after_the_place_was_taken_is_not_written(open_queue, unlocked):
    """S7.9: also when the first queue has not noticed yet, a write of it does not touch what the second one runs."""
    first, handler, task_id = unlocked
    next_handler = Handler()
    second = await open_queue(next_handler)
    await second.start()
    await next_handler.began.wait()
    with first.subscribe(QueueStorageFailure) as failures:
        handler.released.set()
        while (await anext(failures)).operation != "consume":
            pass
    task = await second.get_task(task_id)
    assert (task.status, task.attempts) == (TaskStatus.RUNNING, 2)
    assert first.run_state is RunState.STANDBY
    next_handler.released.set()
    assert (await second.wait(task_id)).attempts == 2
