"""A story is a program with a row of runs, and edits between them. The plain program works in a folder beside it.

`judging` checks each call of a start, and `history` what the earlier starts of its run mean for that start.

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
from tests.generated.cached_programs.differences import DifferenceError, expect, require
from tests.generated.cached_programs.edits import Editor, Folders
from tests.generated.cached_programs.history import DROPPED, REFUSED, History
from tests.generated.cached_programs.judging import Judge, is_refusal
from tests.generated.cached_programs.launching import importing_from, launch, stored_tasks
from tests.generated.cached_programs.model import Cache
from tests.generated.cached_programs.output import Output
from tests.generated.cached_programs.programs import SCRIPT, Program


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
        tasks: those of the last start, by their names.
        history: that of the present run.
    """

    def __init__(self, seed, folder, counts, mix):
        self._chance = chance = Random(seed)
        self._mix = mix
        self.program = Program(chance, has_pool=chance.random() < mix.pools, share_of_arguments=mix.arguments)
        self.folders, self.cache, self.counts = Folders(folder), Cache(), counts
        self._editor = Editor(chance, self.program, self.folders)
        self.told, self.tasks, self.history = [], {}, History(counts)
        self._ending, self._option = "returned", None

    def files(self):
        return self.program.files()

    def play(self):
        for name in "ab":
            self.folders.write(f"in/{name}", name)
        for number in range(self._mix.runs):
            self.folders.save(self.program)
            self._run(may_go_wrong=number < self._mix.runs - 1)
            self.told += self._editor.edit_some(is_unfinished=self._ending != "returned")

    def _run(self, *, may_go_wrong):
        is_process = self._chance.random() < self._mix.processes
        before, orders = self.folders.states(), self._draw_orders()
        is_new = orders["fresh"] or self._ending == "returned"
        is_another = not (orders["accept_changes"] or orders["option"] == self._option)
        if is_another and not is_new and self.history.has_protected_calls():
            self._refuse_another_run(orders)
            return
        if is_new or is_another:
            self.history = History(self.counts)
        history, self._option = self.history, orders["option"]
        history.begin_start(accepts_changes=orders["accept_changes"])
        if may_go_wrong:
            orders["fault"] = self._draw_fault(is_process=is_process)
        self.told.append(f"run{' as a process' * is_process}: {orders}")

        run = self._launch(orders, is_process=is_process)
        self.told += [f"    {line}" for line in (*run.stderr.splitlines(), run.ending)]
        self.tasks = stored_tasks(self.folders.real)
        ending = "failure" if any(map(is_refusal, self.tasks.values())) else "returned"
        if any(probe.is_due(orders["fault"], *one) for one in run.trace):
            ending = orders["fault"][0]
        output = Output(run.stderr, has_fault={ending, self._ending} != {"returned"})
        judge = Judge(self, run, output, before)
        expected = self._run_plain(orders, judge)
        calls = list(judge.asked.values())
        if history.check(calls, is_killed=ending == "kill"):
            ending = REFUSED
        if ending == "returned" and run.ending == REFUSED and not orders["accept_changes"]:
            ending = REFUSED if history.may_have_half_done_rows(calls) else ending
        require(run.ending == ending, "the ending", f"{run.ending} instead of {ending}: {run.result}")
        judge.finish()
        expect("the number of settled calls", output.settled, len(history.settled))
        if ending == "returned":
            expect("the result of the run", run.result, expected)
            history.check_dropped(calls, output.dropped)
        else:
            expect(DROPPED, output.dropped, {})
            history.end_start(calls, ending)
        self.counts.update({"runs": 1, "silent runs": not run.stderr, "refusals": ending == REFUSED})
        self.counts.update({"kills": ending == "kill", "failures": ending == "failure"})
        self.counts["accepted changes"] += self._ending == REFUSED and orders["accept_changes"]
        self.counts.update(f"lines that a function {topic}" for topic, _function in output.lines)
        self.counts["lines that name the file of a call"] += len(output.files)
        self._ending = ending

    def _refuse_another_run(self, orders):
        self.told.append(f"another run: {orders}")
        run = self._launch(orders)
        expect("the ending and the calls of another run", (run.ending, run.trace), (REFUSED, []))
        self.counts["refusals of another run"] += 1
        self._ending = REFUSED

    def _draw_orders(self):
        chance, was_refused = self._chance, self._ending == REFUSED
        fresh = chance.random() < (0.2 if was_refused else 0.05)
        return {
            "option": self._editor.option,
            "hash seed": self.folders.tick(),
            "slots": chance.choice([1, 3]),
            "fresh": fresh,
            "accept_changes": not fresh and chance.random() < (0.7 if was_refused else 0.05),
            "fault": None,
        }

    def _draw_fault(self, *, is_process):
        chance = self._chance
        # Only a run with an uncached task has a history, and that has to outlast several starts.
        share = 0.25 if all(one.cache for one in self.program.functions) else 0.45
        if self.history.settled:
            share = 0.65
        if chance.random() >= (0.7 if is_process else share):
            return None
        if chance.random() < 0.25:
            return ["failure", "began", probe.EVERY_CHILD]
        label = chance.choice([*self.program.labels(self.folders.inputs()), "root"])
        may_kill = is_process and (label == "root" or not self.program.function_of(label).runs_in_process)
        kind = "kill" if may_kill and chance.random() < 0.8 else "failure"
        return [kind, chance.choice(["began", "ended"]), label]

    # Running

    def _environment(self, orders):
        return self.program.environment() | {
            probe.ORDERS: json.dumps(orders),
            "PYTHONHASHSEED": str(orders["hash seed"]),
        }

    def _launch(self, orders, *, is_process=False):
        return launch(self.folders.real / f"{SCRIPT}.py", self._environment(orders), is_process=is_process)

    def _run_plain(self, orders, judge):
        names = {"__name__": "__main__", "plain": judge.call}
        environment = self._environment(orders | {"is_plain": True})
        with chdir(self.folders.plain), importing_from(self.folders.plain, environment):
            exec(self.program.script(is_plain=True), names)
            return names["root"]("root", orders["option"])
