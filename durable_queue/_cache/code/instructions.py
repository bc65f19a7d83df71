"""Read a code object: what it does apart from its layout in the source, and which outer variables it uses."""

import dis
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import takewhile
from types import CodeType
from typing import NamedTuple

_PADDING = {"NOP", "EXTENDED_ARG", "NOT_TAKEN"}
JUMPS = {*dis.hasjrel, *dis.hasjabs}
LOADS_GLOBAL = {"LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"}
LOADS_CELL = {"LOAD_DEREF", "LOAD_FROM_DICT_OR_DEREF"}
LOADS_ATTRIBUTE = {"LOAD_ATTR"}
ONLY_ADD = {"append", "appendleft", "extend", "add", "update"}
"""The methods that add to a collection, and tell nothing of it."""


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
    instructions = instructions_of(code)
    offsets = [one.offset for one in instructions]
    handlers = {
        index: (bisect_left(offsets, entry.target), entry.depth, entry.lasti)
        for entry in dis.Bytecode(code).exception_entries  # type: ignore[attr-defined]
        for index in range(bisect_left(offsets, entry.start), bisect_left(offsets, entry.end))
    }
    starts = [0]
    for one in instructions:
        starts.append(starts[-1] + len(unfused(one)))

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
        elif one.opcode in JUMPS:
            steps.append((one.opname, starts[bisect_left(offsets, one.argval)], handler))
        else:
            steps += [(*step, handler) for step in unfused(one)]
    return ascii(steps), tuple(constants)


def uses_of(code: CodeType) -> Iterator[Use]:
    """Yield each use of an outer variable, also by the functions, classes and comprehensions inside this code."""
    instructions = instructions_of(code)
    for index, one in enumerate(instructions):
        if one.opname in LOADS_GLOBAL or (one.opname in LOADS_CELL and one.argval in code.co_freevars):
            following = (instructions[later] for later in range(index + 1, len(instructions)))
            attributes = list(takewhile(lambda later: later.opname in LOADS_ATTRIBUTE, following))
            yield Use(
                one.argval,
                one.opname in LOADS_GLOBAL,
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
    for inner in nested_in(code):
        instructions, index = instructions_of(inner), 0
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
    for inner in nested_in(code):
        for one in instructions_of(inner):
            if one.opcode in dis.hasconst:
                members = one.argval if isinstance(one.argval, tuple) else (one.argval,)
                yield from (member for member in members if isinstance(member, str))


def imports_of(code: CodeType) -> Iterator[str]:
    """Yield the modules that this code and the code inside it import. A relative import begins with a dot."""
    for inner in nested_in(code):
        instructions = instructions_of(inner)
        for index, one in enumerate(instructions):
            if one.opname == "IMPORT_NAME":
                # The two instructions before it load the level and the imported names.
                level, names = (instructions[index - back].argval for back in (2, 1))
                yield "." * level + (one.argval or names[0])


def nested_in(code: CodeType) -> Iterator[CodeType]:
    """Yield a code object, and those of the functions, classes and comprehensions inside it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from nested_in(constant)


def operator_of(one: dis.Instruction) -> str | None:
    """Return the binary operator that an instruction applies, such as ``/`` or ``[]``; otherwise None."""
    return one.argrepr if one.opname == "BINARY_OP" else None


def _text_operand(instructions: Sequence[dis.Instruction], index: int, operator: str) -> str | None:
    """Return the text that is loaded at an index, if it is the right operand of this operator."""
    match instructions[index : index + 2]:
        case [load, use] if load.opname == "LOAD_CONST" and type(load.argval) is str:
            return load.argval if operator_of(use) == operator else None
    return None


@lru_cache(maxsize=512)
def instructions_of(code: CodeType) -> list[dis.Instruction]:
    """Return the instructions without padding. The list is shared, and must not be changed."""
    return [one for one in dis.get_instructions(code) if one.opname not in _PADDING]


def unfused(one: dis.Instruction) -> list[tuple[str, object]]:
    """Return name and argument of an instruction, or of the two that one like ``STORE_FAST_LOAD_FAST`` stands for."""
    name = one.opname.replace("_BORROW", "")
    if name.count("_FAST") == 2:
        first, _, second = name.partition("_FAST_")
        return [(f"{first}_FAST", one.argval[0]), (second, one.argval[1])]
    is_named = one.opcode in dis.hasname or one.opcode in dis.haslocal or one.opcode in dis.hasfree
    return [(name, one.argrepr if is_named else one.arg)]


def _is_line_of_class(instructions: Sequence[dis.Instruction], index: int) -> bool:
    """The body of a class stores its own line number."""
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
        if depth <= 0 or one.opcode in JUMPS:
            break
        if one.opname != "SWAP":
            is_in_place = one.opname == "BINARY_OP" and one.argrepr.endswith("=")
    return False
