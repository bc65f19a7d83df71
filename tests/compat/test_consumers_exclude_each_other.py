"""Earlier releases take the consumer lock with filelock, and this one takes it without."""

import pytest

from durable_queue import QueueInUseError
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._file.lock_file import LockFile
from tests.compat.releases import COMMITS
from tests.storage.sqlite.earlier_program import earlier_program

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("release", COMMITS)
async def test_only_one_of_two_releases_consumes(source_of, tmp_path, release):
    """S7.9: the lock file is also tried alone, because the lock on the folder would hide a fault in it."""
    path = tmp_path.resolve() / "q.db"
    with earlier_program(source_of(release), path) as ask:
        assert ask("sys.modules['durable_queue_sqlite'].__file__").startswith(str(source_of(release)))
        lock = LockFile(f"{path}.lock", str(path))
        assert lock.try_acquire()
        assert ask("queue.start()").startswith("QueueInUseError")
        lock.release()

        async with SqliteQueueStorage(path) as storage:
            await storage.acquire_consumer()
            assert ask("queue.start()").startswith("QueueInUseError")
            await storage.release_consumer()

            ask("queue.start()")
            assert not lock.try_acquire()
            with pytest.raises(QueueInUseError):
                await storage.acquire_consumer()

            ask("queue.close()")
            await storage.acquire_consumer()
