"""The files that a call may use without opening them, because an earlier call in this process has loaded them.

Only a *keeper* can hand a file on: a helper with a decorator like `functools.cache`, a function that stores
something outside itself, an import, or an object of a library, such as a Jinja environment. A file that was read with
no keeper on the stack concerns only its own call.

The rule: a call inherits what was read through a keeper that is still alive, if its function has done that reading or
can reach that keeper. The exception is the file of another row: its name has an argument where the name of one of this
call's files has another.
"""

import threading
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from types import CodeType
from typing import NamedTuple

from durable_queue._cache.reads.callers import Function
from durable_queue._cache.reads.read import ASKED, Read
from durable_queue._cache.reads.words import Name, Pattern, Word, Words

_MOST_OF_PATTERN = 10_000
"""A queue may run for months, so the files of the oldest rows are dropped."""

_MOST_PATTERNS = 3000
"""Further ones are not noted. The first ones are those that all calls share."""

_MOST_CALLS = 100
"""From how many calls one call inherits. If each call loads a file that no argument explains, none is likely kept."""


class _Keeper(NamedTuple):
    """Something through which a file was read.

    Attributes:
        file: that of its code.
        function: the name of the function that has read, if that may find the keeper in a way that no global shows.
    """

    get: weakref.ref[object]
    file: str
    function: str | None

    def is_reached_by(self, function: Function) -> bool:
        return (
            id(self.get()) in function.reached
            or self.file in function.modules
            or self.file in function.imported
        )


class _Kept(NamedTuple):
    """One read through one keeper. `call` is equal for the reads of one call."""

    read: Read
    words: frozenset[Word]
    keeper: _Keeper
    call: object

    def concerns(self, function: Function) -> bool:
        if (keeper := self.keeper.get()) is None or self.read.is_written:
            return False
        # Most objects of a library live only as long as the call that has made them.
        is_lasting = self.read.has_ended or type(keeper) is CodeType
        return self.keeper.is_reached_by(function) or (is_lasting and self.keeper.function == function.name)


class _Shelf:
    """The kept files whose names have one pattern. There may be one for each row, so they are found by their words."""

    def __init__(self) -> None:
        self.keepers: dict[object, _Keeper] = {}
        self._by_word: dict[Word | None, dict[object, _Kept]] = {}

    def add(self, kept: _Kept) -> None:
        """Add a read, in the place of an earlier one of the same thing through the same keeper."""
        key = id(kept.keeper.get()), kept.keeper.file
        self.keepers[*key, kept.keeper.function] = kept.keeper
        # A word that all rows share, such as a language, would lead to all of their files.
        word = min(sorted(kept.words), key=lambda one: len(self._by_word.get(one, ())), default=None)
        for one in kept.words or [word]:
            if (earlier := self._by_word.get(one, {}).get((key, kept.read.key))) is not None:
                # A keeper that only asks for the time of a file may go on using what it has read before.
                if kept.read.how is ASKED and earlier.keeper.get() is not None:
                    return
                word = one
        self._by_word.setdefault(word, {})[key, kept.read.key] = kept
        if len(self._by_word) > _MOST_OF_PATTERN:
            del self._by_word[next(iter(self._by_word))]

    def for_call(self, function: Function, words: frozenset[Word]) -> Iterable[_Kept]:
        """Return the reads that a call with these words inherits."""
        if not any(self._named_by(words, function)):
            return (one for some in self._by_word.values() for one in some.values() if one.concerns(function))
        return self._named_by(words | function.constants.all, function)

    def _named_by(self, words: frozenset[Word], function: Function) -> Iterator[_Kept]:
        found = (one for word in sorted(words) for one in self._by_word.get(word, {}).values())
        return (one for one in found if one.words <= words and one.concerns(function))


_shelves: dict[Pattern, _Shelf] = {}
_lock = threading.Lock()


def keep(
    read: Read, name: Name, function: Function, keepers: Iterable[tuple[object, str]], *, call: object
) -> None:
    """Note a read of a call that still runs. Another call may already be using what it has loaded."""
    with _lock:
        shelf = _shelves.setdefault(name.pattern, _Shelf())
        for keeper, file in keepers:
            reader = None if id(keeper) in function.reached else function.name
            with suppress(TypeError):  # Not every object takes a weak reference.
                shelf.add(_Kept(read, name.words, _Keeper(weakref.ref(keeper), file, reader), call))
        if len(_shelves) > _MOST_PATTERNS:
            del _shelves[name.pattern]


def inherited_by(function: Function, get_words: Callable[[], Words]) -> list[Read]:
    """Return the reads that a call inherits. This does not look at the disk."""
    if not _shelves:
        return []
    reads: list[Read] = []
    calls: set[object] = set()
    with _lock:
        # The files without an argument in their names come first, because every call needs those.
        for pattern, shelf in sorted(_shelves.items(), key=lambda pair: None in pair[0]):
            shelf.keepers = {key: one for key, one in shelf.keepers.items() if one.get() is not None}
            if not shelf.keepers:
                del _shelves[pattern]
            elif any(
                one.function == function.name or one.is_reached_by(function) for one in shelf.keepers.values()
            ):
                for kept in shelf.for_call(function, get_words().all):
                    if kept.call not in calls and len(calls) == _MOST_CALLS:
                        break
                    calls.add(kept.call)
                    reads.append(kept.read)
    return reads
