"""What the cache's audit hook and monitor cost: other code after the first miss, and reads in a cached call."""

import json
from collections.abc import Iterator
from functools import partial
from typing import Final

from tests.stress.benchmarks.measuring import Row, Table, alternate, fresh_folder
from tests.stress.benchmarks.whole_process import TELL_MEMORY, run_script

_FILES: Final = 2_000

_SCRIPT: Final = """
import copy, json, logging, os, sys, time, timeit
from durable_queue import run, task

CACHE, FILES = sys.argv[1] == "cached", int(sys.argv[2])

def least(statement):
    timer = timeit.Timer(statement, timer=time.process_time, globals=globals())
    number = max(1, int(0.01 / (timer.timeit(100) / 100)))
    return min(timer.repeat(5, number)) / number

def read(name):
    with open(name) as file:
        return file.read()

@task(cache=CACHE)
def read_files(count: int, different: int) -> int:
    return sum(len(read(f"data/{number % different}.txt")) for number in range(count))

def whole_run(count, different):
    # The cache also works before and after the call, so the whole run is timed.
    began = time.process_time()
    run(read_files.bind(count, different), f"state-{time.time_ns()}.db", progress=False)
    return time.process_time() - began

empty = min(whole_run(0, 1) for _ in range(3))  # With the cache, the first miss installs the hook.

nested = [[[number, str(number)] for number in range(10)] for _ in range(10)]
logging.basicConfig(level=logging.INFO, handlers=[logging.NullHandler()], force=True)
print(json.dumps({
    "`copy.deepcopy` of a nested list": least("copy.deepcopy(nested)"),
    "`id`": least("id(nested)"),
    "`open` and read of a small file": least("read('data/0.txt')"),
    "`os.path.exists`": least("os.path.exists('data/0.txt')"),
    "`logging.info` to a null handler": least("logging.info('done')"),
    "arithmetic": least("sum(number * number % 7 for number in range(100))"),
    "inside the call: `open` and read of a further file": whole_run(FILES, FILES),
    "inside the call: the same file again": whole_run(FILES, 1),
    "empty": empty,
}))
"""


def tables(quick: bool) -> Iterator[Table]:
    """Measure twin processes, which differ only in whether their task has `cache=True`."""
    times = 1 if quick else 9
    with fresh_folder() as folder:
        (folder / "data").mkdir()
        for number in range(_FILES):
            (folder / f"data/{number}.txt").write_text(f"{number:100}", "utf-8")
        script = folder / "twin.py"
        script.write_text(_SCRIPT + TELL_MEMORY, "utf-8")

        def measure(twin: str) -> dict[str, float]:
            return json.loads(run_script(script, twin, str(_FILES))[1])

        found = alternate(times, cached=partial(measure, "cached"), plain=partial(measure, "plain"))
    cached, plain = _least(found["cached"]), _least(found["plain"])
    rows = [
        Row(
            measure=what,
            ours=_microseconds(cached[what]),
            against=f"without the cache: {_microseconds(plain[what])}",
            ratio=cached[what] / plain[what],
        )
        for what in cached
    ]
    yield Table(
        title="A process after its first cache miss",
        rows=rows,
        notes=(f"Processor time, as the minimum of {times} processes each.",),
    )


def _least(processes: list[dict[str, float]]) -> dict[str, float]:
    """Return the least seconds of each operation. For a read inside a call, that is its share of the run."""
    least = {what: min(figures[what] for figures in processes) for what in processes[0]}
    empty = least.pop("empty")
    return {
        what: (time - empty) / _FILES if what.startswith("inside") else time for what, time in least.items()
    }


def _microseconds(seconds: float) -> str:
    return f"{seconds * 1e6:.3g} us" if seconds < 1e-4 else f"{seconds * 1e6:.0f} us"
