"""Reads from bytecode which variables some functions change, such as a counter or a dict of known answers.

Variables are matched by name, so the answer is approximate. The answer alone never makes a call a hit or a miss. The
cache uses it to tell a value that the functions change themselves from a setting that the program has changed.
"""

import dis
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import pairwise
from types import CodeType, FunctionType
from typing import Literal

from durable_queue._cache.code.instructions import (
    JUMPS,
    LOADS_ATTRIBUTE,
    LOADS_CELL,
    LOADS_GLOBAL,
    ONLY_ADD,
    instructions_of,
    nested_in,
    operator_of,
    unfused,
    uses_of,
)
from durable_queue._core.util.objects import attributes_of, name_of

_Fate = Literal["changed", "passed", "read"]

_INSTANCE = ("self", "cls")
_ASSIGNS_VARIABLE = {"STORE_GLOBAL", "DELETE_GLOBAL", "STORE_DEREF"}
_CALLS = {"CALL", "CALL_KW"}
_CHANGING_METHODS = {
    *("add", "append", "appendleft", "clear", "discard", "extend", "extendleft", "insert", "move_to_end"),
    *("pop", "popitem", "popleft", "remove", "reverse", "rotate", "setdefault", "sort", "subtract", "update"),
}
_LONGEST_TARGET = 50
"""How many instructions the target of an assignment may have, as in ``counts[key(row)] += 1``."""


class Changes:
    """What some functions assign to, or change in place.

    Attributes:
        variables: globals and variables of closures, and the attributes of those.
        attributes: all names in `variables`, and the attributes of ``self``.
        is_parameter_changed: whether one of the functions changes an argument.
    """

    def __init__(self, functions: Iterable[CodeType]) -> None:
        self.variables: set[str] = set()
        self.attributes: set[str] = set()
        self._passed: set[str] = set()
        self.is_parameter_changed = False
        for function in functions:
            for code in nested_in(function):
                self._read(code)
        self.attributes |= self.variables

    def has(self, words: Sequence[str]) -> bool:
        """Whether the code changes a variable, or one of the attributes that follow its name."""
        return any(word in (self.attributes if index else self.variables) for index, word in enumerate(words))

    def may_have(self, words: Sequence[str]) -> bool:
        """Whether the code passes this variable to a function, and one of the functions changes an argument."""
        return self.is_parameter_changed and words[-1] in self._passed

    def _read(self, code: CodeType) -> None:
        loads = [(one, _local_of(one), following) for one, following in _with_following(code)]
        changed = {
            name for _, name, following in loads if name and _fate(name, following, ())[1] == "changed"
        }
        parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        self.is_parameter_changed |= not changed.difference(_INSTANCE).isdisjoint(parameters)
        for one, local, following in loads:
            if one.opname in _ASSIGNS_VARIABLE and one.argval not in code.co_cellvars:
                self.variables.add(one.argval)
            elif one.opname in LOADS_GLOBAL | LOADS_CELL or local in _INSTANCE:
                name, fate = _fate(local or one.argval, following, changed)
                if fate == "changed":
                    is_of_instance = (local or one.argval) in _INSTANCE
                    (self.attributes if is_of_instance else self.variables).add(name)
                elif fate == "passed":
                    self._passed.add(name)


@lru_cache(maxsize=512)
def stores_something(code: CodeType) -> bool:
    """Whether a function may put something where a later call finds it. Counting or logging calls does not count."""
    changes = Changes([code])
    only_added_to: set[str] = set()
    read: set[str] = set()
    for use in uses_of(code):
        words = (use.name, *use.attributes)
        if use.is_updated or words[-1] in ONLY_ADD:
            only_added_to.update(words)
        else:
            read.update(words)
    return changes.is_parameter_changed or bool(changes.attributes - (only_added_to - read))


def memoized_code(wrapper: object) -> CodeType | None:
    """Return the code beneath a decorator that has "cache" or "memo" in its names; None for anything else."""
    attributes = attributes_of(wrapper)
    if (inner := attributes.get("__wrapped__")) is None:
        return None
    name = wrapper.__code__.co_qualname if type(wrapper) is FunctionType else name_of(type(wrapper))
    while "__wrapped__" in attributes_of(inner):
        inner = attributes_of(inner)["__wrapped__"]
    is_memo = re.search("cache|memo", " ".join([name, *attributes]), re.IGNORECASE)
    return inner.__code__ if is_memo and type(inner) is FunctionType else None


def _with_following(code: CodeType) -> Iterator[tuple[dis.Instruction, Sequence[dis.Instruction]]]:
    instructions = instructions_of(code)
    return (
        (one, instructions[index + 1 : index + _LONGEST_TARGET]) for index, one in enumerate(instructions)
    )


def _local_of(one: dis.Instruction) -> str | None:
    """Return the local variable that an instruction leaves on top of the stack, or None."""
    operation, name = unfused(one)[-1]
    return str(name) if operation.startswith("LOAD_FAST") else None


def _fate(
    name: str, following: Sequence[dis.Instruction], changed_locals: Collection[str]
) -> tuple[str, _Fate]:
    """Return what the instructions after a load do, and to which name: the loaded one, or one of its attributes."""
    # How many values lie on the stack above the loaded one. `COPY` begins an augmented assignment.
    above = 0
    for one, after in pairwise(following):
        if above == 0 and one.opname in ("STORE_ATTR", "DELETE_ATTR"):
            return one.argval, "changed"
        if above == 0 and one.opname == "COPY" and after.opname in LOADS_ATTRIBUTE:
            return after.argval, "changed"
        if above == 0 and one.opname.startswith("STORE_FAST"):
            return name, "changed" if unfused(one)[0][1] in changed_locals else "read"
        if above == 1 and one.opname in ("STORE_SUBSCR", "DELETE_SUBSCR", "COPY"):
            return name, "changed"
        if above == 0 and one.opname in LOADS_ATTRIBUTE:
            if one.argval in _CHANGING_METHODS:
                return name, "changed"
            name = one.argval
            continue
        is_lookup = above == 1 and operator_of(one) == "[]"
        above += dis.stack_effect(one.opcode, one.arg)
        if above < 0 or (above == 0 and not is_lookup) or one.opcode in JUMPS:
            return name, "passed" if one.opname in _CALLS else "read"
    return name, "read"
