"""Programs of an earlier release may still be there when this release comes to their store."""

import os
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from durable_queue import BlockingQueue, QueueInUseError, StorageError
from durable_queue_sqlite import ReadOnlySqliteStorage, SqliteEnqueuer, SqliteQueueStorage
from durable_queue_sqlite._sql.schema import MIGRATIONS
from tests.earlier_releases.consuming_program import queue_at, upload
from tests.earlier_releases.releases import run_program, since
from tests.helpers.platforms import needs_posix
from tests.helpers.waiting import until
from tests.sqlite.earlier_program import earlier_program
from tests.sqlite.support import execute
from tests.worker.tools import Tool

pytestmark = pytest.mark.slow

STOP_IT = "earlier release of durable-queue, so nothing was changed; stop that program"


def test_a_store_is_migrated_only_when_its_consumer_has_stopped(source_of, new_store):
    """S10.10, S28.1: after that, the earlier release refuses the store."""
    address = new_store()

    def consume(meanwhile=None):
        run_program("consuming_program.py", source_of("0.9.0"), address, [], "wait", meanwhile=meanwhile)

    def enqueue():
        with closing(queue_at(address, "")) as queue:
            queue.enqueue(upload.bind("new"))
            return len(queue.get_tasks())

    def is_refused():
        with pytest.raises(QueueInUseError, match=rf"process \d+ \(consuming_program\.py.*{STOP_IT}"):
            enqueue()
        run_program("replacing_program.py", source_of("0.9.0"), address, [], "first")

    consume(is_refused)

    assert enqueue() == 2
    with pytest.raises(AssertionError, match="SchemaTooNewError"):
        consume()


@pytest.mark.parametrize("release", since("0.1.0"))
async def test_the_consumer_of_each_release_is_noticed(source_of, tmp_path, release):
    """S10.10: the releases differ in how they lock the file, and in what they note there."""
    path = tmp_path / "queue.db"
    with earlier_program(source_of(release), path) as ask:
        ask("queue.start()")
        version = execute(path, "PRAGMA user_version")

        with pytest.raises(QueueInUseError, match=STOP_IT):
            await SqliteQueueStorage(path).__aenter__()

        assert execute(path, "PRAGMA user_version") == version
        task_id = ask("queue.enqueue(Job('goes on'))")
        ask(f"queue.wait({task_id!r})")
        async with ReadOnlySqliteStorage(path) as reader:
            assert (await reader.get(task_id)).result == "goes on"


async def test_a_client_that_has_the_file_open_loses_nothing(source_of, tmp_path):
    """S10.10."""
    path = tmp_path / "queue.db"
    with earlier_program(source_of("0.9.0"), path) as ask:
        before = ask("queue.enqueue(Job('before'))")
        async with SqliteQueueStorage(path) as storage:
            after = ask(f"queue.enqueue(Job('after'), depends_on=[{before!r}])")
            records = await storage.get_all()
        assert [one.id for one in records] == [before, after]
        assert [one.to_json() for one in records] == ask("as_json(storage.get_all())")
    async with ReadOnlySqliteStorage(path) as reader:
        assert await reader.find_damage() is None


def test_what_only_reads_leaves_the_file_to_the_earlier_release(source_of, tmp_path):
    """S10.10: an enqueuer does not migrate either, and says what does."""
    path = tmp_path / "queue.db"
    run_program("forgetting_program.py", source_of("0.9.0"), path, [], "call")

    def command(*words):
        return subprocess.check_output([sys.executable, "-m", "durable_queue", *words], text=True)

    assert "send" in command("list", path, "--status", "completed")
    assert "deleted 0" in command("purge", path, "--older-than", "1d")
    with closing(sqlite3.connect(path)) as database, database:
        enqueuer = SqliteEnqueuer(database)
        enqueuer.register(upload)
        with pytest.raises(StorageError, match="open it once with SqliteQueueStorage"):
            enqueuer.enqueue(upload.bind("new"))
    assert execute(path, "PRAGMA user_version") == [(8,)]


def test_purge_migrates_a_file_in_which_only_cached_results_are_old_enough(source_of, tmp_path):
    """S10.10."""
    path = tmp_path / "queue.db"
    run_program("forgetting_program.py", source_of("0.9.0"), path, [], "call")
    execute(path, "UPDATE remembered_calls SET stored_at = 0")

    subprocess.run([sys.executable, "-m", "durable_queue", "purge", path, "--older-than", "1d"], check=True)

    assert execute(path, "SELECT count(*) FROM remembered_calls") == [(1,)]  # that of cache_by


@pytest.mark.parametrize("release", since("0.8.0"))
def test_stop_worker_ends_a_background_worker_that_keeps_the_file_from_opening(source_of, tmp_path, release):
    """S13.22."""
    tool = Tool(tmp_path)
    tool.edit()
    (stay := tmp_path / "stay-first").touch()
    environment = os.environ | {"PYTHONPATH": str(source_of(release))}
    try:
        subprocess.run([sys.executable, tool.script, "add", "first"], env=environment, check=True)
        until(tool.runs)

        with closing(BlockingQueue(tool.database)) as queue:
            with pytest.raises(QueueInUseError, match=rf"{STOP_IT}.*stop_worker\(\)"):
                queue.get_tasks()
            assert queue.stop_worker(grace=0) is True
            assert len(queue.get_tasks()) == 1
    finally:
        stay.unlink()


@needs_posix
def test_a_background_worker_restarts_into_this_release(source_of, tmp_path):
    """S13.21: the worker gives up the consumer lock before it starts its command, so its successor can migrate."""
    tool, installed = Tool(tmp_path), tmp_path / "installed"
    tool.edit()
    installed.symlink_to(source_of("0.9.0"))

    def add(name, packages):
        environment = os.environ | {"PYTHONPATH": str(packages)}
        subprocess.run([sys.executable, tool.script, "add", name], env=environment, check=True)

    (tmp_path / "stay-first").touch()
    try:
        add("first", installed)
        until(tool.runs)
        installed.unlink()
        installed.symlink_to(source_of("this"))
        tool.edit()
        add("second", source_of("0.9.0"))
    finally:
        (tmp_path / "stay-first").unlink()

    runs = until(tool.runs, lambda runs: len(runs) == 2)
    assert [run[:2] for run in runs] == [("first", 1), ("second", 2)]
    assert execute(tool.database, "PRAGMA user_version") == [(len(MIGRATIONS),)]


def test_plan_reads_an_unfinished_run_and_migrates_nothing(source_of, tmp_path):
    """S10.10."""
    path = tmp_path / "queue.db"
    run_program("interrupted_program.py", source_of("0.9.0"), path, [], "die_in_run")

    earlier, present = (
        run_program("interrupted_program.py", source_of(release), path, [], "plan")
        for release in ("0.9.0", "this")
    )

    assert present["plan"] == earlier["plan"].splitlines()[0]
    assert execute(path, "PRAGMA user_version") == [(8,)]
