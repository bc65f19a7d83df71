"""What a process has asked, been answered and seen, in a file that outlives it.

One line is one `os.write` to a descriptor that appends: a process that is killed has either written it or not.
"""

import json
import os
import threading
from collections.abc import Callable, Collection
from datetime import datetime, timedelta
from enum import Enum
from pathlib import Path
from typing import Any

from durable_queue import StoredTask, Subscription

Line = dict[str, Any]


class Journal:
    """Writes lines; what the queue has announced since the last line goes before each.

    Args:
        file: where to.
        now: the time that lines are given.
    """

    def __init__(self, file: Path, now: Callable[[], datetime]) -> None:
        self._file = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        self._now = now
        self._heard: Subscription | None = None
        # Handlers in threads write too, and so does the connection's thread when it dies.
        self._lock = threading.Lock()

    def listen(self, events: Subscription) -> None:
        """Write down, from now on, what a queue announces."""
        self._heard = events

    def note(self, kind: str, **facts: Any) -> None:
        """Write a line."""
        with self._lock:
            for event in self._heard.take() if self._heard is not None else ():
                names = ("task_id", "attempt", "operation", "error")
                told = {name: getattr(event, name) for name in names if hasattr(event, name)}
                self._write({"kind": type(event).__name__, "at": event.at, **told})
            self._write({"kind": kind, "at": self._now(), **facts})

    def _write(self, line: Line) -> None:
        os.write(self._file, json.dumps(line, default=_plain).encode() + b"\n")


def read(file: Path, kind: str | None = None) -> list[Line]:
    """Return the lines of a journal, or those of one kind."""
    # The last line may be incomplete while its process writes it.
    lines = file.read_text().split("\n")[:-1] if file.exists() else []
    # Chosen before parsing, because a driver that polls would take the processor from those that it waits for.
    beginning = "" if kind is None else f'{{"kind": "{kind}"'
    return [json.loads(line) for line in lines if line.startswith(beginning)]


def last_time(lines: list[Line]) -> datetime | None:
    """Return the latest time in a journal."""
    return max((datetime.fromisoformat(line["at"]) for line in lines), default=None)


def _plain(value: object) -> Any:
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, datetime):
        return value.isoformat()
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, StoredTask):
        return value.status.value
    return list(value) if isinstance(value, Collection) else str(value)
