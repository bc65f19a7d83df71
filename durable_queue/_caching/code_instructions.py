"""Read a code object: what it does apart from its layout in the source, and which outer variables it uses."""

from __future__ import annotations

import dis
from bisect import bisect_left
from collections.abc import Collection, Iterator, Sequence
from functools import lru_cache
from itertools import pairwise, takewhile
from types import CodeType
from typing import NamedTuple

_PADDING = {"NOP", "EXTENDED_ARG", "NOT_TAKEN"}
_JUMPS = {*dis.hasjrel, *dis.hasjabs}
_LOADS_GLOBAL = {"LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"}
_LOADS_CELL = {"LOAD_DEREF", "LOAD_CLASSDEREF", "LOAD_FROM_DICT_OR_DEREF"}
_LOADS_ATTRIBUTE = {"LOAD_ATTR", "LOAD_METHOD"}
_INSTANCE = ("self", "cls")
_ASSIGNS_VARIABLE = {"STORE_GLOBAL", "DELETE_GLOBAL", "STORE_DEREF"}
_LONGEST_TARGET = 50
"""How many instructions the target of an assignment may have, as in ``counts[key(row)] += 1``."""
_CHANGING_METHODS = {
    *("add", "append", "appendleft", "clear", "discard", "extend", "extendleft", "insert", "move_to_end"),
    *("pop", "popitem", "popleft", "remove", "reverse", "rotate", "setdefault", "sort", "subtract", "update"),
}


class Use(NamedTuple):
    """One place where code loads a global or a variable of its closure.

    Attributes:
        name: the variable.
        is_global: False for a variable of the closure.
        attributes: those that follow at once, as in ``name.first.second``.
        key: the text in brackets that follows those, as in ``name.first["key"]``; None without one.
        is_updated: the statement is ``name += ...`` or ``name[...] += ...``, with any operator.
    """

    name: str
    is_global: bool
    attributes: tuple[str, ...]
    key: str | None
    is_updated: bool


def steps_of(code: CodeType) -> tuple[str, tuple[object, ...]]:
    """Return the instructions as a text without line numbers, and the constants that they load, in order.

    The compiler pads and fuses instructions according to the lines that they are on. Both are undone here.
    """
    instructions = _instructions(code)
    offsets = [one.offset for one in instructions]
    handlers = {
        index: (bisect_left(offsets, entry.target), entry.depth, entry.lasti)
        for entry in dis.Bytecode(code).exception_entries  # type: ignore[attr-defined]
        for index in range(bisect_left(offsets, entry.start), bisect_left(offsets, entry.end))
    }
    starts = [0]
    for one in instructions:
        starts.append(starts[-1] + len(_unfused(one)))

    steps: list[object] = []
    constants = []
    for index, one in enumerate(instructions):
        if handler := handlers.get(index):
            handler = (starts[handler[0]], *handler[1:])
        if _is_line_of_class(instructions, index):
            continue
        if one.opcode in dis.hasconst:
            constants.append(code.co_consts[one.arg or 0])
            steps.append((one.opname, handler))
        elif one.opcode in _JUMPS:
            steps.append((one.opname, starts[bisect_left(offsets, one.argval)], handler))
        else:
            steps += [(*step, handler) for step in _unfused(one)]
    return ascii(steps), tuple(constants)


def uses_of(code: CodeType) -> Iterator[Use]:
    """Yield each use of an outer variable, also by the functions, classes and comprehensions inside this code."""
    instructions = _instructions(code)
    for index, one in enumerate(instructions):
        if one.opname in _LOADS_GLOBAL or (one.opname in _LOADS_CELL and one.argval in code.co_freevars):
            following = (instructions[later] for later in range(index + 1, len(instructions)))
            attributes = list(takewhile(lambda later: later.opname in _LOADS_ATTRIBUTE, following))
            yield Use(
                one.argval,
                one.opname in _LOADS_GLOBAL,
                tuple(later.argval for later in attributes),
                _text_operand(instructions, index + 1 + len(attributes), "[]"),
                _begins_update(instructions, index),
            )
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from (use for use in uses_of(constant) if use.is_global or use.name in code.co_freevars)


def words_of(code: CodeType) -> Iterator[str]:
    """Yield the names and the constant strings of this code and of the code inside it."""
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from words_of(constant)
        else:
            members = constant if isinstance(constant, tuple) else (constant,)
            yield from (member for member in members if isinstance(member, str))


def joined_names_of(code: CodeType) -> Iterator[str]:
    """Yield each text that this code joins to a path: ``a/b.txt`` for ``folder / "a" / "b.txt"``."""
    for inner in _nested(code):
        instructions, index = _instructions(inner), 0
        while index < len(instructions):
            names = []
            while (name := _text_operand(instructions, index, "/")) is not None:
                names.append(name)
                index += 2
            if names:
                yield "/".join(names)
            index += 1


def texts_of(code: CodeType) -> Iterator[str]:
    """Yield the constant strings that this code and the code inside it load; a docstring is none of them."""
    for inner in _nested(code):
        for one in _instructions(inner):
            if one.opcode in dis.hasconst:
                members = one.argval if isinstance(one.argval, tuple) else (one.argval,)
                yield from (member for member in members if isinstance(member, str))


def imports_of(code: CodeType) -> Iterator[str]:
    """Yield the modules that this code and the code inside it import. A relative import begins with a dot."""
    for inner in _nested(code):
        instructions = _instructions(inner)
        for index, one in enumerate(instructions):
            if one.opname == "IMPORT_NAME":
                # The two instructions before it load the level and the imported names.
                level, names = (instructions[index - back].argval for back in (2, 1))
                yield "." * level + (one.argval or names[0])


def changed_names_of(code: CodeType) -> Iterator[str]:
    """Yield the outer variables that this code assigns to or changes, and the attributes of those and of ``self``.

    A change by a function that gets the value as an argument is not found; see `changes_parameter`.
    """
    for inner in _nested(code):
        changed_locals = _changed_locals(inner)
        for one, following in _with_following(inner):
            if one.opname in _ASSIGNS_VARIABLE and one.argval not in inner.co_cellvars:
                yield one.argval
            elif one.opname in _LOADS_GLOBAL | _LOADS_CELL or _local_of(one) in _INSTANCE:
                yield from _changed_name(str(one.argval), following, changed_locals)


def changes_parameter(code: CodeType) -> bool:
    """Whether this code changes the contents of one of its arguments, other than ``self``."""
    parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    return not _changed_locals(code).difference(_INSTANCE).isdisjoint(parameters)


def _changed_locals(code: CodeType) -> set[str]:
    loads = ((_local_of(one), following) for one, following in _with_following(code))
    return {name for name, following in loads if name and _changed_name(name, following, ())}


def _with_following(code: CodeType) -> Iterator[tuple[dis.Instruction, Sequence[dis.Instruction]]]:
    instructions = _instructions(code)
    return (
        (one, instructions[index + 1 : index + _LONGEST_TARGET]) for index, one in enumerate(instructions)
    )


def _local_of(one: dis.Instruction) -> str | None:
    """Return the local variable that an instruction leaves on top of the stack, or None."""
    operation, name = _unfused(one)[-1]
    return str(name) if operation.startswith("LOAD_FAST") else None


def _changed_name(
    name: str, following: Sequence[dis.Instruction], changed_locals: Collection[str]
) -> list[str]:
    """Return the variable that has just been loaded, or one of its attributes, if these instructions change that."""
    # How many values lie on the stack above the loaded one. `COPY` begins an augmented assignment.
    above = 0
    for one, after in pairwise(following):
        if above == 0 and one.opname in ("STORE_ATTR", "DELETE_ATTR"):
            return [one.argval]
        if above == 0 and one.opname.startswith("STORE_FAST"):
            return [name] if _unfused(one)[0][1] in changed_locals else []
        if above == 0 and one.opname == "COPY" and after.opname in _LOADS_ATTRIBUTE:
            return [after.argval]
        if above == 0 and one.opname in _LOADS_ATTRIBUTE:
            if one.argval in _CHANGING_METHODS:
                return [name]
            name = one.argval
        elif above == 1 and one.opname in ("STORE_SUBSCR", "DELETE_SUBSCR", "COPY"):
            return [name]
        else:
            is_lookup = above == 1 and _operator_of(one) == "[]"
            above += dis.stack_effect(one.opcode, one.arg)
            if (above <= 0 and not is_lookup) or one.opcode in _JUMPS:
                break
    return []


def _nested(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _nested(constant)


def _operator_of(one: dis.Instruction) -> str | None:
    return {"BINARY_OP": one.argrepr, "BINARY_SUBSCR": "[]"}.get(one.opname)


def _text_operand(instructions: Sequence[dis.Instruction], index: int, operator: str) -> str | None:
    """Return the text that is loaded at an index, if it is the right operand of this operator."""
    match instructions[index : index + 2]:
        case [load, use] if load.opname == "LOAD_CONST" and type(load.argval) is str:
            return load.argval if _operator_of(use) == operator else None
    return None


@lru_cache(maxsize=512)
def _instructions(code: CodeType) -> list[dis.Instruction]:
    return [one for one in dis.get_instructions(code) if one.opname not in _PADDING]


def _unfused(one: dis.Instruction) -> list[tuple[str, object]]:
    """Return name and argument of an instruction, or of the two that one like ``STORE_FAST_LOAD_FAST`` stands for."""
    name = one.opname.replace("_BORROW", "")
    if name.count("_FAST") == 2:
        first, _, second = name.partition("_FAST_")
        return [(f"{first}_FAST", one.argval[0]), (second, one.argval[1])]
    is_named = one.opcode in dis.hasname or one.opcode in dis.haslocal or one.opcode in dis.hasfree
    return [(name, one.argrepr if is_named else one.arg)]


def _is_line_of_class(instructions: Sequence[dis.Instruction], index: int) -> bool:
    """From Python 3.13 on, the body of a class stores its own line number."""
    return any(
        one.opname == "STORE_NAME" and one.argval == "__firstlineno__"
        for one in instructions[index + 1 : index + 2]
    )


def _begins_update(instructions: Sequence[dis.Instruction], start: int) -> bool:
    """Whether this load is the target of an augmented assignment, and not a part of its key or its value.

    Only the first load of a statement leaves the stack as it found it once the statement has stored its value.
    """
    depth = 0
    is_in_place = False
    for index in range(start, len(instructions)):
        one = instructions[index]
        depth += dis.stack_effect(one.opcode, one.arg)
        if one.opname.startswith("STORE_"):
            is_target = one.opname == "STORE_SUBSCR" or (
                one.opname in ("STORE_GLOBAL", "STORE_DEREF") and one.argval == instructions[start].argval
            )
            return is_target and is_in_place and depth == 0
        if depth <= 0 or one.opcode in _JUMPS:
            break
        if one.opname != "SWAP":
            is_in_place = one.opname == "BINARY_OP" and one.argrepr.endswith("=")
    return False
