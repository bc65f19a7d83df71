"""Decides which files the result of one call depends on.

`reads` tells what the call was seen to do. The watch adds the files that the arguments, the globals and the result
name, because a library may use those in a way that cannot be seen. It looks at them before and after the call.
"""

# ruff: noqa: PTH109, PTH119 - a Path may raise for a text that is no name

import os
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import islice

from durable_queue._cache import listings, sentences
from durable_queue._cache.calls import CachedCall
from durable_queue._cache.entries import Result
from durable_queue._cache.files import (
    FileState,
    first_look,
    is_unchanged,
    kind_of,
    looks_like_file_name,
    state_or_none,
    with_digest,
)
from durable_queue._cache.listings import Listing, listing_of
from durable_queue._cache.reads.left_out import is_left_out, is_log_or_database, is_secret_file
from durable_queue._cache.reads.read import Observed, Write, absolute, folders_above
from durable_queue._cache.reads.words import Words, texts_in
from durable_queue._cache.states import THIS_PROCESS
from durable_queue._core.engine.notices import Notice
from durable_queue._core.util.held_paths import members_of, parts_of, paths_in
from durable_queue._core.util.json_text import SCALARS

_MOST_TEXTS = 100
"""How many strings among the arguments are tried as names of files."""


class _NotStoredError(Exception):
    """No result could tell when it is out of date."""

    def __init__(self, notice: Notice) -> None:
        self.notice = notice


class Watch:
    """The files of one call. Both looks may block as long as the disk does, and neither raises.

    Attributes:
        verdict: after `look_after`, a result with nothing but its files, or the warning that says why there is none.
        has_overwritten: whether the call has written a file other than a log or a database.
    """

    verdict: Result | Notice | None = None
    has_overwritten = False
    _given: Sequence[tuple[str, FileState | None]] = ()
    _in_arguments: Sequence[FileState] = ()
    _in_globals: Sequence[FileState] = ()

    def __init__(self, call: CachedCall) -> None:
        self._call = call
        self._texts = _file_names_in(vars(call.arguments))

    @property
    def has_files(self) -> bool:
        """Whether `look_before` has anything to look at."""
        state = self._call.state
        return bool(self._call.paths or self._texts or state.paths or state.file_names)

    @property
    def has_paths(self) -> bool:
        """Whether one of those things is a `Path`. Most strings name no file, so a look at them takes no time."""
        return bool(self._call.paths or self._call.state.paths)

    @property
    def has_found_files(self) -> bool:
        """Whether `look_after` has anything to look at, apart from what the call has done and returned."""
        return bool(self._given or self._in_arguments or self._in_globals)

    def look_before(self) -> None:
        """Take the states just before the function is called."""
        state = self._call.state
        self._given = [(path, first_look(path)) for path in self._call.paths]
        self._in_arguments = _files_among(self._texts)
        paths = (first_look(path) for path in state.paths if not is_secret_file(path))
        named = _files_among(state.file_names)
        others = (one for one in named if not is_left_out(one.path, is_named_by_user=False))
        self._in_globals = [*filter(None, paths), *others]

    def look_after(self, value: object, observed: Observed) -> None:
        """Set `verdict`, once the function has returned a value."""
        try:
            if observed.has_failed_program:
                raise _NotStoredError(sentences.HAS_FAILED_PROGRAM)
            if observed.has_unknown_input:
                raise _NotStoredError(sentences.FILE_CANNOT_BE_CHECKED)
            paths = paths_in(value)
            is_empty = not (self.has_found_files or paths or observed.inputs or observed.written)
            self.verdict = _WITHOUT_FILES if is_empty else self._result(value, paths, observed)
        except _NotStoredError as error:
            self.verdict = error.notice
        except OSError:
            # The working directory is gone, say.
            self.verdict = sentences.FILE_CANNOT_BE_CHECKED

    @cached_property
    def _words(self) -> Words:
        return Words.of(vars(self._call.arguments))

    def _result(self, value: object, in_result: Sequence[str], observed: Observed) -> Result:
        files = _Files(observed)
        self.has_overwritten = any(
            not one.is_added_to and kind_of(key) == "file" for key, one in files.written.items()
        )
        for path in in_result:
            files.add_output(path, resolves=True)
        for path, before in self._given:
            self._add_argument(files, path, before)
        folders = {absolute(path) for path, _ in self._given if kind_of(path) == "folder"}
        if observed.written:
            self._add_written(files, value, folders)
        for states, is_own in (self._in_arguments, True), (self._in_globals, False):
            for before in states:
                # It may be a file that the call changes, such as a log.
                is_input = not (files.has_output(before.path) or _is_written(before, observed.written))
                if is_input and is_unchanged(before):
                    files.add_input(with_digest(before), is_own=is_own)
        for found in observed.inputs:
            files.add_seen(found, is_own=self._is_own(found.path, folders))
        paths = [*in_result, *self._call.paths, *(one.path for one in self._in_globals if one.resolved)]
        return files.as_result(folder_of(paths))

    def _add_argument(self, files: _Files, path: str, before: FileState | None) -> None:
        """Add a `Path` among the arguments as an input, or as an output if the call has changed it."""
        write = files.written.get(absolute(path))
        if files.has_output(path):
            return
        if before is not None and not _is_written(before, files.written) and is_unchanged(before):
            files.add_input(with_digest(before), is_own=True)
            return
        if write is not None and write.is_added_to:
            return
        is_written_by_call = before is None or before.size is None or (write is not None and write.is_seen)
        if not (is_written_by_call or self._was_output(path)):
            # It may have been saved or copied while the call read it.
            raise _NotStoredError(sentences.CHANGED_FILE_IS_NOT_RETURNED)
        files.add_output(path, resolves=True)

    def _was_output(self, path: str) -> bool:
        return any(state.path == path for result in self._call.results for state in result.returned_files)

    def _add_written(self, files: _Files, value: object, folders: set[str]) -> None:
        """Add those of the written files that the call is meant to make. A dump or a session file is none of them."""
        texts = set(texts_in(value))
        for key, write in files.written.items():
            if write.is_added_to or files.has_output(write.path) or kind_of(write.path) == "folder":
                continue
            is_returned = not texts.isdisjoint((write.path, key, os.path.basename(write.path)))
            if is_returned or (write.may_be_input and self._words.has_stem_of(write.path)):
                files.add_output(write.path, resolves=False)
            elif self._is_purpose(write, value, folders) and kind_of(write.path) == "file":
                # Other calls may write the same file, so its contents do not count.
                files.add_input(Listing(listings.PRESENCE, write.path, "file"), is_own=True)

    def _is_purpose(self, write: Write, value: object, folders: set[str]) -> bool:
        """Whether an argument names a written file, or that file is what a call without a value is made for."""
        if write.path in self._texts:
            return True
        is_of_call = value is None and (not self._words.all or self._is_own(write.path, folders))
        return is_of_call and not is_left_out(write.path, is_named_by_user=False)

    def _is_own(self, path: str, folders: set[str]) -> bool:
        if folders and not folders.isdisjoint([absolute(path), *folders_above(absolute(path))]):
            return True
        # ``prompt_v1.txt`` in the code has nothing to do with the row 1.
        return path not in self._call.state.spelled_names and bool(self._words.split(path).words)


class _Files:
    """Collects the files of a result, each of them once."""

    def __init__(self, observed: Observed) -> None:
        self.written, self._observed = observed.written, observed
        self._outputs: dict[str, FileState] = {}
        self._inputs: dict[object, tuple[FileState | Listing, bool]] = {}
        self._folders: list[str] = []

    def has_output(self, path: str) -> bool:
        return absolute(path) in self._outputs

    def add_output(self, path: str, *, resolves: bool) -> None:
        """Add a file or a folder as the call has left it."""
        if (state := state_or_none(path, resolves=resolves)) is not None:
            self._outputs[absolute(path)] = with_digest(state)
        elif kind_of(path) == "folder":
            self._folders.append(path)
        elif resolves:
            raise _NotStoredError(sentences.FILE_CANNOT_BE_CHECKED)

    def add_input(self, found: FileState | Listing, *, is_own: bool) -> None:
        self._inputs.setdefault(_key_of(found), (found, is_own))

    def add_seen(self, found: FileState | Listing, *, is_own: bool) -> None:
        """Add an input that the call was seen to read. It may have got other contents than the watch has found."""
        known, was_own = self._inputs.get(_key_of(found), (None, False))
        if not (isinstance(found, FileState) and self.has_output(found.path)):
            if isinstance(found, FileState) and isinstance(known, FileState):
                found = found._replace(path=known.path, resolved=known.resolved)
            self._inputs[_key_of(found)] = found, is_own or was_own

    def as_result(self, folder: str | None) -> Result:
        """Return a result with nothing but these files."""
        for path in dict.fromkeys(self._folders):
            self._add_folder(path)
        inputs = self._inputs.values()
        return Result(
            "",
            given_files=[one for one, is_own in inputs if is_own and isinstance(one, FileState)],
            returned_files=list(self._outputs.values()),
            global_files=[one for one, is_own in inputs if not is_own and isinstance(one, FileState)],
            given_listings=[one for one, is_own in inputs if is_own and isinstance(one, Listing)],
            global_listings=[one for one, is_own in inputs if not is_own and isinstance(one, Listing)],
            folder=folder,
            process=THIS_PROCESS if self._observed.has_outdated_input else None,
        )

    def _add_folder(self, path: str) -> None:
        """Compare a folder among the arguments or in the result as a whole, unless the call was seen to use it."""
        key = absolute(path)
        written = [one for name, one in self.written.items() if key in folders_above(name)]
        for write in written:
            if not (write.is_added_to or self.has_output(write.path)) and kind_of(write.path) == "file":
                self.add_input(Listing(listings.PRESENCE, write.path, "file"), is_own=True)
        # A call that only lists the folder may have handed the names to other processes.
        read = (
            one for one in self._observed.inputs if isinstance(one, FileState) or one.kind == listings.TREE
        )
        used = [*self._outputs, *(absolute(one.path) for one in read)]
        if written or any(key == name or key in folders_above(name) for name in used):
            return
        if (tree := listing_of(listings.TREE, path)) is None:
            raise _NotStoredError(sentences.FILE_CANNOT_BE_CHECKED)
        self.add_input(tree, is_own=True)


_WITHOUT_FILES = Result("")


def _is_written(before: FileState, written: Mapping[str, Write]) -> bool:
    """Whether a call is known to write a file. It may have connected to the database of a `Path` only to read it."""
    write = written.get(absolute(before.path))
    return write is not None and write.is_seen and not (write.is_added_to and before.resolved)


def _key_of(found: FileState | Listing) -> object:
    return absolute(found.path), isinstance(found, Listing) and found.kind


def _file_names_in(arguments: dict[str, object]) -> list[str]:
    values = arguments.values()
    # Most rows have only texts and numbers, and their calls should be quick.
    texts = (
        values
        if SCALARS.issuperset(map(type, values))
        else (one for part in parts_of(arguments) for one in members_of(part))
    )
    return list(islice((one for one in texts if type(one) is str and looks_like_file_name(one)), _MOST_TEXTS))


def _files_among(texts: Iterable[str]) -> list[FileState]:
    """Return the states of the files that some strings name. Most strings that name nothing are no names."""
    states = (first_look(text, resolves=False) for text in texts if not is_log_or_database(text))
    return [state for state in states if state is not None and state.size is not None]


def folder_of(paths: Iterable[str]) -> str | None:
    """Return the working directory if one of some paths is relative."""
    with suppress(OSError):
        return None if all(map(os.path.isabs, paths)) else os.getcwd()
    return None
