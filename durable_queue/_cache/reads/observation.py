"""Collects the events of one call, and decides at its end which files are inputs.

The methods for events run inside the operation that causes them, so they leave most digests to `finish`.
"""

# ruff: noqa: PTH100, PTH110, PTH112, PTH118, PTH207 - a Path may raise for a text that is no name

import glob
import os
import sys
import threading
from collections.abc import Sequence
from functools import cached_property
from importlib.util import source_from_cache
from typing import Any

from durable_queue._cache import listings
from durable_queue._cache.code.loaded_files import files_of_modules
from durable_queue._cache.files import (
    FileState,
    first_look,
    is_unchanged,
    looks_like_file_name,
    now_on_disk,
    state_or_none,
    with_digest,
)
from durable_queue._cache.listings import Listing, listing_of
from durable_queue._cache.reads import kept
from durable_queue._cache.reads.callers import IMPORTER, Callers, Function
from durable_queue._cache.reads.left_out import is_left_out, is_log_or_database
from durable_queue._cache.reads.programs import Started, is_watchdog, names_in
from durable_queue._cache.reads.read import (
    ASKED,
    NAMED,
    NOTHING,
    OPENED,
    How,
    Observed,
    Read,
    Write,
    absolute,
    folders_above,
    key_of,
)
from durable_queue._cache.reads.words import Words, owners_of


class Observation:
    """One call of a cached function. The call of a batched function serves several tasks.

    Args:
        function: what is called.
        arguments: those of each task.

    Attributes:
        has_moved: whether the call has changed the working directory, so that a relative path would mislead.
        has_killed: whether it has ended a process itself.
        has_lost_event: whether an event could not be noted.
    """

    has_moved = has_killed = has_lost_event = False
    _began_program: int | None = None
    _inherited: Sequence[Read] = ()
    _observed: list[Observed] | None = None

    def __init__(self, function: Function, arguments: Sequence[object]) -> None:
        self.function, self._arguments = function, arguments
        self._began = now_on_disk()
        self._reads: dict[tuple[str, str], Read] = {}
        self._written: dict[str, Write] = {}
        self._new_folders: set[str] = set()
        # The folders that it has passed on, each with whether a program has got it.
        self._named_folders: dict[str, bool] = {}
        self._programs: list[Started] = []
        self._lock = threading.Lock()

    @cached_property
    def _words_of_each(self) -> list[Words]:
        return list(map(Words.of, self._arguments))

    @cached_property
    def _words(self) -> Words:
        return Words(word for words in self._words_of_each for word in words.all)

    # Events

    def opens(self, callers: Callers, path: str) -> None:
        """Note that a file is opened for reading."""
        if callers.modules[:1] == [IMPORTER]:
            path = source_from_cache(path) if path.endswith(".pyc") and "__pycache__" in path else path
            if path in self.function.modules:
                return
        self._note_file(callers, path, OPENED, is_named_by_user=callers.is_named_by_user)

    def imports(self, callers: Callers, name: str) -> None:
        """Note the import of a module by a computed name, which opens no file if the module is loaded already."""
        for file in set(files_of_modules([name], self.function.scope).values()) - self.function.modules:
            self._note_file(callers, file, ASKED, is_named_by_user=True)

    def lists(self, callers: Callers, path: str, kind: str = listings.FOLDER) -> None:
        """Note that a folder or a pattern is listed. The listings inside an import or a pattern do not count."""
        is_inside = kind == listings.FOLDER and (IMPORTER in callers.modules[:1] or "glob" in callers.modules)
        is_own = callers.is_named_by_user
        # A library searches the folder of the script for plugins.
        if not (is_inside or (not is_own and absolute(path) in map(absolute, sys.path))):
            self._note_listing(callers, path, kind, OPENED)

    def asks_for_presence(self, callers: Callers, path: str) -> None:
        """Note a question such as `Path.exists`. A library that asks may go on to read the file in C."""
        if "glob" in callers.modules or is_log_or_database(path):
            return
        if callers.is_by_library:
            self.asks_for_status(callers, path)
        elif not os.path.isdir(path):
            # A folder that is there does not count, because a call mostly asks for it in order to write into it.
            self._note_listing(callers, path, listings.PRESENCE, ASKED)

    def asks_for_status(self, callers: Callers, path: str) -> None:
        """Note a question for the size or the time of a file."""
        if not is_log_or_database(path):
            self._note_file(callers, path, ASKED, is_named_by_user=callers.is_named_by_user)

    def passes(self, callers: Callers, path: str, *, to_program: bool = False) -> None:
        """Note that a library or a program gets the name of a file or a folder."""
        if not os.path.isdir(path):
            if not is_log_or_database(path) or self._words.split(path).words:
                self._note_file(callers, path, NAMED, is_named_by_user=not to_program)
        elif not is_left_out(os.path.join(path, "a"), is_named_by_user=False):
            self._named_folders[self._spelled(path)] = to_program or self._named_folders.get(path, False)

    def starts(self, callers: Callers, command: Any, folder: str, *, has_status: bool) -> None:
        """Note that a program is started in a folder."""
        if callers.is_for_python or is_watchdog(callers):
            return
        if has_status:
            self._programs.append(Started.by(callers))
        self._began_program = self._began_program or now_on_disk()
        for name in names_in(command):
            path = os.path.join(folder, name)
            if os.path.exists(path):
                if name and path != os.sep:
                    self.passes(callers, path, to_program=True)
            elif "*" in name and " " not in name:
                self._note_listing(callers, path, listings.PATTERN, NAMED)
                for match in glob.glob(path):
                    self.passes(callers, match, to_program=True)
            elif looks_like_file_name(name):
                self.passes(callers, path, to_program=True)

    def writes(self, path: str, *, is_added_to: bool = False) -> None:
        """Note that a file or a folder is written, moved or deleted."""
        read = self._reads.get(key_of(path))
        was_read = read is not None and read.how is OPENED
        if read is not None:
            read.is_written = True
        if not is_added_to or absolute(path) not in self._written:
            self._written[absolute(path)] = Write(self._spelled(path), is_added_to, may_be_input=was_read)

    def makes_folder(self, path: str) -> None:
        """Note that a folder is made. All that it will hold comes from the call."""
        if not os.path.exists(path):
            self._new_folders.add(absolute(path))
            self.writes(path)

    def _spelled(self, path: str) -> str:
        return os.path.abspath(path) if self.has_moved else path

    def _note_file(self, callers: Callers, path: str, how: How, *, is_named_by_user: bool) -> None:
        key = key_of(path)
        if (
            key[0] in self._written
            or is_left_out(path, is_named_by_user=is_named_by_user)
            or callers.is_for_python
        ):
            return
        if (read := self._reads.get(key)) is not None:
            if read.how is NAMED and not is_unchanged(_file_of(read)):
                self._note_unseen_write(read)
                return
            # A call may wait for a file to appear, and then its last look counts.
            if _file_of(read).size is not None and (how is not OPENED or read.how is OPENED):
                return
        if (state := first_look(self._spelled(path), resolves=False)) is not None:
            self._add(callers, Read(state, how))

    def _note_listing(self, callers: Callers, path: str, kind: str, how: How) -> None:
        # A folder is judged by what it holds.
        inside = os.path.join(path, "a") if kind == listings.FOLDER else path
        if (key_of(path, kind) in self._reads and kind != listings.PRESENCE) or callers.is_for_python:
            return
        if not is_left_out(inside, is_named_by_user=callers.is_named_by_user) and (
            listing := listing_of(kind, self._spelled(path))
        ):
            self._add(callers, Read(listing, how))

    def _add(self, callers: Callers, read: Read) -> None:
        self._reads[read.key] = read
        if keepers := list(callers.keepers()):
            kept.keep(read, self._words.split(read.found.path), self.function, keepers)

    def _note_unseen_write(self, read: Read) -> None:
        was_there = _file_of(read).size is not None
        self._written[read.key[0]] = Write(read.found.path, is_seen=False, may_be_input=was_there)

    # The end

    def end(self) -> None:
        """Note that the function has returned or raised. This does not look at the disk."""
        for read in list(self._reads.values()):
            read.is_written = self._is_written(read.key[0])
            read.has_ended = True
        self._inherited = kept.inherited_by(self.function, lambda: self._words)

    @property
    def is_empty(self) -> bool:
        """Whether the ended call has had nothing to do with the disk."""
        has_used_paths = self._reads or self._written or self._inherited or self._named_folders
        return not (has_used_paths or self._programs or self.has_lost_event)

    def finish(self) -> list[Observed]:
        """Return what the ended call has done for each of its tasks. This may block as long as the disk does."""
        if self.is_empty:
            self._observed = self._observed or [NOTHING] * len(self._arguments)
        with self._lock:
            if self._observed is None:
                self._observed = self._for_each_task(self._whole())
            return self._observed

    def _whole(self) -> Observed:
        reads = list(self._reads.values())
        for read in reads:
            if isinstance(read.found, FileState) and not read.is_written:
                self._check_file(read)
        changed_folders = {folder for path in self._written for folder in folders_above(path)}
        for read in reads:
            read.is_written = self._is_written(read.key[0])
            if isinstance(read.found, Listing) and _folder_of(read) in changed_folders:
                # The next call would find the call's own files there too.
                read.found = listing_of(read.found.kind, read.found.path) or read.found
        inputs = {read.key: read.found for read in reads if not read.is_written}
        has_outdated_input = False
        for read in self._inherited:
            own = self._reads.get(read.key)
            if not (read.is_written or self._is_written(read.key[0]) or (own and own.how is not ASKED)):
                inputs[read.key], is_outdated = self._inherit(read)
                has_outdated_input |= is_outdated
        used_folders = {folder for path, _ in inputs for folder in folders_above(path)}
        trees = [
            self._tree_of(folder)
            for folder, is_of_program in self._named_folders.items()
            if is_of_program or absolute(folder) not in used_folders | changed_folders
        ]
        return Observed(
            [*inputs.values(), *(tree for found in trees for tree in found or ())],
            self._written,
            has_failed_program=any(
                one.has_failed(may_be_ended_by_call=self.has_killed) for one in self._programs
            ),
            has_unknown_input=self.has_lost_event or None in trees,
            has_outdated_input=has_outdated_input,
        )

    def _is_written(self, path: str) -> bool:
        is_in_new_folder = self._new_folders and not self._new_folders.isdisjoint(folders_above(path))
        return path in self._written or bool(is_in_new_folder)

    def _check_file(self, read: Read) -> None:
        """Take the digest of a file, or note that a program or a library has written it."""
        state = _file_of(read)
        is_from_program = (
            self._began_program and self._began_program <= (state.modified or 0) <= now_on_disk()
        )
        if is_from_program or (read.how is not OPENED and not is_unchanged(state, with_time=True)):
            self._note_unseen_write(read)
        elif is_unchanged(state):
            read.found = with_digest(state)
        elif not state.digest and state.size is not None:
            # Somebody has edited it after the call has read it.
            read.found = state.as_unknown()

    def _inherit(self, read: Read) -> tuple[FileState | Listing, bool]:
        """Return what counts of a kept read, and whether the disk had something else before this call began."""
        if absolute(read.found.path) != read.key[0]:
            # The working directory has changed since.
            read.found = read.found._replace(path=read.key[0])
        found = read.found
        if isinstance(found, Listing):
            now = listing_of(found.kind, found.path) or found
            return now, now != found
        if is_unchanged(found):
            read.found = with_digest(found)
            return read.found, False
        state = state_or_none(found.path, resolves=False)
        if state is None or (state.modified or 0) > self._began:
            return found.as_unknown(), False
        return with_digest(state), True

    def _tree_of(self, folder: str) -> list[Listing] | None:
        """Return the tree of a folder that was passed on, or no tree if it has outputs; None if it is too large."""
        if self._is_written(absolute(folder)) or not os.path.isdir(folder):
            return []
        if self._is_recent(os.stat(folder).st_mtime_ns):  # noqa: PTH116
            return []
        if (files := listings.files_below(folder)) is None:
            return None
        return (
            []
            if any(self._is_recent(one.modified or 0) for one in files)
            else [listings.tree_of(folder, files)]
        )

    def _is_recent(self, modified: int) -> bool:
        return self._began <= modified <= now_on_disk()

    def _for_each_task(self, whole: Observed) -> list[Observed]:
        """Give each item of a batch the files whose names come from it, and those whose names come from no item."""
        count = len(self._arguments)
        paths = {one.path for one in [*whole.inputs, *whole.written.values()]}
        if count == 1 or not (owners := owners_of(paths, self._words_of_each)):
            return [whole] * count
        inputs: list[list[FileState | Listing]] = [[] for _ in range(count)]
        written: list[dict[str, Write]] = [{} for _ in range(count)]
        for found in whole.inputs:
            for index in owners.get(found.path) or range(count):
                inputs[index].append(found)
        for path, write in whole.written.items():
            for index in owners.get(write.path) or range(count):
                written[index][path] = write
        return [whole._replace(inputs=inputs[index], written=written[index]) for index in range(count)]


def _folder_of(listing: Read) -> str:
    """Return the absolute folder in which a listing or a pattern begins."""
    return next(one for one in [listing.key[0], *folders_above(listing.key[0])] if not glob.has_magic(one))


def _file_of(read: Read) -> FileState:
    assert isinstance(read.found, FileState)
    return read.found
