"""Print to standard output without blocking the event loop."""

from __future__ import annotations

import contextlib
import os
import queue
import re
import sys
import threading
from typing import Self, TextIO

from durable_queue._command.terminal import ERASE_LINE, Terminal
from durable_queue._display import visible

LOG = "; log: "
"""Precedes the path of a log, which a terminal shows on a row of its own."""

QUOTE = "  | "
"""Precedes a line of a job's output."""

_WORD = re.compile(r"^(\d\d:\d\d:\d\d |)([a-z]+)(?= |$)")


class Printer:
    """Prints lines from a thread of its own, each flushed.

    A slow reader blocks only that thread. After a broken pipe the remaining lines are dropped and the jobs continue.
    """

    def __init__(self) -> None:
        self._batches: queue.SimpleQueue[tuple[str, ...] | None] = queue.SimpleQueue()
        self._progress = ""
        self._thread = threading.Thread(target=self._work, name="durable-queue-printer", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.show_progress("")
        self._batches.put(None)
        self._thread.join()

    def print(self, *lines: str) -> None:
        """Queue lines for printing; all are printed when the block has been left."""
        if lines:
            self._batches.put(lines)

    def show_progress(self, text: str) -> None:
        """Keep a text on the last row of a terminal; an empty one removes it."""
        self._progress = text
        self._batches.put(())

    def _work(self) -> None:
        progress = ""
        terminal = Terminal.of(sys.stdout)
        while (lines := self._batches.get()) is not None:
            erase = ERASE_LINE if progress else ""
            if terminal.width is not None:
                terminal = Terminal.of(sys.stdout)
            progress = terminal.fit(visible(self._progress)) if terminal.can_redraw else ""
            rows = [f"{row}\n" for line in lines for row in _rows(visible(line), terminal)]
            try:
                print("".join([erase, *rows, progress]), end="", flush=True)
            except (OSError, ValueError):
                _silence(sys.stdout)


def _rows(line: str, terminal: Terminal) -> list[str]:
    if terminal.width is None:
        return [line]
    if line.startswith(QUOTE):
        return terminal.wrap(line, QUOTE)
    text, _, log = line.partition(LOG)
    rows = terminal.wrap(text, "  ")
    rows[0] = _WORD.sub(lambda found: found[1] + terminal.paint(found[2], found[2]), rows[0])
    return [*rows, terminal.paint(f"  log: {log}", "dim")] if log else rows


def make_encodable() -> None:
    """Make standard output and standard error escape characters that their encoding lacks."""
    for stream in (sys.stdout, sys.stderr):
        if hasattr(stream, "reconfigure"):
            stream.reconfigure(errors="backslashreplace")


def print_errors(*lines: str) -> None:
    """Print lines to standard error, or drop them if it is closed or full."""
    try:
        for line in lines if sys.stderr else ():
            print(*Terminal.of(sys.stderr).wrap(visible(line), "  "), sep="\n", file=sys.stderr)
    except (OSError, ValueError):
        _silence(sys.stderr)


def _silence(stream: TextIO) -> None:
    # The interpreter's flush at exit would fail too, and change the exit status.
    with contextlib.suppress(OSError, ValueError):
        null = os.open(os.devnull, os.O_WRONLY)
        os.dup2(null, stream.fileno())
        os.close(null)
