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
from collections.abc import Callable, Iterable
from contextlib import suppress
from types import CodeType
from typing import NamedTuple

from durable_queue._cache.reads.callers import Function
from durable_queue._cache.reads.read import ASKED, Read
from durable_queue._cache.reads.words import Name, Words, varying_patterns

_MOST_KEPT = 3000
"""A queue may run for months. The reads that were inherited least recently are dropped first."""

_MOST_CALLS = 100
"""From how many calls one call inherits. If each call loads a file that no argument explains, none is likely kept."""


class _Kept(NamedTuple):
    """One read through one keeper.

    Attributes:
        call: is equal for the reads of one call.
        function: the name of the function that has read, if that may find the keeper in a way that no global shows.
    """

    read: Read
    name: Name
    function: str | None
    keeper: weakref.ref[object]
    file_of_keeper: str
    call: object

    def concerns(self, function: Function) -> bool:
        keeper = self.keeper()
        if id(keeper) in function.reached or self.file_of_keeper in function.modules:
            return True
        # Most objects of a library live only as long as the call that has made them.
        return self.function == function.name and (self.read.has_ended or type(keeper) is CodeType)


_kept: dict[tuple[object, ...], _Kept] = {}
_lock = threading.Lock()


def keep(
    read: Read, name: Name, function: Function, keepers: Iterable[tuple[object, str]], *, call: object
) -> None:
    """Note a read of a call that still runs. Another call may already be using what it has loaded."""
    with _lock:
        for keeper, file in keepers:
            key = id(keeper), file, read.key
            # A keeper that only asks for the time of a file may go on using what it has read before.
            if read.how is ASKED and key in _kept and _kept[key].keeper() is keeper:
                continue
            reader = None if id(keeper) in function.reached else function.name
            with suppress(TypeError):  # Not every object takes a weak reference.
                _kept[key] = _Kept(read, name, reader, weakref.ref(keeper), file, call)
        while len(_kept) > _MOST_KEPT:
            del _kept[next(iter(_kept))]


def inherited_by(function: Function, get_words: Callable[[], Words]) -> list[Read]:
    """Return the reads that a call inherits. This does not look at the disk."""
    if not _kept:
        return []
    with _lock:
        for key in [key for key, one in _kept.items() if one.keeper() is None or one.read.is_written]:
            del _kept[key]
        if not (candidates := {key: one for key, one in _kept.items() if one.concerns(function)}):
            return []
        words, names = get_words().all, [one.name for one in candidates.values()]
        of_rows = varying_patterns(names) & {name.pattern for name in names if name.words <= words}
        keys = [
            key
            for key, one in candidates.items()
            if one.name.pattern not in of_rows or one.name.words - words <= function.constants.all
        ]
        calls = set(list(dict.fromkeys(candidates[key].call for key in keys))[:_MOST_CALLS])
        keys = [key for key in keys if candidates[key].call in calls]
        for key in keys:
            _kept[key] = _kept.pop(key)
    return [candidates[key].read for key in keys]
