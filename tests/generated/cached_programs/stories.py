"""A story is a program with a row of runs, and edits between them. The plain program works in a folder beside it.

`resuming` decides what each run starts from and what it has to name, and `judging` then checks its calls.

The storage is asked which tasks have completed, because that depends on the moment of a kill. The results
that it has for them are checked, and its cache entries are never read.
"""

import json
import tempfile
from collections import Counter
from contextlib import chdir
from pathlib import Path
from random import Random
from typing import NamedTuple

from tests.generated.cached_programs import probe
from tests.generated.cached_programs.differences import DifferenceError, expect
from tests.generated.cached_programs.edits import Editor, Folders
from tests.generated.cached_programs.judging import Judge, is_refusal
from tests.generated.cached_programs.launching import importing_from, launch, stored_tasks
from tests.generated.cached_programs.model import Cache, outline_of_root
from tests.generated.cached_programs.output import Output
from tests.generated.cached_programs.programs import SCRIPT, Program
from tests.generated.cached_programs.resuming import Resuming


class Mix(NamedTuple):
    """What the stories consist of.

    Attributes:
        runs: how many each story has.
        processes: the share of runs in a real process, which may be killed.
        pools: the share of programs with `run_in="process"`.
        arguments: the share of cached functions with `cache="arguments"`.
    """

    runs: int = 12
    processes: float = 0
    pools: float = 0
    arguments: float = 0.3


class Report(NamedTuple):
    kind: str
    text: str


def find_differences(seeds, mix, kind_of_story=None):
    """Return a report for each story that goes wrong, and the counts of what has happened in all of them."""
    reports, counts = [], Counter()
    for seed in seeds:
        with tempfile.TemporaryDirectory() as folder:
            story = (kind_of_story or Story)(seed, Path(folder).resolve(), counts, mix)
            try:
                story.play()
            except DifferenceError as error:
                files = [f"--- {name}\n{text}" for name, text in story.files().items()]
                reports.append(Report(error.kind, "\n".join([f"seed {seed}: {error}", *story.told, *files])))
    return reports, counts


class Story:
    """One program and its runs.

    Attributes:
        told: the edits, the runs and what those have said, for a report.
        tasks: those of the last run by their names, while that run is judged or unfinished.
        done: what the completed ones among them have got.
        root_outline: that of the root when it was last called.
    """

    def __init__(self, seed, folder, counts, mix):
        self._chance = chance = Random(seed)
        self._mix = mix
        self.program = Program(chance, has_pool=chance.random() < mix.pools, share_of_arguments=mix.arguments)
        self.folders, self.cache, self.counts = Folders(folder), Cache(), counts
        self._editor = Editor(chance, self.program, self.folders)
        self.told, self.tasks, self.done, self.root_outline = [], {}, {}, {}
        self._is_unfinished = False
        # By function, the unfinished uncached calls that new beginnings have deleted.
        self._forgotten = Counter()
        self._last_option, self._last_versions, self._inputs, self._plan = None, None, [], None

    def files(self):
        return self.program.files()

    def play(self):
        for name in "ab":
            self.folders.write(f"in/{name}", name)
        for number in range(self._mix.runs):
            self.folders.save(self.program)
            self._run(may_go_wrong=number < self._mix.runs - 1)
            self.told += self._editor.edit_some(is_unfinished=self._is_unfinished)

    def _run(self, *, may_go_wrong):
        is_process = self._chance.random() < self._mix.processes
        before, orders = self.folders.states(), self._draw_orders()
        is_same_call = orders["option"] == self._last_option
        if not (is_same_call or orders["fresh"]) and self._has_completed_uncached_task():
            expect("the run of another call", self._launch(orders).ending, "QueueStateError")
            self.counts["refusals"] += 1
            orders["fresh"] = True
        if orders["fresh"] or not is_same_call:
            self._end_run()
        resuming = Resuming(self, before)
        goes_on = resuming.goes_on
        if not goes_on:
            self._forget_unfinished_calls()
            self._inputs, self._plan, self.done = self.folders.inputs(), None, {}
            self.root_outline = outline_of_root(self.program)
        if may_go_wrong:
            orders["fault"] = self._draw_fault(is_process=is_process)
        self.told.append(f"{'going on' if goes_on else 'run'}{' as a process' * is_process}: {orders}")

        run = self._launch(orders, is_process=is_process)
        self.told += [f"    {line}" for line in run.stderr.splitlines()]
        self.tasks = stored_tasks(self.folders.real)
        ending = "failure" if any(map(is_refusal, self.tasks.values())) else "returned"
        if any(probe.is_due(orders["fault"], *one) for one in run.trace):
            ending = orders["fault"][0]
        has_fault = ending != "returned" or self._is_unfinished
        output = Output(run.stderr, follows_unfinished=self._is_unfinished, has_fault=has_fault)
        resuming.check(run, output)
        expect("the ending", run.ending, ending)
        judge = Judge(self, run, output, before)
        expected = self._run_plain(orders, judge)
        judge.finish()
        self._check_dropped(output.dropped, is_needed=run.ending == "returned")
        self._is_unfinished = run.ending != "returned"
        if not self._is_unfinished:
            expect("the result of the run", run.result, expected)
            self._end_run()
        self.counts.update({"runs": 1, "silent runs": not run.stderr, "continued runs": goes_on})
        self.counts.update({"kills": run.ending == "kill", "failures": run.ending == "failure"})
        self.counts.update(f"lines that a function {topic}" for topic, _function in output.lines)
        self.counts["lines that name the file of a call"] += len(output.files)
        self._last_option = orders["option"]

    def _end_run(self):
        self.tasks, self.done, self._forgotten = {}, {}, Counter()

    def _forget_unfinished_calls(self):
        """Add the calls that the last run has left unfinished. `tasks` still has the calls of that run."""
        functions = map(self.program.function_of, self.tasks.keys() - self.done)
        self._forgotten = self._not_made_again() + Counter(one.name for one in functions if not one.cache)

    def _not_made_again(self):
        return self._forgotten - Counter(self.program.function_of(name).name for name in self.tasks)

    def _check_dropped(self, said, *, is_needed):
        """Check the lines of S30.18 against the calls of the run that has just ended.

        Only a run that returns has to print them here, because a fault may end a run before it has made all
        its calls. `test_dropped_calls.py` requires them of a failed run whose root has finished.
        """
        if said or is_needed:
            expect("the dropped calls", said, self._not_made_again())
        self.counts["runs that named dropped calls"] += bool(said)

    def _draw_orders(self):
        versions = [one.version or 1 for one in self.program.functions]
        # A stored task of another version would be migrated or parked, which is not the subject here.
        needs_fresh = self._is_unfinished and versions != self._last_versions
        self._last_versions = versions
        return {
            "option": self._editor.option,
            "hash seed": self.folders.tick(),
            "slots": self._chance.choice([1, 3]),
            "fresh": self._chance.random() < 0.05 or needs_fresh,
            "fault": None,
        }

    def _draw_fault(self, *, is_process):
        chance = self._chance
        # Only a run with an uncached task can go on.
        share = 0.25 if all(one.cache for one in self.program.functions) else 0.45
        if chance.random() >= (0.7 if is_process else share):
            return None
        if chance.random() < 0.25:
            return ["failure", "began", probe.EVERY_CHILD]
        label = chance.choice([*self.program.labels(self._inputs), "root"])
        may_kill = is_process and (label == "root" or not self.program.function_of(label).runs_in_process)
        kind = "kill" if may_kill and chance.random() < 0.8 else "failure"
        return [kind, chance.choice(["began", "ended"]), label]

    def _has_completed_uncached_task(self):
        return any(not self.program.function_of(name).cache for name in self.done)

    # Running

    def _environment(self, orders):
        return self.program.environment() | {
            probe.ORDERS: json.dumps(orders),
            "PYTHONHASHSEED": str(orders["hash seed"]),
        }

    def _launch(self, orders, *, is_process=False):
        return launch(self.folders.real / f"{SCRIPT}.py", self._environment(orders), is_process=is_process)

    def _run_plain(self, orders, judge):
        names = {"__name__": "__main__", "plain": judge.call, "planned": self._planned}
        environment = self._environment(orders | {"is_plain": True})
        with chdir(self.folders.plain), importing_from(self.folders.plain, environment):
            exec(self.program.script(is_plain=True), names)
            return names["root"]("root", orders["option"])

    def _planned(self, *found):
        """Return the flag and the values that the plain root works with: those of the root's last real call."""
        is_called = self._plan is None
        self._plan = self._plan or found
        return int(is_called), *self._plan
