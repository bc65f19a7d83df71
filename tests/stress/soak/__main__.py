"""Run a queue under a load of every kind for a while, and fail when something has grown."""

import argparse
import asyncio
import logging
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tests.stress.benchmarks import measuring, report
from tests.stress.benchmarks.measuring import Table, fresh_folder
from tests.stress.soak import gauges
from tests.stress.soak.session import Soak

SESSIONS: Final = 12
"""A quarter of them is for caches to fill, the next one is the beginning, and the last one is the end."""

LONG: Final = 600
"""Seconds from which a run is worth being written down."""

RECORD: Final = measuring.ROOT / "build" / "soak.md"


async def soak(seconds: float, sessions: int = SESSIONS) -> Table:
    """Run for so many seconds and say what has grown."""
    quarter = sessions // 4
    with fresh_folder() as folder:
        work = Soak(folder / "queue.db")
        readings = []
        async with work.open():
            for number in range(sessions):
                readings.append(await work.session(seconds / sessions))
                # In the second half it stays open, or a log that grows all the time would never be seen.
                if number < sessions // 2:
                    await work.reopen()
    return Table(
        title=f"{work.tasks:,} tasks in {seconds:,.0f} seconds, SqliteQueueStorage, FULL",
        rows=gauges.compare(readings[quarter : 2 * quarter], readings[-quarter:]),
    )


def main(arguments: Sequence[str] | None = None) -> int:
    """Run, print the table, and return 1 when something has grown."""
    parser = argparse.ArgumentParser(prog="python -m tests.stress.soak", description=__doc__)
    parser.add_argument("--seconds", type=float, default=60, help="for how long; %(default)s by default")
    parser.add_argument("--folder", type=Path, help="where the file goes; the checkout by default")
    parser.add_argument("--write", action="store_true", help=f"save the table and the machine in {RECORD}")
    options = parser.parse_args(arguments)
    if options.write and options.seconds < LONG:
        parser.error(f"less than {LONG} seconds are too few to be written down")
    if options.folder is not None:
        measuring.use_folder(options.folder)
    table = asyncio.run(soak(options.seconds))
    print(report.markdown(table), end="\n\n")
    if options.write:
        RECORD.parent.mkdir(exist_ok=True)
        RECORD.write_text(f"{report.origin(measuring.machine())}\n\n{report.markdown(table)}\n", "utf-8")
    grown = [row for row in table.rows if not row.met]
    for row in grown:
        print(f"GROWN: {row.measure}: {row.ours}, {row.against}; allowed is {row.wanted}")
    if not grown:
        print("Nothing has grown.")
    return 1 if grown else 0


if __name__ == "__main__":
    # Tasks fail on purpose here.
    logging.getLogger("durable_queue").addFilter(lambda line: not getattr(line, "task_id", None))
    sys.exit(main())
