"""Finds the files that the strings in a function may name. The cache does not compare these files, and warns of them.

Which folder goes with which name is not known, so all pairs count.
"""

# ruff: noqa: PTH112, PTH113, PTH118, PTH119, PTH120 - a Path may raise for a text that is no name

import dis
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice

from durable_queue._cache.code.instructions import LOADS_ATTRIBUTE, instructions_of, nested_in, texts_of
from durable_queue._cache.code.parts import Part
from durable_queue._cache.code.reach import Reach
from durable_queue._cache.files import looks_like_file_name

_MOST_FILES = 100
_MOST_FOLDERS = 20
_MOST_TEXTS = 200
_LEVELS = 3
"""How many folder names may follow each other."""

_LISTINGS = frozenset({"glob", "iglob", "iterdir", "listdir", "rglob", "scandir", "walk"})

_NAME = re.compile(r"(?=.*\w).{1,255}|\.\.")
_FILE_NAME = re.compile(r".*\w(\.[A-Za-z]\w{0,7}|/[\w-]+)")
"""Has a suffix or a folder. Each call looks for these files in each folder, so a sentence with a dot must not fit."""


def file_names_in(variables: Iterable[Part], reach: Reach) -> tuple[dict[str, str], dict[str, str]]:
    """Return the paths that the strings of some code may stand for, each with what to call its string.

    A file that does not exist is among them, because a call may create it.

    Returns:
        The strings that are paths as they stand, and those that are joined to a folder.
    """
    compared_texts, compared_names = _only_compared(reach)
    texts = {
        part.variable.value: part.name
        for part in variables
        if type(part.variable.value) is str and compared_names.isdisjoint(part.variable.words[-1:])
    }
    for function in reach.functions:
        constants = (text for text in texts_of(function.__code__) if text not in compared_texts)
        texts.update((text, repr(text)) for text in constants if text not in texts)
    modules = [
        file for function in reach.functions if type(file := function.__globals__.get("__file__")) is str
    ]
    for file in modules:
        texts.pop(file, None)
    # Each call looks for these files, so an address or a sentence with a slash is dropped here.
    in_working_directory = (text for text in texts if looks_like_file_name(text) and _has_folder(text))
    found = {text: texts[text] for text in islice(in_working_directory, _MOST_FILES)}
    joined = {}
    # The working directory may have been deleted.
    with suppress(OSError, ValueError):
        elsewhere = dict(_in_other_folders(texts, modules, reach))
        paths = sorted(elsewhere, key=lambda path: not os.path.isfile(path))[:_MOST_FILES]
        joined = {path: elsewhere[path] for path in paths if path not in found}
    return found, joined


def _only_compared(reach: Reach) -> tuple[set[str], set[str]]:
    """Return the constant strings and the names of variables that some code only compares."""
    texts: dict[str, bool] = {}
    names: dict[str, bool] = {}
    for code in (inner for function in reach.functions for inner in nested_in(function.__code__)):
        instructions = instructions_of(code)
        for index, one in enumerate(instructions):
            verdicts = texts if one.opcode in dis.hasconst else names
            for value in one.argval if type(one.argval) is tuple else (one.argval,):
                if type(value) is str and one.opname.startswith("LOAD_"):
                    verdicts[value] = verdicts.get(value, True) and _is_compared(instructions, index)
    # Code that lists a folder may compare a name in order to find the file that it then reads.
    if not _LISTINGS.isdisjoint(names):
        return set(), set()
    return set(filter(texts.get, texts)), set(filter(names.get, names))


def _is_compared(instructions: Sequence[dis.Instruction], index: int) -> bool:
    """Whether the value that an instruction loads goes to a comparison, `in`, `startswith` or `endswith`."""
    before = instructions[index - 1]
    if before.opname in LOADS_ATTRIBUTE and before.argval in ("startswith", "endswith"):
        return True
    above = 0
    for one in islice(instructions, index + 1, None):
        if not one.opname.startswith("LOAD_"):
            # The other operand may lie above the value on the stack.
            return above <= 1 and one.opname in ("COMPARE_OP", "CONTAINS_OP")
        above += dis.stack_effect(one.opcode, one.arg)
    return False


def _in_other_folders(
    texts: Mapping[str, str], modules: list[str], reach: Reach
) -> Iterator[tuple[str, str]]:
    """Yield the paths beside the modules, in the folders that globals hold, and in those that the texts name."""
    words = list(islice(filter(_NAME.fullmatch, texts), _MOST_TEXTS))
    names = [word for word in words if _FILE_NAME.fullmatch(word) and not os.path.isabs(word)]  # noqa: PTH117
    if not names:
        return
    held = [os.fspath(path) for path, _ in reach.paths[:_MOST_FILES]]
    # In `FOLDER / "page.html"` the name stands for a file that is compared, and for no other.
    compared = {os.path.basename(path) for path in held if os.path.isfile(path)}
    for folder in _folders([*map(os.path.dirname, modules), *held], words):
        for name in names:
            if os.path.basename(name) not in compared and _has_folder(path := os.path.join(folder, name)):
                yield path, texts[name]


def _folders(starts: list[str], words: list[str]) -> list[str]:
    """Return the folders among some paths, and those that the words lead to from there or the working directory."""
    found = {os.path.realpath(""): ""}

    def add(paths: Iterable[str]) -> list[str]:
        known = len(found)
        for path in filter(os.path.isdir, dict.fromkeys(paths)):
            if len(found) <= _MOST_FOLDERS:
                found.setdefault(os.path.realpath(path), path)
        return list(found.values())[known:]

    level = ["", *add(starts)]
    for _ in range(_LEVELS):
        level = add(os.path.join(folder, word) for folder in level for word in words)
    return list(found.values())[1:]


def _has_folder(path: str) -> bool:
    return os.path.isdir(os.path.dirname(path) or os.curdir)
