"""This release and 0.8.0 share batched tasks, the facts of a background worker, and the locks of programs."""

import os
import shutil
import subprocess
import sys

import pytest

from durable_queue import BlockingQueue
from tests.blocking.tools import Tool, job
from tests.compat.releases import LAST_BOTH_WAYS, run_program
from tests.helpers.platforms import needs_posix
from tests.helpers.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def call(source_of):
    def call(release, file, *commands):
        return run_program("batching_program.py", source_of(release), file, [], *commands)[commands[-1]]

    return call


@pytest.mark.parametrize(("first", "second"), LAST_BOTH_WAYS)
def test_stored_items_share_a_call_and_their_entries_give_hits(call, tmp_path, first, second):
    """S35.1, S35.10."""
    file = tmp_path / "queue.db"
    call(first, file, "store_items")
    call(second, file, "work", "store_more_items")

    assert call(first, file, "work") == [
        *(f"{text} in a call of 3" for text in "abcc"),
        *(f"{text} in a call of 2" for text in "de"),
    ]


@needs_posix
def test_the_program_of_a_task_has_the_same_lock(call, tmp_path, monkeypatch):
    """S34.3: with another name, a new release would run a task beside the program that the old one has left."""
    (temporary := tmp_path / "temporary").mkdir()
    monkeypatch.setenv("TMPDIR", str(temporary))
    call("0.8.0", tmp_path / "old.db", "store_program")
    shutil.copy(tmp_path / "old.db", tmp_path / "new.db")

    [[lock]] = call("0.8.0", tmp_path / "old.db", "work")

    assert call("this", tmp_path / "new.db", "work") == [[lock]]


@pytest.mark.parametrize(("worker", "caller"), LAST_BOTH_WAYS)
def test_a_background_worker_is_stopped_by_the_other_release(source_of, tmp_path, worker, caller):
    """S13.22: `stop_worker` refuses a consumer whose facts it cannot read."""
    tool = Tool(tmp_path)
    tool.edit()

    def run_tool(release, *words):
        environment = os.environ | {"PYTHONPATH": str(source_of(release))}
        command = [sys.executable, tool.script, *words]
        return subprocess.check_output(command, env=environment, text=True)

    with BlockingQueue(tool.database, tasks=[job], start=False) as queue:
        never = queue.enqueue(job.bind("never"), delay=3600)
        try:
            run_tool(worker, "add", "first")
            until(tool.runs)

            assert run_tool(caller, "stop") == "stopped True\n"
            assert queue.consumer() is None
        finally:
            queue.cancel(never)
