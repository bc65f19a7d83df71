"""What is stored of the names that a call has found on the disk, and how that is compared later.

What `files` says of blocking and of patches holds here too.
"""

# ruff: noqa: PTH118, PTH119, PTH207, PTH208 - making a Path takes longer than the call

import hashlib
import os
from collections.abc import Iterable
from glob import iglob
from os import listdir, walk
from typing import NamedTuple

from durable_queue._cache.files import (
    QUICK_BYTES,
    FileState,
    is_database,
    kind_of,
    state_or_none,
    with_digest,
)

# The kinds of listings, which are stored.
FOLDER = "folder"
"""The names in one folder."""
PATTERN = "pattern"
"""The names that fit a pattern of `glob`."""
PATH_PATTERN = "path pattern"
"""The same for `Path.glob`, which also finds hidden names."""
PRESENCE = "presence"
"""Whether a file or a folder is there."""
TREE = "tree"
"""All files below a folder, with their contents. It stands for reads that cannot be seen."""

MOST_FILES = 10_000
"""A tree with more files cannot be compared."""


class Listing(NamedTuple):
    """One answer of the disk. The order of the fields is stored.

    Attributes:
        kind: one of the constants above.
        path: the folder, the pattern or the name, as the function has spelled it.
        digest: that of the answer; empty if nothing is there.
    """

    kind: str
    path: str
    digest: str


def listing_of(kind: str, path: str) -> Listing | None:
    """Return the answer that the disk gives now; None if it gives none."""
    try:
        if kind == PRESENCE:
            digest = kind_of(path)
        elif kind in (FOLDER, TREE) and kind_of(path) != "folder":
            digest = ""
        elif kind == FOLDER:
            digest = _digest(filter(_counts, listdir(path)))
        elif kind == TREE:
            return None if (files := files_below(path)) is None else tree_of(path, files)
        else:
            names = iglob(path, recursive=True, include_hidden=kind == PATH_PATTERN)
            digest = _digest(filter(_counts, names))
    except OSError, ValueError:
        return None
    return Listing(kind, path, digest)


def is_current(listing: Listing) -> bool:
    """Whether the disk still gives the same answer."""
    return listing_of(listing.kind, listing.path) == listing


def files_below(folder: str) -> list[FileState] | None:
    """Return the states of the files at any depth of a folder; None if they are too many."""
    files: list[FileState] = []
    for parent, _, names in walk(folder):
        # A database that is open changes all the time, as that of the queue does.
        in_use = {name.removesuffix("-wal") for name in names if name.endswith("-wal")}
        paths = (os.path.join(parent, name) for name in names if name not in in_use)
        files += filter(None, (state_or_none(path, resolves=False) for path in paths if _counts(path)))
        if len(files) > MOST_FILES:
            return None
    return files


def tree_of(folder: str, files: Iterable[FileState]) -> Listing:
    """Return the tree of a folder, given its files. It has no stamps, so only small files are read for it."""
    states = (with_digest(one) if (one.size or 0) <= QUICK_BYTES else one for one in files)
    return Listing(
        TREE, folder, _digest(f"{one.path} {one.digest or (one.size, one.modified)}" for one in states)
    )


def _counts(path: str) -> bool:
    """Whether a name is not one of those that come and go while Python, SQLite or a file manager works."""
    is_beside_database = is_database(path) and "-" in os.path.splitext(path)[1]  # noqa: PTH122
    return not (is_beside_database or "__pycache__" in path or os.path.basename(path) == ".DS_Store")


def _digest(texts: Iterable[str]) -> str:
    return hashlib.sha256(ascii(sorted(texts)).encode()).hexdigest()[:32]
