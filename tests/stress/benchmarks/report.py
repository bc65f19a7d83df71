"""Measured rows as markdown."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime

from tests.stress.benchmarks.measuring import Row, Table


def markdown(table: Table) -> str:
    """Return a table for the terminal, with the bound of each row and whether it is met."""
    headings = ["measure", "ours", "against", "ratio", "asked", "met"]
    rows = grid(headings, map(_cells, table.rows)) if table.rows else ""
    return "\n\n".join(filter(None, [f"### {table.title}", rows, "\n".join(table.notes)]))


def published(rows: Iterable[Row]) -> str:
    """Return a table for the page: one row for each measure with all its comparisons, and no bounds."""
    comparisons: dict[tuple[str, str], list[str]] = {}
    for row in rows:
        text = row.against if row.ratio is None else f"{row.against} ({_ratio(row)})"
        comparisons.setdefault((row.measure, row.ours), []).append(text)
    if not any(map(any, comparisons.values())):
        return grid(["measure", "durable_queue"], map(list, comparisons))
    lines = [[*measured, "<br>".join(texts)] for measured, texts in comparisons.items()]
    return grid(["measure", "durable_queue", "compared with (ratio)"], lines)


def origin(machine: Iterable[str]) -> str:
    """Return a sentence with today's date and the facts of a machine."""
    return f"Measured on {datetime.now(UTC).date()}: {'; '.join(machine)}."


def summary(tables: Iterable[Table]) -> str:
    """Say how many of the rows that ask for something meet it, and name the others."""
    asked = [row for table in tables for row in table.rows if row.wanted]
    unmet = [
        f"  not met: {row.measure}: {row.ours}; {row.against}; asked {row.wanted}"
        for row in asked
        if not row.met
    ]
    return "\n".join([f"{len(asked) - len(unmet)} of {len(asked)} bounds met", *unmet])


def grid(headings: list[str], rows: Iterable[list[str]]) -> str:
    """Return a table of any cells."""
    return "\n".join(f"| {' | '.join(cells)} |" for cells in [headings, ["---"] * len(headings), *rows])


def _ratio(row: Row) -> str:
    return "" if row.ratio is None else f"{row.ratio:.{2 if row.ratio < 10 else 0}f} x"


def _cells(row: Row) -> list[str]:
    met = ("yes" if row.met else "**no**") if row.wanted else ""
    return [row.measure, row.ours, row.against, _ratio(row), row.wanted, met]
