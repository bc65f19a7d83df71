"""Turns the events of one call into its `Trace`.

These methods run inside the operation that causes the event, so they leave most digests to the end of the call.
"""

# ruff: noqa: PTH100, PTH120, PTH118, PTH207 - a Path may raise for a text that is no name

import os
import re
import sys
import threading
from collections.abc import Sequence
from functools import cached_property
from glob import iglob
from importlib.util import source_from_cache
from typing import Any

from durable_queue._cache import listings
from durable_queue._cache.code.loaded_files import files_of_modules
from durable_queue._cache.files import FileState, first_look, is_unchanged, kind_of, looks_like_file_name
from durable_queue._cache.listings import listing_of
from durable_queue._cache.reads import kept
from durable_queue._cache.reads.callers import IMPORTER, Callers, Function
from durable_queue._cache.reads.left_out import (
    is_left_out,
    is_left_out_folder,
    is_log_or_database,
    is_project,
    is_secret_file,
)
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
    key_of,
)
from durable_queue._cache.reads.trace import Trace, for_each_item
from durable_queue._cache.reads.words import Words
from durable_queue._core.util.held_paths import paths_in

_LETTER = re.compile(r"\w")
_NUMBER_IN_NAME = re.compile(r"%\d*d")


class Observation:
    """One call of a cached function. The call of a batched function serves several tasks.

    Args:
        function: what is called.
        arguments: those of each task.

    Attributes:
        trace: what the call has done so far.
        has_changed_directory: whether the call has done that, so that a relative path would mislead.
    """

    has_changed_directory = False
    _observed: list[Observed] | None = None

    def __init__(self, function: Function, arguments: Sequence[object]) -> None:
        self.function, self._arguments = function, arguments
        self.trace = Trace()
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
        if not callers.is_by_queue:
            self._note_file(callers, path, OPENED, is_named_by_user=callers.is_named_by_user)

    def imports(self, callers: Callers, name: str) -> None:
        """Note the import of a module by a computed name, which opens no file if the module is loaded already."""
        for file in set(files_of_modules([name], self.function.scope).values()) - self.function.modules:
            self.function.imported.add(file)
            self._note_file(callers, file, ASKED, is_named_by_user=True)

    def lists(self, callers: Callers, path: str, kind: str = listings.FOLDER) -> None:
        """Note that a folder or a pattern is listed. The listings inside an import or a pattern do not count."""
        is_inside = kind == listings.FOLDER and (IMPORTER in callers.modules[:1] or "glob" in callers.modules)
        is_search_for_plugins = not callers.is_named_by_user and absolute(path) in map(absolute, sys.path)
        if not (is_inside or is_search_for_plugins or callers.is_by_queue):
            self._note_listing(callers, path, kind, OPENED)

    def asks_for_presence(self, callers: Callers, path: str) -> None:
        """Note a question such as `Path.exists`. A library that asks may go on to read the file in C."""
        if "glob" in callers.modules or callers.is_by_queue or is_log_or_database(path):
            return
        if callers.is_by_library:
            self.asks_for_status(callers, path)
        else:
            self._note_listing(callers, path, listings.PRESENCE, ASKED)

    def asks_for_status(self, callers: Callers, path: str) -> None:
        """Note a question for the size or the time of a file."""
        if not (callers.is_by_queue or is_log_or_database(path)):
            self._note_file(callers, path, ASKED, is_named_by_user=callers.is_named_by_user)

    def passes(self, callers: Callers, path: str, *, to_program: bool = False) -> None:
        """Note that a library or a program gets the name of a file or a folder, or a pattern."""
        if kind_of(path) == "folder":
            if not (is_project(path) or is_left_out_folder(path, is_named_by_user=False)):
                folders, path = self.trace.named_folders, self._spelled(path)
                folders[path] = to_program or folders.get(path, False)
        elif "*" in (pattern := _NUMBER_IN_NAME.sub("*", path)) and not kind_of(path):
            self._note_listing(callers, pattern, listings.PATTERN, NAMED)
            for match in iglob(pattern, recursive=True):
                self.passes(callers, match, to_program=to_program)
        elif not kind_of(os.path.dirname(path) or os.curdir):
            # It is some other text with a slash, perhaps a key.
            return
        elif not is_log_or_database(path) or self._words.split(path).words:
            self._note_file(callers, path, NAMED, is_named_by_user=not to_program)

    def starts(self, callers: Callers, command: Any, folder: str, *, has_status: bool) -> None:
        """Note that a program is started in a folder."""
        if callers.is_for_python or is_watchdog(callers):
            return
        if has_status:
            self.trace.programs.append(started := Started.by(callers))
            # On Windows the event has the arguments joined into one line.
            command = started.process.args if os.name == "nt" else command
        if self._words.split(folder).words:
            self.passes(callers, folder, to_program=True)
        for name in names_in(command):
            path = os.path.join(folder, name)
            is_name = (looks_like_file_name(name) or name.endswith("/*")) and " " not in name
            # "." and "/*" are mostly a filter, a separator or a comment.
            if _LETTER.search(name) and (is_name or kind_of(path)):
                self.passes(callers, path, to_program=True)

    def writes(self, path: str, *, is_added_to: bool = False) -> None:
        """Note that a file or a folder is written, moved or deleted."""
        key, written = key_of(path), self.trace.written
        if (read := self.trace.reads.get(key)) is not None:
            read.is_written = True
        if not is_added_to or key[0] not in written:
            was_read = read is not None and read.how is OPENED
            written[key[0]] = Write(self._spelled(path), is_added_to, may_be_input=was_read)

    def makes_folder(self, path: str) -> None:
        """Note that a folder is made. All that it will hold comes from the call."""
        self.trace.folders_for_output.add(absolute(path))
        if not kind_of(path):
            self.trace.new_folders.add(absolute(path))
            self.writes(path)

    def _spelled(self, path: str) -> str:
        return os.path.abspath(path) if self.has_changed_directory else path

    def _note_file(self, callers: Callers, path: str, how: How, *, is_named_by_user: bool) -> None:
        key = key_of(path)
        is_data = is_secret_file(path) and self._words.has_stem_of(path)
        if not is_data and is_left_out(path, is_named_by_user=is_named_by_user):
            return
        if key[0] in self.trace.written or callers.is_for_python:
            return
        if (read := self.trace.reads.get(key)) is not None and isinstance(read.found, FileState):
            if read.how is NAMED and not is_unchanged(read.found):
                self.trace.note_unseen_write(read, read.found)
                return
            # The first look counts, unless the call has waited for the file to appear.
            if read.found.size is not None and (how is not OPENED or read.how is OPENED):
                self._add(callers, read)
                return
        if (state := first_look(self._spelled(path), resolves=False)) is not None:
            self._add(callers, Read(state, how))

    def _note_listing(self, callers: Callers, path: str, kind: str, how: How) -> None:
        is_no_input = is_left_out_folder if kind == listings.FOLDER else is_left_out
        if callers.is_for_python or is_no_input(path, is_named_by_user=callers.is_named_by_user):
            return
        if (read := self.trace.reads.get(key_of(path, kind))) is not None and kind != listings.PRESENCE:
            self._add(callers, read)
        elif (listing := listing_of(kind, self._spelled(path))) is not None:
            self._add(callers, Read(listing, how))

    def _add(self, callers: Callers, read: Read) -> None:
        self.trace.reads[read.key] = read
        if keepers := list(callers.keepers()):
            kept.keep(read, self._words.split(read.found.path), self.function, keepers, call=self.trace.began)

    # The end

    def end(self) -> None:
        """Note that the function has returned or raised. This does not look at the disk."""
        for read in list(self.trace.reads.values()):
            read.is_written = self.trace.is_written(read.key[0])
            read.has_ended = True
        self.trace.inherited = kept.inherited_by(self.function, lambda: self._words)

    def finish(self) -> list[Observed]:
        """Return what the ended call has done for each of its tasks. This may block as long as the disk does."""
        with self._lock:
            if self._observed is None:
                self._observed = self._conclude()
            return self._observed

    def _conclude(self) -> list[Observed]:
        count = len(self._arguments)
        if self.trace.is_empty:
            return [NOTHING] * count
        try:
            whole = self.trace.conclude(paths_in(list(self._arguments)) if self.trace.named_folders else ())
        except OSError:
            return [Observed(has_unknown_input=True)] * count
        return [whole] if count == 1 else for_each_item(whole, self._words_of_each, self.function.literals)
