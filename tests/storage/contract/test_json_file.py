"""The adapter that the how-to builds keeps the contract."""

import importlib.util
from pathlib import Path

import pytest

from contract_tests import OpenStorage, QueueStorageContract, make_task
from durable_queue import QueueStorage, StorageError
from tests.storage.contract.variants import without_queries

pytestmark = pytest.mark.slow

DOCS = Path(__file__).parents[3] / "docs"
EXAMPLE = DOCS / "examples" / "json_file_storage.py"

_spec = importlib.util.spec_from_file_location("json_file_storage", EXAMPLE)
assert _spec is not None
assert _spec.loader is not None
_example = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(_example)
JsonFileStorage = _example.JsonFileStorage


class TestJsonFileStorage(QueueStorageContract):
    durable = True

    @pytest.fixture
    def open_storage(self, tmp_path: Path) -> OpenStorage:
        return lambda: JsonFileStorage(tmp_path / "queue.json")


@without_queries
class TestAtomicJsonFileStorage(QueueStorageContract):
    durable = True
    walk_examples = 2
    max_text_bytes = 200_000  # the class above takes the largest texts through the same code

    @pytest.fixture
    def open_storage(self, tmp_path):
        return lambda: _example.AtomicJsonFileStorage(tmp_path / "queue.json")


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
