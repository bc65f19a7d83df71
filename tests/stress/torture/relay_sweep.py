"""Kill programs of quick tasks at each append to the side file and at each commit, and let the next process finish.

After each kill the story goes on in several ways. As after `kill -9`, the side file is kept. As after a power cut, it
is gone, or has one of its earlier contents. Each commit counts as synced. A kept side file is also replayed by a start
and by a command, each of which is killed at each of its writes.
"""

import argparse
import shutil
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from importlib import import_module
from itertools import count, product
from pathlib import Path
from typing import NamedTuple

from durable_queue import StoredTask, TaskStatus
from tests.stress.torture.death import Kill, Moment
from tests.stress.torture.relay_programs import (
    SIDE_FILE,
    WITH_OWN_SYNC,
    AppendKill,
    Program,
    cancel,
    start_and_stop,
    with_watched_side_file,
)
from tests.stress.torture.script_sweep import SLOTS, Ending, FindingError, Workplace, expect

WORKS = ("mixed", "children", "cached", "unforced")
FORMS = ("function", "coroutine")

_AT_NO_COMMIT = Kill(0, Moment.BEFORE)
"""Tells a `Workplace` that its process may be killed in another way."""


class Entry(NamedTuple):
    """An append to the side file, with the names of its two tasks."""

    is_first: bool
    ended: str
    follower: str


def _facts(ending: Ending, kind: str) -> list[tuple[str, ...]]:
    return [tuple(facts) for first, *facts in (line.split("\t") for line in ending.calls) if first == kind]


def _by_name(place: Workplace) -> dict[str, StoredTask]:
    tasks = [task for task in place.stored(replays=False).values() if "name" in task.payload]
    expect("the number of tasks", len(tasks), len({task.payload["name"] for task in tasks}))
    return {task.payload["name"]: task for task in tasks}


class Crash:
    """What a killed program has left, and the laws for what comes after it."""

    def __init__(self, place: Workplace, program: Program, slots: int, ending: Ending) -> None:
        self._place, self._program, self._slots, self._ending = place, program, slots, ending
        self.entries = [Entry(first == "1", *names) for first, *names in _facts(ending, "append")]
        self._calls = _facts(ending, "call")
        self._stored = _by_name(place)
        place.save()

    def _with_status(self, status: TaskStatus) -> set[str]:
        return {name for name, task in self._stored.items() if task.status is status}

    def unstored(self, appends: int) -> list[Entry]:
        """Return the entries that the side file has after so many appends, unless their relay is stored."""
        entries = self.entries[:appends]
        relay = entries[max((index for index, one in enumerate(entries) if one.is_first), default=0) :]
        return [] if not relay or relay[0].ended in self._with_status(TaskStatus.COMPLETED) else relay

    def _known(self, appends: int) -> tuple[set[str], set[str]]:
        """Return the tasks that have completed and those that run, by the store and such a side file together."""
        relay = self.unstored(appends)
        completed = self._with_status(TaskStatus.COMPLETED) | {one.ended for one in relay}
        running = self._with_status(TaskStatus.RUNNING) | {one.follower for one in relay}
        return completed, running - completed

    def check_what_is_synced(self) -> None:
        """Nobody has heard of an outcome that is not committed, and what must not be forgotten is committed."""
        completed = self._with_status(TaskStatus.COMPLETED)
        known = completed | {self._stored[name].id for name in completed}
        expect("seen, and not stored", {name for (name,) in _facts(self._ending, "seen")} - known, set())
        counted = max((int(number) for (number,) in _facts(self._ending, "counted")), default=0)
        stored = sum(
            task.status is TaskStatus.COMPLETED for task in self._place.stored(replays=False).values()
        )
        expect("counted as completed, and not stored", max(0, counted - stored), 0)
        begun = {name for name, *_ in self._calls} & WITH_OWN_SYNC
        expect("begun without a sync of their own", begun & self._with_status(TaskStatus.PENDING), set())
        in_relays = {name for one in self.entries for name in (one.ended, one.follower)}
        expect("in a relay although they need a sync of their own", in_relays & WITH_OWN_SYNC, set())

    def finish_after_kill(self) -> None:
        self._place.restore()
        self._finish_with_whole_side_file()

    def finish_after_power_cut(self, appends: int) -> None:
        """Go on with the side file as it was after so many appends, or without one."""
        self._place.restore()
        self._place.replace(SIDE_FILE, f"content {appends}" if appends else None)
        last_relay = {one.follower for one in self.unstored(len(self.entries))}
        repeated = self._finish(appends)
        allowed = self._with_status(TaskStatus.RUNNING) | last_relay
        expect("repeated, and not of the last relay", repeated - allowed, set())

    def finish_after_replays(self) -> int:
        """Have a start and a command replay the side file, and kill them at each write. Return the number of kills."""
        completed, _ = self._known(len(self.entries))
        # Only the side file knows that this task has completed, so the cancel must come too late.
        late = partial(cancel, self._stored[self.entries[-1].ended].id)
        kills = 0
        # The start of a script is `run`, which goes on to the tasks at once.
        for replay in (late,) if self._program.work == "cached" else (late, start_and_stop):
            for kill in (Kill(write, moment) for write in count(1) for moment in Moment):
                self._place.restore()
                ending = self._place.run(replay, kill)
                expect(f"the output of a replay with the kill {kill}", ending.said, [])
                if not ending.is_killed:
                    stored = _by_name(self._place)
                    missing = {name for name in completed if stored[name].status is not TaskStatus.COMPLETED}
                    expect("not completed by the replay", missing, set())
                    expect("a side file after the replay", self._place.has(SIDE_FILE), False)
                self._finish_with_whole_side_file()
                if not ending.is_killed:
                    break
                kills += 1
        return kills

    def _finish_with_whole_side_file(self) -> None:
        repeated = self._finish(len(self.entries))
        _, running = self._known(len(self.entries))
        expect("repeated, and not running at the kill", repeated - running, set())
        expect(f"more repeats than slots among {repeated}", len(repeated) > self._slots, False)

    def _finish(self, appends: int) -> set[str]:
        """Run the program to its end, check its calls and results, and return the names of the repeated attempts."""
        place, program = self._place, self._program
        completed, running = self._known(appends)
        ending = place.run(program, None)
        calls = _facts(ending, "call")
        expect("the output", ending.said, [])
        expect("a side file after a clean stop", place.has(SIDE_FILE), False)
        expect("called twice by one process", len(calls), len(set(calls)))
        expect("completed, and called again", completed & {name for name, *_ in calls}, set())
        keys = {(name, key) for name, _, key in self._calls + calls}
        expect("the number of idempotency keys", len(keys), len(dict(keys)))
        cut_off = {name for name in running if name.startswith("once")}
        expect("cut off, and called again", cut_off & {name for name, *_ in calls}, set())
        expect("never called", program.results.keys() - dict(keys).keys() - cut_off, set())
        if program.work == "cached":
            expect("the result", ending.result, list(program.results.values()))
            again = place.run(program, None)
            expect("the misses of the next run", _facts(again, "call"), [])
            expect("the result of the next run", again.result, ending.result)
        else:
            self._check_records(running, cut_off)
        return {name for name, *_ in set(self._calls) & set(calls)}

    def _check_records(self, interrupted: set[str], failed: set[str]) -> None:
        stored = _by_name(self._place)
        expect("the tasks", stored.keys(), self._program.results.keys())
        for name, result in self._program.results.items():
            task = stored[name]
            expected = ("failed", None) if name in failed else ("completed", result)
            expect(f"the end of {name}", (task.status.value, task.result), expected)
            expect(f"the attempts of {name}", task.attempts, 2 if name == "flaky" else 1)
            expect(f"the interruptions of {name}", task.interruptions, int(name in interrupted))


def _crash(folder: Path, program: Program, slots: int, kill: Kill | AppendKill) -> Crash | None:
    """Run a program on a new store until it is killed; return None if it keeps ending first."""
    at_append, at_commit = (kill, _AT_NO_COMMIT) if isinstance(kill, AppendKill) else (None, kill)
    # With several slots, the number of writes differs from one time to the next.
    for _ in range(1 if slots == 1 else 5):
        shutil.rmtree(folder, ignore_errors=True)
        place = Workplace(folder, slots)
        ending = place.run(partial(with_watched_side_file, program, at_append), at_commit)
        expect("the output", ending.said, [])
        if ending.is_killed:
            return Crash(place, program, slots, ending)
    return None


def _go_on(crash: Crash, kill: Kill | AppendKill, every: int, done: Counter[str]) -> Iterator[str]:
    """Play each sequel of a crash, and yield its name first."""
    crash.check_what_is_synced()
    yield "the side file is kept"
    crash.finish_after_kill()
    appends = len(crash.entries)
    # The store is the same from one commit to the next, so the kill before a commit can try all contents for it.
    is_before_commit = isinstance(kill, Kill) and kill.moment is Moment.BEFORE
    earlier = range(appends - 1, 0, -every) if is_before_commit else ()
    for content in (0, *earlier) if appends or isinstance(kill, AppendKill) else ():
        yield f"the side file is as after {content} appends"
        crash.finish_after_power_cut(content)
        done["power cuts"] += 1
    if is_before_commit and crash.unstored(appends):
        yield "the side file is replayed"
        done["kills in replays"] += crash.finish_after_replays()


def sweep(folder: Path, program: Program, slots: int, every: int) -> Counter[str]:
    """Return how many kills and power cuts there were; raise FindingError for the first that has done harm."""
    done: Counter[str] = Counter()
    series: dict[str, Callable[[int], list[Kill | AppendKill]]] = {
        "kills at appends": lambda number: [AppendKill(number, one) for one in ("before", "torn", "after")],
        "kills at commits": lambda number: [Kill(number, moment) for moment in Moment],
    }
    for name, kills_at in series.items():
        for kill in (kill for number in count(every, every) for kill in kills_at(number)):
            sequel = "the first process"
            try:
                if (crash := _crash(folder, program, slots, kill)) is None:
                    break
                for sequel in _go_on(crash, kill, every, done):  # noqa: B007 - for the error below
                    pass
            except FindingError as error:
                raise FindingError(f"{program}, {slots} slots, kill {kill}, {sequel}: {error}") from None
            done[name] += 1
    # On a loaded machine no task is quick, unless the relay is forced on.
    if not done["kills at appends"] and program.work != "unforced":
        raise FindingError(f"{program}, {slots} slots: no relay has passed enough slots on")
    return done


def main(arguments: list[str] | None = None) -> int:
    """Sweep each program with each number of slots."""
    parser = argparse.ArgumentParser(prog="python -m tests.stress.torture.relay_sweep", description=__doc__)
    parser.add_argument("--work", action="append", choices=WORKS, help="all by default")
    parser.add_argument("--form", action="append", choices=FORMS, help="both by default")
    parser.add_argument("--slots", type=int, action="append", help=f"each of {SLOTS} by default")
    parser.add_argument("--every", type=int, default=1, help="take only every so many appends and commits")
    parser.add_argument("--folder", type=Path, help="where the files go; those of a failed run stay there")
    options = parser.parse_args(arguments)
    folder = Path(tempfile.mkdtemp(prefix="relay-", dir=options.folder)).resolve()
    # Once, and not in every process.
    for module in ("_script.session", "_cache.code.code"):
        import_module(f"durable_queue.{module}")
    done: Counter[str] = Counter()
    try:
        for work, form, slots in product(
            options.work or WORKS, options.form or FORMS, options.slots or SLOTS
        ):
            done += sweep(folder / "place", Program(work, form), slots, options.every)
    except FindingError as error:
        print(error, f"FAILED; the files are in {folder}", sep="\n")
        return 1
    shutil.rmtree(folder)
    told = ", ".join(f"{number} {what}" for what, number in sorted(done.items()))
    print(f"no task lost, and none repeated beyond the promises: {told}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
