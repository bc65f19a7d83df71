"""The consumer claim of a file, where its lock file is deleted, unreadable or another user's, and after `close`."""

import asyncio
import ctypes
import errno
import os
import threading
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

import pytest

from durable_queue import BlockingQueue, DurableQueue, FakeQueueClock, QueueInUseError, RunState
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._file import ofd
from durable_queue_sqlite._file.consumer_lock import FileConsumerLock
from durable_queue_sqlite._file.lock_file import LockFile
from tests.core.engine.handlers import Threaded
from tests.helpers.platforms import not_on_windows, removes_open_files
from tests.helpers.support import Work
from tests.helpers.waiting import eventually, until
from tests.sqlite.support import run_python

pytestmark = pytest.mark.medium

AT_ONCE = timedelta(0)


@pytest.fixture
def path(tmp_path):
    return tmp_path.resolve() / "q.db"


def holder(path):
    return FileConsumerLock(str(path)).holder()


@removes_open_files
@pytest.mark.parametrize("shared", [False, True])
async def test_the_claim_holds_without_its_file(path, shared):
    """S7.9, S10.16: for this database alone, and also after its process has read the database and listed the folder."""
    async with (
        SqliteQueueStorage(path, shared=shared) as first,
        SqliteQueueStorage(path, shared=shared) as second,
        SqliteQueueStorage(path.with_name("other.db")) as other,
    ):
        await first.acquire_consumer()
        path.with_name("q.db.lock").unlink()
        path.read_bytes()
        list(path.parent.iterdir())
        with pytest.raises(QueueInUseError):
            await second.acquire_consumer()
        await other.acquire_consumer()
        await first.changes_elsewhere()
        assert holder(path).pid == os.getpid()
        await first.release_consumer()
        await second.acquire_consumer()


@not_on_windows("this system does not fork")
def test_a_forked_child_does_not_keep_the_claim_of_its_dead_parent(path):
    path.touch()
    program = """
        import os, sys, time
        from durable_queue_sqlite._file.consumer_lock import FileConsumerLock

        claim, parent = FileConsumerLock(sys.argv[1]), os.getpid()
        claim.acquire()
        if os.fork():
            os._exit(0)
        while os.getppid() == parent:
            time.sleep(0.01)
        print(FileConsumerLock(sys.argv[1]).holder())
    """
    assert run_python(program, path).strip() == "None"


@not_on_windows("this system does not fork")
@pytest.mark.parametrize("fork", ["os.fork", "ctypes.PyDLL(None).fork"])
def test_a_forked_child_cannot_release_the_lock_of_its_parent(path, fork):
    path.touch()
    program = f"""
        import ctypes, os, sys
        from durable_queue_sqlite._file.lock_file import LockFile

        first, second = (LockFile(sys.argv[1] + ".lock", sys.argv[1]) for _ in range(2))
        first.try_acquire()
        if not {fork}():
            first.release()
            os._exit(0)
        os.wait()
        print(second.try_acquire())
        first.release()
        print(second.try_acquire())
    """
    assert run_python(program, path).split() == ["False", "True"]


@not_on_windows("it has filelock")
def test_a_consumer_adds_no_audit_hook(path):
    """The hook of filelock refuses forks in parallel tasks, and slows the whole program."""
    program = """
        import sys
        sys.addaudithook = print
        from durable_queue import BlockingQueue
        from durable_queue_sqlite import SqliteQueueStorage

        with BlockingQueue(SqliteQueueStorage(sys.argv[1])):
            print("filelock" in sys.modules)
    """
    assert run_python(program, path).strip() == "False"


@not_on_windows("it has filelock")
def test_a_link_in_place_of_the_lock_file_is_not_followed(path):
    path.write_text("precious")
    path.with_name("q.db.lock").symlink_to(path)

    with pytest.raises(OSError, match="links"):
        FileConsumerLock(str(path)).acquire()

    assert path.read_text() == "precious"


@not_on_windows("it has filelock")
@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_lock_that_is_refused_or_deleted_meanwhile_is_tried_again(path, monkeypatch, is_deleted):
    def flock(*_):
        monkeypatch.undo()
        if not is_deleted:
            raise OSError(errno.EACCES, "taken")
        path.with_name("q.db.lock").unlink()

    path.touch()
    monkeypatch.setattr("fcntl.flock", flock)

    with FileConsumerLock(str(path)).held():
        assert not LockFile(f"{path}.lock", str(path)).try_acquire()


@not_on_windows("Windows has no lock on the folder to ask instead")
async def test_an_unreadable_lock_file_is_not_free(path, monkeypatch):
    real_open = Path.open

    def refuse(self, *arguments, **options):
        if self.suffix == ".lock":
            raise PermissionError
        return real_open(self, *arguments, **options)

    async with SqliteQueueStorage(path) as storage:
        await storage.acquire_consumer()
        monkeypatch.setattr(Path, "open", refuse)
        assert holder(path).is_confirmed
    # An earlier release would hold only the file.
    assert not holder(path).is_confirmed


@pytest.mark.slow
@pytest.mark.parametrize("is_step", [False, True])
def test_a_closed_blocking_queue_keeps_the_claim_for_a_thread(path, is_step):
    """S7.12: and gives it up, as other processes see it, once the thread has ended."""
    began, end = threading.Event(), threading.Event()

    def work(*_):
        began.set()
        return end.wait()

    async def with_step(task, context):
        await context.step("work", work)

    queue = BlockingQueue(SqliteQueueStorage(path))
    queue.register(Work, with_step if is_step else work)
    queue.start()
    queue.enqueue(Work())
    began.wait()
    try:
        queue.close(grace=AT_ONCE)
        assert holder(path).is_stopped
    finally:
        end.set()
    lock = LockFile(f"{path}.lock", str(path))
    until(lock.try_acquire)
    lock.release()


@pytest.mark.parametrize(("is_thread", "is_stopped"), [(True, True), (True, False), (False, True)])
async def test_a_closed_storage_keeps_the_claim_for_a_handler(path, is_thread, is_stopped):
    """S7.12."""
    began, end, clock = threading.Event(), threading.Event(), FakeQueueClock()

    def plain(task, context):
        began.set()
        return end.wait()

    async def stubborn(task, context):
        began.set()
        while not end.is_set():
            with suppress(asyncio.CancelledError):
                await eventually(end.is_set)

    try:
        async with SqliteQueueStorage(path) as storage:
            queue = DurableQueue(storage, clock=clock)
            queue.register(Work, plain if is_thread else stubborn)
            await queue.enqueue(Work())
            await queue.start()
            await eventually(began.is_set)
            if is_stopped:
                closing = asyncio.create_task(queue.close(grace=AT_ONCE))
                await eventually(lambda: (clock.advance(timedelta(seconds=1)), closing.done())[1])
        async with storage:
            with pytest.raises(QueueInUseError, match="a handler still runs"):
                await storage.acquire_consumer()
    finally:
        end.set()
    await eventually(lambda: holder(path) is None)


def test_the_lock_structure_of_macos():
    class Flock(ctypes.Structure):
        _fields_ = (
            ("l_start", ctypes.c_int64),
            ("l_len", ctypes.c_int64),
            ("l_pid", ctypes.c_int32),
            ("l_type", ctypes.c_short),
            ("l_whence", ctypes.c_short),
        )

    assert ofd.ABIS["darwin"].pack(3, 2**40, 510) == bytes(Flock(l_type=3, l_start=2**40, l_len=510))


@removes_open_files
async def test_a_replaced_lock_file_lets_nobody_in_beside_a_thread(path):
    """S7.12: the queue has to assume that an earlier release has made the new file."""
    threaded = Threaded()
    async with (
        SqliteQueueStorage(path) as first,
        SqliteQueueStorage(path) as second,
        DurableQueue(first) as queue,
    ):
        queue.register(Work, threaded)
        await queue.enqueue(Work())
        await threaded.began.wait()
        path.with_name("copy").touch()
        path.with_name("copy").replace(path.with_name("q.db.lock"))
        await eventually(lambda: queue.run_state is RunState.STANDBY)
        try:
            with pytest.raises(QueueInUseError):
                await second.acquire_consumer()
        finally:
            threaded.released.set()
        await eventually(lambda: queue.run_state is RunState.RUNNING)
