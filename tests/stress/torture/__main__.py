"""Kill processes at every write, and say what was lost. A failure names its round: repeat it with ``--round``."""

import argparse
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain, count
from pathlib import Path

from tests.stress.torture.death import Kill, Moment
from tests.stress.torture.rounds import SCENARIOS, Report, Round, run

ENOUGH = 10
"""After how many failures a stage is given up."""

SEEDS = 300
"""How many scenarios are drawn."""


class Stage:
    """Plays the rounds of a stage, and prints what came of them.

    Args:
        name: of the stage.
        folder: for its files.
        seed: what is drawn in it is drawn from this.
    """

    def __init__(self, name: str, folder: Path, seed: int) -> None:
        self.name = name
        self.seed = seed
        self.chance = random.Random(seed)
        self._folder = folder
        self._reports: list[Report] = []

    def play(self, rounds: Iterable[Round]) -> bool:
        """Play rounds, which are taken one by one; return whether nothing was found."""
        failures = 0
        began = time.monotonic()
        for report in run(rounds, self._folder / self.name, os.cpu_count() or 1):
            self._reports.append(report)
            if report.findings:
                failures += 1
                print(f'FAILED --round "{report.round}"', *report.findings, sep="\n    ")
            if failures == ENOUGH:
                break
        deaths = sum(report.deaths for report in self._reports)
        writes = max((count for report in self._reports for count in report.writes), default=0)
        self.tell(
            f"{len(self._reports)} rounds, {deaths} processes killed, {failures} rounds with a loss; "
            f"{self.left_requests} requests left open; the longest process made {writes} writes; "
            f"relays have passed {self.passes} slots on",
            began,
        )
        return not failures

    @property
    def left_requests(self) -> int:
        """How many of the killed processes have left an open request."""
        return sum(report.left_requests for report in self._reports)

    @property
    def passes(self) -> int:
        """How many slots the forced relays have passed on."""
        return sum(report.passes for report in self._reports)

    def command(self, *command: str) -> bool:
        """Run a program that is a stage of its own; return whether it has succeeded."""
        began = time.monotonic()
        done = subprocess.run(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
        )
        if done.returncode:
            print(f"FAILED {' '.join(command)}", done.stdout, sep="\n")
        self.tell(done.stdout.strip().rpartition("\n")[2], began)
        return done.returncode == 0

    def tell(self, what: str, began: float) -> None:
        """Print the line of this stage."""
        print(f"{self.name}: {what} ({time.monotonic() - began:.0f} s)", flush=True)

    def has_outlived(self, *kills: Kill, scenario: str) -> bool:
        """Whether a round has shown that the last of these kills comes after the end of its process."""
        return any(
            report.round.kills[: len(kills)] == kills and report.deaths < len(kills)
            for report in self._reports
            if report.round.scenario == scenario
        )


def every_write(stage: Stage) -> bool:
    """Kill a process at each of its writes, at each moment, in each scenario."""

    def rounds(scenario: str) -> Iterator[Round]:
        has_outlived = partial(stage.has_outlived, scenario=scenario)
        # The first writes make the file, which is the same in all.
        for write in count(5 if scenario else 1):
            # How much the queue writes at once differs a little from one time to the next.
            if all(has_outlived(Kill(write - less, Moment.BEFORE)) for less in range(1, 6)):
                return
            yield from (Round((Kill(write, moment),), scenario=scenario) for moment in Moment)

    has_passed = stage.play(chain.from_iterable(map(rounds, SCENARIOS)))
    return has_passed and stage.left_requests > 0 and stage.passes > 0


def every_recovery(stage: Stage) -> bool:
    """Kill a process now and then, the next one at each of its writes, and the one after that once more."""

    def rounds(scenario: str) -> Iterator[Round]:
        has_outlived = partial(stage.has_outlived, scenario=scenario)
        for write in count(8 if scenario else 5, 15):
            first = Kill(write, stage.chance.choice(list(Moment)))
            for again in count(1):
                if has_outlived(first):
                    return
                if has_outlived(first, Kill(again - 1, Moment.AFTER)):
                    break
                for moment in (Moment.BEFORE, Moment.AFTER):
                    kills = first, Kill(again, moment), _draw(stage.chance, most=8)
                    yield Round(kills, scenario=scenario)

    return stage.play(chain.from_iterable(map(rounds, SCENARIOS)))


def random_scenarios(stage: Stage) -> bool:
    """Play scenarios that are drawn, with up to three kills each."""
    return stage.play(
        Round(
            tuple(_draw(stage.chance, most) for most in (100, 20, 10)[: stage.chance.randint(1, 3)]),
            seed=stage.seed + number,
        )
        for number in range(SEEDS)
    )


def jobs_of_the_command(stage: Stage) -> bool:
    """Kill ``python -m durable_queue run`` at random moments."""
    script = Path(__file__).parents[2] / "command" / "jobs" / "kill_sweep.py"
    return stage.command(sys.executable, str(script), "--kills", "50", "--seed", str(stage.seed))


def model_walks(stage: Stage) -> bool:
    """Compare whole queues with the model in long random walks, and check other walks by the law of `in_order`."""
    python, options = (sys.executable, "-m"), ("--no-shrink", "--seed", str(stage.seed))
    has_passed = stage.command(*python, "tests.generated.model", *options)
    fewer = ("--walks", "80", "--stories", "40")
    has_passed &= stage.command(*python, "tests.generated.model", "--relay", *fewer, *options)
    has_passed = stage.command(*python, "tests.generated.model.order", *options) and has_passed
    return stage.command(*python, "tests.generated.batches", "--seed", str(stage.seed)) and has_passed


def plain_calls(stage: Stage) -> bool:
    """Compare generated programs with their plain calls, on three storages, in coroutines, threads and processes."""
    return stage.command(sys.executable, "-m", "tests.generated.plain_calls", "--seed", str(stage.seed))


def cached_programs(stage: Stage) -> bool:
    """Edit, run and kill generated scripts with cached functions, and check each run by the law of the cache."""
    return stage.command(sys.executable, "-m", "tests.generated.cached_programs", "--seed", str(stage.seed))


def stories_of_trees(stage: Stage) -> bool:
    """Hold, cancel, retry and kill generated trees on three storages, and compare them with their plain calls."""
    return stage.command(sys.executable, "-m", "tests.generated.model.trees", "--seed", str(stage.seed))


def multi_process_load(stage: Stage) -> bool:
    """Kill, stop and restart three processes that share a file, for five minutes."""
    return stage.command(
        sys.executable, "-m", "tests.stress.torture.multi_process", "--seed", str(stage.seed)
    )


def five_on_postgres(stage: Stage) -> bool:
    """Walk on PostgreSQL; then kill and cut off five processes on one schema, and their server, for five minutes."""
    python, seed = (sys.executable, "-m"), ("--seed", str(stage.seed))
    walks = ("tests.generated.model", "--postgres", "--no-shrink", "--walks", "30", "--stories", "30")
    return stage.command(*python, *walks, *seed) & stage.command(
        *python, "tests.stress.torture.postgres", *seed
    )


def pools_of_processes(stage: Stage) -> bool:
    """Kill queues whose handlers run in processes, 50 times."""
    return stage.command(sys.executable, "-m", "tests.stress.torture.pool", "--seed", str(stage.seed))


def programs_of_tasks(stage: Stage) -> bool:
    """Cancel, time out and quit tasks that run ffmpeg, and kill their queue 50 times."""
    return stage.command(sys.executable, "-m", "tests.stress.torture.programs", "--seed", str(stage.seed))


def trees(stage: Stage) -> bool:
    """Kill a tree of tasks at each write, in coroutines, threads, processes and on Dask."""
    return stage.command(sys.executable, "-m", "tests.stress.torture.tree_sweep")


def relays(stage: Stage) -> bool:
    """Kill programs of quick tasks at each write of the side file and at each commit, and lose what is not synced."""
    return stage.command(sys.executable, "-m", "tests.stress.torture.relay_sweep")


def scripts(stage: Stage) -> bool:
    """Kill scripts at each write: with cached functions, a list, batches, `run_each`, payments, mails and edits."""
    python = sys.executable, "-m"
    has_passed = stage.command(*python, "tests.stress.torture.script_sweep")
    has_passed &= stage.command(*python, "tests.stress.torture.script_list_sweep")
    has_passed &= stage.command(*python, "tests.stress.torture.script_batch_sweep")
    has_passed &= stage.command(*python, "tests.stress.torture.script_each_sweep")
    has_passed &= stage.command(*python, "tests.generated.second_runs.story", str(stage.seed), "60")
    return stage.command(*python, "tests.stress.torture.script_payments_sweep") and has_passed


def rotation_of_keys(stage: Stage) -> bool:
    """Kill the rotation of 100,000 tasks to a new key twelve times."""
    return stage.command(sys.executable, "-m", "tests.stress.torture.rotation", "--seed", str(stage.seed))


def exits_of_workers(stage: Stage) -> bool:
    """Aim 500 adds at the exit of a background worker, and 300 at its restart; delete and break its release."""
    python, seed = (sys.executable, "-m"), ("--seed", str(stage.seed))
    has_passed = stage.command(*python, "tests.stress.torture.worker", *seed)
    has_passed &= stage.command(*python, "tests.stress.torture.restarts", *seed)
    return stage.command(*python, "tests.stress.torture.upgrades", *seed) and has_passed


def simulations(stage: Stage) -> bool:
    """Play random stories in simulated time, in memory and on SQLite, and compare their histories."""
    return stage.command(sys.executable, "-m", "tests.testing.simulation.walk", "--seed", str(stage.seed))


STAGES: dict[str, Callable[[Stage], bool]] = {
    "writes": every_write,
    "recoveries": every_recovery,
    "random": random_scenarios,
    "tree": trees,
    "relay": relays,
    "script": scripts,
    "command": jobs_of_the_command,
    "model": model_walks,
    "calls": plain_calls,
    "cache": cached_programs,
    "trees": stories_of_trees,
    "multi-process": multi_process_load,
    "postgres": five_on_postgres,
    "pool": pools_of_processes,
    "programs": programs_of_tasks,
    "rotation": rotation_of_keys,
    "worker": exits_of_workers,
    "simulate": simulations,
}


def main() -> int:
    """Go through the stages."""
    parser = argparse.ArgumentParser(prog="python -m tests.stress.torture", description=__doc__)
    parser.add_argument("stages", nargs="*", metavar="STAGE", help=f"of {', '.join(STAGES)}; all by default")
    parser.add_argument(
        "--seed", type=int, default=random.randrange(10**6), help="what is drawn is drawn from it"
    )
    parser.add_argument("--round", action="append", help='play this instead, for example "50:before 3:after"')
    parser.add_argument(
        "--folder", type=Path, help="where the files go; what a failed round leaves stays there"
    )
    arguments = parser.parse_args()
    if unknown := set(arguments.stages) - set(STAGES):
        parser.error(f"unknown: {', '.join(sorted(unknown))}; there are {', '.join(STAGES)}")
    folder = Path(tempfile.mkdtemp(prefix="torture-", dir=arguments.folder))
    if arguments.round:
        good = Stage("rounds", folder, arguments.seed).play(map(Round.parse, arguments.round))
    else:
        print(f"The same draws again: --seed {arguments.seed}. Each stage takes some minutes.", flush=True)
        names = arguments.stages or STAGES
        # All of them are played, whatever one finds.
        answers = [STAGES[name](Stage(name, folder, arguments.seed)) for name in names]
        good = all(answers)
    if good:
        shutil.rmtree(folder)
    print("nothing was lost" if good else f"FAILED; what is left of it is in {folder}")
    return 0 if good else 1


def _draw(chance: random.Random, most: int) -> Kill:
    return Kill(chance.randint(1, most), chance.choice(list(Moment)))


if __name__ == "__main__":
    sys.exit(main())
