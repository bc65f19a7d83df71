import pytest

from durable_queue import MemoryQueueStorage
from durable_queue_sqlite import SqliteQueueStorage
from tests.script import world
from tests.script.edited import Edited


@pytest.fixture(autouse=True)
def _forget(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    world.reset()


@pytest.fixture(params=["memory", "sqlite", pytest.param("postgres", marks=pytest.mark.postgres)])
def store(request, tmp_path):
    """A storage object that is not open, and that several runs can use in turn."""
    if request.param == "postgres":
        return request.getfixturevalue("open_postgres")()
    if request.param == "sqlite":
        return SqliteQueueStorage(tmp_path / "run.db", synchronous="NORMAL")
    return MemoryQueueStorage()


@pytest.fixture
def edited(tmp_path, monkeypatch, capsys, caplog):
    """Runs a script as a user would who edits it between the runs."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr("sys.dont_write_bytecode", True)
    script = Edited(tmp_path, capsys, caplog)
    yield script
    script.unload()
