"""The soak runs to its end, and says when something has grown."""

import asyncio
import sys

import attrs
import pytest

from tests.stress.benchmarks import measuring
from tests.stress.benchmarks.measuring import Table
from tests.stress.soak import __main__ as command
from tests.stress.soak import gauges
from tests.stress.soak.gauges import MIB, Reading

pytestmark = pytest.mark.slow

AT_FIRST = Reading(
    memory=40 * MIB,
    blocks=100_000,
    descriptors=15,
    threads=6,
    log=4 * MIB,
    database=MIB,
    starts=[0.005] * 100,
)


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="what a process takes is read from /proc")
def test_a_short_soak_runs_to_its_end(tmp_path, monkeypatch):
    """S10.1: everything at once, with stops and closed files in between, ends as it has to; no file is left open."""
    monkeypatch.setattr(measuring, "_place", tmp_path)
    table = asyncio.run(command.soak(1, sessions=4))
    met = {row.measure: row.met for row in table.rows}

    assert met["open files"]
    assert len(met) == 7
    assert list(tmp_path.iterdir()) == []


def test_a_busy_moment_is_no_growth():
    """What has grown stays: one reading as good as the first ones is enough."""
    busy = attrs.evolve(AT_FIRST, memory=80 * MIB, threads=20, log=90 * MIB, starts=[1.0] * 100)

    assert all(row.met for row in gauges.compare([AT_FIRST] * 3, [busy, AT_FIRST, busy]))


@pytest.mark.parametrize(
    ("grown", "measure"),
    [
        ({"memory": 45 * MIB}, "memory of the process"),
        ({"blocks": 103_000}, "blocks of memory in use by Python"),
        ({"descriptors": 16}, "open files"),
        ({"threads": 11}, "threads"),
        ({"log": 9 * MIB}, "size of the -wal"),
        ({"database": 2 * MIB}, "size of the database"),
        ({"starts": [0.005] * 98 + [0.031] * 2}, "from the call of enqueue to the start of the handler, p99"),
    ],
)
def test_a_figure_that_grows_fails_the_soak(
    grown,
    measure,
    monkeypatch,
    capsys,
):
    """The command names it, and its status is 1."""
    later = attrs.evolve(AT_FIRST, **grown)
    rows = gauges.compare([AT_FIRST] * 3, [later] * 3)

    async def soak(seconds: float) -> Table:
        return Table(title="x", rows=rows)

    monkeypatch.setattr(command, "soak", soak)
    assert command.main([]) == 1
    assert [
        line.split(": ")[1] for line in capsys.readouterr().out.splitlines() if line.startswith("GROWN")
    ] == [measure]
