"""A story is a program with a row of runs, and edits between them. The plain program works in a folder beside it.

What is expected of a run:

- One that begins anew gives the result and the files of the plain program as it is at that time.
- One that goes on keeps its list of input files, and the results of the tasks that have completed. It does not call
  those again, even if their code or their files have changed. All other calls see the present code and files.
  If a completed cached call is out of date, the run warns; or it begins anew, if no uncached task has completed.
- An uncached function is called for each of its tasks. A cached one is not called if its last completed call with these
  arguments had the same code and settings, and has left the files as they are.

The storage is only asked which tasks have started or completed, because that depends on the moment of a kill.
"""

import io
import json
import logging
import os
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import chdir, redirect_stderr
from pathlib import Path
from random import Random

from durable_queue import BlockingQueue, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from tests.cached_programs import probe
from tests.cached_programs.programs import SETTINGS, Program

RUNS = 10


class DifferenceError(Exception):
    pass


def expect(what, found, expected):
    if found != expected:
        raise DifferenceError(f"{what}: {found!r}\n  expected: {expected!r}")


def find_differences(seeds, *, share_of_processes):
    """Return a report for each story that goes wrong, and the counts of what has happened in all of them."""
    reports, counts = [], Counter()
    logging.disable()
    try:
        for seed in seeds:
            with tempfile.TemporaryDirectory() as folder:
                story = Story(seed, Path(folder), counts, share_of_processes)
                try:
                    story.play()
                except DifferenceError as error:
                    reports.append("\n".join([f"seed {seed}: {error}", *story.told, story.program.source()]))
    finally:
        logging.disable(logging.NOTSET)
    return reports, counts


class Story:
    def __init__(self, seed, folder, counts, share_of_processes):
        self.chance = Random(seed)
        self.program = Program(self.chance)
        self.told = []
        self._counts = counts
        self._share_of_processes = share_of_processes
        self._real, self._plain = folder / "real", folder / "plain"
        self._time = 1_600_000_000
        self._option = 0
        # The last run, while it is unfinished.
        self._tasks = {}
        self._last_option = None
        self._files = []
        self._results = {}
        # By label, for its completed cached calls: the paths among the arguments and `_basis_of` at that time.
        self._bases = {}
        self._said = ""
        # By the arguments of a cached call, the code and the files with which it must be skipped.
        self._remembered = {}

    def play(self):
        for folder in (self._real, self._plain):
            (folder / "in").mkdir(parents=True)
            (folder / "out").mkdir()
        for name in "ab":
            self._write(f"in/{name}", name)
        for number in range(RUNS):
            self._run(may_go_wrong=number < RUNS - 1)
            for _ in range(self.chance.choice([0, 1, 1, 1, 2, 3])):
                edit = self.chance.choice([self._edit_file, self._edit_code] * 3 + [self._edit_option])
                self.told.append(edit())

    # Edits

    def _edit_option(self):
        self._option = (self._option + self.chance.randint(1, 2)) % 3
        return f"the option is {self._option}"

    def _edit_code(self):
        piece = self.chance.choice(self.program.pieces + self.program.functions)
        if self.chance.random() < 0.2:
            piece.comments += 1
            return f"a comment above {piece.name}"
        # Few values, so that an edit is often undone.
        piece.number = (piece.number + self.chance.randint(1, 2)) % 3
        return f"the {'setting' if piece.kind in SETTINGS else 'number'} of {piece.name} is {piece.number}"

    def _edit_file(self):
        written = sorted(f"out/{one.name}" for one in (self._real / "out").iterdir())
        name = self.chance.choice(
            written if written and self.chance.random() < 0.4 else ["in/a", "in/b", "in/c"]
        )
        path = self._real / name
        edit = self.chance.choice(["deleted", "same size", "same time"]) if path.exists() else "added"
        if edit == "deleted":
            for folder in (self._real, self._plain):
                (folder / name).unlink(missing_ok=True)
        elif edit == "same time":
            self._write(name, path.read_text() + "+", int(path.stat().st_mtime))
        else:
            size = path.stat().st_size if edit == "same size" else 3
            self._write(name, "".join(self.chance.choices("stuvwxyz", k=size)))
        return f"{name}: {edit}"

    def _write(self, name, content, time=None):
        self._time += 10
        for folder in (self._real, self._plain):
            (folder / name).write_text(content)
            os.utime(folder / name, (time or self._time,) * 2)

    # Runs

    def _run(self, *, may_go_wrong):
        chance = self.chance
        self._time += 10
        is_process = chance.random() < self._share_of_processes
        orders = {
            "option": self._option,
            "environment": self.program.environment(),
            "time": self._time,
            "slots": chance.choice([1, 3]),
            "fresh": chance.random() < 0.05,
            "fault": None,
        }
        if self._is_refused() and not orders["fresh"]:
            expect("the run of another call", self._play(orders, is_process=False)[0], "QueueStateError")
            self._counts["refusals"] += 1
            orders["fresh"] = True
        goes_on = self._goes_on() and not orders["fresh"]
        if not goes_on:
            self._files = sorted(Path("in", one.name) for one in (self._real / "in").iterdir())
            self._results, self._bases = {}, {}
        is_outdated = self._is_outdated()
        *stages, last = self.program.functions
        labels = [f"{stage.name}-{file.name}" for file in self._files for stage in stages] + [last.name]
        if may_go_wrong and chance.random() < (0.7 if is_process else 0.35):
            kind = "kill" if is_process and chance.random() < 0.8 else "failure"
            orders["fault"] = [kind, chance.choice(["began", "ended"]), chance.choice([*labels, "root"])]
        self.told.append(f"{'going on' if goes_on else 'run'}{' as a process' * is_process}: {orders}")

        ending, result = self._play(orders, is_process=is_process)
        trace = [json.loads(line) for line in (self._real / probe.TRACE).read_text().splitlines()]
        has_fault = orders["fault"] and any(line[:2] == orders["fault"][1:] for line in trace)
        expect(f"the ending with {result!r}", ending, orders["fault"][0] if has_fault else "returned")
        expect("whether it has warned of old results", "Warning:" in self._said, is_outdated)
        self._counts["warnings"] += is_outdated
        self._tasks, self._last_option = self._stored_tasks(), self._option
        completed = [one for one in labels if one not in self._results and self._has_completed(one)]
        self._check_calls(trace, completed)
        expected = self._run_plain(orders, completed)
        if ending == "returned":
            expect("the result", result, expected)
            self._tasks = {}
        self._counts.update({"runs": 1, "continued": goes_on, "kills": ending == "kill"})
        self._counts["failures"] += ending == "failure"

    def _uncached_tasks(self):
        return [one for one in self._tasks if one != "root" and not self.program.function_of(one).is_cached]

    def _has_completed(self, label):
        return label in self._tasks and self._tasks[label].status is TaskStatus.COMPLETED

    def _is_refused(self):
        return self._option != self._last_option and any(map(self._has_completed, self._uncached_tasks()))

    def _goes_on(self):
        """Whether the run keeps a plan. A root that has not made one yet does the same as in a new run."""
        children, uncached = set(self._tasks) - {"root"}, self._uncached_tasks()
        has_started = any(self._tasks[one].started_at for one in uncached)
        return (
            bool(children)
            and self._option == self._last_option
            and (has_started or children == set(uncached))
            and (any(map(self._has_completed, uncached)) or not self._is_outdated())
        )

    def _is_outdated(self):
        return any(self._basis_of(label, paths) != basis for label, (paths, basis) in self._bases.items())

    def _basis_of(self, label, paths):
        stats = [(self._real / one).stat() for one in paths if (self._real / one).exists()]
        return self.program.function_of(label).state(), [(one.st_size, one.st_mtime_ns) for one in stats]

    def _play(self, orders, *, is_process):
        (self._real / "program.py").write_text(self.program.source())
        (self._real / probe.TRACE).write_text("")
        if not is_process:
            with chdir(self._real), redirect_stderr(io.StringIO()) as stderr:
                answer = probe.play(orders)
            self._said = stderr.getvalue()
            return answer
        done = subprocess.run(
            [sys.executable, "-m", "tests.cached_programs.process", json.dumps(orders)],
            env=os.environ
            | {"PYTHONPATH": str(Path(__file__).parents[2]), "PYTHONHASHSEED": str(self._time)},
            cwd=self._real,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        self._said = done.stderr
        if done.returncode:
            return "kill" if done.returncode == probe.KILLED else "crash", done.stderr
        return json.loads(done.stdout)

    def _stored_tasks(self):
        queue = BlockingQueue(SqliteQueueStorage(self._real / probe.STORAGE))
        try:
            return {json.loads(task.payload_text)["label"]: task for task in queue.get_tasks()}
        finally:
            queue.close()

    def _check_calls(self, trace, completed):
        calls = Counter(label for moment, label, *_ in trace if moment == "began")
        expect("called twice", [label for label in calls if calls[label] > 1], [])
        expect("completed and called again", [label for label in calls if label in self._results], [])
        for label in completed:
            expect(f"whether {label} is marked as skipped", self._tasks[label].skipped, label not in calls)
            if label not in calls:
                expect(
                    f"whether the skipped {label} is cached", self.program.function_of(label).is_cached, True
                )
            self._counts["calls" if label in calls else "hits"] += 1
        for moment, label, arguments, files in trace:
            if label == "root" or not (function := self.program.function_of(label)).is_cached:
                continue
            if moment == "began" and self._remembered.get(arguments) == (function.state(), files):
                raise DifferenceError(f"not skipped: {arguments}")
            if moment == "ended" and label in completed:
                self._remembered[arguments] = function.state(), files

    def _run_plain(self, orders, completed):
        """Make the plain calls of the tasks that have completed in this run, and compare the files that they write."""

        def plain(function):
            def call(label, *arguments):
                if label in completed:
                    self._results[label] = function(label, *arguments)
                    if self.program.function_of(label).is_cached:
                        values = arguments[0]["all"] if isinstance(arguments[0], dict) else arguments
                        paths = [one for one in values if isinstance(one, Path)]
                        self._bases[label] = paths, self._basis_of(label, paths)
                return self._results.get(label)

            return call

        source = self.program.source(is_plain=True)
        with chdir(self._plain), probe.loaded(source, orders, is_traced=False, plain=plain) as program:
            program.inputs = lambda: self._files
            result = program.root("root", self._option)
        for path in self._results.values():
            if isinstance(path, Path):
                expect(f"the file {path}", probe.text(self._real / path), probe.text(self._plain / path))
        return result
