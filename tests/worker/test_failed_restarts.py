"""A background worker whose command no longer starts runs no new task, and its callers replace it."""

import re
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from durable_queue import DurableQueueError, ReasonKind, task
from durable_queue._core.util.living import is_alive
from durable_queue._worker.state import WorkerState
from tests.helpers.platforms import removes_open_files
from tests.helpers.waiting import until
from tests.worker.tools import TIME, job

pytestmark = pytest.mark.slow

BROKEN = "sys.exit(3)"
GOES_ON, RUNS_NOTHING = "it runs only the older tasks", "so it runs no task"

OWN_LOCK = """
if sys.argv[1] == "work":
    import atexit
    (HERE / "own lock").mkdir()
    atexit.register(lambda: (time.sleep(0.3), (HERE / "own lock").rmdir()))
"""
"""A lock that the old process keeps for a while after its work."""

POOLED = """
@task(type="pooled", run_in="process")
def pooled() -> int:
    return VERSION
TASKS += [pooled]
"""

WHEN_DONE = "OPTIONS['when_done'] = lambda: print('all done by', VERSION)"


def fail_restart(tool, lines=BROKEN):
    """Break the tool, and return the id of a newer task once the worker has tried the new code."""
    tool.edit(lines)
    task_id = tool.queue.enqueue(job.bind("newer"))
    until(lambda: GOES_ON in tool.log())
    return task_id


def wait_for_end(pid):
    until(lambda: not is_alive(pid))


def test_the_old_code_runs_its_backlog_and_leaves_the_newer_tasks(tool):
    """S13.21: the newer tasks come first in order."""
    tool.edit(WHEN_DONE)
    backlog = tool.queue.enqueue_all(
        [job.bind(str(number)) for number in range(3)], depends_on=[tool.hold_up()]
    )
    tool.queue.ensure_worker(tool.command)
    pid = until(tool.runs)[0].pid
    tool.edit(BROKEN)
    newer = tool.queue.enqueue_all([job.bind("newer")] * 300, priority=1)
    tool.end("running")

    wait_for_end(pid)
    assert [tool.queue.get_task(one).status for one in backlog] == ["completed"] * 3
    assert {(one.status, one.attempts, one.held) for one in map(tool.queue.get_task, newer)} == {
        ("pending", 0, False)
    }
    assert len(re.findall(f"{TIME}the worker's command has ended with status 3 .*{GOES_ON}", tool.log())) == 1
    assert tool.log().endswith("leaves the tasks that need the new code to the next ensure_worker\n")
    assert "all done" not in tool.log()


def test_retries_children_spawned_tasks_and_scheduled_runs_are_not_newer(tool):
    """S13.21: they all come into being after the restart has failed."""

    @task(type="parent", retries=1)
    def parent() -> None: ...

    tool.edit(
        """
from durable_queue import TaskContext
OPTIONS["schedules"] = True

@task(type="parent", retries=1, retry_delay=0)
def parent() -> None:
    if TaskContext.current().attempt == 1:
        raise ValueError
    TaskContext.current().spawn(job.bind("spawned"))
    return job.bind("child").output
TASKS += [parent]
"""
    )
    tool.queue.register(parent)
    parent_id = tool.add_held(parent.bind())
    tool.queue.schedule("feed", job.bind("feed"), every=1)
    tool.stay()
    newer = fail_restart(tool)
    before = len(tool.runs())
    tool.queue.release(parent_id)

    assert tool.status_after(parent_id) == "completed"
    until(lambda: [run.name for run in tool.runs()[before:]].count("feed") >= 2)
    assert {run[:2] for run in tool.runs()[before:]} == {("child", 2), ("spawned", 2), ("feed", 2)}
    assert tool.queue.get_task(newer).status == "pending"


def test_a_task_that_gets_new_arguments_is_newer_and_explain_says_why_it_waits(tool):
    """S13.21."""
    old = tool.queue.enqueue(job.bind("old"), deduplication_key="key", delay=3600)
    witness = tool.add_held(job.bind("witness"), priority=-1)
    tool.stay()
    fail_restart(tool)
    assert tool.queue.enqueue(job.bind("replaced"), deduplication_key="key", replace=True) == old
    tool.queue.release(witness)

    assert tool.status_after(witness) == "completed"
    assert [run.name for run in tool.runs()] == ["first", "witness"]
    [reason] = until(lambda: tool.queue.explain(old), lambda one: not one.is_unanswered).reasons
    assert (reason.kind, "could not restart" in reason.name) == (ReasonKind.PARKED, True)


def test_a_task_that_a_caller_retries_after_the_change_waits_for_the_new_code(tool):
    """S13.21: its user has probably just mended it."""
    witness = tool.add_held(job.bind("witness"), priority=-1)
    tool.stay()
    failed = tool.add("failing", "assert VERSION > 1")
    assert tool.status_after(failed) == "failed"
    fail_restart(tool)
    tool.queue.retry(failed)
    tool.queue.release(witness)
    assert tool.status_after(witness) == "completed"
    tool.edit()
    assert tool.status_after(failed) == "completed"


def test_a_task_from_shortly_before_the_change_is_older_although_no_claim_came_between(tool):
    """S13.21: the worker looks at its files also while all its slots are taken."""
    tool.edit(
        "look = _background.BackgroundWorker.look\n"
        "_background.BackgroundWorker.look = lambda self: (look(self), print('look'))"
    )
    tool.begin("one"), tool.begin("two")
    older, looks = tool.queue.enqueue(job.bind("older")), tool.log().count("look")
    until(lambda: tool.log().count("look") >= looks + 2)
    tool.edit(BROKEN)
    tool.end("one"), tool.end("two")
    assert tool.status_after(older) == "completed"


def test_a_repair_is_followed_without_another_command(tool):
    """S13.21."""
    tool.stay()
    newer = fail_restart(tool)
    tool.edit()
    assert (tool.status_after(newer), tool.runs()[-1][:2]) == ("completed", ("newer", 3))


def test_a_command_that_writes_a_module_and_then_fails_is_tried_only_three_times(tool):
    """S13.21."""
    (tool.folder / "generated.py").touch()
    witness = tool.add_held(job.bind("witness"))
    tool.edit("import generated")
    tool.stay()
    tool.edit("with (HERE / 'generated.py').open('a') as file: file.write('#')\nsys.exit(1)")
    tool.queue.enqueue(job.bind("newer"))
    until(lambda: GOES_ON in tool.log())
    tool.queue.release(witness)
    assert (tool.status_after(witness), (tool.folder / "generated.py").read_text()) == ("completed", "###")


def test_the_backlog_waits_while_files_are_missing(tool):
    """S13.21."""
    (part := tool.folder / "part.py").touch()
    tool.edit("import part")
    backlog = tool.queue.enqueue(
        job.bind("backlog", "assert os.path.exists(part.__file__)"), depends_on=[tool.hold_up()]
    )
    tool.queue.ensure_worker(tool.command)
    until(tool.runs)
    part.unlink()
    tool.end("running")

    until(lambda: tool.log().count(RUNS_NOTHING) >= 2)
    assert tool.queue.get_task(backlog).status == "pending"
    part.touch()
    assert tool.status_after(backlog) == "completed"


def test_an_uninstalled_tool_ends_and_keeps_its_backlog(tool):
    """S13.21."""
    tool.edit(f"_restart.MAX_MISSING_SECONDS = 0\n{WHEN_DONE}")
    backlog = tool.queue.enqueue(job.bind("backlog"), depends_on=[tool.hold_up()])
    tool.queue.ensure_worker(tool.command)
    pid = until(tool.runs)[0].pid
    tool.script.unlink()
    tool.end("running")

    wait_for_end(pid)
    assert tool.queue.get_task(backlog).status == "pending"
    assert tool.log().endswith("its files are missing, so it ends; the tasks stay stored\n")


@removes_open_files
def test_a_worker_with_missing_files_ends_when_its_database_is_deleted_too(tool):
    """S13.21."""
    pid = tool.stay().pid
    tool.script.unlink()
    tool.queue.enqueue(job.bind("newer"))
    until(lambda: RUNS_NOTHING in tool.log())
    tool.database.rename(away := tool.folder / "away")
    wait_for_end(pid)
    away.rename(tool.database)


@pytest.mark.parametrize("is_busy", [False, True])
def test_a_caller_replaces_the_worker_of_a_deleted_release(tool, caplog, monkeypatch, is_busy):
    """S13.27: the new worker waits behind a running task."""
    # On a slow machine, the task would run long enough for the warning about it.
    monkeypatch.setattr("durable_queue._worker.outdated.LONG_TASK_SECONDS", 3600)
    (old := tool.folder / "old").mkdir()
    (old / "tool.py").write_text(
        tool.script.read_text().replace("__file__).parent", "__file__).parent.parent")
    )
    command, tool.command = tool.command, [sys.executable, old / "tool.py", "work"]
    tool.stay()
    running = [tool.begin("running")] if is_busy else []
    tool.edit()
    shutil.rmtree(old)
    tool.command = command

    new = [tool.add(name) for name in "ab"]
    if is_busy:
        tool.end("running")
    assert {tool.status_after(one) for one in new + running} == {"completed"}
    assert sorted(run[:2] for run in tool.runs()[1 + is_busy :]) == [("a", 2), ("b", 2)]
    assert caplog.messages == []


def test_a_caller_replaces_a_worker_whose_script_went_during_its_start(tool, caplog):
    """S13.27: that worker has never seen the file, and it has not yet tried to restart."""
    tool.edit("_restart.REST_SECONDS = 3600\nif __file__.endswith('old.py'): os.remove(__file__)")
    tool.queue.enqueue(job.bind("never"), delay=3600)
    tool.queue.ensure_worker([sys.executable, shutil.copy(tool.script, tool.folder / "old.py"), "work"])
    tool.edit()
    assert (tool.run("new").version, caplog.messages) == (tool.version, [])


def test_parallel_callers_replace_a_worker_that_has_a_lock_of_its_own(tool, make_queue, caplog):
    """S13.27: only the worker's own restart meets that lock."""
    tool.edit(OWN_LOCK)
    tool.stay()
    tool.edit(OWN_LOCK)
    callers = [make_queue(tool.database, tasks=[job], clock=None, start=False) for _ in range(4)]

    def add(caller):
        task_id = caller.enqueue(job.bind("new"))
        caller.ensure_worker(tool.command)
        return task_id

    with ThreadPoolExecutor(4) as pool:
        assert {tool.status_after(one) for one in pool.map(add, callers)} == {"completed"}
    assert [run[:2] for run in tool.runs()[1:]] == [("new", 3)] * 4
    assert (tool.log().count("FileExistsError"), caplog.messages) == (1, [])


def test_a_start_that_has_met_the_lock_of_the_last_worker_is_repeated(tool):
    """S13.20."""
    tool.edit(
        OWN_LOCK.replace("time.sleep(0.3)", "wait()")
        + "def wait():\n    while 'Exists' not in (HERE / 'queue.db.log').read_text(): time.sleep(0.01)"
    )
    tool.stay()
    tool.queue.stop_worker()
    assert tool.run("second").version == 2


def test_a_caller_names_the_old_process_if_that_keeps_its_lock(tool, monkeypatch):
    """S13.27."""
    monkeypatch.setattr("durable_queue._worker.launcher.LONG_TASK_SECONDS", 0)
    tool.edit(OWN_LOCK)
    tool.begin("running")
    command = [sys.executable, shutil.move(tool.script, tool.folder / "moved.py"), "work"]
    with pytest.raises(
        DurableQueueError, match=f"(?s)FileExistsError.*process {tool.runs()[0].pid}, begins no more"
    ):
        tool.queue.ensure_worker(command)


def test_a_caller_replaces_a_worker_that_could_not_restart_also_behind_a_long_task(tool, monkeypatch, caplog):
    """S13.27: the cure is in a module that the old code has not loaded."""
    monkeypatch.setattr("durable_queue._worker.outdated.LONG_TASK_SECONDS", 0)
    long = tool.add_held(job.bind("long"))
    tool.stay()
    fail_restart(tool, "import cure")
    (tool.folder / "stay-long").touch()
    tool.queue.release(long)
    until(lambda: tool.runs()[-1].name == "long")

    (tool.folder / "cure.py").touch()
    new = tool.add("new")
    tool.end("long")
    assert (tool.status_after(new), tool.runs()[-1].version) == ("completed", 2)
    assert [long in message for message in caplog.messages] == [True]


def test_explain_promises_a_restart_only_while_one_is_coming(tool):
    """S13.27."""
    long = tool.add_held(job.bind("long"))
    tool.stay()
    newer = fail_restart(tool)
    (tool.folder / "stay-long").touch()
    tool.queue.release(long)
    until(lambda: tool.runs()[-1].name == "long")

    def reasons():
        explanation = until(lambda: tool.queue.explain(newer), lambda one: not one.is_unanswered)
        return {reason.kind: reason.restarts_after for reason in explanation.reasons}

    tool.edit()
    tool.wait_until_stopping()
    assert reasons() == {ReasonKind.QUEUE_STOPPING: (long,)}
    WorkerState(tool.database).request_stop(None)
    until(lambda: not reasons()[ReasonKind.QUEUE_STOPPING])
    tool.end("long")


def test_a_worker_stays_for_an_older_task_of_the_pool_and_runs_it_after_the_repair(tool):
    """S13.21: the same keeps a schedule alive over a broken edit."""

    @task(type="pooled")
    def pooled() -> int: ...

    tool.queue.register(pooled)
    tool.edit(POOLED)
    older = tool.queue.enqueue(pooled.bind(), depends_on=[tool.hold_up()])
    tool.queue.ensure_worker(tool.command)
    until(tool.runs)
    tool.edit(BROKEN)
    tool.end("running")
    until(lambda: GOES_ON in tool.log())
    until(lambda: ReasonKind.PARKED in [reason.kind for reason in tool.queue.explain(older).reasons])

    tool.edit(POOLED)
    assert (tool.status_after(older), tool.queue.get_task(older).result) == ("completed", tool.version)


@pytest.mark.parametrize("has_failed_before", [False, True])
def test_a_caller_is_told_of_broken_code_and_all_tasks_wait_for_the_repair(tool, has_failed_before):
    """S13.27: the cure is in a module that the old code has not loaded."""
    older = tool.add_held(job.bind("older"))
    pid = tool.stay().pid
    (helper := tool.folder / "helper.py").write_text("a syntax error")
    tool.edit("import helper")
    newer = tool.queue.enqueue(job.bind("newer"))
    until(lambda: GOES_ON in tool.log() or not has_failed_before)

    with pytest.raises(DurableQueueError, match=r"(?s)status 1 .*SyntaxError"):
        tool.queue.ensure_worker(tool.command)
    assert not is_alive(pid)
    tool.queue.release(older)
    helper.write_text("")
    tool.queue.ensure_worker(tool.command)
    assert [tool.status_after(one) for one in (older, newer)] == ["completed"] * 2
    assert [run.version for run in tool.runs()] == [1, 2, 2]
