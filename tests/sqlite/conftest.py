"""A database file, a storage over it, and a clock that stands still."""

import pytest

from durable_queue import FakeQueueClock
from durable_queue_sqlite import SqliteQueueStorage


@pytest.fixture(name="path")
def _path(tmp_path):
    return tmp_path / "queue.db"


@pytest.fixture(name="storage")
async def _storage(path):
    async with SqliteQueueStorage(path) as storage:
        yield storage


@pytest.fixture(name="other")
async def _other(storage, path):
    """A second connection to the file of `storage`."""
    async with SqliteQueueStorage(path) as other:
        yield other


@pytest.fixture(name="clock")
def _clock():
    return FakeQueueClock()
