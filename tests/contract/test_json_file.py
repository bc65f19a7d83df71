"""The adapter that the how-to builds keeps the contract."""

import os
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest

from contract_tests import OpenStorage, QueueStorageContract, make_task
from docs.examples.json_file_storage import AtomicJsonFileStorage, JsonFileStorage, SharedJsonFileStorage
from durable_queue import QueueInUseError, QueueStorage, StorageError
from tests.contract.variants import without_queries

pytestmark = pytest.mark.slow


@without_queries
class TestJsonFileStorage(QueueStorageContract):
    durable = True
    walk_examples = 2
    max_text_bytes = 200_000  # the class below takes the largest texts through the same code

    @pytest.fixture
    def open_storage(self, tmp_path: Path) -> OpenStorage:
        return lambda: JsonFileStorage(tmp_path / "queue.json")


@without_queries
class TestAtomicJsonFileStorage(TestJsonFileStorage):
    max_changes = 100

    @pytest.fixture
    def open_storage(self, tmp_path):
        return partial(AtomicJsonFileStorage, tmp_path / "queue.json")


@pytest.mark.long
class TestSharedJsonFileStorage(QueueStorageContract):
    durable = True
    claims_whole_store = True

    @pytest.fixture
    def open_storage(self, tmp_path):
        return partial(SharedJsonFileStorage, tmp_path / "queue.json")

    @pytest.fixture
    def open_in_process(self, open_storage):
        return open_storage

    @pytest.fixture
    def outage(self, tmp_path):
        @asynccontextmanager
        async def outage(storage):
            moved = (tmp_path / "queue.json").rename(tmp_path / "moved.json")
            yield
            moved.rename(tmp_path / "queue.json")

        return outage


# The guide shows the class above as it stands, so the walks are cut short here.
TestSharedJsonFileStorage.walk_examples = 4


def test_the_example_has_the_thirteen_methods_and_nothing_optional():
    """The example implements what every adapter must, and shows no more than that and `close`."""
    assert JsonFileStorage.__abstractmethods__ == frozenset()
    overridden = {name for name in vars(JsonFileStorage) if not name.startswith("_")}
    assert overridden == QueueStorage.__abstractmethods__ | {"capabilities", "close"}


@pytest.mark.asyncio
async def test_an_adapter_that_ignores_after_is_told(tmp_path):
    """C4.12: the defaults, which walk in pages, refuse a page that they had already instead of walking for ever."""

    class IgnoresAfter(JsonFileStorage):
        async def get_by_status(self, status, *, limit=None, after=None):
            return await super().get_by_status(status, limit=limit)

    async with IgnoresAfter(tmp_path / "queue.json") as storage:
        await storage.save(make_task())
        with pytest.raises(StorageError, match=r"IgnoresAfter.*ignores `after`"):
            await storage.count_by_status()


@pytest.mark.skipif(os.name == "nt", reason="it has no fork")
async def test_a_copy_of_the_locked_file_does_not_keep_the_lock(tmp_path):
    """A forked child has such a copy."""
    async with SharedJsonFileStorage(tmp_path / "queue.json") as storage:
        await storage.acquire_consumer()
        with os.fdopen(os.dup(storage._consumer_lock.fileno())):
            await storage.release_consumer()
            await storage.acquire_consumer()
            with pytest.raises(QueueInUseError):
                await storage.acquire_consumer()
