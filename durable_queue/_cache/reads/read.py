"""One thing on the disk that a call has read or written, and all that a finished call has done."""

import os
from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple

from durable_queue._cache.files import FileState
from durable_queue._cache.listings import Listing


class How(Enum):
    """How a call has used a path.

    Attributes:
        OPENED: Python has opened or listed it.
        NAMED: the call has given it to a program or to a library, which may read it or write it.
        ASKED: the call has asked whether it exists, or for its size or its time.
    """

    OPENED = auto()
    NAMED = auto()
    ASKED = auto()


OPENED, NAMED, ASKED = How


class Read:
    """A file or a listing, as it was when the call first used it.

    Attributes:
        found: what the disk had then. The digest of a file is added when a call that needs it has ended.
        how: what the call has done with it.
        key: is equal for two reads of the same thing.
        is_written: whether the call has turned out to write it, so that it is no input.
        has_ended: whether that call has ended.
    """

    def __init__(self, found: FileState | Listing, how: How) -> None:
        self.found, self.how = found, how
        self.key = key_of(found.path, found.kind if isinstance(found, Listing) else "")
        self.is_written = self.has_ended = False


def key_of(path: str, kind_of_listing: str = "") -> tuple[str, str]:
    """Return `Read.key`, which is the same for a relative and an absolute path."""
    return absolute(path), kind_of_listing


def absolute(path: str) -> str:
    """Return the spelling under which two paths are compared."""
    return os.path.normcase(os.path.abspath(path))  # noqa: PTH100 - as text


def folders_above(path: str) -> list[str]:
    """Return the folders that an absolute path lies in."""
    folders = []
    while (parent := os.path.dirname(path)) != path:  # noqa: PTH120 - as text
        folders.append(path := parent)
    return folders


class Write(NamedTuple):
    """A file that a call has made, changed, moved or deleted.

    Attributes:
        path: as the function has spelled it.
        is_added_to: whether it is a log or a database, to which other calls add too.
        is_seen: False if the file has only changed while a program or a library had its name.
        may_be_input: whether the call may have read what was there before.
    """

    path: str
    is_added_to: bool = False
    is_seen: bool = True
    may_be_input: bool = False


class Observed(NamedTuple):
    """What one call has done. It can be sent from a pool process.

    Attributes:
        inputs: what it has read or inherited, and has not written.
        written: by absolute path.
        has_failed_program: whether a subprocess was killed, or has failed without anybody looking at its status.
        has_unknown_input: whether it has read what cannot be compared, such as a very large folder.
        has_outdated_input: whether it may have used a file as that was before an edit, since this process has kept it.
    """

    inputs: Sequence[FileState | Listing] = ()
    written: Mapping[str, Write] = frozendict()
    has_failed_program: bool = False
    has_unknown_input: bool = False
    has_outdated_input: bool = False


NOTHING = Observed()
