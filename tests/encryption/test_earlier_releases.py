"""A program of an earlier release that has had the file open since before it was encrypted."""

import pytest

from durable_queue import DurableQueue, EncryptionError
from durable_queue_sqlite import SqliteQueueStorage
from tests.encryption.support import SECRET, echo, files_with_secret, old
from tests.helpers.earlier_releases import packages_of
from tests.storage.sqlite.earlier_program import earlier_program

pytestmark = pytest.mark.slow


@pytest.fixture(params=["d8ad652", "4901caf", "c8d82c2"])
def earlier(request, tmp_path):
    release = packages_of(request.param)
    with earlier_program(release, tmp_path / "queue.db") as ask:
        yield ask


async def test_it_keeps_encryption_from_beginning_and_then_adds_and_fails_nothing(earlier, tmp_path):
    """S27.4."""
    earlier_id = earlier(f"queue.enqueue(Job('{SECRET}'), delay=timedelta(hours=1))")
    earlier("queue.start()")
    async with SqliteQueueStorage(tmp_path / "queue.db") as storage:
        queue = DurableQueue(storage, encryption=old)
        queue.register(echo, type="job")
        with pytest.raises(EncryptionError, match="runs an earlier release"):
            await queue.enqueue(echo.bind(SECRET))

        earlier("queue.stop()")
        task_id = await queue.enqueue(echo.bind(SECRET))
        assert "the queue is encrypted; upgrade" in earlier(f"queue.enqueue(Job('{SECRET}'))")
        assert earlier("queue.start()") is None
        assert earlier("queue.drain()").startswith("DrainResult")
        assert earlier("queue.stop()") == []

        assert await queue.reencrypt() == 1
        async with queue:
            assert await queue.result(task_id) == SECRET
            assert (await queue.get_task(earlier_id)).payload == {"name": SECRET}
        await storage.compact()
        assert files_with_secret(tmp_path) == []
