"""More than one process: the consumer's claim, forks, and files left behind by a crash."""

from contextlib import contextmanager

import pytest

from durable_queue import QueueInUseError
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.platforms import IS_WINDOWS
from tests.sqlite.support import execute, ids, needs_fork, run_python, start_python, task

pytestmark = pytest.mark.slow

_HOLD = """
    import asyncio, sys
    from durable_queue_sqlite import SqliteQueueStorage
    from tests.sqlite.support import task

    async def main():
        async with SqliteQueueStorage(sys.argv[1]) as storage:
            await storage.acquire_consumer()
            await storage.save(task("held"))
            print("held", flush=True)
            sys.stdin.readline()

    asyncio.run(main())
"""


@contextmanager
def holder(path):
    """Run a process that holds the claim on a file."""
    with start_python(_HOLD, path) as child:
        assert child.stdout.readline() == "held\n"
        try:
            yield child
        finally:
            child.kill()


async def test_the_claim_is_one_per_file(path, tmp_path):
    """S7.9: neither this object, nor another, nor another path to the file can claim it a second time."""
    if IS_WINDOWS:
        aliases = [tmp_path / "QUEUE.DB"]
    else:
        (tmp_path / "folder").symlink_to(tmp_path)
        (tmp_path / "link.db").symlink_to(path)
        aliases = [tmp_path / "folder" / "queue.db", tmp_path / "link.db"]
    async with SqliteQueueStorage(path) as storage:
        await storage.acquire_consumer()
        for other in (path, *aliases, f"{tmp_path}/./queue.db"):
            async with SqliteQueueStorage(other) as second:
                with pytest.raises(
                    QueueInUseError, match=r"another live queue.*without starting it.*standby=True"
                ):
                    await second.acquire_consumer()
                await second.release_consumer()
        with pytest.raises(QueueInUseError, match="already"):
            await storage.acquire_consumer()

        await storage.release_consumer()
        await storage.release_consumer()
        async with SqliteQueueStorage(path) as second:
            await second.acquire_consumer()
            with pytest.raises(QueueInUseError):
                await storage.acquire_consumer()


async def test_a_database_in_memory_is_claimed_by_object():
    """S7.9: two databases in memory have nothing to do with each other."""
    async with SqliteQueueStorage(":memory:") as storage, SqliteQueueStorage(":memory:") as other:
        await storage.acquire_consumer()
        await other.acquire_consumer()
        with pytest.raises(QueueInUseError):
            await storage.acquire_consumer()


async def test_the_claim_of_another_process_ends_with_it(path):
    """S7.9: while the process lives the claim is refused, reads and writes are not; killed, it holds nothing."""
    with holder(path) as child:
        async with SqliteQueueStorage(path) as storage:
            with pytest.raises(QueueInUseError, match="in this or another process"):
                await storage.acquire_consumer()
            await storage.save(task("mine"))
            assert ids(await storage.get_all()) == ["held", "mine"]

            child.kill()
            child.wait(10)
            await storage.acquire_consumer()

            assert ids(await storage.get_all()) == ["held", "mine"]
    assert execute(path, "PRAGMA integrity_check") == [("ok",)]


@needs_fork
def test_a_forked_child_does_not_keep_the_claim(path):
    """S7.9: when the process that holds the claim dies, a child that it forked before does not hold it on."""
    said = run_python(_FORKED_CLAIM, path)

    assert said == "claimed\n"


_FORKED_CLAIM = """
    import asyncio, os, sys
    from durable_queue_sqlite import SqliteQueueStorage

    async def consume(path):
        storage = await SqliteQueueStorage.open(path)
        await storage.acquire_consumer()
        return storage

    grandchild_waits, keep = os.pipe()
    holder_waits, is_running = os.pipe()
    holder = os.fork()
    if not holder:
        storage = asyncio.run(consume(sys.argv[1]))
        if not os.fork():
            os.close(keep)
            os.write(is_running, b".")
            # Lives until the test's process closes its end.
            os.read(grandchild_waits, 1)
            os._exit(0)
        os.read(holder_waits, 1)
        os.kill(os.getpid(), 9)
    os.close(grandchild_waits)
    os.waitpid(holder, 0)
    asyncio.run(consume(sys.argv[1]))
    print("claimed", flush=True)
    os.close(keep)
    os._exit(0)
"""


@needs_fork
def test_in_a_forked_child_every_call_is_refused(path):
    """S7.9: a child is told at once that the storage is its parent's, ends by itself, and harms nothing."""
    refused = [f"{call} refused True" for call in ("save", "get", "enter", "claim", "open")]

    said = run_python(_FORKED_CALL, path)

    assert said.splitlines() == ["exit done", "close done", *refused] * 2 + ["70 stored, claimed"]
    assert execute(path, "PRAGMA integrity_check") == [("ok",)]
    assert execute(path, "SELECT count(*) FROM tasks") == [(70,)]


_FORKED_CALL = """
    import asyncio, os, sys, threading
    from durable_queue import QueueInUseError, StorageError
    from durable_queue_sqlite import SqliteQueueStorage
    from tests.sqlite.support import task

    path = sys.argv[1]
    calls = {
        "exit": lambda: asyncio.sleep(0),
        "close": lambda: storage.close(),
        "save": lambda: storage.save(task("child")),
        "get": lambda: storage.get("0.0"),
        "enter": lambda: storage.__aenter__(),
        "claim": lambda: storage.acquire_consumer(),
        "open": lambda: SqliteQueueStorage.open(path).__aenter__(),
    }

    async def call():
        try:
            await calls[name]()
            print(name, "done")
        except StorageError as error:
            print(name, "refused", "forked" in str(error))

    def in_loop(coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, loop).result(10)

    async def consume():
        global storage
        storage = await SqliteQueueStorage.open(path)
        await storage.acquire_consumer()

    # The event loop has a thread of its own, as in a server: a child that went on with the parent's loop would break
    # it, storage or not.
    loop = asyncio.new_event_loop()
    server = threading.Thread(target=loop.run_forever, daemon=True)
    server.start()
    in_loop(consume())
    for number, name in enumerate([*calls] * 2):
        writing = [
            asyncio.run_coroutine_threadsafe(storage.save(task(f"{number}.{n}")), loop) for n in range(5)
        ]
        child = os.fork()
        if not child:
            asyncio.run(call())
            sys.exit()
        for saved in writing:
            saved.result(10)
        assert os.waitpid(child, 0)[1] == 0

    async def finish():
        async with SqliteQueueStorage(path) as other:
            try:
                await other.acquire_consumer()
            except QueueInUseError:
                print(len(await storage.get_all()), "stored, claimed")
        await storage.close()

    in_loop(finish())
    loop.call_soon_threadsafe(loop.stop)
    server.join()
    loop.close()
"""


async def test_what_a_killed_process_acknowledged_is_there(path):
    """S2.1: after a kill the log is still beside the file, and the next open finds all of it."""
    with holder(path):
        pass

    assert path.with_name("queue.db-wal").stat().st_size > 0
    async with SqliteQueueStorage(path) as storage:
        assert ids(await storage.get_all()) == ["held"]
