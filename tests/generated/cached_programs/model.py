"""What S29 says that the cache keeps, takes and tells. Nothing here uses the code of the cache."""

from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from tests.generated.cached_programs.pieces import FILES, UNCOMPARED, reached_from
from tests.generated.cached_programs.programs import Function

KEPT = 3
OWN_CODE, DEFAULT, VERSION = "its code", "the default of option", "version="
UNKNOWN_CODE, A_FILE = "its code or globals", "a file"


def outline_of(function):
    """Return the numbers of a function's code and globals that can be compared, by name. No file is among them."""
    pieces = [one for one in reached_from(function) if one.kind not in (*FILES, UNCOMPARED)]
    own = {OWN_CODE: function.number, DEFAULT: function.default, VERSION: function.version or 1}
    return own | {one.name: one.number for one in pieces}


class Value(NamedTuple):
    returned: str | Path | None
    content: str | None
    """The text of the file, if a path is returned."""


class Reason(NamedTuple):
    names: frozenset[str]
    has_advice: bool = False


@dataclass(eq=False)
class Result:
    value: Value
    state: dict[str, int]
    """The numbers that the cache compares, by name. If a pool process has differed, only the inputs are known."""
    numbers: dict[str, int]
    """The numbers of all pieces as the function has really seen them."""
    own_files: dict[Path, object]
    global_files: dict[str, object]


class Call:
    """A call of a cached function as the program is now.

    Args:
        function: what is called.
        arguments: what the call is given.
        files: the contents of each file that exists when the call is looked up, by its path.
        results: those of its entry, the one that was used last first. The call changes this list.
    """

    def __init__(self, function: Function, arguments, files, results: list[Result]):
        self.function, self.results = function, results
        self._pieces = {one.name: one for one in reached_from(function)}
        self.numbers = {name: one.number for name, one in self._pieces.items()}
        self._state = outline_of(function)
        self._global_files = {
            name: files[Path(*one.files())] for name, one in self._pieces.items() if one.kind in FILES
        }
        self._inputs = {VERSION} if function.takes_option else {VERSION, DEFAULT}
        values = arguments[1]["all"] if isinstance(arguments[1], dict) else arguments
        self._own_files = {one: files.get(one) for one in values if isinstance(one, Path)}

    # Taking and keeping

    def fitting(self):
        return [one for one in self.results if one.own_files == self._own_files and not self._obstacles(one)]

    def best(self):
        """Return the results that the call may take. There are several only if a piece may count as several names."""
        return self._nearest(self.fitting(), self._differences, prefers_recent=True)

    def take(self, result):
        self.results.remove(result)
        self.results.insert(0, result)

    def keep(self, value, numbers, files):
        """Store a result, given the numbers that the function has seen and the files after the call."""
        own_files = {path: files.get(path) for path in self._own_files}
        # An edit of an input may be undone. A file that the earlier call has written would not come back.
        writes = value.content is not None
        others = [one for one in self.results if not (writes and one.state == self._state)]
        if value.returned is None:
            others = []
        known = self._state if numbers == self.numbers else self._inputs
        state = {name: self._state[name] for name in known}
        self.results[:] = [Result(value, state, numbers, own_files, self._global_files), *others][:KEPT]

    # Telling

    def needs_reason(self):
        """Whether a miss has a cause that all calls of the function share."""
        return bool(self.results) and all(map(self._obstacles, self.results))

    def true_reasons(self):
        """Return what a line may say of a miss. It may leave out the results whose own files have changed."""
        usable = [one for one in self.results if one.own_files == self._own_files]
        nearest = [one for some in (self.results, usable) for one in self._nearest(some, self._obstacles)]
        return {Reason(names, not names & self._inputs) for names in map(self._obstacles, nearest) if names}

    def changed_own_files(self):
        """Return the files of this call that are all that keeps it from taking some result."""
        results = [one for one in self.results if not self._obstacles(one)]
        return {
            path for one in results for path, then in one.own_files.items() if self._own_files[path] != then
        }

    def changes_since_last_use(self):
        return self._differences_of_code(self.results[0]) or frozenset({A_FILE})

    # Comparing

    def _differences(self, result):
        files = (name for name, now in self._global_files.items() if result.global_files[name] != now)
        return self._differences_of_code(result).union(files)

    def _differences_of_code(self, result):
        found = frozenset(name for name, then in result.state.items() if self._state[name] != then)
        return found if found or OWN_CODE in result.state else frozenset({UNKNOWN_CODE})

    def _obstacles(self, result):
        """Return the differences that keep the call from taking a result."""
        found = self._differences(result)
        return found if self.function.cache is True else found & self._inputs

    def _nearest(self, results, names_of, *, prefers_recent=False):
        """Return the results that may differ in the fewest names."""

        def beats(one, other):
            ours, theirs = names_of(one) - names_of(other), names_of(other) - names_of(one)
            most = sum(self._pieces[name].most_names() if name in self._pieces else 1 for name in ours)
            is_preferred = prefers_recent and results.index(one) < results.index(other)
            return most < len(theirs) or (most == len(theirs) and is_preferred)

        return [one for one in results if not any(beats(other, one) for other in results)]


class Cache:
    def __init__(self):
        self._entries = defaultdict(list)

    def call(self, function, arguments, files):
        return Call(function, arguments, files, self._entries[repr(arguments)])
