"""The adapters of earlier releases pass today's contract tests with the flags that they had."""

from functools import partial

import pytest

from contract_tests import QueueStorageContract
from durable_queue import MemoryQueueStorage
from tests.compat import adapters, stores
from tests.storage.contract.variants import without_queries

pytestmark = pytest.mark.slow


class Earlier(QueueStorageContract):
    walk_examples = 1

    @pytest.fixture
    def open_storage(self, tmp_path):
        return stores.ALL[self.store](tmp_path)


class TestServer(Earlier):
    store = "server"
    durable = claims_whole_store = True


class TestWrapperAroundSqlite(Earlier):
    store = "Wrapper-sqlite"
    durable = claims_whole_store = answers_expiry = True
    max_text_bytes, max_changes = 150_000, 100  # to save time: the tests of SQLite take the full sizes


@without_queries
class TestSubclassOfSqlite(TestWrapperAroundSqlite):
    store = "OverridesApply-sqlite"


@without_queries
class TestWrapperAroundMemory(Earlier):
    """It overrides `changes_elsewhere`, though its store does not open twice."""

    store = "WrapperWithConsumedBy-memory"


@without_queries
class TestSubclassOfMemory(Earlier):
    store = "OwnProperties-memory"


class TestWrapperAroundThirteenMethods(Earlier):
    """It overrides the methods for steps, though its store keeps none."""

    store = "Wrapper-json"
    durable = True


@pytest.mark.parametrize("test", ["test_metadata_comes_back", "test_the_keys_in_use_come_back"])
async def test_an_inherited_capability_is_checked_once_it_is_declared(test):
    class Durable(QueueStorageContract):
        durable = True

    class Declaring(adapters.JournalledMemory):
        capabilities = MemoryQueueStorage.capabilities

    with pytest.raises(pytest.skip.Exception, match="which this adapter only inherits"):
        await getattr(Durable(), test)(partial(adapters.JournalledMemory, []))
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        await getattr(Durable(), test)(partial(Declaring, []))
