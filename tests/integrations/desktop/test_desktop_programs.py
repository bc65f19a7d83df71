"""What users do to a window, with the Tk and the Qt program of docs/examples/downloads.py."""

import sqlite3
from contextlib import closing
from dataclasses import make_dataclass

import pytest

from durable_queue import BlockingQueue
from durable_queue_sqlite import SqliteQueueStorage
from tests.docs.quiet import twice_without_warnings
from tests.helpers.platforms import needs_linux
from tests.helpers.waiting import until
from tests.integrations.desktop.conftest import CONTENT, SIZE
from tests.sqlite.support import run_python

pytestmark = needs_linux


def opened(folder):
    return closing(BlockingQueue(SqliteQueueStorage(folder / "downloads.db")))


def stored(folder):
    with opened(folder) as queue:
        return [(task.status.value, task.attempts) for task in queue.get_tasks()]


def store(folder, version, **payload):
    """Enqueue a download as that version of the program does."""
    download = make_dataclass("Download", [(field, str) for field in payload])
    with opened(folder) as queue:
        queue.register(download, type="download", version=version)
        queue.enqueue(download(**payload), name=next(iter(payload.values())))


def saved(folder):
    return {file.name[7:]: file.stat().st_size for file in folder.glob("??????-*")}


def test_progress_pause_cancel_retry_and_why_not(start, server, tmp_path):
    server.missing.add("late")
    program = start("slow", "late", "cut")
    program.shows(slow="running 50%", late="failed HTTP Error 404", cut="failed the server closed")

    program.click("Pause queue")
    program.says("Paused")
    program.add(server.url("next"))
    program.shows(next="pending")
    assert list(program.rows()) == ["next", "cut", "late", "slow"]
    program.click("Why not?", "next")
    program.says("paused")
    program.click("Retry", "slow")
    program.says("is running")
    program.click("Cancel", "slow")
    program.shows(slow="cancelled", next="pending")

    server.missing.clear()
    program.click("Retry", "late")
    program.click("Resume queue")
    program.shows(late="completed", next="completed")
    program.do("close")
    program.ends_cleanly()
    assert saved(tmp_path) == {"late": SIZE, "next": SIZE}


@twice_without_warnings("downloads.py", "downloads_tk.py", "downloads_qt.py")
@pytest.mark.long_after_first
def test_a_paused_download_stays_paused_and_resumes_where_it_was(start, server, tmp_path):
    program = start("slow", "slowplain", "slowlast")
    program.shows(slow="running 50%", slowplain="running 50%", slowlast="pending")
    program.click("Pause", "slow")
    program.shows(slow="paused", slowplain="running", slowlast="running 50%")
    program.click("Pause", "slowplain")
    program.click("Pause", "slowlast")
    program.shows(slowplain="paused", slowlast="paused")
    program.do("close")
    program.ends_cleanly()
    assert stored(tmp_path) == [("pending", 0)] * 3

    server.release.set()
    program = start()
    program.shows(slow="paused", slowplain="paused", slowlast="paused")
    program.click("Cancel", "slowlast")
    until(lambda: len(list(tmp_path.glob("*.part"))) == 2)
    for button, name in (("Resume", "slow"), ("Resume", "slowplain"), ("Retry", "slowlast")):
        program.click(button, name)
        program.shows(**{name: "completed"})
    assert [offset >= SIZE * 0.49 for offset in server.offsets[3:]] == [True, False, False]
    assert [file.read_bytes() == CONTENT for file in tmp_path.glob("??????-*")] == [True] * 3
    program.do("close")
    program.ends_cleanly()


def test_move_up_and_the_number_of_downloads(start, server):
    program = start("slow1", "slow2", "slow3", "slow4", "slow5", "slow6")
    program.shows(slow1="running", slow2="running", slow6="pending")
    for name, rows in ("slow5", "564321"), ("slow4", "456321"):
        program.click("Move up", name)
        until(lambda: "".join(row[-1] for row in program.rows()), rows.__eq__)
        assert program.do("selected") == [0]

    assert program.do("spin", 1) == 3
    program.shows(slow4="running 50%", slow5="pending", slow3="pending")

    assert program.do("spin", -1) == 2
    program.click("Cancel", "slow4")
    program.shows(slow4="cancelled", slow1="running", slow2="running")
    program.click("Why not?", "slow5")
    program.says("all 2 are taken, and it is the next")
    program.click("Move up", "slow4")
    program.says("cancelled")
    server.release.set()
    program.shows(**{f"slow{number}": "completed" for number in (1, 2, 3, 5, 6)})
    assert list(program.rows()) == [f"slow{number}" for number in range(6, 0, -1)]
    program.do("close")
    program.ends_cleanly()


def test_the_window_responds_while_a_call_waits_for_the_file(start, server, tmp_path):
    program = start("first")
    program.shows(first="completed")
    with closing(sqlite3.connect(tmp_path / "downloads.db", timeout=30)) as other:
        other.execute("BEGIN IMMEDIATE")
        program.add(server.url("second"))
        for number in range(3, 8):
            assert list(program.rows()) == ["first"]
            assert program.do("spin", 1) == number

    program.shows(second="completed")


def test_closing_finishes_running_tasks_and_keeps_the_others(start, server, tmp_path):
    program = start("slow1", "slow2", "third")
    program.shows(slow1="running", slow2="running")
    program.do("close")
    program.says("Finishing...")
    server.release.set()
    program.ends_cleanly()

    assert stored(tmp_path) == [("completed", 1), ("completed", 1), ("pending", 0)]


def close_twice(program):
    program.do("close")
    program.says("Finishing...")
    program.do("close")


def log_out(program):
    program.do("log_out")


def sigterm(program):
    program.process.terminate()


@pytest.mark.parametrize("interrupt", [close_twice, log_out, sigterm])
@pytest.mark.long_after_first
def test_an_interrupted_task_is_put_back(start, tmp_path, interrupt):
    program = start("slow")
    program.shows(slow="running 50%")
    interrupt(program)
    program.ends_cleanly()

    assert stored(tmp_path) == [("pending", 0)]


@pytest.mark.long_after_first
def test_a_second_start_hands_over_and_shows_the_first_window(start, server, tmp_path):
    """The first has no free slot and is paused, so no handler could show the window."""
    first = start("slow1", "slow2")
    first.shows(slow1="running", slow2="running")
    first.click("Pause queue")
    first.says("Paused")
    first.do("minimize")
    assert first.rows() == {}

    start("slow1", "new").ends_cleanly()

    first.shows(new="pending")
    assert stored(tmp_path) == [("running", 1), ("running", 1), ("pending", 0)]


@pytest.mark.long_after_first
def test_a_second_start_takes_over_from_a_first_that_is_finishing(start, server, tmp_path):
    first = start("slow")
    first.shows(slow="running")
    first.do("close")
    first.says("Finishing...")
    second = start("new")
    with opened(tmp_path) as queue:
        until(lambda: "show" in [task.type for task in queue.get_tasks()])
    # Once the first lists a later task, it has had the chance to answer the message.
    store(tmp_path, 2, url=server.url("later"))
    first.shows(later="pending")
    assert not second.do("look")["visible"]
    server.release.set()
    first.ends_cleanly()

    second.shows(slow="completed", new="completed")
    assert server.requests.count("slow") == 1


@pytest.mark.long_after_first
def test_a_start_on_a_full_disk_after_a_kill(start, server, tmp_path):
    """A limit on the size of files stands for the disk; SQLite needs 32 KiB to open the database."""
    killed = start("slow")
    killed.shows(slow="running 50%")
    killed.process.kill()
    killed.process.wait()
    server.release.set()

    program = start(FILE_SIZE_LIMIT="0")
    program.says("Trying again")
    assert program.rows() == {}
    resource = pytest.importorskip("resource")
    resource.prlimit(program.process.pid, resource.RLIMIT_FSIZE, (32768, resource.RLIM_INFINITY))
    program.shows(slow="running")
    program.says("Trying again")
    assert server.requests == ["slow"]
    resource.prlimit(program.process.pid, resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY,) * 2)

    program.shows(slow="completed")
    assert program.do("look")["notice"] == ""
    assert saved(tmp_path) == {"slow": SIZE}


def test_a_window_whose_file_cannot_be_opened_can_be_closed(start, tmp_path):
    (tmp_path / "downloads.db").write_text("no database")
    program = start()
    program.says("downloads.db")
    program.click("Pause queue")
    program.do("close")
    program.ends_cleanly()


def test_an_update_runs_older_tasks_and_keeps_newer_ones(start, server, tmp_path):
    store(tmp_path, 3, source=server.url("newer"))
    store(tmp_path, 1, address=server.url("older"))
    program = start()

    program.shows(older="completed", newer="pending")
    program.click("Why not?", "newer")
    program.says("version")


QT_TIMERS = """
    import asyncio, time, warnings
    from datetime import timedelta
    from PySide6.QtCore import QCoreApplication
    from qasync import QEventLoop
    from durable_queue import SystemQueueClock

    # It calls `asyncio.iscoroutinefunction`, which Python 3.14 deprecates.
    warnings.filterwarnings("ignore", category=DeprecationWarning, module="qasync")

    async def lateness(seconds):
        fired, due = loop.create_future(), time.monotonic() + seconds
        SystemQueueClock().call_later(timedelta(seconds=seconds), lambda: fired.set_result(time.monotonic()))
        return await fired - due

    async def main():
        SystemQueueClock().call_later(timedelta(days=365), lambda: print("a year has passed"))
        print(min(await asyncio.gather(*(lateness(number / 300) for number in range(60)))) >= 0)

    with QEventLoop(QCoreApplication()) as loop:
        loop.run_until_complete(main())
"""


def test_a_timer_in_qts_loop_is_never_early_and_may_be_long():
    """S12.4: Qt's own timers fire up to 5% early and overflow at 25 days."""
    assert run_python(QT_TIMERS) == "True\n"
