"""A round: processes over one file, each killed at a write, until one ends what all have begun.

Rounds are forked from a process that has neither threads nor an event loop, so that a child costs milliseconds.
"""

from __future__ import annotations

import asyncio
import gc
import json
import logging
import os
import shutil
import signal
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import nullcontext
from functools import partial
from itertools import count
from pathlib import Path

import attrs

from durable_queue import TaskStatus
from durable_queue._api.loading import load_rest
from durable_queue._core.rules.runs import GROUP as SCHEDULES
from tests.helpers.relay import forced_relay
from tests.stress.torture import batch_functions, batch_scenario, changes_invariants, invariants, outbox
from tests.stress.torture.batch_law import BatchLedger
from tests.stress.torture.changes_scenario import finish_changes, play_changes
from tests.stress.torture.death import Death, Kill
from tests.stress.torture.history import History
from tests.stress.torture.jobs import TREE
from tests.stress.torture.journal import read
from tests.stress.torture.look import Look, look
from tests.stress.torture.order_scenario import finish_order, play_order
from tests.stress.torture.process_run import Script, finish, next_clock, run_process
from tests.stress.torture.random_scenario import play_random
from tests.stress.torture.relay_scenario import play_relays
from tests.stress.torture.scenario import play

LONGEST = 60
"""Seconds after which a process that hangs is ended."""

_SEED = "seed:"

SCENARIOS = {
    "batches": (batch_scenario.play_batches, batch_scenario.finish_batches),
    "order": (play_order, finish_order),
    "changes": (play_changes, finish_changes),
    "relays": (play_relays, finish),
    "": (play, finish),
}
"""The scripts of those that are written down. The general one has no name."""


@attrs.frozen
class Round:
    """What happens to the processes of a round.

    Attributes:
        kills: one for each process, in order; the one after the last is not killed.
        seed: what the scenario is drawn from; None for one that is written down.
        scenario: the name of that one in `SCENARIOS`.
    """

    kills: tuple[Kill, ...] = ()
    seed: int | None = None
    scenario: str = ""

    def __str__(self) -> str:
        scenario = self.scenario if self.seed is None else f"{_SEED}{self.seed}"
        return " ".join([*map(str, self.kills), scenario]).strip()

    @classmethod
    def parse(cls, text: str) -> Round:
        """Read what `str` has made."""
        scenario = next(name for name in SCENARIOS if text.endswith(name))
        kills, _, seed = text.removesuffix(scenario).partition(_SEED)
        return cls(tuple(map(Kill.parse, kills.split())), int(seed) if seed else None, scenario)

    @property
    def forces_relay(self) -> bool:
        """Whether the relay is forced on: in its own scenario, and in every second one that is drawn."""
        return self.scenario == "relays" or (self.seed is not None and self.seed % 2 == 1)

    @property
    def scripts(self) -> tuple[Script, Script]:
        """What the first process does, and what each later one does."""
        if self.seed is not None:
            return partial(play_random, seed=self.seed), finish
        return SCENARIOS[self.scenario]


@attrs.frozen
class Report:
    """What came of a round.

    Attributes:
        round: which.
        writes: how many writes each of its processes has made.
        deaths: how many of them were killed.
        findings: what was not as it must be.
        left_requests: how many of the killed processes left an open request to the next one.
        passes: how many slots forced relays have passed on.
    """

    round: Round
    writes: list[int]
    deaths: int
    findings: list[str]
    left_requests: int = 0
    passes: int = 0


def run(rounds: Iterable[Round], folder: Path, workers: int) -> Iterator[Report]:
    """Play rounds, some at a time, and yield what came of each.

    Args:
        rounds: taken one by one.
        folder: where they have their files; those of a round without findings are removed.
        workers: how many at a time.
    """
    gc.freeze()
    under_way: dict[int, tuple[Round, Path]] = {}
    left = iter(enumerate(rounds))
    try:
        while True:
            while len(under_way) < workers and (following := next(left, None)) is not None:
                number, round_ = following
                place = folder / str(number)
                place.mkdir(parents=True)
                under_way[fork(place / "round.txt", _play, round_, place)] = (round_, place)
            if not under_way:
                return
            pid, _ = os.wait()
            round_, place = under_way.pop(pid)
            yield _report(round_, place)
    finally:
        for pid in under_way:
            os.waitpid(pid, 0)


def _report(round_: Round, place: Path) -> Report:
    file = place / "report.json"
    if not file.exists():
        return Report(round_, [], 0, [f"the round was not judged: {(place / 'round.txt').read_text()}"])
    report = Report(round_, **json.loads(file.read_text()))
    if not report.findings:
        shutil.rmtree(place)
    return report


def _play(round_: Round, folder: Path) -> None:
    """Run the processes of a round one after the other and judge what each leaves."""
    kills = iter(round_.kills)
    findings: list[str] = []
    deaths = left_requests = 0
    before: Look | None = None
    batches = BatchLedger(batch_scenario.SLOTS, final={one for one in TaskStatus if one.is_terminal})
    for number in count(1):
        kill = next(kills, None)
        script = round_.scripts[before is not None]
        output = folder / "output.txt"
        child = fork(output, _run_child, round_, folder, script, Death(kill), before is None)
        _, status = os.waitpid(child, 0)
        is_killed = os.WIFSIGNALED(status) and os.WTERMSIG(status) == signal.SIGKILL
        deaths += is_killed
        if output.read_text() or not (is_killed or status == 0):
            findings.append(f"a process ended with the status {status}: {output.read_text()}")
            break
        now = look(folder / "queue.db", folder / f"look-{number}", clock=next_clock(folder))
        left_requests += now.open_requests > 0
        findings += _judge(folder, before, now)
        is_finished = before is not None and not is_killed
        findings += outbox.check_outbox(read(folder / "journal", "order"), is_finished=is_finished)
        findings += batches.check(batch_scenario.take_lines(folder), now.stored)
        if is_finished:
            findings += invariants.everything_has_ended(now.stored)
        if findings or is_finished:
            break
        before = now
    ends = [line for line in read(folder / "journal") if line["kind"] in {"death", "end"}]
    writes, passes = [line["writes"] for line in ends], sum(line["passes"] for line in ends)
    report = {"writes": writes, "deaths": deaths, "findings": findings, "left_requests": left_requests}
    (folder / "report.json").write_text(json.dumps(report | {"passes": passes}))


def _run_child(round_: Round, folder: Path, script: Script, death: Death, is_first: bool) -> None:
    signal.alarm(LONGEST)
    if round_.seed is not None:
        # A drawn scenario earns warnings about its calls, such as for depending on a task that has failed.
        logging.getLogger("durable_queue").addFilter(lambda line: line.module != "notices")
    with forced_relay() if round_.forces_relay else nullcontext() as relays:
        asyncio.run(
            run_process(folder, script, death, patient=is_first, passes=relays.passes if relays else ())
        )


def _judge(folder: Path, before: Look | None, now: Look) -> Iterator[str]:
    yield from now.faults
    history = History(read(folder / "journal"), now.stored)
    # The general invariants know only the jobs that the journal has enqueued.
    jobs = {
        id_: task
        for id_, task in now.stored.items()
        if task.group not in (TREE, SCHEDULES) and task.type not in (*outbox.TYPES, *batch_functions.TYPES)
    }
    for checks, stored in (invariants.INVARIANTS, jobs), (changes_invariants.INVARIANTS, now.stored):
        for invariant in checks:
            yield from (f"{invariant.__name__}: {finding}" for finding in invariant(history, stored))
    if before is not None:
        yield from invariants.only_what_ran_changes(history, before.stored, now.stored)


def fork(output: Path, action: Callable[..., object], *arguments: object) -> int:
    """Run an action in a child process that prints to a file; return the id of the process."""
    # Otherwise each child imports the consumer again, which is a fifth of its work.
    load_rest()
    # What is buffered would be printed by the child too.
    sys.stdout.flush()
    pid = os.fork()
    if pid:
        return pid
    status = 1
    try:
        with output.open("w") as file:
            os.dup2(file.fileno(), 1)
            os.dup2(file.fileno(), 2)
        # Tasks fail on purpose here; any other line is a finding.
        logging.getLogger("durable_queue").addFilter(lambda line: not getattr(line, "task_id", None))
        action(*arguments)
        status = 0
    except BaseException:  # noqa: BLE001 - printed, and told by the status
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)
