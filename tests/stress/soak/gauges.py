"""What is measured, and what of it must not have grown."""

import gc
import sys
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import attrs

from tests.stress.benchmarks.measuring import Row, duration, percentile, resident_memory

MIB: Final = 1024 * 1024


@attrs.frozen(kw_only=True)
class Reading:
    """What a program takes while its queue is started and has nothing to do.

    Attributes:
        memory: what the process has of the computer's memory, in bytes.
        blocks: how many pieces of memory the interpreter has given out: objects, and what belongs to them. It counts
            them anyway, so that asking changes nothing.
        descriptors: how many files it has open.
        threads: how many threads it has.
        log: the size of the database's -wal, in bytes.
        database: the size of the database, in bytes.
        starts: the seconds from the call of `enqueue` to the start of the handler, for some tasks.
    """

    memory: int
    blocks: int
    descriptors: int
    threads: int
    log: int
    database: int
    starts: Sequence[float]


def read(file: Path, starts: Sequence[float]) -> Reading:
    """Measure this process and the database that it works with."""
    gc.collect()
    return Reading(
        memory=resident_memory(),
        blocks=sys.getallocatedblocks(),
        descriptors=len(list(Path("/proc/self/fd").iterdir())),
        threads=threading.active_count(),
        log=file.with_name(f"{file.name}-wal").stat().st_size,
        database=file.stat().st_size,
        starts=starts,
    )


@attrs.frozen(kw_only=True)
class Gauge:
    """One figure, and by how much it may differ for other reasons than growth.

    Attributes:
        measure: what it is.
        of: takes it from a reading.
        text: the figure as it stands in a table.
        factor: how many times the figure of the beginning is none too many.
        more: how much more than that is none too much.
        allowed: the two in words.
    """

    measure: str
    of: Callable[[Reading], float]
    text: Callable[[float], str]
    factor: float = 1.0
    more: float = 0.0
    allowed: str


def _mebibytes(size: float) -> str:
    return f"{size / MIB:.1f} MiB"


def _count(number: float) -> str:
    return f"{number:,.0f}"


GAUGES: Final = (
    # The allocator keeps arenas that a busy moment has filled, and returns them when it can.
    Gauge(
        measure="memory of the process",
        of=lambda reading: reading.memory,
        text=_mebibytes,
        factor=1.1,
        allowed="at most 1.1 x",
    ),
    # The events that lie in the buffers of the subscribers are not the same each time. One object that is forgotten
    # for each task would be 5 % in a minute.
    Gauge(
        measure="blocks of memory in use by Python",
        of=lambda reading: reading.blocks,
        text=_count,
        factor=1.02,
        allowed="at most 1.02 x",
    ),
    Gauge(measure="open files", of=lambda reading: reading.descriptors, text=_count, allowed="no more"),
    # A thread for plain functions lives on for ten seconds, and there are as many as were needed at once.
    Gauge(
        measure="threads",
        of=lambda reading: reading.threads,
        text=_count,
        more=4,
        allowed="at most 4 more",
    ),
    # SQLite begins the log anew after 4 MB, or after the next commits where somebody reads just then.
    Gauge(
        measure="size of the -wal",
        of=lambda reading: reading.log,
        text=_mebibytes,
        more=4 * MIB,
        allowed="at most 4 MiB more",
    ),
    # Pages that were freed are used again, but not each at once.
    Gauge(
        measure="size of the database",
        of=lambda reading: reading.database,
        text=_mebibytes,
        factor=1.1,
        more=MIB / 4,
        allowed="at most 1.1 x and 0.25 MiB",
    ),
    # The slowest of a hundred meets whatever else the computer does.
    Gauge(
        measure="from the call of enqueue to the start of the handler, p99",
        of=lambda reading: percentile(reading.starts, 99),
        text=duration,
        factor=2.0,
        more=0.02,
        allowed="at most 2 x and 20 ms",
    ),
)


def compare(first: Sequence[Reading], last: Sequence[Reading]) -> list[Row]:
    """Return a row for each figure: the smallest of the last readings beside the smallest of the first.

    What has grown stays, and is in all of them; what the computer does besides is not.
    """
    rows = []
    for gauge in GAUGES:
        before, after = min(map(gauge.of, first)), min(map(gauge.of, last))
        rows.append(
            Row(
                measure=gauge.measure,
                ours=gauge.text(after),
                against=f"at the beginning: {gauge.text(before)}",
                ratio=after / before,
                wanted=gauge.allowed,
                met=after <= gauge.factor * before + gauge.more,
            )
        )
    return rows
