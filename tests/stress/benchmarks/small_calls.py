"""Scripts of many cached calls that do almost nothing: on a slow disk, and with `run_each`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from tests.helpers.syncs import replacing_syncs
from tests.stress.benchmarks.measuring import Row, Table, alternate, duration, fresh_folder, median, rounds
from tests.stress.benchmarks.whole_process import (
    TELL_MEMORY,
    WITHOUT_OPTIONAL_PACKAGES,
    Cost,
    megabytes,
    run_script,
)

_SYNCS: Final = (1, 5)
"""The milliseconds that a sync takes on each slow disk."""

_OURS: Final = """
from durable_queue import run, run_each, task

@task(cache=True)
def double(number: int) -> int:
    return 2 * number
"""

_JOBLIB: Final = """
import joblib

@joblib.Memory("joblib", verbose=0).cache
def double(number):
    return 2 * number

print(sum(map(double, numbers)))
"""

_HUEY: Final = """
from huey import SqliteHuey

huey = SqliteHuey(filename="huey.db", fsync=True)

@huey.task()
def double(number):
    return 2 * number

results = [double(number) for number in numbers]
while (one := huey.dequeue()) is not None:
    huey.execute(one)
# Reading a result would otherwise delete it, which takes another commit.
print(sum(result.get(preserve=True) for result in results))
"""

_SCRIPTS: Final = {
    "run": _OURS + 'print(sum(run([double.bind(one) for one in numbers], "run.db", progress=False)))',
    "run_each": _OURS
    + 'print(sum(run_each((double.bind(one) for one in numbers), "run.db", progress=False)))',
    "huey": WITHOUT_OPTIONAL_PACKAGES + _HUEY,
    "joblib": WITHOUT_OPTIONAL_PACKAGES + _JOBLIB,
}


def tables(quick: bool) -> Iterator[Table]:
    """Measure."""
    few, many, times = (20, 50, 1) if quick else (2_000, 10_000, rounds(quick))
    yield Table(
        title="Many small calls",
        rows=[*_rows_of_slow_disks(few, times), *_rows_of_run_each(many)],
        notes=(
            f"Whole processes with one slot. Medians of {times} on the slow disks, and otherwise one run.",
        ),
    )


def _rows_of_slow_disks(count: int, times: int) -> Iterator[Row]:
    def seconds(name: str, milliseconds: int) -> float:
        return _costs(name, count=count, runs=1, sync=milliseconds / 1000)[0].seconds

    # joblib makes no sync, so one figure serves for both disks.
    runs = {f"{milliseconds} ms": partial(seconds, "run", milliseconds) for milliseconds in _SYNCS}
    took = alternate(times, joblib=partial(seconds, "joblib", 0), **runs)
    for milliseconds, name in zip(_SYNCS, runs, strict=True):
        what, ours = f"`run` of {count:,} cached calls, with a sync of {name}", median(took[name])
        # The time of huey is mostly that of the sleeps, which is long and hardly varies.
        yield _row(what, ours, "huey", seconds("huey", milliseconds), duration)
        yield _row(what, ours, "joblib", median(took["joblib"]), duration)


def _rows_of_run_each(count: int) -> Iterator[Row]:
    costs = {name: _costs(name, count=count, runs=2) for name in ("run_each", "run", "joblib")}
    for what, run, field, show in (
        (f"`run_each` of {count:,} cached calls", 0, "seconds", duration),
        ("the same again", 1, "seconds", duration),
        ("peak memory", 0, "peak", megabytes),
    ):
        figures = {name: getattr(found[run], field) for name, found in costs.items()}
        for other, label in ("run", "`run`"), ("joblib", "joblib"):
            yield _row(what, figures["run_each"], label, figures[other], show)


def _costs(name: str, *, count: int, runs: int, sync: float | None = None) -> list[Cost]:
    """Run a script several times in one folder, and return the cost of each run."""
    with fresh_folder() as folder:
        script, costs = folder / f"with_{name}.py", []
        script.write_text(f"numbers = range({count})\n{_SCRIPTS[name]}{TELL_MEMORY}", "utf-8")
        variables = None if sync is None else replacing_syncs(folder, seconds=sync)
        for _ in range(runs):
            cost, printed = run_script(script, variables=variables)
            if printed != str(count * (count - 1)):
                raise RuntimeError(f"{script.name} has printed {printed!r}")
            costs.append(cost)
        return costs


def _row(measure: str, ours: float, name: str, theirs: float, show: Callable[[float], str]) -> Row:
    against = f"{name}: {show(theirs)}"
    return Row(measure=measure, ours=show(ours), against=against, ratio=ours / theirs, section="small_calls")
