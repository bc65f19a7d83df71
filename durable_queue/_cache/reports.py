"""Decides when the cache says something: why a call runs again, and what it could not compare.

Some problems show only while the function runs, and a hit does not run the function. So such problems are stored with
the result, and each run that uses the result repeats their warnings. Otherwise the warning would be missing in just
those runs that may return an outdated result.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from itertools import islice

from durable_queue._cache import sentences
from durable_queue._cache.calls import CachedCall
from durable_queue._cache.entries import Notes, Result
from durable_queue._cache.files import FileState, files_among, is_program
from durable_queue._cache.states import Reason, State
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.util.held_paths import paths_in

logger = logging.getLogger("durable_queue")

_MOST_RETURNED_FILES = 20_000
"""How many names of returned files are remembered, at up to two for a file. A queue may run for months."""

_MOST_WATCHED_FILES = 100
"""How many of those files are looked at for one uncached task."""


class Reports:
    """The lines and warnings of one start of a queue.

    Args:
        say: writes a line that is no warning; None for the log.
    """

    def __init__(self, say: Callable[[str], None] | None) -> None:
        self._say = say
        self._explained: set[TaskType] = set()
        self._gone_back: set[TaskType] = set()
        self._named_files: dict[State, dict[str, FileState]] = {}
        self._is_program = cache(is_program)
        self._returned: dict[str, tuple[FileState, TaskType, str]] = {}

    # Lines

    def wants_reason(self, call: CachedCall) -> bool:
        """Whether anybody would read the reason for a miss, which may take a look at files."""
        return call.task_type not in self._explained or logger.isEnabledFor(logging.DEBUG)

    def missed(self, call: CachedCall, reason: Reason | None) -> None:
        """Say why a call runs; `reason` is None if no result is stored."""
        if reason is None:
            why = "no result is stored for its arguments"
        else:
            why = sentences.why(reason, "a file among its arguments or in its result")
        extra = {"task_id": call.task.id, "task_type": call.task.type}
        logger.debug(
            "task %r of type %r is not in the cache: %s", call.task.id, call.task.type, why, extra=extra
        )
        if reason is not None and (reason.names or reason.error) and call.task_type not in self._explained:
            self._explained.add(call.task_type)
            only_some = call.task_type in self._gone_back
            self._line(call, sentences.runs_again(call.task.type, reason, only_some=only_some))

    def went_back(self, call: CachedCall, names: Sequence[str]) -> None:
        """Say that a call takes another result than it did last."""
        if names and call.task_type not in self._gone_back:
            self._gone_back.add(call.task_type)
            only_some = call.task_type in self._explained
            self._line(call, sentences.goes_back(call.task.type, names, only_some=only_some))

    def _line(self, call: CachedCall, text: str) -> None:
        if self._say is None:
            logger.info("%s", text, extra={"task_id": None, "task_type": call.task.type})
        else:
            self._say(text)

    # Warnings

    def looked_up(self, call: CachedCall) -> None:
        """Warn of what the code of a call shows by itself. With an explicit version, the user tracks those changes."""
        if call.state in self._named_files:
            return
        self._named_files[call.state] = files_among(call.state.file_names)
        if call.task_type.has_explicit_version:
            return
        spots, warn = [code.blind_spots for code in call.state.codes], call.task_type.notices.warn
        with_code = call.state.does_code_decide
        if values := [name for one in spots for name in (one.values if with_code else one.attributes)]:
            warn(sentences.values_are_not_compared(values))
        if with_code and (modules := [name for one in spots for name in one.modules]):
            warn(sentences.modules_are_not_compared(modules))
        if with_code and (modules := [name for one in spots for name in one.in_namespaces]):
            warn(sentences.namespaces_are_not_compared(modules))

    def constants_of(self, call: CachedCall) -> Mapping[str, bool]:
        """Return the strings of a call that has been looked up, as `Watch` takes them."""
        return {text: text in self._named_files.get(call.state, ()) for text in call.state.file_names}

    def notes_of(self, call: CachedCall, files: Result, *, has_file_name: bool | None) -> Notes:
        """Return what to store with the result of a call, given the files that the call has touched."""
        joined = call.state.joined_names
        unchanged = (one for one in self._named_files.get(call.state, ()) if one not in files.changed_texts)
        names = tuple(dict.fromkeys(joined[path] for path in unchanged if path in joined))
        return Notes(has_file_name, names if call.state.file_names else None)

    def used(self, call: CachedCall, result: Result, before: Sequence[FileState] | None = None) -> None:
        """Warn of what a result does not cover.

        Args:
            call: has taken or made the result.
            result: the result.
            before: the states of files before the function was called; None for a hit.
        """
        state, warn = call.state, call.task_type.notices.warn
        if (
            (named := self._named_files.get(state))
            and state.does_code_decide
            and not call.task_type.has_explicit_version
        ):
            compared = {one.resolved for one in [*result.own_files, *result.global_files]}
            texts = [text for text, file in named.items() if file.resolved not in compared]
            texts = [text for text in texts if not (text in result.changed_texts or self._is_program(text))]
            if names := [
                state.file_names[text] for text in texts if _may_be_input(named[text], call, result)
            ]:
                warn(sentences.files_are_not_compared(list(dict.fromkeys(names))))
        if result.changed_paths and state.does_code_decide:
            names = [state.paths.get(path, "a global") for path in result.changed_paths]
            warn(sentences.changed_files_are_not_compared(list(dict.fromkeys(names))))
        if result.has_read_metadata:
            warn(sentences.METADATA_IS_NOT_COMPARED)
        if result.notes.has_file_name:
            warn(sentences.FILE_NAME_IS_NOT_WATCHED)
        for file in result.returned_files:
            if file.size is None:
                warn(sentences.RETURNED_FILE_IS_MISSING)
            else:
                self._note_returned(call, file, is_written=before is not None and file not in before)

    def _note_returned(self, call: CachedCall, file: FileState, *, is_written: bool) -> None:
        if earlier := self._returned.get(file.resolved):
            state, task_type, name = earlier
            if (state.size, state.modified) == (file.size, file.modified):
                return
            if is_written and name != call.name:
                task_type.notices.warn(sentences.returned_file_is_changed(call.task.type))
        # Also under the path as it was returned, so that `returned_among` need not ask the disk.
        self._returned[file.resolved] = self._returned[file.path] = file, call.task_type, call.name
        while len(self._returned) > _MOST_RETURNED_FILES:
            del self._returned[next(iter(self._returned))]

    def returned_among(self, arguments: object) -> dict[FileState, TaskType]:
        """Return the files among some arguments that cached calls have returned, each with the function of its call."""
        paths = paths_in(arguments) if self._returned else ()
        found = islice(filter(None, map(self._returned.get, paths)), _MOST_WATCHED_FILES)
        return {file: task_type for file, task_type, _ in found}


def _may_be_input(file: FileState, call: CachedCall, result: Result) -> bool:
    """Whether a call may have read a file that its code names, rather than written it."""
    if (name := call.state.joined_names.get(file.path)) is None:
        return True
    if result.notes.joined_names is not None:
        return name in result.notes.joined_names
    # Earlier releases have not watched this file, so only a later change tells that the result may be out of date.
    return call.stored_at is not None and (file.modified or 0) / 1e9 > call.stored_at.timestamp()
