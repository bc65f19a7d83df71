"""Each release itself writes a store. This release opens it whole, and pays for no cached call again."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from durable_queue import DurableQueue
from durable_queue.encryption import new_key
from durable_queue_sqlite import SqliteQueueStorage
from tests.earlier_releases.releases import COMMITS, since
from tests.sqlite.earlier_program import earlier_program

pytestmark = pytest.mark.slow

PINNED = Path(__file__).parents[1] / "cache" / "pinned"
CACHED_SCRIPT = """
import sys
import durable_queue
from durable_queue.encryption import Keys
from pinned_program import PAID, TASKS, Row, everything

keys = Keys(sys.argv[1:]) if sys.argv[1:] else None
labels = durable_queue.run(everything.bind(Row(1), fails=False), "tool.db", tasks=TASKS, encryption=keys)
print(durable_queue.__file__, " ".join(sorted(labels)), " ".join(sorted(PAID)), sep="\\n")
"""
WITHOUT_CACHE = "0.1.0", "0.2.0.dev0", "0.3.0"


def run_cached_script(release, folder, keys=()):
    """Return the labels of all calls, and of those that were paid for."""
    # The file gives the results a warning to keep.
    if not (folder / "prompts").exists():
        (folder / "prompts").mkdir()
        (folder / "prompts" / "ask.txt").write_text("text")
    environment = os.environ | {"PYTHONPATH": f"{release}{os.pathsep}{PINNED}", "PINNED_MODEL": "small"}
    command = [sys.executable, "-c", CACHED_SCRIPT, *keys]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    library, labels, paid = done.stdout.splitlines()
    assert Path(library).parents[1] == release
    return labels, paid


def write_tasks(release, path):
    """Leave a completed, a failed, a delayed and a waiting task, and return their JSON."""
    with earlier_program(release, path) as ask:
        ask("queue.start()")
        done = ask("queue.enqueue(Job('done'), group='g', priority=3)")
        failed = ask("queue.enqueue(Job('fails'))")
        later = ask("queue.enqueue(Job('later'), delay=timedelta(days=1), deduplication_key='once')")
        ask(f"queue.enqueue(Job('waits'), depends_on={[done, later]})")
        ask(f"asyncio.gather(queue.wait({done!r}), queue.wait({failed!r}))")
        ask("queue.close()")
        return ask("as_json(storage.get_all())")


@pytest.mark.parametrize("release", COMMITS)
async def test_its_store_opens_whole_and_its_cached_calls_are_hits(source_of, tmp_path, release):
    """S10.10, S29.19, S29.20."""
    path = tmp_path / "queue.db"
    written = write_tasks(source_of(release), path)

    async with SqliteQueueStorage(path) as storage:
        records = await DurableQueue(storage).get_tasks()
    assert [one.status.value for one in records] == ["completed", "failed", "pending", "waiting"]
    assert [one.to_json() for one in records] == written

    if release not in WITHOUT_CACHE:
        labels, paid = run_cached_script(source_of(release), tmp_path)
        assert paid == labels
        assert run_cached_script(source_of("this"), tmp_path) == (labels, "")


@pytest.mark.parametrize("release", since("0.4.0"))
def test_its_encrypted_cached_calls_are_hits(source_of, tmp_path, release):
    """S29.19, S29.20."""
    keys = [new_key()]
    labels, paid = run_cached_script(source_of(release), tmp_path, keys)
    assert paid == labels

    assert run_cached_script(source_of("this"), tmp_path, keys) == (labels, "")
