"""A command-line tool that tests edit while its worker runs, and a stand-in for such a worker's duty."""

import asyncio
import sys
from contextlib import nullcontext, suppress
from typing import NamedTuple

from durable_queue import task
from durable_queue._core.engine.lifecycle.until_done import Duty
from tests.helpers.waiting import until

TIME = r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d "
"""How a line of the worker's log begins."""

SOURCE = """
import os, subprocess, sys, time
from pathlib import Path
from durable_queue import BlockingQueue, task
try:
    from durable_queue._worker import background as _background, restart as _restart
except ImportError:  # an earlier release
    from durable_queue.blocking import _background
    _restart = sys.modules.get("durable_queue.blocking._restart", _background)

HERE = Path(__file__).parent
VERSION, OPTIONS, TASKS = {version}, {{}}, []
_restart.REST_SECONDS = 0.05

@task(type="job")
def job(name: str, then: str = "") -> None:
    with (HERE / "runs").open("a") as runs:
        runs.write(f"{{name}} {{VERSION}} {{os.getpid()}}\\n")
    while (HERE / f"stay-{{name}}").exists():
        time.sleep(0.005)
    exec(then)

def call(*words):
    subprocess.run([sys.executable, __file__, *words], check=True)

def main():
    with BlockingQueue(HERE / "queue.db", tasks=[job, *TASKS], max_concurrent_tasks=2, start=False) as queue:
        if sys.argv[1] == "work":
            queue.work_until_done(**OPTIONS)
        elif sys.argv[1] == "stop":
            print("stopped", queue.stop_worker())
        else:
            queue.enqueue(job.bind(sys.argv[2]))
            queue.ensure_worker([sys.executable, __file__, "work"])

{lines}

if __name__ == "__main__":
    main()
"""


@task(type="job")
def job(name: str, then: str = "") -> None:
    """The tool's task. It runs for as long as the file ``stay-NAME`` exists, and then executes some code."""
    raise AssertionError("only the tool runs this")


class Run(NamedTuple):
    name: str
    version: int
    pid: int


class Tool:
    def __init__(self, folder):
        self.folder, self.version = folder, 0
        self.script, self.database = folder / "tool.py", folder / "queue.db"
        self.command = [sys.executable, self.script, "work"]
        (folder / "runs").touch()

    def edit(self, lines=""):
        """Write the next version, with some more lines before the call of `main`."""
        new = self.folder / "tool.new"
        new.write_text(SOURCE.format(version=self.version + 1, lines=lines))

        def replace():
            # Windows refuses while the worker reads the script to look for an edit.
            with suppress(PermissionError):
                return new.replace(self.script)

        until(replace)
        self.version += 1

    def runs(self):
        """Return the calls of `job` so far."""
        lines = (self.folder / "runs").read_text().split("\n")[:-1]
        return [Run(name, int(version), int(pid)) for name, version, pid in map(str.split, lines)]

    def log(self):
        return (self.folder / "queue.db.log").read_text()


class Rig(Tool):
    """The tool, and a queue of the test on its file."""

    def __init__(self, folder, make_queue):
        super().__init__(folder)
        self.queue = make_queue(self.database, tasks=[job], clock=None, start=False)

    def add(self, name, then="", **options):
        task_id = self.queue.enqueue(job.bind(name, then), **options)
        self.queue.ensure_worker(self.command)
        return task_id

    def run(self, name, then=""):
        """Add a task, and return its run once it has completed."""
        assert self.status_after(self.add(name, then)) == "completed"
        [run] = [one for one in self.runs() if one.name == name]
        return run

    def begin(self, name, then=""):
        """Add a task that runs until `end`, and return its id once it has begun."""
        (self.folder / f"stay-{name}").touch()
        task_id = self.add(name, then)
        until(lambda: name in [one.name for one in self.runs()])
        return task_id

    def add_held(self, call, **options):
        """Store a held task. No worker may be running."""
        task_id = self.queue.enqueue(call, **options)
        self.queue.hold(task_id)
        return task_id

    def hold_up(self):
        """Store a task that runs until ``end("running")``, and start no worker."""
        (self.folder / "stay-running").touch()
        return self.queue.enqueue(job.bind("running"))

    def end(self, name):
        (self.folder / f"stay-{name}").unlink()

    def stay(self):
        """Start a worker that stays without a running task, and return a run of it."""
        self.queue.enqueue(job.bind("never"), delay=3600)
        return self.run("first")

    def status_after(self, task_id):
        # `wait` would give up if several slow starts in a row leave the queue without a consumer.
        return until(lambda: self.queue.get_task(task_id).status, lambda status: status.is_terminal)

    def wait_until_stopping(self):
        until(lambda: (holder := self.queue.consumer()) and holder.is_stopping)


class OutdatedOnRequest(Duty):
    """Makes `work_until_done` in this process hand over to nobody, once `is_outdated` is set.

    After `fail_restart`, it acts as a worker that goes on with its old code.
    """

    is_outdated = wants_restart = has_ended = has_failed_restart = False
    newer = ()
    on_duty = nullcontext

    def __init__(self, monkeypatch):
        monkeypatch.setattr("durable_queue._worker.background.background_worker", lambda database: self)

    def fail_restart(self, newer):
        self.is_outdated, self.has_failed_restart, self.newer = True, True, newer

    def report(self):
        pass

    def as_seen(self, holder):
        return holder

    def note_lock(self):
        pass

    def note_spawned(self, task_ids):
        pass

    def is_newer(self, task):
        return task.id in self.newer

    async def watch(self, stop, veto):
        await asyncio.Future()

    def must_leave(self):
        return self.is_outdated and not self.has_failed_restart

    async def hand_over(self, running, stop, is_stopped):
        await stop()
        self.has_ended = True
