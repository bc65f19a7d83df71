"""What a caller sees of a background worker with other code than its own, and what that worker does at its end."""

import os
import re
import shutil
import signal
import sys
from pathlib import Path

import pytest

from durable_queue import task
from durable_queue._core.util.living import is_alive
from durable_queue._worker.record import Mark, RecordFile
from durable_queue._worker.state import WorkerState
from tests.docs.quiet import python_path
from tests.helpers.platforms import needs_lazy_imports, needs_posix, needs_symlinks
from tests.helpers.waiting import until
from tests.worker.tools import job

pytestmark = pytest.mark.slow


def test_a_caller_without_a_task_has_an_idle_worker_restart_and_waits_for_that(tool, monkeypatch):
    """S13.27: the successor has the variables of the first worker, because nobody has replaced it."""
    first = tool.stay()
    tool.edit()
    monkeypatch.setenv("OF_THE_CALLER", "1")
    tool.queue.ensure_worker(tool.command)
    assert (successor := tool.queue.consumer().pid) != first.pid
    assert tool.run("second", "assert 'OF_THE_CALLER' not in os.environ") == ("second", 2, successor)


def test_a_caller_also_compares_a_module_that_a_task_has_imported(tool):
    """S13.27."""
    (late := tool.folder / "late.py").touch()
    first = tool.stay()
    tool.run("second", "import late")
    until(lambda: str(late) in RecordFile(tool.database).read().stamps)
    late.write_text("# edited")
    tool.queue.ensure_worker(tool.command)
    assert tool.queue.consumer().pid != first.pid


def test_a_task_that_calls_the_tool_does_not_dismiss_its_own_worker(tool):
    """S13.27: the calling program could start no other."""
    tool.stay()
    RecordFile(tool.database).add_mark(RecordFile(tool.database).read().id, Mark.FAILED)
    assert tool.status_after(tool.queue.enqueue(job.bind("outer", "call('add', 'inner')"))) == "completed"
    assert WorkerState(tool.database).last_stop() == ""


def test_a_caller_does_not_wait_for_a_killed_worker_with_other_files(tool, caplog):
    """S13.27: the task of that worker is still stored as running."""
    running = tool.begin("running")
    os.kill(pid := tool.runs()[0].pid, signal.SIGTERM)
    until(lambda: not is_alive(pid) and tool.queue.consumer() is None)
    tool.end("running")
    tool.edit()
    assert (tool.run("second").version, tool.status_after(running), caplog.messages) == (2, "completed", [])


def test_a_task_that_holds_up_the_restart_is_named(tool, caplog, monkeypatch):
    """S13.27: all slots are taken, so the worker makes no claim at which it would notice the edit."""
    running = tool.begin("one"), tool.begin("two")
    tool.edit()
    new = tool.add("new")
    tool.wait_until_stopping()
    explanation = until(lambda: tool.queue.explain(new), lambda one: not one.is_unanswered)
    assert (explanation.reasons[-1].restarts_after, caplog.messages) == (running, [])
    assert f"restarts once these tasks have ended: task '{running[0]}', task '{running[1]}'." in str(
        explanation
    )
    assert explanation.short == "Waiting for the worker to restart"

    monkeypatch.setattr("durable_queue._worker.outdated.LONG_TASK_SECONDS", 0)
    tool.add("second"), tool.add("third")
    [message] = caplog.messages
    assert f"with the old code: '{running[0]}' (job), '{running[1]}' (job); " in message
    assert message.endswith("call stop_worker with a grace and then ensure_worker")


def test_only_the_worker_that_ends_the_work_calls_when_done(tool):
    """S13.19."""
    runs = "len((HERE / 'runs').read_text().splitlines())"
    lines = f"OPTIONS['when_done'] = lambda: print('all done by', VERSION, {runs})"
    tool.edit(lines)
    tool.begin("running")
    tool.edit(lines)
    tool.add("new")
    tool.end("running")
    until(lambda: "all done" in tool.log() and not any(is_alive(run.pid) for run in tool.runs()))
    assert re.findall("all done.*", tool.log()) == ["all done by 3 2"]


def test_a_module_that_a_library_generates_causes_no_restart(tool, monkeypatch, tmp_path_factory):
    """S13.21."""
    monkeypatch.setenv("TMPDIR", str(tmp_path_factory.mktemp("temporary")))
    first = tool.stay()
    generate = (
        "import tempfile; sys.path += [tempfile.mkdtemp()]; Path(sys.path[-1], 'new.py').touch(); import new"
    )
    assert {tool.run("second", generate).pid, tool.run("third").pid} == {first.pid}


def test_an_upgrade_that_keeps_the_first_file_of_a_package_is_followed(tool, monkeypatch):
    """S13.21: uv links the unchanged files of the new release to the same inodes."""
    (package := tool.folder / "site-packages" / "library").mkdir(parents=True)
    (package / "__init__.py").touch()

    def install(version):
        for old in package.parent.glob("*.dist-info"):
            shutil.rmtree(old)
        (package / "part.py").write_text(f"VERSION = {version}")
        (package.parent / f"library-{version}.dist-info").mkdir()
        (package.parent / f"library-{version}.dist-info" / "RECORD").write_text("library/__init__.py,,\n")

    install(1)
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([python_path(), str(package.parent)]))
    tool.edit("from library.part import VERSION")
    assert tool.stay().version == 1
    install(20)
    assert tool.run("second").version == 20


@needs_symlinks
def test_a_worker_of_another_environment_or_script_gets_a_warning(tool, caplog):
    """Only the first command is ever started."""
    first = tool.stay()
    (other := tool.folder / "other").mkdir()
    (other / "pyvenv.cfg").touch()
    tool.queue.ensure_worker([Path(sys.executable).with_name("python3"), tool.script, "work"])
    assert caplog.messages == []
    tool.queue.ensure_worker([other / "bin" / "python", tool.script, "work"])
    tool.queue.ensure_worker([sys.executable, "-u", other / "tool.py", "work"])
    tool.queue.ensure_worker([sys.executable, "-m", "packaged", "work"])
    pattern = rf"another installation, {tool.script} in .* that of (\S+) in (.*); call stop_worker"
    named = [re.search(pattern, message).groups() for message in caplog.messages]
    assert named[0] == (str(tool.script), str(other))
    assert [script for script, _ in named[1:]] == [str(other / "tool.py"), "packaged"]
    assert tool.run("second").pid == first.pid


def test_a_worker_of_another_installation_gets_the_warning_after_its_restart(tool, caplog):
    """S13.27."""
    tool.stay()
    tool.edit()
    tool.queue.ensure_worker([sys.executable, tool.folder / "other.py", "work"])
    assert ["another installation" in message for message in caplog.messages] == [True]


@needs_posix
@pytest.mark.parametrize(
    ("first", "second"), [(["nice"], []), ([], ["nice", "-n", "5"]), (["nice"], ["nice"])]
)
def test_a_wrapper_does_not_make_another_installation_or_hide_one(tool, caplog, first, second):
    command, tool.command = tool.command, [*first, *tool.command]
    tool.stay()
    tool.queue.ensure_worker([*second, *command])
    assert caplog.messages == []
    tool.queue.ensure_worker([*second, sys.executable, tool.folder / "other.py", "work"])
    [message] = caplog.messages
    assert re.search(f"installation, {tool.script} in .* that of {tool.folder}/other.py in ", message)


def test_the_same_module_from_another_copy_gets_a_warning(tool, caplog, monkeypatch):
    (other := tool.folder / "other").mkdir()
    shutil.copy(tool.script, other)
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([python_path(), str(tool.folder)]))
    monkeypatch.syspath_prepend(tool.folder)
    tool.command = [sys.executable, "-m", "tool", "work"]
    tool.stay()
    tool.run("second")
    assert caplog.messages == []
    monkeypatch.syspath_prepend(other)
    tool.queue.ensure_worker(tool.command)
    [message] = caplog.messages
    assert f"installation, {tool.script} in " in message
    assert f"that of {other / 'tool.py'} in " in message


IN_PROCESS = """
@task(type="in_process", run_in="process")
def in_process() -> str:
    {inside}
    return helper.VERSION

{above}
TASKS.append(in_process)
"""


@pytest.mark.parametrize(
    ("above", "inside"),
    [("", "import helper"), pytest.param("lazy import helper", "", marks=needs_lazy_imports)],
)
def test_a_new_task_gets_the_edit_of_a_module_that_only_the_pool_loads(tool, above, inside):
    """S13.21."""

    @task(type="in_process")
    def in_process() -> str: ...

    def version():
        task_id = tool.queue.enqueue(in_process.bind())
        assert tool.status_after(task_id) == "completed"
        return tool.queue.result(task_id)

    tool.queue.register(in_process)
    (helper := tool.folder / "helper.py").write_text("VERSION = 'old'")
    tool.edit(IN_PROCESS.format(above=above, inside=inside))
    tool.stay()
    assert version() == "old"
    helper.write_text("VERSION = 'the new one'")
    assert version() == "the new one"
