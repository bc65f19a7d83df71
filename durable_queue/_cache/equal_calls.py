"""Lets equal cached calls take turns, so that only the first one runs.

A call has the turn of its entry from before it reads that entry until its outcome is stored. So an equal call that has
waited finds the result, and no result is lost because two calls write one entry. The hits that the worker completes
in bulk take no turn, but they leave out a call whose turn is taken.
"""

import asyncio
from collections.abc import Iterable

from durable_queue._cache.calls import CachedCall, IdentifiedCall

type AnyCall = CachedCall | IdentifiedCall


class Turns:
    """The calls that have a turn, and the attempts that wait for one."""

    def __init__(self) -> None:
        self._holders: dict[str, AnyCall] = {}
        self._waiting: dict[str, list[asyncio.Event]] = {}
        self._forgotten: set[str] = set()

    def is_taken(self, call: AnyCall) -> bool:
        """Whether an equal call has the turn."""
        return call.name in self._holders

    def take(self, call: AnyCall) -> None:
        """Give a call the turn, which must be free."""
        self._holders[call.name] = call

    def note_forgotten(self, name: str) -> None:
        """Note that `forget` has emptied an entry. The call that has its turn may have read it before."""
        if name in self._holders:
            self._forgotten.add(name)

    def was_forgotten(self, call: AnyCall) -> bool:
        """Whether `forget` has emptied the entry of a call during its turn. It must not write back old results then."""
        return call.name in self._forgotten

    def when_free(self, call: AnyCall) -> asyncio.Event:
        """Return an event that is set when the turn is given back, or when the queue begins to stop."""
        self._waiting.setdefault(call.name, []).append(event := asyncio.Event())
        return event

    def give_back(self, call: AnyCall) -> None:
        """End the turn of a call, if it has one."""
        if self._holders.get(call.name) is call:
            del self._holders[call.name]
            self._forgotten.discard(call.name)
            self._wake([call.name])

    def wake_all(self) -> None:
        """End every wait."""
        self._wake(list(self._waiting))

    def _wake(self, names: Iterable[str]) -> None:
        for name in names:
            for event in self._waiting.pop(name, ()):
                event.set()
