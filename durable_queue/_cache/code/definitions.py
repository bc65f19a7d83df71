"""What a function or a class consists of.

The user's functions and classes are taken apart. Those of libraries count by their names.
"""

import re
import sys
from annotationlib import Format, get_annotations
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import partial
from types import CodeType, FunctionType
from typing import Any

from durable_queue._cache.code.instructions import steps_of
from durable_queue._cache.code.labels import LongLabel
from durable_queue._cache.code.library_names import module_in_digests
from durable_queue._cache.code.scope import Scope, Unloaded
from durable_queue._cache.code.variables import Variable, variables_of
from durable_queue._core.util.objects import (
    attributes_of,
    body_of,
    inherited,
    is_a,
    lineage_of,
    module_of,
    module_of_function,
    name_of,
)

Description = tuple[str | bytes | LongLabel, tuple[Any, ...]]
"""A label, and the values that are described in their turn."""

_BOOKKEEPING = (
    # Line numbers, addresses, and what Python or a library derives from the rest, often on first use.
    r"__(module|dict|weakref|firstlineno|static_attributes|slotnames|signature|annotat\w+|attrs_props)__"
    r"|__pydantic_(?!fields__|decorators__)\w+|_abc_\w+|_value2member_map_|_(un)?hashable_values_\w*"
)


def describe_code(code: CodeType) -> Description:
    """Describe parameters and instructions, without the file and the lines."""
    steps, constants = steps_of(code)
    counts = (code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_flags)
    return f"code {code.co_name} {counts} {code.co_varnames} {steps}", constants


def describe_function(function: FunctionType, scope: Scope) -> Description:
    """Describe a function, without the values that `named_parts_of` gives."""
    code = function.__code__
    if not scope.has_function(function):
        return f"function {_in_library(module_of_function(function), code.co_qualname)}", marks_of(function)
    if is_hash_of_attrs(code):
        return "hash of attrs", ()
    defaults: tuple[object, ...] = (function.__defaults__, tuple((function.__kwdefaults__ or {}).items()))
    if function in scope.layers:
        defaults = ()
    return f"function {function.__qualname__}", (
        code,
        function.__doc__,
        *defaults,
        tuple(vars(function).items()),
        annotations_of(function, [function.__globals__], scope),
    )


def describe_class(kind: type, scope: Scope) -> Description:
    """Describe a class, without the values that `named_parts_of` gives. The order of the methods does not count."""
    module, name = module_of(kind), name_of(kind)
    if module not in scope:
        return f"class {_in_library(module, name)}", ()
    members = tuple(member for member in members_of(kind) if member[0].endswith("_"))
    annotations = annotations_of(kind, [attributes_of(sys.modules.get(module))], scope)
    return f"class {name}", (type(kind), lineage_of(kind)[1:], annotations, members)


def named_parts_of(definition: Any, scope: Scope) -> Iterator[Variable]:
    """Yield what a function reads, or the members of a class. A difference in one of these is told by its name."""
    if type(definition) is not FunctionType:
        for key, value in members_of(definition):
            if not key.endswith("_"):
                words = (name_of(definition).rpartition(".")[2], key)
                yield Variable(words, value, read_again=partial(inherited, definition, key))
    elif not scope.has_function(definition):
        yield from (Variable((), variable.value) for variable in variables_of(definition, scope))
    elif not is_hash_of_attrs(definition.__code__):
        yield from variables_of(definition, scope)
        if definition in scope.layers:
            yield from (default_of(name, value) for name, value in _defaults_of(definition).items())


def default_of(parameter: str, value: object) -> Variable:
    """Return the default of a parameter of the cached function under its name."""
    return Variable((f"the default of {parameter}",), value)


def named_in(annotation: object, modules: Iterable[Mapping[str, Any]], scope: Scope) -> tuple[Any, ...]:
    """Return the globals of some modules that an annotation names, if it is written as a string."""
    words = re.findall(r"\w+", annotation) if type(annotation) is str else []
    return tuple(scope.global_in(names, word) for word in words for names in modules if word in names)


def marks_of(function: FunctionType) -> tuple[object, ...]:
    """Return what a library's wrapper has of the user's function: the function itself, and its `bind`."""
    return tuple(vars(function).get(name) for name in ("__wrapped__", "bind"))


def _in_library(module: str, name: str) -> str:
    """Return the public module and the name. A new version may move a class, as Python 3.13 has moved `Path`."""
    return f"{module_in_digests(module, name).partition('._')[0]} {name}"


def is_hash_of_attrs(code: CodeType) -> bool:
    """Whether this is a `__hash__` that attrs has generated. One of its constants differs in each process."""
    return code.co_name == "__hash__" and code.co_filename.startswith("<attrs generated")


def _defaults_of(function: FunctionType) -> dict[str, object]:
    positional = function.__code__.co_varnames[: function.__code__.co_argcount]
    pairs = zip(reversed(positional), reversed(function.__defaults__ or ()), strict=False)
    return dict(pairs) | (function.__kwdefaults__ or {})


def members_of(kind: type) -> list[tuple[str, Any]]:
    """Return the names and values in the body of a class, sorted, without what Python derives from them."""
    body = {key: value for key, value in body_of(kind).items() if not re.fullmatch(_BOOKKEEPING, key)}
    name = name_of(kind).rpartition(".")[2]
    if "__dataclass_fields__" in body and str(body["__doc__"]).startswith(f"{name}("):
        # This docstring is generated, and shows the addresses of defaults.
        del body["__doc__"]
    return [(key, body[key]) for key in sorted(body)]


def annotations_of(owner: Any, modules: Collection[Mapping[str, Any]], scope: Scope) -> tuple[Any, ...]:
    """Return each annotation of a function or a class, with the globals of `modules` that it names."""
    try:
        if annotate := _annotate_with_unloaded(owner, scope):
            return (annotate,)
        annotations = get_annotations(owner, format=Format.FORWARDREF)
    except Exception:  # noqa: BLE001 - an annotation is any expression
        annotations = {}
    items = annotations.items() if is_a(annotations, dict) else ()
    return tuple((name, annotation, named_in(annotation, modules, scope)) for name, annotation in items)


def _annotate_with_unloaded(owner: Any, scope: Scope) -> FunctionType | None:
    """Return the function that evaluates the annotations of a function or a class, if it would load a library."""
    if type(annotate := getattr(owner, "__annotate__", None)) is not FunctionType:
        return None
    values = (scope.global_in(annotate.__globals__, name) for name in annotate.__code__.co_names)
    return annotate if Unloaded in map(type, values) else None
