"""Kill a script with `run_each` before and after each write, and run it again. It begins where a `run` has failed."""

import json
import sys
from collections import Counter
from functools import partial
from itertools import count
from pathlib import Path

from durable_queue import batched, run, run_each, task
from tests.stress.torture.death import Kill, Moment
from tests.stress.torture.script import note
from tests.stress.torture.script_sweep import Workplace, expect, main

BAD = 7
"""The row that always fails. Each start calls it again."""

ROWS = [*range(12), 3]


def note_call(function: str, rows: list[int]) -> None:
    note(json.dumps([f"{function} {row}" for row in rows if row != BAD]))


@task(cache=True)
def square(row: int) -> int:
    note_call("square", [row])
    if row == BAD:
        raise ValueError("told to fail")
    return row * row


@task(cache=True)
@batched(3)
def label(rows: list[int]) -> list[str | Exception]:
    note_call("label", rows)
    return [ValueError("told to fail") if row == BAD else f"row {row}" for row in rows]


@task(cache_by=lambda row: row)
def mail(row: int, text: str) -> str:
    note_call("mail", [row])
    return f"sent {text}"


@task(cache=True)
def parent(row: int) -> list[int | str]:
    return [square.bind(row).output, label.bind(row).output]


STORIES = {
    "rows": (square.bind, lambda row: row * row),
    "batches": (label.bind, lambda row: f"row {row}"),
    "cache_by": (lambda row: mail.bind(row, label.bind(row).output), lambda row: f"sent row {row}"),
    "children": (parent.bind, lambda row: [row * row, f"row {row}"]),
}
"""By name, the call for a row, and what the plain loop makes of that row."""


def each(story: str, slots: int) -> list[object]:
    calls = (STORIES[story][0](row).output_or(None) for row in ROWS)
    # With a path, so that quick calls share their syncs.
    return list(run_each(calls, "run.db", ahead=6, max_concurrent_tasks=slots))


def items_in(calls: list[str]) -> Counter[str]:
    return Counter(item for call in calls for item in json.loads(call))


def check_after(kill: Kill, place: Workplace, story: str, slots: int) -> bool:
    """Run the script with a kill, and then twice more; return whether the kill came before the end."""
    script = partial(each, story)
    results = [None if row == BAD else STORIES[story][1](row) for row in ROWS]
    first = place.run(script, kill)
    place.stored()
    second, third = place.run(script, None), place.run(script, None)
    for ending in (one for one in (first, second, third) if not one.is_killed):
        expect(f"the results of {story} after {kill}", ending.result, results)
    for ending in first, second:
        twice = [item for item, times in items_in(ending.calls).items() if times > 1]
        expect(f"the items that one start of {story} has repeated at {kill}", twice, [])
    again = items_in(second.calls)
    repeated = [call for call in first.calls if again.keys() & items_in([call]).keys()]
    expect(f"the calls of {story} beyond one a slot that {kill} has repeated", repeated[slots:], [])
    # An entry of the cache that the kill has lost shows only now.
    expect(f"the calls of the third start of {story} after {kill}", items_in(third.calls), {})
    left = [one.type for one in place.stored().values() if one.payload and one.payload.get("row", BAD) != BAD]
    expect(f"the tasks that {story} has left after {kill}", left, [])
    return first.is_killed


def sweep(folder: Path, slots: int, every: int) -> dict[str, int]:
    """Return how often each story was killed; raise FindingError for the first kill that has done harm."""
    done = Counter[str]()
    for story in STORIES:
        place = Workplace(folder / story, slots)
        place.run(lambda _: run([square.bind(1), square.bind(BAD)], "run.db"), None)
        place.save()
        kills = (Kill(write, moment) for write in count(every, every) for moment in Moment)
        while check_after(next(kills), place, story, slots):
            place.restore()
            done[story] += 1
    return {f"run_each with {story}": done[story] for story in STORIES}


if __name__ == "__main__":
    sys.exit(main(sweep, "the plain results and at most one call a slot repeated"))
