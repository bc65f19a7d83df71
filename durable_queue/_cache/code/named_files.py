"""The files that the globals and the strings of a function name.

The cache looks at these before and after each call, because it cannot see every read. A library may open a file in C,
or the program may have loaded it before the first call.
"""

# ruff: noqa: PTH118, PTH120 - a Path may raise for a text that is no name

import os
from collections.abc import Collection, Iterable
from itertools import islice, pairwise
from pathlib import Path
from types import FunctionType

from durable_queue._cache.code.instructions import instructions_of, nested_in, texts_of
from durable_queue._cache.code.parts import Part
from durable_queue._cache.code.reach import Reach
from durable_queue._cache.files import looks_like_file_name
from durable_queue._core.util.held_paths import paths_among
from durable_queue._core.util.objects import is_a

MOST_NAMES = 100
"""Each call looks at all these files. Of a longer list in a global, a call is likely to read only a few."""

_LONGEST_FOLDER = 200


def paths_in_globals(reach: Reach, parts: list[Part]) -> dict[str, str]:
    """Return each `Path` that some code can read, with the name of the variable that has it."""
    holders = {id(one): part.name for part in reversed(parts) for one in part.objects if is_a(one, Path)}
    found = {
        text: holders.get(id(held), "a global") for path, held in reach.paths for text in paths_among([path])
    }
    return dict(sorted(found.items())) if len(found) <= MOST_NAMES else {}


def texts_in(functions: Iterable[FunctionType], variables: Iterable[Part]) -> list[str]:
    """Return the strings in some functions and variables, apart from the names of the functions' own files."""
    texts = [part.variable.value for part in variables if part.name != "__file__"]
    texts += (text for function in functions for text in texts_of(function.__code__))
    return list(dict.fromkeys(text for text in texts if type(text) is str))


def opened_at_once(functions: Iterable[FunctionType], variables: Iterable[Part]) -> set[str]:
    """Return the strings that some functions give straight to `open` or `Path`, where their use is seen.

    They may name a file that only some calls write, such as a list of errors.
    """
    values = {part.name: part.variable.value for part in variables}
    found = []
    for code in (inner for function in functions for inner in nested_in(function.__code__)):
        for first, second in pairwise(instructions_of(code)):
            if first.opname == "LOAD_GLOBAL" and first.argval in ("open", "Path"):
                found.append(values.get(second.argval) if second.opname == "LOAD_GLOBAL" else second.argval)
    return {text for text in found if type(text) is str}


def file_names_among(texts: Iterable[str]) -> list[str]:
    """Return those of some strings that may name a file as they stand."""
    return list(islice(filter(looks_like_file_name, texts), MOST_NAMES))


def files_in_folders(
    texts: Collection[str], functions: Iterable[FunctionType], paths: Iterable[str]
) -> list[str]:
    """Return the files that some strings name beside the functions' modules, or in a folder that the code names."""
    if not (names := file_names_among(texts)):
        return []
    modules = (function.__globals__.get("__file__") for function in functions)
    homes = dict.fromkeys(["", *(os.path.dirname(file) for file in modules if type(file) is str)])
    words = [*paths, *islice((text for text in texts if len(text) < _LONGEST_FOLDER), MOST_NAMES)]
    folders = dict.fromkeys(os.path.join(home, word) for home in homes for word in ["", *words])
    joined = (os.path.join(folder, name) for folder in filter(os.path.isdir, folders) for name in names)
    return list(islice(filter(os.path.isfile, joined), MOST_NAMES))
