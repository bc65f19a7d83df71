"""Measures the pauses of the Qt example's event loop while it works.

Run it with ``python -m tests.integrations.desktop.pauses``.
"""

import tempfile
import time
from contextlib import closing
from itertools import pairwise
from pathlib import Path

from docs.examples.downloads import DATABASE, download
from durable_queue import BlockingQueue
from durable_queue_sqlite import SqliteQueueStorage
from tests.integrations.desktop.programs import Program

TASKS = 2000


def main():
    with tempfile.TemporaryDirectory() as folder:
        source = Path(folder, "source")
        source.write_bytes(bytes(65536))
        with (
            Program("qt", folder, source.as_uri()) as program,
            closing(BlockingQueue(SqliteQueueStorage(Path(folder, DATABASE)))) as queue,
        ):
            program.shows(source="completed")
            program.do("record_ticks")
            queue.register(download)
            last = queue.enqueue_all([download.bind(source.as_uri())] * TASKS)[-1]
            began = time.perf_counter()
            queue.result(last)
            print(f"{TASKS} downloads of 64 KiB in {time.perf_counter() - began:.1f} s")
            ticks = program.do("get_ticks")
    for name, times in zip(("elapsed", "processor"), zip(*ticks, strict=True), strict=True):
        gaps = sorted(1000 * (after - before) for before, after in pairwise(times))
        p99 = gaps[len(gaps) * 99 // 100]
        print(f"{name} time between the ticks of a 1 ms timer: p99 {p99:.1f} ms, longest {gaps[-1]:.1f} ms")


if __name__ == "__main__":
    main()
