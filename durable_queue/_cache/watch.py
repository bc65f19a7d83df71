"""Looks at the files of one call before and after the call, and decides which of them its result depends on."""

import os
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress

from durable_queue._cache.entries import Result
from durable_queue._cache.files import FileState, NoFileError, files_among, names_another_file, states_of


class Watch:
    """Looks at the files of a call. Both looks may block as long as the disk does, and neither raises.

    Args:
        given: the paths among the arguments.
        named: the paths that the function reads from globals.
        texts: strings among the arguments, which should not be names of files.
        constants: strings in the code and in globals, each with whether it has named a file so far.

    Attributes:
        is_done: whether `look_after` has been called.
        files: a result with nothing but its files; None if no result could tell when it is out of date.
        has_folder: whether the reason for having no `files` is a folder among the arguments or in the result.
        has_changed_file: whether the reason is an argument that has changed and was not returned.
        has_file_name: whether one of `texts` names a file that is not looked at; None without any.
    """

    is_done = has_folder = has_changed_file = False
    has_file_name: bool | None = None
    files: Result | None = None
    _given_before: list[FileState] | None = None
    _named_before: Sequence[FileState] = ()
    _constants_before: Mapping[str, FileState] = {}

    def __init__(
        self,
        given: Sequence[str],
        named: Collection[str],
        texts: Sequence[str],
        constants: Mapping[str, bool],
    ) -> None:
        self._given, self._named, self._texts, self._constants = given, named, texts, constants

    @property
    def has_files(self) -> bool:
        """Whether `look_before` has anything to look at."""
        return bool(self._given or self._named) or any(self._constants.values())

    @property
    def may_have_files(self) -> bool:
        """Whether `look_after` has anything to look at, apart from the result."""
        return bool(self._given or self._named or self._texts or self._constants)

    @property
    def before(self) -> list[FileState]:
        """The states of the given and the named files before the call."""
        return [*(self._given_before or ()), *self._named_before]

    def look_before(self) -> None:
        """Take the states just before the function is called."""
        self._given_before = self._states_of(self._given)
        if self._named:
            self._named_before = states_of_files_among(self._named)
        if self._constants:
            self._constants_before = files_among(text for text, is_file in self._constants.items() if is_file)

    def look_after(self, in_result: Sequence[str]) -> None:
        """Take the states once the function has returned, given the paths in its result; set the attributes."""
        self.is_done = True
        if self._texts:
            self.has_file_name = names_another_file(self._texts, [*self._given, *self._named, *in_result])
        if self._given_before is None:
            return
        given, returned = self._states_of(self._given), self._states_of(in_result)
        if given is None or returned is None:
            return
        written = {state.resolved for state in returned}
        if given != self._given_before and any(
            state.resolved not in written for state in set(given).difference(self._given_before)
        ):
            # Such a result would fit again only if the call's work was undone, as by deleting the file.
            self.has_changed_file = True
            return
        only_given = [state for state in given if state not in returned] if returned else given
        self.files = Result(
            "", given_files=only_given, returned_files=returned, folder=folder_of(given + returned)
        )
        if self._named or self._constants:
            self.files = self._with_files_of_code(self.files, written)

    def _with_files_of_code(self, files: Result, written: Collection[str]) -> Result:
        own = set(files.own_files)
        named = [state for state in states_of_files_among(self._named) if state not in own]
        # A global that names a file which the call has changed, such as a log, is not one of its inputs.
        changed = [state for state in named if state not in self._named_before]
        constants = files_among(self._constants).items()
        return files._replace(
            global_files=[state for state in named if state not in changed],
            changed_paths=[state.path for state in changed if state.resolved not in written],
            changed_texts=[text for text, state in constants if state != self._constants_before.get(text)],
            folder=files.folder or folder_of(named),
        )

    def _states_of(self, paths: Iterable[str]) -> list[FileState] | None:
        try:
            return states_of(paths)
        except NoFileError:
            self.has_folder = True
        except OSError, ValueError:
            # The function gets the same error if it needs the file.
            pass
        return None


def states_of_files_among(paths: Iterable[str]) -> list[FileState]:
    """Leave out folders: a global such as ``OUT = Path("out")`` must not keep a function from being cached."""
    states = []
    for path in paths:
        with suppress(OSError, ValueError):
            states += states_of([path])
    return states


def folder_of(states: Iterable[FileState]) -> str | None:
    """Return the working directory if one of some files has a relative path."""
    with suppress(OSError):
        return None if all(os.path.isabs(state.path) for state in states) else os.getcwd()  # noqa: PTH109, PTH117 - as text
    return None
