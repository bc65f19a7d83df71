"""What is stored of a file that a result depends on, and how that is compared later.

A file is compared by its contents. Its size, its times and its number only save the reading: while they are the same,
so are the contents. That does not hold for a file that was changed a moment ago, because a further change within the
same tick of the disk's clock keeps all of them. As in git, such a file is read again.

The functions here may block as long as the disk does. They keep their own references to the functions of `os`, because
the test of a cached function may patch those, and may count their calls.
"""

# ruff: noqa: PTH100, PTH116 - making a Path takes longer than the call

import hashlib
import os
import re
import stat
from functools import lru_cache
from io import FileIO
from os import fstat, lstat
from os import stat as status_of
from typing import NamedTuple

from durable_queue._core.clock import SystemQueueClock

MOST_BYTES = 128 * 2**20
"""A larger file is compared by its size and time."""

QUICK_BYTES = 256 * 2**10
"""A file up to this size is read in less time than a write to the storage takes."""

_WITH_LOCKS = (
    ".db",
    ".db3",
    ".sqlite",
    ".sqlite3",
    ".duckdb",
    ".gpkg",
    ".mbtiles",
    ".lock",
    "-wal",
    "-shm",
    "-journal",
    "-relay",
    "-runs",
)
"""These files are never opened, because closing a file releases all POSIX locks that the process has on it."""

_never_closed: dict[tuple[int, int], FileIO] = {}
"""The first databases that have an unusual name, and so were opened. A program has no locks on hundreds of them."""

_MOST_OPEN = 20

_FILE_NAME = re.compile(r"([A-Za-z]:)?[^\n:]*[^\s./\\](\.\d?[A-Za-z]\w{0,7}|[/\\][\w-]+)")
_LONGEST_NAME = 500

_CLOCK = SystemQueueClock()


class FileState(NamedTuple):
    """What is compared of a file. The order of the fields is stored; releases up to 0.9.0 have the first four.

    Attributes:
        path: as the function has spelled it.
        resolved: where that leads from the working directory, through any links; empty if that does not count.
        size: None if nothing is there.
        modified: the modification time in nanoseconds; None if nothing is there.
        digest: that of the contents; empty if the file is compared by its size and time.
        stamp: the time of its last change of any kind, and its number. Without that number it equals no file's
            stamp, and so does not vouch for the contents.
    """

    path: str
    resolved: str
    size: int | None
    modified: int | None
    digest: str = ""
    stamp: str = ""

    @property
    def changed(self) -> int:
        """When the file was last changed in any way, as far as this state tells."""
        return max(self.modified or 0, int(self.stamp.partition(" ")[0] or 0))

    def as_unknown(self) -> FileState:
        """Return a state that no file has, for a file whose contents at the time of the call are lost."""
        return FileState(self.path, self.resolved, -1, None)


class NoFileError(OSError):
    """A path leads to a folder, a pipe or a device."""


def looks_like_file_name(text: str) -> bool:
    """Whether a string has a suffix or a folder, and is no address and no prose."""
    is_plausible = len(text) < _LONGEST_NAME and ("." in text or "/" in text or os.sep in text)
    return is_plausible and _FILE_NAME.fullmatch(text) is not None


def is_database(path: str) -> bool:
    """Whether a path has the name of a database, or of a file that belongs to one."""
    return path.lower().endswith(_WITH_LOCKS)


def now_on_disk() -> int:
    """Return the present moment in the unit of `FileState.modified`."""
    return int(_CLOCK.now().timestamp() * 1e9)


def state_of(path: str, *, resolves: bool = True) -> FileState:
    """Return the state of a file now, without its digest.

    Raises:
        NoFileError: it is not a regular file.
        OSError: it cannot be looked at.
        ValueError: it is no possible path.
    """
    if resolves and (found := _regular_file_without_links(path)) is not None:
        resolved = os.path.abspath(path)
    else:
        resolved = os.path.realpath(path) if resolves else ""
        try:
            found = status_of(path)
        except FileNotFoundError, NotADirectoryError:
            return FileState(path, resolved, None, None)
        if not stat.S_ISREG(found.st_mode):
            raise NoFileError
    # Windows reports no time of the last change, so there an edit may keep the stamp.
    has_stamp = os.name == "posix" or found.st_size > QUICK_BYTES
    stamp = f"{found.st_ctime_ns} {found.st_ino}" if has_stamp else ""
    return FileState(path, resolved, found.st_size, found.st_mtime_ns, stamp=stamp)


def kind_of(path: str) -> str:
    """Return "file" or "folder" for what is at a path, and an empty text if nothing is there."""
    try:
        return "folder" if stat.S_ISDIR(status_of(path).st_mode) else "file"
    except OSError, ValueError:
        return ""


def state_or_none(path: str, *, resolves: bool = True) -> FileState | None:
    """Return what `state_of` does, or None where that raises."""
    try:
        return state_of(path, resolves=resolves)
    except OSError, ValueError:
        return None


def _regular_file_without_links(path: str) -> os.stat_result | None:
    """Return the status of a file if its real path is just its absolute path, which is far quicker to get."""
    # On Windows `realpath` also corrects the spelling, and elsewhere it drops one of two leading slashes.
    if os.name != "posix" or path.startswith("//"):
        return None
    end = 0
    try:
        while (end := path.find("/", end + 1)) > 0:
            if stat.S_ISLNK(lstat(path[:end]).st_mode):
                return None
        found = lstat(path)
    except OSError:
        return None
    return found if stat.S_ISREG(found.st_mode) else None


def first_look(path: str, *, resolves: bool = True) -> FileState | None:
    """Return the state of a file that a call is about to use, with a digest only if that cannot wait; or None."""
    state = state_or_none(path, resolves=resolves)
    if state is None or state.size is None or state.size > QUICK_BYTES or _is_settled(state):
        return state
    return with_digest(state)


def with_digest(state: FileState) -> FileState:
    """Return a state as it is stored. If the file has changed since that state was taken, no file fits the answer."""
    if state.digest or state.size is None:
        return state
    if state.size > MOST_BYTES or is_database(state.path):
        return state
    is_vouched_for = bool(state.stamp) and _is_settled(state)
    try:
        digest = _known_digest(state) if is_vouched_for else _read_digest(state)
    except OSError:
        # The function cannot read it either.
        digest = ""
    if digest is None:
        return state.as_unknown()
    return state._replace(
        digest=digest, stamp=state.stamp if is_vouched_for else state.stamp.partition(" ")[0]
    )


def _is_settled(state: FileState) -> bool:
    """Whether the disk's clock has moved on since the last change. Some disks count in steps of two seconds."""
    step = 20_000_000 if state.changed % 10**9 else 2 * 10**9
    return now_on_disk() - state.changed > step


def _read_digest(state: FileState) -> str | None:
    """Return the digest of a file, which is empty for a database; None if the file has left this state."""
    found = status_of(state.path)
    if (found.st_dev, found.st_ino) in _never_closed:
        return ""
    file = FileIO(state.path)
    start = file.read(QUICK_BYTES)
    is_sqlite = start.startswith(b"SQLite format 3\0")
    if is_sqlite and os.name == "posix" and len(_never_closed) < _MOST_OPEN:
        _never_closed[found.st_dev, found.st_ino] = file
        return ""
    with file:
        if is_sqlite:
            return ""
        digest = hashlib.sha256(start)
        while piece := file.read(QUICK_BYTES):
            digest.update(piece)
        after = fstat(file.fileno())
    is_same = (after.st_size, after.st_mtime_ns) == (state.size, state.modified)
    return digest.hexdigest()[:32] if is_same else None


_known_digest = lru_cache(maxsize=1024)(_read_digest)
"""Many calls share a file, such as a prompt or a model."""


def is_unchanged(state: FileState, *, with_time: bool = False) -> bool:
    """Whether a file still has the contents of a state; False if that cannot be told.

    Args:
        state: without a digest, the size and the time stand for the contents.
        with_time: whether the modification time has to be the same too.
    """
    now = state_or_none(state.path, resolves=bool(state.resolved))
    if now is None or now.resolved != state.resolved or now.size != state.size:
        return False
    if now.modified == state.modified:
        if not state.digest or (state.stamp and now.stamp == state.stamp):
            return True
    elif with_time or not state.digest:
        return False
    return with_digest(now).digest == state.digest


def restamped(state: FileState) -> FileState:
    """Return the state of an unchanged file with its present stamp, so that no hit reads a large file again."""
    if not state.digest or (state.size or 0) <= QUICK_BYTES:
        return state
    now = state_or_none(state.path, resolves=bool(state.resolved))
    if now is None or (now.modified, now.stamp) == (state.modified, state.stamp):
        return state
    read = with_digest(now)
    return read if (read.digest, read.stamp) == (state.digest, now.stamp) else state
