"""``FILE.worker.files``: what the latest background worker was loaded from, so that a caller can compare it (S13.27).

The first line of the file is the *record*, as JSON. A worker writes it when it takes the consumer lock, and again
when it has loaded more files. The record stays when the lock is released, because a restarting worker does not hold
the lock. So the record alone does not show that its worker is still there.

Each further line is a `Mark` with the id of a record. Workers and callers append them.
"""

import json
import os
import threading
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from durable_queue._worker.log import open_beside
from durable_queue._worker.state import WorkerFacts

_SUFFIX, _SUFFIX_OF_DRAFT = ".worker.files", ".worker.new"

_TRIES, _TRY_AFTER = 20, 0.005
"""How often, and how many seconds apart, a record is put in place. Windows refuses while a caller reads the old one."""


class Stamp(NamedTuple):
    """What tells two versions of a file apart. `st_ctime` does not: uv changes it whenever it makes a hard link."""

    modified_at: float
    size: int
    inode: int


def stamp_of(path: str) -> Stamp | None:
    """Return the stamp of a file, or None if the file is gone."""
    try:
        status = os.stat(path)  # noqa: PTH116 - this runs before each claim, and a Path takes twice as long
    except OSError:
        return None
    return Stamp(status.st_mtime, status.st_size, status.st_ino)


class Mark(StrEnum):
    """What has happened since the files of a worker have changed."""

    ASKED = "asked"
    """A caller wants the restart now. An idle worker would put it off until its next task."""
    FAILED = "failed"
    """The worker has started its command, and that has not taken over."""
    WARNED = "warned"
    """A caller has warned that running tasks hold up the restart."""


class WorkerRecord(NamedTuple):
    """What a worker publishes about its files.

    Attributes:
        id: a random text that stands for the worker.
        pid: the id of its process.
        facts: the same as in the consumer lock.
        stamps: the stamp that each file had when the worker first saw it, by path.
        essentials: the paths of its programs and its script.
        marks: the marks so far.
    """

    id: str
    pid: int
    facts: WorkerFacts
    stamps: Mapping[str, Stamp | None]
    essentials: Sequence[str]
    marks: Collection[str] = ()

    @property
    def has_failed(self) -> bool:
        """Whether a restart of the worker has failed."""
        return Mark.FAILED in self.marks

    def is_outdated(self) -> bool:
        """Whether the files have changed or gone."""
        # A release that was deleted while its worker was starting has no stamps that could differ.
        if self.has_failed or not all(map(self.stamps.get, self.essentials)):
            return True
        return any(stamp_of(path) != old for path, old in self.stamps.items())

    def is_uninstalled(self) -> bool:
        """Whether the script or a program of the worker is gone."""
        return not all(map(stamp_of, self.essentials))


class RecordFile:
    """Reads and writes the record of one database. Errors are ignored, because a worker is safe without a record."""

    def __init__(self, database: Path) -> None:
        self._database = database
        self._path = Path(f"{database}{_SUFFIX}")

    def write(self, record: WorkerRecord) -> None:
        """Replace the record and its marks."""
        fields = record._asdict() | {"facts": record.facts._asdict()}
        marks = [f"{record.id} {mark}" for mark in fields.pop("marks")]
        with suppress(OSError):
            with open_beside(self._database, _SUFFIX_OF_DRAFT, "wb") as draft:
                draft.write("".join(f"{line}\n" for line in [json.dumps(fields), *marks]).encode())
            for _ in range(_TRIES):
                with suppress(PermissionError):
                    Path(draft.name).replace(self._path)
                    return
                threading.Event().wait(_TRY_AFTER)

    def read(self) -> WorkerRecord | None:
        """Return the record, or None if there is no readable one."""
        with suppress(OSError, ValueError, LookupError, TypeError):
            first, *lines = self._path.read_text(encoding="ascii").splitlines()
            fields = json.loads(first)
            return WorkerRecord(
                id=fields["id"],
                pid=fields["pid"],
                facts=WorkerFacts.from_json(fields["facts"]),
                stamps={path: stamp and Stamp(*stamp) for path, stamp in fields["stamps"].items()},
                essentials=fields["essentials"],
                marks={mark for mark in Mark if f"{fields['id']} {mark}" in lines},
            )
        return None

    def add_mark(self, record_id: str, mark: Mark) -> None:
        """Mark the record with this id. That has no effect once another worker has written its own."""
        with suppress(OSError), open_beside(self._database, _SUFFIX, "ab") as file:
            file.write(f"{record_id} {mark}\n".encode())
