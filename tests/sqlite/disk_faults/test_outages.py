"""Faults of a real file under a mixed load: nothing is lost, nothing runs twice, and work resumes by itself (S10)."""

import sqlite3
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest

from durable_queue import StorageError
from durable_queue_sqlite import SqliteQueueStorage, _session
from tests.sqlite.disk_faults import injectors
from tests.sqlite.disk_faults.injectors import pragma
from tests.sqlite.disk_faults.outage import check_outage
from tests.sqlite.support import run_python, task, with_mount

pytestmark = pytest.mark.slow

posix = pytest.mark.skipif(sys.platform == "win32", reason="Windows keeps others away from an open file")

# For a fault that would hit more than the storage, if it were in the process of the tests.
IN_CHILD = """
    import logging, sys
    from pathlib import Path
    from tests.helpers import settling
    from tests.sqlite.disk_faults import injectors
    from tests.sqlite.disk_faults.outage import check_outage

    # A task of the load that is meant to fail has its line in the log.
    logging.getLogger().addHandler(logging.NullHandler())
    settling.run(check_outage(Path(sys.argv[1]), getattr(injectors, sys.argv[2])))
"""


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param(injectors.LOCKED, id="locked by another program"),
        pytest.param(injectors.FULL, id="full"),
        pytest.param(injectors.READ_ONLY, id="read-only"),
        pytest.param(injectors.MOVED, id="moved away", marks=posix),
        pytest.param(injectors.DAMAGED, id="damaged", marks=posix),
    ],
)
async def test_a_fault_of_the_file_costs_nothing_but_time(file, fault):
    """S10.1, S10.3: calls raise and change nothing, outcomes are kept, the machine rests, all ends as it has to."""
    await check_outage(file, fault)


@posix
def test_a_system_that_refuses_writes_costs_nothing_but_time(file):
    """S10.1, S10.3: the same with errors of input and output from the system itself."""
    assert run_python(IN_CHILD, file, "FAILING") == ""


def test_a_disk_without_room_costs_nothing_but_time(file, tmp_path):
    """S10.1, S10.3: the same on a small disk that another program has filled, until it makes room."""
    small = with_mount('mount -t tmpfs -o size=4m small "$0"', tmp_path)
    assert run_python(IN_CHILD, file, "CROWDED", within=small) == ""
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("waits", ["read", "commit"])
async def test_calls_do_not_wait_in_turn(tmp_path, monkeypatch, waits):
    """S10.5: without a log a read waits for a writer and a commit for a reader; the next call does not wait."""
    now = 0
    monkeypatch.setattr(_session, "time", SimpleNamespace(monotonic=lambda: now, perf_counter=lambda: now))
    async with SqliteQueueStorage(tmp_path / "app.db", shared=True) as storage:
        await pragma(storage, "busy_timeout = 1")
        with closing(sqlite3.connect(storage.path)) as other:
            other.execute("BEGIN EXCLUSIVE" if waits == "read" else "BEGIN")
            other.execute("SELECT * FROM sqlite_schema").fetchall()
            with pytest.raises(StorageError, match="locked"):
                await (storage.get("a") if waits == "read" else storage.save(task("a")))
            assert await pragma(storage, "busy_timeout") == 0
        now = 60
        assert await pragma(storage, "busy_timeout") == 5000
        await storage.save(task("a"))
