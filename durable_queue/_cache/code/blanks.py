"""Makes the cache ignore the value of a variable that cached calls fill, such as a lazy client, a memo or a counter.

Such a variable begins *blank*: as None, zero or an empty collection. Its later value depends on which calls have run
so far, and not on the program. So the cache goes on comparing the blank value.

Without this, the second run of a pipeline would repeat work. That run takes the first stage from the cache, so the
variable stays blank. The second stage would find another value than in the first run, and would run again.

Within one start of a queue, a variable that was found blank stays so. An attribute, and any variable in a later start,
stays so only while it is as the calls have left it. The program may have put a setting there meanwhile.
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import cached_property, partial
from itertools import islice

from durable_queue._cache.code.changes import Changes
from durable_queue._cache.code.parts import Parts
from durable_queue._cache.code.reach import CONSTRUCTORS, reach_of
from durable_queue._cache.code.scope import ABSENT
from durable_queue._cache.code.variables import Place, Variable
from durable_queue._core.util.objects import attributes_of, body_of, is_a, lineage_of

_MAY_BE_BLANK = {type(None), int, float, list, dict, set}

_MOST_ITEMS = 100
"""How many items of a collection tell whether the program has changed it."""

_MOST_SLOTS = 1000


class Slot:
    """A variable or an attribute that was blank, and that calls fill.

    Args:
        blank: the value that counts for it.
        read: returns what it holds now.
    """

    def __init__(self, blank: object, read: Callable[[], object]) -> None:
        self.blank, self._read = blank, read
        self._running: set[object] = set()
        self._left = self._contents()

    def begin_call(self, call: object) -> None:
        """Note that a call may fill it from now on."""
        self._running.add(call)

    def end_call(self, call: object) -> None:
        """Note what a call has left; nothing happens if that call has not begun."""
        if call in self._running:
            self._left = self._contents()
            self._running.discard(call)

    @property
    def is_as_left(self) -> bool:
        """Whether nothing but calls has changed it."""
        now = self._contents()
        return bool(self._running) or list(map(id, now)) == list(map(id, self._left))

    def _contents(self) -> list[object]:
        # Another call may be adding to it.
        with suppress(RuntimeError):
            value = self._read()
            if type(value) is dict:
                return [value, *islice(reversed(value.values()), _MOST_ITEMS)]
            return (
                [value, *islice(value, _MOST_ITEMS)] if type(value) is list or type(value) is set else [value]
            )
        return []


_slots: dict[Place, Slot] = {}


def parts_of_function(
    kind: type[Parts], root: object, defaults: Collection[Variable], blanks: dict[Place, object]
) -> tuple[Parts, list[Slot]]:
    """Return the parts of a function or a class, with a blank value for each such variable, and those variables.

    Args:
        kind: takes it apart.
        root: see `Parts`.
        defaults: see `Parts`.
        blanks: the variables that earlier functions of this start have found blank, with their values. This function
            adds to it.
    """
    parts = kind(root, defaults)
    changes = _changes_by_calls(root, parts)
    slots, stand_ins, attributes = [], {}, {}
    for part in parts.found:
        variable, place = part.variable, part.variable.place
        if variable.owner is None or variable.read_again is None or not changes.has(variable.words):
            continue
        if slot := _slot_of(place, variable.value, variable.read_again):
            slots.append(slot)
            blanks.setdefault(place, slot.blank)
        if not _is_blank(variable.value) and (place in blanks or parts.is_opaque(part)):
            stand_ins[place] = blanks.get(place)
    has_filled_attribute = False
    for owner, name in _filled_attributes(parts, changes):
        read = partial(_attribute_of, owner, name)
        if slot := _slot_of((id(owner), f".{name}"), read(), read):
            slots.append(slot)
            attributes[id(owner), name] = slot.blank
            has_filled_attribute |= not _is_blank(read())
    # A later digest, which looks for a changed setting, has to leave them out too.
    parts.scope.blank_attributes = attributes
    if not (stand_ins or has_filled_attribute):
        return parts, slots
    with_stand_ins = kind(root, defaults, stand_ins, parts.scope)
    with_stand_ins.replaced = [part for part in parts.found if part.variable.place in stand_ins]
    return with_stand_ins, slots


def _is_blank(value: object) -> bool:
    return value is ABSENT or (type(value) in _MAY_BE_BLANK and not value)


def _slot_of(place: Place, value: object, read: Callable[[], object]) -> Slot | None:
    """Return the slot at a place if that is blank, or was blank and is as calls have left it; otherwise None."""
    # A slot keeps its owner alive, so no later object gets the address that is in its place.
    if (slot := _slots.get(place)) is not None and slot.is_as_left:
        return slot
    if not _is_blank(value):
        return None
    slot = _slots[place] = Slot(value if value is ABSENT else type(value)(), read)
    if len(_slots) > _MOST_SLOTS:
        del _slots[next(iter(_slots))]
    return slot


def _changes_by_calls(root: object, parts: Parts) -> Changes:
    """Return what a call of `root` may assign.

    A variable is left out if only another method of the class assigns it. An uncached task may call that method to
    change a setting, which the cache must notice.
    """
    if parts.changes.attributes:
        # `Code` searches too, and deals with a global that cannot be searched.
        with suppress(Exception):
            called = reach_of(root, parts.functions, parts.scope).functions
            return Changes(one.__code__ for one in called if one.__name__ not in CONSTRUCTORS)
    return Changes(())


def _filled_attributes(parts: Parts, changes: Changes) -> Iterator[tuple[object, str]]:
    """Yield the attributes of the user's objects that calls may fill, with their owners."""
    objects = [parts.scope.instance, *(one for part in parts.found for one in part.objects)]
    lazy_names: dict[type, list[str]] = {}
    for owner in {id(one): one for one in objects}.values():
        if (kind := type(owner)) not in lazy_names:
            members = (member for base in lineage_of(kind) for member in body_of(base).items())
            lazy_names[kind] = [name for name, member in members if is_a(member, cached_property)]
        assigned = changes.attributes.intersection(attributes_of(owner)) if changes.attributes else ()
        if (lazy_names[kind] or assigned) and not parts.describer.is_opaque(owner):
            yield from ((owner, name) for name in {*lazy_names[kind], *assigned})


def _attribute_of(owner: object, name: str) -> object:
    return attributes_of(owner).get(name, ABSENT)
