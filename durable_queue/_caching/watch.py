"""The files of one call: their states before and after it, and which of those an entry keeps."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress

from durable_queue._caching.files import FileState, NoFileError, names_another_file, states_of


class Watch:
    """Looks at the files of a call. Both looks may block as long as the disk does, and neither raises.

    Args:
        given: the paths among the arguments.
        named: the paths that the function reads from globals.
        texts: strings among the arguments, which should not be names of files.

    Attributes:
        is_done: whether `look_after` has been called.
        files: what an entry has to keep; None if no entry could tell when the result is out of date.
        has_folder: whether the reason for that is a folder among the arguments or in the result.
        has_changed_file: whether the reason is an argument that has changed and was not returned.
        has_file_name: whether one of `texts` names a file that is not looked at.
    """

    is_done = has_folder = has_changed_file = has_file_name = False
    files: list[FileState] | None = None
    _before: list[FileState] | None = None
    _named_before: Sequence[FileState] = ()

    def __init__(self, given: Sequence[str], named: Sequence[str], texts: Sequence[str] = ()) -> None:
        self.texts = texts
        self._given = given
        self._named = named

    @property
    def has_paths(self) -> bool:
        """Whether `look_before` has anything to look at."""
        return bool(self._given or self._named)

    def look_before(self) -> None:
        """Take the states just before the function is called."""
        self._before = self._states_of(self._given)
        self._named_before = _states_of_files_among(self._named)

    def look_after(self, in_result: Sequence[str]) -> None:
        """Take the states once the function has returned, given the paths in its result; set the attributes."""
        self.is_done = True
        with suppress(OSError, ValueError):
            self.has_file_name = names_another_file(self.texts, [*self._given, *self._named, *in_result])
        if self._before is None:
            return
        after, returned = self._states_of(self._given), self._states_of(in_result)
        if after is None or returned is None:
            return
        written = {state.resolved for state in returned}
        if any(state.resolved not in written for state in set(after).difference(self._before)):
            # Such an entry would fit again only if the call's work was undone, as by deleting the file.
            self.has_changed_file = True
            return
        # A global that names a file which the call has changed, such as a log, is not one of its inputs.
        read = [state for state in _states_of_files_among(self._named) if state in self._named_before]
        self.files = list(dict.fromkeys([*after, *returned, *read]))

    def _states_of(self, paths: Iterable[str]) -> list[FileState] | None:
        try:
            return states_of(paths)
        except NoFileError:
            self.has_folder = True
        except (OSError, ValueError):
            # The function gets the same error if it needs the file.
            pass
        return None


def _states_of_files_among(paths: Iterable[str]) -> list[FileState]:
    """Leave out folders: a global such as ``OUT = Path("out")`` must not keep a function from being cached."""
    states = []
    for path in paths:
        with suppress(OSError, ValueError):
            states += states_of([path])
    return states
