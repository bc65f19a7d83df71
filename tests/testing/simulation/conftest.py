"""What the tests of `simulate` share."""

import pytest

from durable_queue import MemoryQueueStorage


@pytest.fixture(name="store", params=["memory", "sqlite"])
def _store(request, tmp_path):
    """What a queue takes as its storage."""
    return MemoryQueueStorage() if request.param == "memory" else tmp_path / "tasks.db"


@pytest.fixture(name="seed", params=[None, 1], ids=["free", "seeded"])
def _seed(request):
    return request.param
