"""A `ForwardingStorage` keeps the contract with every capability of the storage inside."""

import pytest

from durable_queue import MemoryQueueStorage
from durable_queue.storage import Capability, ForwardingStorage
from durable_queue_sqlite import SqliteQueueStorage
from tests.contract import test_memory, test_sqlite
from tests.contract.variants import without_kills, without_queries

pytestmark = pytest.mark.medium


class TestAroundMemory(test_memory.TestMemoryQueueStorage):
    walk_examples = 2

    @pytest.fixture
    def open_storage(self):
        return lambda: ForwardingStorage(MemoryQueueStorage())


@pytest.mark.slow
@pytest.mark.long
@without_kills
@without_queries
class TestAroundSqlite(test_sqlite.TestSqliteQueueStorage):
    walk_examples = 2
    max_text_bytes, max_changes = 150_000, 100  # the wrapper around memory passes on the full sizes

    @pytest.fixture
    def open_storage(self, tmp_path):
        return lambda: ForwardingStorage(SqliteQueueStorage(tmp_path / "queue.db"))


def test_no_part_is_skipped_for_the_wrapper(tmp_path):
    """A capability that got lost would skip its tests above instead of failing them."""
    assert ForwardingStorage(SqliteQueueStorage(tmp_path / "queue.db")).capabilities == ~Capability.NONE
    lacking = Capability.SHARED | Capability.REQUESTS | Capability.RELAY
    assert ForwardingStorage(MemoryQueueStorage()).capabilities == ~lacking
