"""Put the figures of a run on the page about speed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from tests.stress.benchmarks import report
from tests.stress.benchmarks.measuring import ROOT, Table

PATH: Final = ROOT / "docs" / "explanation" / "performance.md"
SEPARATE: Final = ("short_commands", "flexiq")
"""The tables that may come from a run of their own. Each bears the name of its module, and says its machine."""

SECTIONS: Final = (
    "everyday",
    "costs",
    "scripts",
    "throughput",
    "latency",
    "features",
    "million",
    "postgres",
    *SEPARATE,
)
"""The tables of the page. Each stands between two comments that bear its name."""


def write(machine: Sequence[str], tables: Sequence[Table], only: Sequence[str] = ()) -> None:
    """Replace the machine and all tables of the page, or nothing.

    Args:
        machine: the facts of the machine.
        tables: what was measured.
        only: some of `SEPARATE`, to leave the rest of the page as it is.

    Raises:
        ValueError: a section has no rows, or the page lacks its comments.
    """
    rows = [row for table in tables for row in table.rows]
    text, origin = PATH.read_text("utf-8"), report.origin(machine)
    if not only:
        text = _replace(text, "machine", origin)
    for section in only or SECTIONS:
        chosen = [row for row in rows if row.section == section]
        if not chosen:
            raise ValueError(f"nothing was measured for the section '{section}'")
        table = report.published(chosen)
        text = _replace(text, section, f"{table}\n\n{origin}" if section in SEPARATE else table)
    PATH.write_text(text, "utf-8")


def _replace(text: str, name: str, content: str) -> str:
    first, last = f"<!-- measured: {name} -->", f"<!-- end of {name} -->"
    before, _, rest = text.partition(first)
    _, found, after = rest.partition(last)
    if not found:
        raise ValueError(f"the page must have the comments '{first}' and '{last}'")
    return f"{before}{first}\n\n{content}\n\n{last}{after}"
