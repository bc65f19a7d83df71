"""Task functions that do nothing, with the default settings, beside huey and at three lengths of a sync."""

import json
from collections import defaultdict

from tests.helpers.syncs import replacing_syncs
from tests.stress.benchmarks.measuring import Table, fresh_folder, rate_row, rounds
from tests.stress.benchmarks.whole_process import TELL_MEMORY, run_script

DISKS = {"this disk": (None, 2), "a sync of 1 ms": (0.001, 5), "a sync of 5 ms": (0.005, 5)}
"""The seconds of a sync, and the least ratio that is wanted."""

SCRIPT = """
import json, sys, time
from huey import SqliteHuey
from durable_queue import BlockingQueue, TaskStatus, task

many, few = map(int, sys.argv[1:])
TEXT = "x" * 80

@task
def function(text: str) -> None:
    pass

@task
async def coroutine(text: str) -> None:
    pass

def our_rate(name, work, count, **options):
    with BlockingQueue(f"{name}.db", tasks=[work], start=False, **options) as queue:
        queue.enqueue_all([work.bind(TEXT)] * count)
        queue.start(paused=True)
        began = time.perf_counter()
        queue.resume()
        queue.drain()
        took = time.perf_counter() - began
        assert queue.counts()[TaskStatus.COMPLETED] == count
    return count / took

def huey_rate(count):
    huey = SqliteHuey(filename="huey.db", journal_mode="wal", fsync=True, results=False)
    job = huey.task(name="job")(lambda text: None)
    for _ in range(count):
        job(TEXT)
    began = time.perf_counter()
    for _ in range(count):
        huey.execute(huey.dequeue())
    return count / (time.perf_counter() - began)

print(json.dumps({
    "huey": huey_rate(few),
    "functions, 1 slot": our_rate("one", function, many),
    "functions, 4 slots": our_rate("four", function, many, max_concurrent_tasks=4),
    "coroutines, 1 slot": our_rate("coroutines", coroutine, many),
    "functions, 1 slot, `relay=False`": our_rate("alone", function, few, relay=False),
}))
"""


def tables(quick):
    many, times = (100, 1) if quick else (3_000, rounds(quick) + 2)
    rows = []
    for disk, (sync, bound) in DISKS.items():
        # Where each task waits for a slow sync, a few of them show the rate.
        rates = _rates(many, many if sync is None else many // 10, sync, times)
        huey = rates.pop("huey")
        for case, ours in rates.items():
            wanted = 0 if "relay=False" in case else bound
            rows.append(rate_row(f"{disk}: {case}", ours, "huey", huey, bound=wanted, section="quick_tasks"))
    yield Table(title="Quick tasks beside huey", rows=rows, notes=(f"{many:,} tasks. Medians of {times}.",))


def _rates(many, few, sync, times):
    """Return the rates of each case, one for each round. A slow sync has to be preloaded, so a round is a process."""
    rates = defaultdict(list)
    for _ in range(times):
        with fresh_folder() as folder:
            (script := folder / "rates.py").write_text(SCRIPT + TELL_MEMORY, "utf-8")
            variables = None if sync is None else replacing_syncs(folder, seconds=sync)
            _, printed = run_script(script, str(many), str(few), variables=variables)
        for case, rate in json.loads(printed).items():
            rates[case].append(rate)
    return rates
