"""Notices that the program has changed a setting after the cache took its digest.

A setting is a variable that a cached function reads, and does not change itself. Settings are compared for every call,
so a large one is only checked for being the same object.
"""

from collections.abc import Iterable

from durable_queue._cache.code.parts import Part, Parts
from durable_queue._core.util.json_text import SCALARS

_LARGE = 300
"""The `Part.size` above which the contents of a setting are not compared again."""


class _Setting:
    """A part with the object that was last found in its variable.

    Attributes:
        differs: whether that object had another digest than the part.
    """

    def __init__(self, part: Part) -> None:
        self.part = part
        self.value = part.variable.value
        self.differs = False


class Settings:
    """The settings of one function.

    The bytecode does not show every change that the function makes, such as a change inside a library. So a variable
    stops counting as a setting if its contents change during the first call of the function. A change during a later
    call has the same effect if the code may pass the variable to a helper that changes its argument.

    Args:
        candidates: the variables that the function reads, except those that its code is seen to change.
        parts: takes their digests again.
    """

    def __init__(self, candidates: Iterable[Part], parts: Parts) -> None:
        self._parts = parts
        self._watched = list(
            {(one.name, id(one.variable.value)): _Setting(one) for one in candidates}.values()
        )
        self._has_returned = False
        self._running: set[object] = set()

    def begin_call(self, call: object) -> None:
        """Note that the function is about to be called."""
        if self._watched:
            self._running.add(call)

    def end_call(self, call: object, *, has_returned: bool) -> None:
        """Note that a call is over; nothing happens if it has not begun.

        Ask for `differences` first, so that the changes which the call has made count as its own.
        """
        if call in self._running:
            self._running.remove(call)
            self._has_returned |= has_returned

    def differences(self) -> list[Part]:
        """Return the settings that have another value now."""
        self._compare()
        return [one.part for one in self._watched if one.differs]

    def _compare(self) -> None:
        for setting in list(self._watched):
            part = setting.part
            try:
                value = part.variable.read_again() if part.variable.read_again else setting.value
            except Exception:  # noqa: BLE001, S112 - another thread is changing it, which the next call then notices
                continue
            is_same_object = value is setting.value
            if is_same_object and (type(value) in SCALARS or part.size > _LARGE):
                continue
            differs = self._parts.digest_again(value) != part.digest
            if differs and is_same_object and not setting.differs and self._may_be_changed_by_call(part):
                self._forget(part.variable.words)
            setting.value, setting.differs = value, differs

    def _may_be_changed_by_call(self, part: Part) -> bool:
        return bool(self._running) and (
            not self._has_returned or self._parts.changes.may_have(part.variable.words)
        )

    def _forget(self, words: tuple[str, ...]) -> None:
        """Stop watching a variable, and the keys and attributes that the code reads from it."""
        self._watched = [one for one in self._watched if one.part.variable.words[: len(words)] != words]
