"""What a killed process leaves of a relay, and the file that has it."""

import os
import shutil
import stat
import subprocess
import sys
from contextlib import closing
from types import SimpleNamespace
from unittest import mock

import pytest

from durable_queue import BlockingQueue, TaskStatus, task
from durable_queue.encryption import Keys, new_key
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._file.relay_log import FileRelayLog
from tests.helpers.platforms import needs_posix

pytestmark = pytest.mark.medium

PROGRAM = """
import os, sys
from datetime import timedelta
from durable_queue import BlockingQueue, plan, run, task
from durable_queue._core.engine.loop import joining, relay
from durable_queue.errors import QueueClosedError

relay.WINDOW, joining._QUICK = 3600, timedelta(hours=1)
way, fatal = sys.argv[1:]
calls = os.open("calls", os.O_WRONLY | os.O_APPEND | os.O_CREAT)

@task(type="send", cache=way == "run" and "arguments")
def send(number: int) -> dict[str, str]:
    os.write(calls, b"%d " % number)
    if str(number) == fatal and way == "exit":
        sys.exit(9)
    if str(number) == fatal:
        os._exit(9)
    return {"text": f"r\\xe9sultat {number}"}

if way == "run" and fatal == "plan":
    print(plan([send.bind(one) for one in range(40)], "queue.db")["send"].to_run)
elif way == "run":
    assert run([send.bind(one) for one in range(40)], "queue.db")[7] == {"text": "r\\xe9sultat 7"}
else:
    with BlockingQueue("queue.db", tasks=[send]) as queue:
        try:
            queue.drain()
        except QueueClosedError as error:
            raise error.__cause__
"""


@task(type="send")
def send(number: int) -> dict[str, str]:
    return {"text": f"again {number}"}


def client(folder, **options):
    return closing(BlockingQueue(folder / "queue.db", tasks=[send], **options))


@pytest.fixture
def ids(tmp_path):
    with client(tmp_path) as queue:
        return queue.enqueue_all([send.bind(one) for one in range(40)])


def work(folder, fatal=None, way="queue"):
    """Run the program, and return all calls so far."""
    (folder / "program.py").write_text(PROGRAM, "utf-8")
    done = python(folder, "program.py", way, str(fatal))
    assert done.returncode == (0 if fatal is None else 9), done.stderr
    return list(map(int, (folder / "calls").read_text("utf-8").split()))


def python(folder, *arguments):
    return subprocess.run(
        [sys.executable, *arguments], cwd=folder, capture_output=True, text=True, check=False
    )


def statuses(folder, ids):
    with client(folder) as queue:
        return [queue.get_task(one).status.value for one in ids]


def test_only_the_running_task_is_repeated(tmp_path, ids):
    """S36.6."""
    work(tmp_path, fatal=20)
    assert statuses(tmp_path, ids[19:22]) == ["pending"] * 3

    assert work(tmp_path) == [*range(21), *range(20, 40)]
    with client(tmp_path) as queue:
        records = queue.wait_all(ids)
    assert [one.result for one in records] == [{"text": f"r\xe9sultat {one}"} for one in range(40)]
    assert [one.interruptions for one in records] == [one == 20 for one in range(40)]
    assert not (tmp_path / "queue.db-relay").exists()


def test_cached_calls_keep_their_entries(tmp_path):
    """S36.6, S36.1."""
    work(tmp_path, fatal=20, way="run")
    assert len(FileRelayLog(str(tmp_path / "queue.db")).read()) > 10
    assert python(tmp_path, "program.py", "run", "plan").stdout == "20\n"

    assert work(tmp_path, way="run") == [*range(21), *range(20, 40)]
    assert len(work(tmp_path, way="run")) == 41


def test_a_task_that_kills_the_process_fails_alone(tmp_path, ids):
    """S36.6."""
    for _ in range(4):
        work(tmp_path, fatal=20)

    assert work(tmp_path) == [*range(20), *[20] * 4, *range(21, 40)]
    assert statuses(tmp_path, ids) == ["completed"] * 20 + ["failed"] + ["completed"] * 19


def test_a_call_without_a_consumer_sees_what_has_run(tmp_path, ids):
    """S36.6."""
    work(tmp_path, fatal=20)
    with client(tmp_path) as queue:
        assert [queue.cancel(ids[19]), queue.cancel(ids[21])] == [False, True]

    assert statuses(tmp_path, ids[19:23]) == ["completed", "running", "cancelled", "pending"]
    assert work(tmp_path) == [*range(21), 20, *range(22, 40)]


def test_a_reading_command_names_the_task_that_was_running(tmp_path, ids):
    """S36.6."""
    work(tmp_path, fatal=20)
    note = python(tmp_path, "-m", "durable_queue", "list", "queue.db").stderr

    assert "has completed 19 more tasks than the records say" in note
    assert note.endswith(f"It was running {ids[20][-8:]}\n")
    assert python(tmp_path, "-m", "durable_queue", "hold", "queue.db", ids[30]).stderr == ""


def test_an_exit_in_a_task_stores_those_before_it(tmp_path, ids):
    """S36.3."""
    work(tmp_path, fatal=20, way="exit")

    assert statuses(tmp_path, ids[19:22]) == ["completed", "running", "pending"]


def test_a_queue_with_keys_encrypts_what_it_finds(tmp_path, ids):
    """S36.7."""
    work(tmp_path, fatal=20)
    with BlockingQueue(tmp_path / "queue.db", tasks=[send], encryption=Keys([new_key()])) as queue:
        assert [queue.result(ids[one]) for one in (19, 20)] == [
            {"text": "r\xe9sultat 19"},
            {"text": "again 20"},
        ]
        assert not (tmp_path / "queue.db-relay").exists()


def test_a_restored_backup_ignores_the_log(tmp_path, ids):
    """S36.7."""
    shutil.copy(tmp_path / "queue.db", tmp_path / "backup")
    work(tmp_path, fatal=20)
    for suffix in "-wal", "-shm":
        (tmp_path / f"queue.db{suffix}").unlink(missing_ok=True)
    shutil.copy(tmp_path / "backup", tmp_path / "queue.db")

    assert work(tmp_path) == [*range(21), *range(40)]


def test_a_log_that_is_stored_already_changes_nothing(tmp_path, ids):
    """S36.7."""
    work(tmp_path, fatal=20)
    log = (tmp_path / "queue.db-relay").read_bytes()
    calls = work(tmp_path)
    with client(tmp_path) as queue:
        before = queue.get_tasks()
    (tmp_path / "queue.db-relay").write_bytes(log)

    assert work(tmp_path) == calls
    with client(tmp_path) as queue:
        assert queue.get_tasks() == before
    assert {one.status for one in before} == {TaskStatus.COMPLETED}


def test_a_log_ends_before_a_damaged_entry(tmp_path):
    """S36.7."""
    log, path = FileRelayLog(str(tmp_path / "queue.db")), tmp_path / "queue.db-relay"
    (tmp_path / "queue.db").touch()
    for number, entry in enumerate([b"one", b"two", b"three"]):
        log.append(entry, is_first=not number)
    log.close()
    content = path.read_bytes()

    for damaged, left in (
        (content.replace(b"two", b"tw0"), 1),
        (content[: content.index(b"ree")], 2),
        (b"", 0),
    ):
        path.write_bytes(damaged)
        assert log.read() == [b"one", b"two"][:left]


def test_the_log_leaves_a_full_disk_to_the_database(tmp_path, ids, monkeypatch):
    """S36.7."""
    log = SqliteQueueStorage(tmp_path / "queue.db").relay_log
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=1_000_000))
        assert not log.append(b"entry", is_first=True)
    with mock.patch("mmap.mmap", side_effect=OSError):
        assert not log.append(b"entry", is_first=True)

    assert not (tmp_path / "queue.db-relay").exists()


@needs_posix
def test_the_log_has_the_mode_of_the_store(tmp_path, ids):
    """S36.7."""
    for mode in 0o600, 0o660:
        (tmp_path / "queue.db").chmod(mode)
        work(tmp_path, fatal=20 if mode == 0o600 else 30)
        assert stat.S_IMODE((tmp_path / "queue.db-relay").stat().st_mode) == mode


@needs_posix
def test_a_deleted_log_is_made_again(tmp_path, ids):
    """S36.7."""
    log = SqliteQueueStorage(tmp_path / "queue.db").relay_log
    for spoil in os.unlink, lambda path: os.truncate(path, 0):
        log.append(b"before", is_first=True)
        spoil(tmp_path / "queue.db-relay")
        log.append(b"after", is_first=True)
        assert log.read() == [b"after"]
    log.clear()
