"""Put the figures of a run on the page about speed."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from tests.stress.benchmarks import report
from tests.stress.benchmarks.measuring import ROOT, Table

PATH: Final = ROOT / "docs" / "explanation" / "performance.md"
SECTIONS: Final = ("everyday", "costs", "scripts", "throughput", "latency", "features", "million", "postgres")
"""The tables of the page. Each stands between two comments that bear its name."""


def write(machine: Iterable[str], tables: Iterable[Table]) -> None:
    """Replace the machine and all tables of the page, or nothing.

    Raises:
        ValueError: a section has no rows, or the page lacks its comments.
    """
    rows = [row for table in tables for row in table.rows]
    text = _replace(PATH.read_text("utf-8"), "machine", report.origin(machine))
    for section in SECTIONS:
        chosen = [row for row in rows if row.section == section]
        if not chosen:
            raise ValueError(f"nothing was measured for the section '{section}'")
        text = _replace(text, section, report.published(chosen))
    PATH.write_text(text, "utf-8")


def _replace(text: str, name: str, content: str) -> str:
    first, last = f"<!-- measured: {name} -->", f"<!-- end of {name} -->"
    before, _, rest = text.partition(first)
    _, found, after = rest.partition(last)
    if not found:
        raise ValueError(f"the page must have the comments '{first}' and '{last}'")
    return f"{before}{first}\n\n{content}\n\n{last}{after}"
