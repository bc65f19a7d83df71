"""What a function or a class consists of, and which values its code reads.

The functions and classes of the task function's module are taken apart. Those of other modules count by their names.
"""

from __future__ import annotations

import os
import re
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from types import CodeType, FunctionType, MemberDescriptorType, MethodType, ModuleType
from typing import Any

from durable_queue._caching.code_instructions import Use, steps_of, uses_of, words_of
from durable_queue._caching.code_objects import (
    attributes_of,
    body_of,
    inherited,
    is_a,
    lineage_of,
    module_name,
    module_of,
    name_of,
)
from durable_queue._methods import BoundTaskMethod, TaskMethod

if sys.version_info >= (3, 14):
    from annotationlib import Format, get_annotations

Description = tuple[str | bytes, tuple[Any, ...]]
"""A label, and the values that are described in their turn."""

Homes = Mapping[str, Mapping[str, Any]]
"""The globals of the modules whose code counts, by the name of the module."""

_COLLECTIONS = (list, set, dict, deque, Counter, defaultdict, OrderedDict)
_ONLY_ADD = {"append", "appendleft", "extend", "add", "update"}
_BOOKKEEPING = re.compile(
    # Line numbers, addresses, and what Python or a library derives from the rest, often on first use.
    r"__(module|dict|weakref|firstlineno|static_attributes|slotnames|signature|annotat\w+|attrs_props)__"
    r"|__pydantic_(?!fields__|decorators__)\w+|_abc_\w+|_value2member_map_|_(un)?hashable_values_\w*"
)


def homes_of(handler: object) -> Homes:
    """Return the module of the function beneath the handler's decorators, and that of a method's instance."""
    homes: dict[str, Mapping[str, Any]] = {}
    waiting: list[Any] = [handler]
    seen = {}
    while waiting:
        one = waiting.pop()
        if id(one) in seen:
            continue
        seen[id(one)] = one
        attributes = attributes_of(one)
        if "__wrapped__" in attributes:
            waiting.append(attributes["__wrapped__"])
        elif is_a(one, (MethodType, partial, TaskMethod, BoundTaskMethod)):
            waiting += [value for name, value in attributes.items() if name not in ("args", "keywords")]
        elif is_a(one, FunctionType):
            homes[module_of_function(one)] = one.__globals__
            # A decorator without `functools.wraps` has the function only in its closure.
            waiting += [value for value in _cells_of(one).values() if is_a(value, FunctionType)]
        else:
            module = module_of(one if is_a(one, type) else type(one))
            if module.partition(".")[0] not in sys.stdlib_module_names or module == "__main__":
                homes.setdefault(module, attributes_of(sys.modules.get(module)))
            if is_a(call := inherited(type(one), "__call__"), FunctionType):
                waiting.append(call)
    return homes


def describe_code(code: CodeType) -> Description:
    """Describe parameters and instructions, without the file and the lines."""
    steps, constants = steps_of(code)
    counts = (code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_flags)
    return f"code {code.co_name} {counts} {code.co_varnames} {steps}", constants


def describe_function(function: FunctionType, homes: Homes) -> Description:
    """Describe a function with all that it reads.

    Of another module's function only the closure counts, where a decorator keeps our function and its own arguments.
    """
    code, module = function.__code__, module_of_function(function)
    if module not in homes:
        marks = tuple(vars(function).get(name) for name in ("__wrapped__", "bind"))
        return f"function {module} {code.co_qualname}", (*marks, *read_by(function, with_globals=False))
    if code.co_name == "__hash__" and code.co_filename.startswith("<attrs generated"):
        # One of its constants is the hash of a string, which differs in each process.
        return "hash of attrs", ()
    return f"function {function.__qualname__}", (
        code,
        function.__doc__,
        function.__defaults__,
        tuple((function.__kwdefaults__ or {}).items()),
        tuple(vars(function).items()),
        _annotations_of(function, homes),
        *read_by(function, with_globals=True),
    )


def describe_class(kind: type, homes: Homes) -> Description:
    """Describe a class by its bases and its body. The order of the methods does not count."""
    module, name = module_of(kind), name_of(kind)
    if module not in homes:
        return f"class {module} {name}", ()
    body = {key: value for key, value in body_of(kind).items() if not _BOOKKEEPING.fullmatch(key)}
    if "__dataclass_fields__" in body and str(body["__doc__"]).startswith(f"{name.rpartition('.')[2]}("):
        # This docstring is generated, and shows the addresses of defaults.
        del body["__doc__"]
    members = tuple((key, body[key]) for key in sorted(body))
    return f"class {name}", (type(kind), lineage_of(kind)[1:], _annotations_of(kind, homes), members)


def named_in(annotation: object, homes: Homes) -> tuple[Any, ...]:
    """Return the globals that an annotation names, if it is written as a string."""
    words = re.findall(r"\w+", annotation) if type(annotation) is str else []
    return tuple(home[word] for word in words for home in homes.values() if word in home)


def _annotations_of(owner: Any, homes: Homes) -> tuple[Any, ...]:
    if sys.version_info >= (3, 14):
        try:
            annotations = get_annotations(owner, format=Format.FORWARDREF)
        except Exception:  # noqa: BLE001 - an annotation is any expression
            annotations = {}
    else:
        annotations = (
            body_of(owner).get("__annotations__", {}) if is_a(owner, type) else owner.__annotations__
        )
    items = annotations.items() if is_a(annotations, dict) else ()
    return tuple((name, annotation, named_in(annotation, homes)) for name, annotation in items)


def module_of_function(function: FunctionType) -> str:
    """Return the module of a function. Its globals are asked, because `functools.wraps` overwrites ``__module__``."""
    return module_name(function.__globals__.get("__name__"))


def _cells_of(function: FunctionType) -> dict[str, Any]:
    cells = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # The variable has no value yet.
            cells[name] = cell.cell_contents
    # From Python 3.14 on, annotations get the raw body of their class, with its line number.
    cells.pop("__classdict__", None)
    return cells


def read_by(function: FunctionType, *, with_globals: bool) -> Iterator[object]:
    """Yield the name and the value of what the function reads from its closure and its globals."""
    cells = _cells_of(function)
    if not cells and not with_globals:
        return
    scope = dict(function.__globals__) if with_globals else {}
    scope["__name__"] = module_of_function(function)
    uses = dict.fromkeys(uses_of(function.__code__))
    values = []
    for use in uses:
        variables = scope if use.is_global else cells
        if use.name in variables:
            values.append(_part_used(variables[use.name], use))
            yield use.name, values[-1]
        elif use.name in ("globals", "eval"):
            # Any global may be meant.
            yield tuple((name, scope[name]) for name in sorted(scope) if not name.startswith("__"))
    words = set(words_of(function.__code__)) if with_globals else set()
    if words & {"environ", "getenv"}:
        words.update(value for value in values if type(value) is str)
        yield tuple(
            (word, os.environ[word]) for word in sorted(words) if word.isidentifier() and word in os.environ
        )


def _part_used(variable: object, use: Use) -> object:
    """Return as much of a variable as this use can see.

    ``options.size`` and ``options["size"]`` see one option, so another flag on the command line repeats nothing.
    """
    value: Any = variable
    rest = list(use.attributes)
    while rest and _holds(value, rest[0]):
        value = attributes_of(value)[rest.pop(0)]
    if _is_tally(value, rest, use):
        return type(value)
    if not rest and type(value) is dict and use.key is not None:
        value = value.get(use.key, value)
    elif rest and is_a(value, tuple) and rest[0] in (fields := inherited(type(value), "_fields") or ()):
        value = tuple.__getitem__(value, fields.index(rest[0]))
    if is_a(variable, ModuleType):
        # A package may load its functions and modules on first use, so it must not matter whether they are there.
        return variable if callable(value) or is_a(value, ModuleType) else (variable, value)
    return value


def _is_tally(value: Any, attributes: list[str], use: Use) -> bool:
    """Whether this use only adds to a value and learns nothing of it, as when a function counts its own calls.

    ``known[word] += 1`` on a plain dict is no such use: its `KeyError` tells whether the word is there.
    """
    kind = type(value)
    if attributes:
        return attributes[0] in _ONLY_ADD and any(kind is one for one in _COLLECTIONS)
    has_every_key = kind is Counter or (kind is defaultdict and value.default_factory is int)
    return use.is_updated and not use.attributes and (has_every_key or kind is int or kind is float)


def _holds(value: object, name: str) -> bool:
    """Whether looking up this attribute only takes it from the object."""
    if is_a(value, (type, FunctionType)) or name not in attributes_of(value):
        return False
    if is_a(value, ModuleType):
        # The state of the standard library, such as `sys.modules`, differs from run to run.
        module = module_name(attributes_of(value).get("__name__"))
        return module.partition(".")[0] not in sys.stdlib_module_names or (module, name) == ("sys", "argv")
    in_class = type(inherited(type(value), name))
    is_computed = inherited(in_class, "__get__") is not None and in_class is not MemberDescriptorType
    return not is_computed and not is_a(inherited(type(value), "__getattribute__"), FunctionType)
