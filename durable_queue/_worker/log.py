"""The file that takes the output of a background worker."""

import asyncio
import io
import logging
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

from durable_queue_sqlite._file.owner import create_file

MAX_BYTES = 1_000_000
"""The size from which the log is cut to its last half megabyte."""

NO_TASK = {"task_id": None, "task_type": None}
"""The attributes of a line of the queue's log that is about no task."""

_QUOTED_BYTES = 2000

_WITH_TIME = logging.Formatter("%(asctime)s %(message)s", "%Y-%m-%d %H:%M:%S")


def open_beside(database: Path, suffix: str, mode: str) -> IO[bytes]:
    """Open a private file beside a database. A symbolic link is refused, because it could lead to any other file."""
    path = Path(f"{database}{suffix}")
    create_file(path, 0o600, like=database)
    return open(
        path, mode, opener=lambda name, flags: os.open(name, flags | getattr(os, "O_NOFOLLOW", 0), 0o600)
    )


class WorkerLog:
    """The log of the workers of one database."""

    def __init__(self, database: Path) -> None:
        self._database = database
        self._path = Path(f"{database}.log")
        self._begins_at = 0

    def __str__(self) -> str:
        return str(self._path)

    def open(self) -> IO[bytes]:
        """Return the file for the output of a new worker."""
        self._trim()
        output = open_beside(self._database, ".log", "ab")
        self._begins_at = output.tell()
        return output

    def quote(self) -> str:
        """Return the end of what was written since `open`."""
        with open_beside(self._database, ".log", "rb") as file:
            file.seek(max(self._begins_at, file.seek(0, os.SEEK_END) - _QUOTED_BYTES))
            return file.read().decode(errors="replace").strip()

    def write(self, text: str) -> None:
        """Add a line that is no warning, whichever levels the program logs. This is for a worker."""
        with suppress(OSError):
            os.write(2, f"{_WITH_TIME.format(logging.makeLogRecord({'msg': text}))}\n".encode())

    def move_to_end(self) -> None:
        """Have this worker write behind all that is in the file. On Windows an inherited file does not append."""
        with suppress(OSError):
            os.lseek(1, 0, os.SEEK_END)

    @contextmanager
    def kept_short(self) -> Iterator[None]:
        """Trim the log once a second during a block. This is for the event loop of a worker that writes the log."""
        if isinstance(sys.stdout, io.TextIOWrapper):
            # Otherwise a `print` would appear late, or raise for a character that a Windows code page lacks.
            sys.stdout.reconfigure(line_buffering=True, errors="backslashreplace")
        if logging.lastResort is not None and logging.lastResort.formatter is None:
            # Python uses this handler only if the program has not set up logging.
            logging.lastResort.setFormatter(_WITH_TIME)

        def trim() -> None:
            with suppress(OSError):
                if self._trim():
                    self.move_to_end()

        async def keep_trimming() -> None:
            while True:
                await asyncio.sleep(1)
                trim()

        trimming = asyncio.Task(keep_trimming(), name="durable_queue log")
        try:
            yield
        finally:
            trimming.cancel()
            trim()

    def _trim(self) -> bool:
        if not self._path.exists() or self._path.stat().st_size <= MAX_BYTES:
            return False
        # In place, because the worker and its subprocesses keep the file open.
        with open_beside(self._database, ".log", "r+b") as file:
            file.seek(-MAX_BYTES // 2, os.SEEK_END)
            kept = file.read(MAX_BYTES // 2)
            file.seek(0)
            file.write(kept)
            file.truncate()
        return True
