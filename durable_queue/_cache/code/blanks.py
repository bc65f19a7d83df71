"""Makes the cache ignore the value of a variable that cached calls fill, such as a lazy client or a counter.

Such a variable begins *blank*: as None, zero or an empty collection. Its later value depends on which calls have run
so far, and not on the program. So the cache goes on comparing the blank value.

Without this, the second run of a pipeline would repeat work. That run takes the first stage from the cache, so the
variable stays blank. The second stage would find another value than in the first run, and would run again.
"""

from collections.abc import Collection
from contextlib import suppress

from durable_queue._cache.code.changes import Changes
from durable_queue._cache.code.parts import Part, Parts
from durable_queue._cache.code.reach import CONSTRUCTORS, reach_of
from durable_queue._cache.code.variables import Place, Variable

_MAY_BE_BLANK = {type(None), int, float, list, dict, set}


def parts_of_function(
    kind: type[Parts], root: object, defaults: Collection[Variable], blanks: dict[Place, object]
) -> Parts:
    """Return the parts of a function or a class, with a blank value for each such variable.

    Args:
        kind: takes it apart.
        root: see `Parts`.
        defaults: see `Parts`.
        blanks: the variables that earlier functions have found blank, with their values. This function adds to it.
    """
    scope = kind.scope_class(root)
    scope.blanks = blanks
    parts, stand_ins = kind(root, defaults, scope=scope), {}
    for part in _filled_by_calls(root, parts):
        place, value = part.variable.place, part.variable.value
        if type(value) in _MAY_BE_BLANK and not value:
            blanks.setdefault(place, type(value)())
        elif place in blanks or parts.is_opaque(part):
            stand_ins[place] = blanks.get(place)
    if not stand_ins:
        return parts
    with_stand_ins = kind(root, defaults, stand_ins, scope)
    with_stand_ins.replaced = [part for part in parts.found if part.variable.place in stand_ins]
    return with_stand_ins


def _filled_by_calls(root: object, parts: Parts) -> list[Part]:
    """Return the variables that a call of `root` may assign.

    A variable is left out if only another method of the class assigns it. An uncached task may call that method to
    change a setting, which the cache must notice.
    """
    candidates = [
        one for one in parts.found if one.variable.owner is not None and parts.changes.has(one.variable.words)
    ]
    if candidates:
        # `Code` searches too, and deals with a global that cannot be searched.
        with suppress(Exception):
            called = reach_of(root, parts.functions, parts.scope).functions
            changes = Changes(one.__code__ for one in called if one.__name__ not in CONSTRUCTORS)
            return [part for part in candidates if changes.has(part.variable.words)]
    return []
