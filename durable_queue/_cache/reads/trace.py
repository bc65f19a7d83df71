"""What one call has done on the disk, and which of its reads are inputs.

The verdict has to wait for the end of the call, because a file that the call reads first may be written later.
"""

import glob
from collections import deque
from collections.abc import Collection, Sequence
from pathlib import Path

from durable_queue._cache.files import (
    FileState,
    is_unchanged,
    kind_of,
    now_on_disk,
    state_or_none,
    with_digest,
)
from durable_queue._cache.listings import PRESENCE, Listing, files_below, listing_of, tree_of
from durable_queue._cache.reads.programs import Started
from durable_queue._cache.reads.read import (
    ASKED,
    NAMED,
    OPENED,
    Observed,
    Read,
    Write,
    absolute,
    folders_above,
)
from durable_queue._cache.reads.words import Words, owners_of

_MOST_BESIDE_OUTPUTS = 100
"""How many older files of a folder with outputs count one by one. More are likely the outputs of earlier runs."""

_outputs: deque[str] = deque(maxlen=10_000)
"""The files that programs and libraries have lately written. They are no inputs of the next row."""

_TICK = 10_000_000
"""How many nanoseconds the clock of a disk may lag behind."""


class Trace:
    """The notes about one call. An `Observation` fills them.

    Attributes:
        began: when the call has begun.
        reads: by `Read.key`.
        inherited: the reads that `kept` has added at the end of the call.
        written: by absolute path.
        new_folders: the absolute paths of those that the call has made.
        folders_for_output: those that it has made, or would have made if they were missing.
        named_folders: the folders that it has passed on, each with whether a program has got it.
        programs: its subprocesses.
        has_killed: whether it has ended a process itself.
        has_lost_event: whether an event could not be noted.
    """

    has_killed = has_lost_event = False
    inherited: Sequence[Read] = ()

    def __init__(self) -> None:
        self.began = now_on_disk()
        self.reads: dict[tuple[str, str], Read] = {}
        self.written: dict[str, Write] = {}
        self.new_folders: set[str] = set()
        self.folders_for_output: set[str] = set()
        self.named_folders: dict[str, bool] = {}
        self.programs: list[Started] = []

    @property
    def is_empty(self) -> bool:
        """Whether the call has had nothing to do with the disk."""
        has_used_paths = self.reads or self.written or self.inherited or self.named_folders
        return not (has_used_paths or self.programs or self.has_lost_event)

    def is_written(self, path: str) -> bool:
        """Whether the call has written the file at an absolute path, or has made its folder."""
        is_in_new_folder = self.new_folders and not self.new_folders.isdisjoint(folders_above(path))
        return path in self.written or bool(is_in_new_folder)

    def note_unseen_write(self, read: Read, before: FileState) -> None:
        """Note that a program or a library has changed a file."""
        self.written[read.key[0]] = Write(before.path, is_seen=False, may_be_input=before.size is not None)

    def conclude(self, given: Collection[str]) -> Observed:
        """Return what the ended call has done. This may block as long as the disk does, and may raise `OSError`.

        Args:
            given: each `Path` among the arguments of the call.
        """
        reads = list(self.reads.values())
        for read in reads:
            if isinstance(read.found, FileState) and not read.is_written:
                self._check_file(read, read.found)
        outputs = [*self.written, *self.folders_for_output]
        changed_folders = self.folders_for_output.union(*map(folders_above, outputs))
        for read in reads:
            read.is_written = self.is_written(read.key[0])
            if isinstance(read.found, Listing) and not read.is_written:
                _check_listing(read, read.found, changed_folders)
        inputs = {read.key: read.found for read in reads if not read.is_written}

        has_outdated_input = False
        for read in self.inherited:
            own = self.reads.get(read.key)
            is_read_again = own is not None and own.how is not ASKED
            if not (read.is_written or self.is_written(read.key[0]) or is_read_again):
                inputs[read.key], is_outdated = self._inherit(read)
                has_outdated_input |= is_outdated

        # A library that gets a folder is mostly seen to use its files. A program never is.
        used_folders = changed_folders | {folder for path, _ in inputs for folder in folders_above(path)}
        unseen = [
            one
            for one, is_unseen in self.named_folders.items()
            if is_unseen or absolute(one) not in used_folders
        ]
        trees = [self._inputs_in(one, is_given=absolute(one) in map(absolute, given)) for one in unseen]
        return Observed(
            [*inputs.values(), *(tree for found in trees for tree in found or ())],
            self.written,
            has_failed_program=not self.has_killed and any(one.has_failed() for one in self.programs),
            has_unknown_input=self.has_lost_event or None in trees,
            has_outdated_input=has_outdated_input,
        )

    def _check_file(self, read: Read, before: FileState) -> None:
        """Take the digest of a file, or note that a program or a library has written it."""
        if self._is_new(before) and (read.key[0], PRESENCE) not in self.reads:
            # A call that has asked for it may only have waited for it.
            self._note_new(before)
        elif read.how is not OPENED and not is_unchanged(before, with_time=True):
            self.note_unseen_write(read, before)
        elif is_unchanged(before):
            read.found = with_digest(before)
        elif not before.digest and before.size is not None:
            # Somebody has edited it after the call has read it.
            read.found = before.as_unknown()

    def _is_new(self, state: FileState) -> bool:
        """Whether a file was written during the call."""
        if not _is_since(self.began - _TICK, state.changed):
            return False
        # Within a tick, the time does not tell. What programs have written for other rows is likely theirs again.
        return state.changed >= self.began or (
            bool(self.programs) and absolute(state.path) in _outputs.copy()
        )

    def _note_new(self, state: FileState) -> None:
        self.written.setdefault(absolute(state.path), Write(state.path, is_seen=False))
        _outputs.append(absolute(state.path))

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
        if state is None or (state.modified or 0) > self.began:
            return found.as_unknown(), False
        return with_digest(state), True

    def _inputs_in(self, folder: str, *, is_given: bool) -> Sequence[FileState | Listing] | None:
        """Return what counts of a folder that a program or a library has got; None if it is too large."""
        if self.is_written(absolute(folder)) or kind_of(folder) != "folder":
            return []
        if (files := files_below(folder)) is None:
            has_new_file = _is_since(self.began, Path(folder).stat().st_mtime_ns)
            return [] if has_new_file and not is_given else None
        if not (new := list(filter(self._is_new, files))):
            return [tree_of(folder, files)]
        for state in new:
            self._note_new(state)
        # It may hold inputs too, as the folder of a build does.
        outputs = {*_outputs.copy(), *self.written}
        others = [one for one in files if absolute(one.path) not in outputs]
        if len(others) <= _MOST_BESIDE_OUTPUTS:
            return list(map(with_digest, others))
        return [tree_of(folder, files)] if is_given else []


def for_each_item(whole: Observed, items: Sequence[Words], literals: Words) -> list[Observed]:
    """Give each item of a batch the files whose names come from it, and those whose names come from no item."""
    owners = owners_of({one.path for one in [*whole.inputs, *whole.written.values()]}, items, literals)
    everyone = range(len(items))
    if not owners:
        return [whole for _ in everyone]
    inputs: list[list[FileState | Listing]] = [[] for _ in everyone]
    written: list[dict[str, Write]] = [{} for _ in everyone]
    for found in whole.inputs:
        for index in owners.get(found.path, everyone):
            inputs[index].append(found)
    for path, write in whole.written.items():
        for index in owners.get(write.path, everyone):
            written[index][path] = write
    return [whole._replace(inputs=inputs[index], written=written[index]) for index in everyone]


def _check_listing(read: Read, before: Listing, changed_folders: set[str]) -> None:
    """Allow for the files that the call itself has added to a listing."""
    start = next(one for one in [read.key[0], *folders_above(read.key[0])] if not glob.has_magic(one))
    if read.how is NAMED:
        # A pattern such as ``frames/%03d.png`` may stand for the outputs of a program.
        read.is_written = start in changed_folders or listing_of(before.kind, before.path) != before
    elif start in changed_folders and before.kind == PRESENCE:
        read.is_written = True
    elif start in changed_folders:
        # The next call would find these files too.
        read.found = listing_of(before.kind, before.path) or before


def _is_since(moment: int, changed: int) -> bool:
    # With the upper bound, a clock that a test has frozen in the past makes no file look new.
    return moment <= changed <= now_on_disk()
