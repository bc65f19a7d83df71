"""The files that a cached call depends on: how they are found in a value, and what is compared of each."""

import os
import stat
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Iterable
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from durable_queue._core.util.held_paths import members_of, parts_of

_MOST_NAMES = 100
_EXECUTABLE = stat.S_IXUSR | stat.S_IXGRP | stat.S_IXOTH
_WITH_LOCKS = (".db", ".db3", ".sqlite", ".sqlite3", ".duckdb", ".lock")
"""These files count as binary without being opened. Closing a file releases all POSIX locks of the process on it."""


class FileState(NamedTuple):
    """What is compared of a file.

    Attributes:
        path: as the function has got or returned it.
        resolved: where that leads from the working directory, through any links.
        size: None if nothing is there.
        modified: the modification time in nanoseconds; None if nothing is there.
    """

    path: str
    resolved: str
    size: int | None
    modified: int | None


class NoFileError(OSError):
    """A path leads to a folder, a pipe or a device, whose size and time say nothing about its contents."""


def possible_file_names_in(root: object) -> list[str]:
    """Return some of the strings at any depth of a value that look like names of files."""
    texts = (one for part in parts_of(root) for one in members_of(part) if isinstance(one, str))
    return list(islice(filter(looks_like_file_name, texts), _MOST_NAMES))


def looks_like_file_name(text: str) -> bool:
    """Whether a string has a dot or a slash, as most names of files do."""
    return "." in text or "/" in text or os.sep in text


def files_among(texts: Iterable[str]) -> dict[str, FileState]:
    """Return the states of the regular files that some strings name."""
    found = {}
    for text in texts:
        if os.path.isfile(text):  # noqa: PTH113 - a Path may raise for a text that is no name
            with suppress(OSError, ValueError):
                found[text] = _state_of(text)
    return found


def is_program(path: str) -> bool:
    """Whether a regular file is executable, and begins with ``#!`` or is binary. On some drives all are executable."""
    file = Path(path)
    try:
        if not file.stat().st_mode & _EXECUTABLE:
            return False
        if file.suffix.lower() in _WITH_LOCKS:
            return True
        with file.open("rb") as opened:
            start = opened.read(1024)
    except OSError:
        # The function cannot read it either.
        return True
    return start.startswith(b"#!") or (b"\0" in start and not start.startswith((BOM_UTF16_LE, BOM_UTF16_BE)))


def names_another_file(texts: Iterable[str], paths: Iterable[str]) -> bool:
    """Whether one of some strings names a file that none of the paths leads to. It may block as a disk does."""
    with suppress(OSError, ValueError):
        files = {os.path.realpath(text) for text in texts if os.path.isfile(text)}  # noqa: PTH113 - a Path may raise for a text that is no name
        return bool(files and files.difference(map(os.path.realpath, paths)))
    return False


def states_of(paths: Iterable[str]) -> list[FileState]:
    """Return the state of some files now. It may block as long as their disk does.

    Raises:
        NoFileError: one is not a regular file.
        OSError: one cannot be looked at.
        ValueError: one is no possible path.
    """
    return [_state_of(path) for path in paths]


def _state_of(path: str) -> FileState:
    if (found := _regular_file_without_links(path)) is not None:
        return FileState(path, os.path.abspath(path), found.st_size, found.st_mtime_ns)  # noqa: PTH100 - as text
    resolved = os.path.realpath(path)
    try:
        found = os.stat(path)  # noqa: PTH116 - making a Path takes longer than the call
    except FileNotFoundError, NotADirectoryError:
        return FileState(path, resolved, None, None)
    if not stat.S_ISREG(found.st_mode):
        raise NoFileError
    return FileState(path, resolved, found.st_size, found.st_mtime_ns)


def _regular_file_without_links(path: str) -> os.stat_result | None:
    """Return the status of a file if its real path is just its absolute path, which is far quicker to get."""
    # On Windows `realpath` also corrects the spelling, and elsewhere it drops one of two leading slashes.
    if os.name != "posix" or path.startswith("//"):
        return None
    end = 0
    try:
        while (end := path.find("/", end + 1)) > 0:
            if stat.S_ISLNK(os.lstat(path[:end]).st_mode):
                return None
        found = os.lstat(path)
    except OSError:
        return None
    return found if stat.S_ISREG(found.st_mode) else None


def are_unchanged(states: list[FileState]) -> bool:
    """Whether some files are still in these states; False if that cannot be told."""
    try:
        return [_state_of(state.path) for state in states] == states
    except OSError, ValueError:
        return False
