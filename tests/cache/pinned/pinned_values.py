"""Runs a function with `cache_by` for many kinds of values, and reads its entries. They are the same for each Python.

PYTHONPATH=release-0.6.0 python tests/cache/pinned/pinned_values.py > tests/cache/pinned/cache_by.json
"""

import dataclasses
import datetime as dt
import enum
import json
from decimal import Decimal
from pathlib import Path
from uuid import UUID

from durable_queue import MemoryQueueStorage, run, task


class Size(enum.Enum):
    SMALL = 1


@dataclasses.dataclass
class Row:
    number: int
    size: Size


VALUES = {
    "text": "jörg@example.com",
    "integer": 7,
    "float": 2.5,
    "whole float": 3.0,
    "flag": False,
    "bytes": b"\x00\xff",
    "tuple": ("a", 1, None),
    "set": {"b", "a", "c"},
    "dict": {"b": 1, "a": [2]},
    "date": dt.date(2030, 1, 2),
    "instant": dt.datetime(2030, 1, 2, 3, tzinfo=dt.UTC),
    "decimal": Decimal("1.50"),
    "uuid": UUID(int=1),
    "path": Path("invoice.pdf"),
    "enum": Size.SMALL,
    "dataclass": Row(1, Size.SMALL),
}


@task(cache_by=lambda label: VALUES[label])
def send(label: str) -> str:
    return label


@task(cache_by=lambda address: address, type="reminder", version=2)
def remind(address: str) -> None: ...


@task
def everything() -> list[str | None]:
    return [*(send.bind(label).output for label in VALUES), remind.bind("a").output]


def stored_entries():
    """Return the entries by their names."""
    storage = MemoryQueueStorage()
    run(everything.bind(), storage, tasks=[everything, send, remind])
    return {name: json.loads(entry.text) for name, entry in storage._entries.items()}


if __name__ == "__main__":
    lines = [f"{json.dumps(name)}: {json.dumps(value)}" for name, value in sorted(stored_entries().items())]
    print("{", ",\n".join(lines), "}", sep="\n")
