import pytest

from tests.api.conftest import clock as clock
from tests.api.conftest import file as file
from tests.api.conftest import make_queue as make_queue
from tests.api.conftest import queue as queue
from tests.api.conftest import storage as storage
from tests.docs.quiet import python_path
from tests.helpers.waiting import DEADLINE
from tests.worker.tools import Rig


@pytest.fixture
def tool(make_queue, tmp_path, monkeypatch):
    """A command-line tool with a real background worker."""
    monkeypatch.setenv("PYTHONPATH", python_path())
    # A busy machine may start Python slowly.
    monkeypatch.setattr("durable_queue._worker.launcher.PATIENCE", DEADLINE)
    tool = Rig(tmp_path, make_queue)
    tool.edit()
    yield tool
    for flag in tmp_path.glob("stay-*"):
        flag.unlink()
    tool.queue.stop_worker(grace=0)
