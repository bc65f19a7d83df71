"""Put the figures of a run on the pages Speed and Benchmarks."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tests.stress.benchmarks import report
from tests.stress.benchmarks.measuring import ROOT, Table

PATHS: Final = (ROOT / "docs/explanation/performance.md", ROOT / "docs/maintainers/benchmarks.md")
SEPARATE: Final = ("quick_tasks", "scripts", "small_calls", "short_commands", "flexiq", "batches", "postgres")
"""The tables that may come from a run of their own. Each bears the name of its module, and then says its machine."""

SECTIONS: Final = (
    "everyday",
    "costs",
    "throughput",
    "latency",
    "features",
    "million",
    *SEPARATE,
)
"""The tables of the pages. Each stands between two comments that bear its name."""


def write(machine: Sequence[str], tables: Sequence[Table], only: Sequence[str] = ()) -> None:
    """Replace the machine and all tables of the pages, or nothing.

    Args:
        machine: the facts of the machine.
        tables: what was measured.
        only: some of `SEPARATE`, to leave the rest of the pages as it is.

    Raises:
        ValueError: a section has no rows, or no page has its comments.
    """
    rows = [row for table in tables for row in table.rows]
    texts, origin = {path: path.read_text("utf-8") for path in PATHS}, report.origin(machine)
    if not only:
        _replace(texts, "machine", origin)
    for section in only or SECTIONS:
        chosen = [row for row in rows if row.section == section]
        if not chosen:
            raise ValueError(f"nothing was measured for the section '{section}'")
        table = report.published(chosen)
        _replace(texts, section, f"{table}\n\n{origin}" if only else table)
    for path, text in texts.items():
        path.write_text(text, "utf-8")


def _replace(texts: dict[Path, str], name: str, content: str) -> None:
    """Put the content into the text that has the comments of this name."""
    first, last = f"<!-- measured: {name} -->", f"<!-- end of {name} -->"
    for path, text in texts.items():
        before, _, rest = text.partition(first)
        _, found, after = rest.partition(last)
        if found:
            texts[path] = f"{before}{first}\n\n{content}\n\n{last}{after}"
            return
    raise ValueError(f"a page must have the comments '{first}' and '{last}'")
