"""A worker that `ensure_worker` has started follows its tool and obeys `stop_worker`, with real processes."""

import os
import re
import shutil
import subprocess
import sys
import zipapp
from concurrent.futures import ThreadPoolExecutor

import pytest

from durable_queue import MemoryQueueStorage, QueueInUseError, QueueStateError, task
from durable_queue._core.util.living import is_alive
from durable_queue._worker.record import Mark, RecordFile
from tests.docs.quiet import python_path
from tests.helpers.platforms import removes_open_files
from tests.helpers.support import Work
from tests.helpers.waiting import DEADLINE, until
from tests.worker.tools import TIME, job

pytestmark = pytest.mark.slow

NEVER_RESTS = "_restart.REST_SECONDS = _restart.MAX_REST_WAIT_SECONDS = float('inf')"


def test_after_an_edit_new_tasks_wait_for_the_running_ones_and_get_the_new_code(tool, caplog):
    """S13.21: the old code would not know the new function, and would park its task."""

    @task(type="fresh")
    def fresh() -> int: ...

    running = tool.begin("running")
    tool.edit("@task(type='fresh')\ndef fresh() -> int: return VERSION\nTASKS += [fresh]")
    tool.queue.register(fresh)
    new = [tool.queue.enqueue(fresh.bind()), tool.add("new")]
    tool.wait_until_stopping()
    new.append(tool.add("during"))
    assert [tool.queue.get_task(one).status for one in new] == ["pending"] * 3
    tool.end("running")

    assert [tool.status_after(one) for one in [running, *new]] == ["completed"] * 4
    assert sorted(run[:2] for run in tool.runs()) == [("during", 2), ("new", 2), ("running", 1)]
    assert (tool.queue.result(new[0]), tool.queue.get_task(running).attempts) == (2, 1)
    assert re.fullmatch(TIME + rf"the tool has changed; .* ended: '{running}' \(job\)\n", tool.log())
    assert caplog.messages == []


def test_a_rate_holds_over_six_commands_that_each_start_a_worker(tool):
    """S14.21: the first two workers end by themselves, and the others are stopped."""
    tool.edit(
        "from durable_queue import RateLimit\n"
        "job = task(type='job', rate_limit=RateLimit(2, per=3600))(job.__wrapped__)"
    )

    def is_settled(task_id):
        explanation = tool.queue.explain(task_id)
        return explanation.status == "completed" or "rate" in [one.kind.value for one in explanation.reasons]

    for number in range(6):
        subprocess.run([sys.executable, tool.script, "add", str(number)], check=True)
        until(lambda: is_settled(tool.queue.get_tasks()[-1].id))
        if number >= 2:
            assert tool.queue.stop_worker()
        # A worker that has released the lock looks for tasks once more, and would run the next one.
        until(lambda: tool.queue.consumer() is None and not any(is_alive(run.pid) for run in tool.runs()))

    assert [run.name for run in tool.runs()] == ["0", "1"]
    assert len({run.pid for run in tool.runs()}) == 2


def test_a_worker_whose_files_are_unchanged_goes_on(tool):
    """S13.21."""
    first = tool.stay()
    (tool.folder / "not_imported.py").touch()
    assert (tool.run("second", "import colorsys").pid, tool.run("third").pid) == (first.pid, first.pid)
    assert tool.log() == ""


def test_an_edit_between_the_import_and_the_work_is_noticed(tool):
    """S13.21."""
    tool.edit(
        "Path(__file__).write_text(Path(__file__).read_text().replace('= 2,', '= 3,').replace('Path(__file__).w', '#'))"
    )
    assert tool.run("first").version == 3


def test_a_tool_that_writes_a_module_at_each_start_still_works(tool):
    """S13.21."""
    tool.edit("(HERE / 'generated.py').write_text('')\nimport generated")
    tool.run("first")
    assert tool.log().count("the tool has changed") == 3


def test_a_task_that_writes_a_module_in_each_process_causes_at_most_three_restarts(tool):
    """S13.21: the pause lets the file system's coarse clock pass the worker's last look."""
    generate = "time.sleep(0.05); (HERE / f'made{os.getpid()}.py').touch(); __import__(f'made{os.getpid()}')"
    once = f"if not os.path.exists(HERE / f'made{{os.getpid()}}.py'): {generate}"
    tool.queue.enqueue(job.bind("never"), delay=3600)
    assert len({tool.run(str(number), once).pid for number in range(6)}) <= 4


def test_a_worker_makes_way_for_a_successor_that_waits_for_its_end(tool):
    """S13.21: as under a lock of the tool's own."""
    tool.edit("_restart.MAX_START_SECONDS = 0\nimport atexit; atexit.register((HERE / 'ended').touch)")
    tool.stay()
    tool.edit("while not (HERE / 'ended').exists(): time.sleep(0.01)")
    assert tool.run("second").version == 3
    assert "this one leaves the tasks to it" in tool.log()


def test_a_loop_around_the_work_ends_with_the_duty(tool):
    """S13.21, S13.22."""
    tool.edit("while True: main(); time.sleep(0.05)")
    tool.stay()
    tool.queue.stop_worker()
    until(lambda: "QueueStateError: this worker has been stopped or replaced" in tool.log())


def test_a_running_task_may_call_the_tool_during_a_restart(tool):
    """S13.21."""
    running = tool.begin("running", "call('add', 'inner')")
    tool.edit()
    tool.add("new")
    tool.wait_until_stopping()
    tool.end("running")
    assert tool.status_after(running) == "completed"
    until(lambda: tool.queue.counts()["completed"] == 3)
    assert sorted(run[:2] for run in tool.runs()) == [("inner", 2), ("new", 2), ("running", 1)]


def test_an_error_of_the_check_is_logged_once_and_stops_nothing(tool):
    """S13.21."""
    tool.edit("_background.current_folder = lambda: 1 / 0")
    tool.stay()
    tool.run("second")
    assert tool.log().count("cannot check whether the tool has changed") == 1
    assert "storage" not in tool.log()


@removes_open_files
def test_a_zipapp_is_followed(tool, tmp_path):
    """S13.21."""

    def pack():
        tool.edit("HERE = HERE.parent")
        (source := tmp_path / "source").mkdir(exist_ok=True)
        shutil.copy(tool.script, source / "__main__.py")
        zipapp.create_archive(source, tmp_path / "tool.pyz")

    pack()
    tool.command = [sys.executable, tmp_path / "tool.pyz", "work"]
    tool.stay()
    pack()
    assert tool.run("second").version == tool.version


def test_stop_worker_waits_for_the_running_task_and_keeps_the_others(tool):
    """S13.22."""
    assert tool.queue.stop_worker() is False
    running = tool.begin("running")
    later = tool.add("later", depends_on=[running])
    with ThreadPoolExecutor() as pool:
        stopping = pool.submit(tool.queue.stop_worker)
        tool.wait_until_stopping()
        assert not stopping.done()
        tool.end("running")
        assert stopping.result(DEADLINE) is True
    assert tool.queue.consumer() is None
    assert [tool.queue.get_task(one).status for one in (running, later)] == ["completed", "pending"]
    assert tool.queue.stop_worker() is False
    tool.queue.ensure_worker(tool.command)
    assert tool.status_after(later) == "completed"
    assert tool.log() == ""


def test_a_second_stop_with_a_grace_ends_a_function_that_does_not_listen(tool):
    """S13.22."""
    running = tool.begin("running")
    with ThreadPoolExecutor() as pool:
        patient = pool.submit(tool.queue.stop_worker)
        tool.wait_until_stopping()
        assert (tool.queue.stop_worker(grace=0), patient.result(DEADLINE)) == (True, True)
    assert tool.queue.consumer() is None
    tool.end("running")
    tool.queue.ensure_worker(tool.command)
    assert tool.status_after(running) == "completed"


def test_an_add_during_a_stop_gets_a_new_worker(tool, make_queue):
    """S13.20, S13.22: `stop_worker` does not wait for that one."""
    tool.begin("running")
    # This caller misses the moment between the two workers.
    caller = make_queue(tool.database)
    caller.consumer = lambda: until(tool.queue.consumer)
    with ThreadPoolExecutor() as pool:
        stopping = pool.submit(caller.stop_worker)
        tool.wait_until_stopping()
        (tool.folder / "stay-new").touch()
        tool.add("new")
        tool.end("running")
        assert stopping.result(DEADLINE) is True
    until(lambda: len({run.pid for run in tool.runs()}) == 2)


def test_stop_worker_ends_a_worker_between_its_stop_and_its_restart(tool, make_queue):
    """S13.21, S13.22, S13.27: an add that waits for that restart starts no worker, not even after the stop."""
    tool.edit(NEVER_RESTS)
    tool.stay()
    tool.edit()
    tool.queue.enqueue(job.bind("new"))
    until(lambda: tool.queue.consumer() is None)
    with ThreadPoolExecutor() as pool:
        adding = pool.submit(make_queue(tool.database).ensure_worker, tool.command)
        until(lambda: Mark.ASKED in RecordFile(tool.database).read().marks)
        assert tool.queue.stop_worker() is True
        adding.result(DEADLINE)
    assert (tool.queue.consumer(), len(tool.runs()), tool.queue.stop_worker()) == (None, 1, False)


def test_a_task_may_call_the_stop_of_its_tool(tool):
    """S13.22."""
    tool.stay()
    tool.run("second", "call('stop')")
    until(lambda: tool.queue.consumer() is None)
    assert tool.log() == "stopped True\n"


def test_a_queue_that_was_started_before_its_work_can_be_stopped(tool):
    """S13.22."""
    tool.script.write_text(tool.script.read_text().replace("start=False", "start=True"))
    tool.stay()
    assert tool.queue.stop_worker() is True


def test_a_worker_that_was_started_by_hand_keeps_its_code_and_is_named(tool):
    """S13.21, S13.22."""
    never = tool.queue.enqueue(job.bind("never"), delay=3600)
    with ThreadPoolExecutor() as pool:
        pool.submit(subprocess.run, tool.command, check=True)
        until(tool.queue.consumer)
        try:
            first = tool.run("first")
            tool.edit()
            assert tool.run("second") == ("second", 1, first.pid)
            with pytest.raises(QueueInUseError, match=rf"process {first.pid} \(tool\.py"):
                tool.queue.stop_worker()
        finally:
            tool.queue.cancel(never)
            until(lambda: tool.queue.consumer() is None)


def test_wrong_uses_of_stop_worker_and_schedules_name_the_way_out(make_queue, file):
    """S13.22, S13.23."""
    with pytest.raises(TypeError, match="needs a SQLite file"):
        make_queue(MemoryQueueStorage()).stop_worker()
    with pytest.raises(ValueError, match="grace"):
        make_queue(file).stop_worker(grace=-1)
    with pytest.raises(TypeError, match="schedules must be True or False"):
        make_queue(file).work_until_done(schedules=["feed"])
    with make_queue(file, lambda task, context: queue.stop_worker()) as queue:
        assert queue.wait(queue.enqueue(Work(1))).last_failure.error_type == QueueStateError.__name__


def test_a_worker_stays_for_a_schedule_on_request_until_that_is_removed(tool):
    """S13.23."""
    tool.edit("OPTIONS['schedules'] = True")
    tool.queue.schedule("feed", job.bind("feed"), every=1)
    tool.queue.ensure_worker(tool.command)
    until(lambda: len(tool.runs()) >= 2)
    tool.queue.unschedule("feed")
    until(lambda: tool.queue.consumer() is None)
    assert (len({run.pid for run in tool.runs()}), tool.log()) == (1, "")


@pytest.mark.parametrize(
    ("lines", "log"),
    [
        ("", TIME + r"the worker ends.*'feed'.*schedules=True.*\n"),
        ("import logging; logging.basicConfig()", "WARNING:durable_queue:the worker ends.*\n"),
        ("OPTIONS['schedules'] = False", ""),
        ("once = main\ndef main(): once(); once()", TIME + "the worker ends.*\n"),
    ],
)
def test_a_worker_that_leaves_a_schedule_says_so(tool, lines, log):
    """S13.23, S13.24: a line has a time, unless the program has set up logging."""
    tool.edit(f"import atexit; atexit.register((HERE / 'ended').touch)\n{lines}")
    tool.queue.schedule("feed", job.bind("feed"), every=3600)
    tool.queue.ensure_worker(tool.command)
    until((tool.folder / "ended").exists)
    assert re.fullmatch(log, tool.log())


@removes_open_files
def test_a_worker_leaves_a_deleted_folder_and_still_restarts(tool, monkeypatch):
    """S13.24."""
    (scratch := tool.folder / "scratch").mkdir()
    monkeypatch.chdir(scratch)
    tool.stay()
    monkeypatch.chdir(tool.folder)
    scratch.rmdir()
    tool.run("second", "assert os.getcwd() == '/'")
    tool.edit()
    assert tool.run("third", "assert os.getcwd() == '/'").version == 2


def test_a_successor_begins_where_the_first_worker_began(tool, monkeypatch):
    """S13.21: the command has a relative path, and a task has changed the folder and a variable."""
    monkeypatch.chdir(tool.folder)
    tool.command = [sys.executable, "tool.py", "work"]
    tool.stay()
    tool.run("second", "os.chdir('..'); os.environ['OF_A_TASK'] = '1'")
    tool.edit()
    assert tool.run("third", "assert 'OF_A_TASK' not in os.environ").version == 2


def test_a_worker_under_m_runs_no_file_of_the_users_folder(tool, monkeypatch):
    """S13.24."""
    (project := tool.folder / "project").mkdir()
    (project / "random.py").write_text("raise SystemExit('a file of the user')")
    monkeypatch.chdir(project)
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([python_path(), str(tool.folder)]))
    monkeypatch.setattr(sys, "path", [*filter(os.path.isabs, sys.path), str(tool.folder)])
    tool.command = [sys.executable, "-m", "tool", "work"]
    tool.run("first", "import random")
