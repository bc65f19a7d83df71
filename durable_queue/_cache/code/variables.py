"""The values that a function reads from its globals, its closure and the environment."""

import os
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from types import FunctionType, MemberDescriptorType, ModuleType
from typing import Any, NamedTuple

from durable_queue._cache.code.closures import cells_of
from durable_queue._cache.code.instructions import ONLY_ADD, Use, texts_of, uses_of, words_of
from durable_queue._cache.code.scope import Scope, Unloaded
from durable_queue._core.util.objects import (
    attributes_of,
    imported,
    inherited,
    is_a,
    is_standard,
    module_name,
    module_of_function,
)

_COLLECTIONS = (list, set, dict, deque, Counter, defaultdict, OrderedDict)
_USE_ENVIRONMENT = {"environ", "getenv"}

Place = tuple[int, str]


class Variable(NamedTuple):
    """A value with the name by which the user's code knows it.

    Attributes:
        words: the variable and the attributes that lead to the value, such as ``("options", "size")``. Without any,
            the value counts as a part of the function that reads it.
        value: as much as the code can see through them.
        key: the key that follows those words, as in ``options["size"]``; or None.
        read_again: returns what is there now; None for a value that the program does not set, such as a library's.
        owner: the globals or the instance in which the first word is looked up, where that is known.
    """

    words: tuple[str, ...]
    value: Any
    key: str | None = None
    read_again: Callable[[], object] | None = None
    owner: object = None

    @property
    def place(self) -> Place:
        """A key that distinguishes this variable from one of the same name in another module."""
        return id(self.owner), self.name

    @property
    def is_unloaded(self) -> bool:
        """Whether it is the lazy import of a library."""
        return type(self.value) is Unloaded

    @property
    def name(self) -> str:
        """The expression for it."""
        return ".".join(self.words) + ("" if self.key is None else f"[{self.key!r}]")


def variables_of(function: FunctionType, scope: Scope) -> Iterator[Variable]:
    """Yield what a function reads. Of a library's function only the closure counts, where a decorator keeps ours."""
    values = []
    for use, variable in reads_of(function, scope):
        if variable is None:
            for name, _ in all_globals_of(function, scope):
                yield Variable((name,), scope.global_in(function.__globals__, name))
        else:
            values.append(variable.value)
            # What a decorator calls the function in its closure says nothing to the user.
            yield variable if use.is_global or not callable(variable.value) else Variable((), variable.value)
    for name in names_in_environment(function, scope, values) or ():
        yield _of_environment(name)


def environment_passed_on(functions: Sequence[FunctionType]) -> list[Variable]:
    """Return the variables of the environment that one function may name for another, as in ``setting("MODEL")``.

    One that is not set has the value None, so that it is noticed if the program sets it later.
    """
    if not any(_USE_ENVIRONMENT.intersection(words_of(function.__code__)) for function in functions):
        return []
    texts = {text for function in functions for text in texts_of(function.__code__)}
    # Windows finds a variable in any case, and "path" or "temp" is a common word.
    return [_of_environment(text) for text in sorted(texts) if text.isupper() and text.isidentifier()]


def _of_environment(name: str) -> Variable:
    return Variable((name,), os.environ.get(name), read_again=partial(os.environ.get, name))


def reads_of(function: FunctionType, scope: Scope) -> Iterator[tuple[Use, Variable | None]]:
    """Yield each use with what it reads. None stands for all globals, because ``globals()`` may mean any."""
    cells, with_globals = cells_of(function), scope.has_function(function)
    if not cells and not with_globals:
        return
    names = function.__globals__ if with_globals else {"__name__"}
    for use in dict.fromkeys(uses_of(function.__code__)):
        if use.name in (names if use.is_global else cells):
            yield use, _read(function, use, scope)
        elif use.name in ("globals", "eval"):
            yield use, None


def look_up(function: FunctionType, use: Use, scope: Scope) -> object:
    """Return the whole value of the global or the closure variable that a use names."""
    if not use.is_global:
        return cells_of(function).get(use.name)
    if use.name == "__name__":
        return module_of_function(function)
    return scope.global_in(function.__globals__, use.name)


def all_globals_of(function: FunctionType, scope: Scope) -> tuple[tuple[str, object], ...]:
    """Return the names and values of all globals of a function; none if its code does not count."""
    found = dict(function.__globals__) if scope.has_function(function) else {}
    return tuple((name, found[name]) for name in sorted(found) if not name.startswith("__"))


def names_in_environment(function: FunctionType, scope: Scope, values: list[object]) -> list[str] | None:
    """Return the variables of the environment that a function may mean; None if it does not use the environment."""
    words = set(words_of(function.__code__)) if scope.has_function(function) else set()
    if not words & _USE_ENVIRONMENT:
        return None
    words.update(value for value in values if type(value) is str)
    return [word for word in sorted(words) if word.isidentifier() and word in os.environ]


def _read(function: FunctionType, use: Use, scope: Scope) -> Variable:
    """Return as much of a variable as this use can see.

    ``options.size`` and ``options["size"]`` see one option, so another flag on the command line repeats nothing.
    """
    value: Any = look_up(function, use, scope)
    words, rest, key = [use.name], list(use.attributes), None
    library = value if scope.as_in_0_4_0 and is_a(value, ModuleType) else None
    while rest and type(value) is not Unloaded:
        is_library = is_a(value, ModuleType) and not scope.has_globals(attributes_of(value))
        if is_library and library is None and not scope.as_in_0_4_0:
            library = value
        if is_a(value, ModuleType) and not is_library:
            _load_submodule(value, rest[0])
        if not _holds(value, rest[0], is_library=is_library):
            break
        words.append(rest.pop(0))
        names = attributes_of(value)
        is_own_module = is_a(value, ModuleType) and not is_library
        value = scope.global_in(names, words[-1]) if is_own_module else imported(names[words[-1]])
    if type(value) is Unloaded:
        return Variable(tuple(words), value)
    if _is_tally(value, rest, use):
        return Variable(tuple(words), type(value))
    is_dict = type(value) is dict or (is_a(value, frozendict) and not scope.as_in_0_4_0)
    if not rest and is_dict and use.key is not None and use.key in value:
        key, value = use.key, value[use.key]
    elif rest and is_a(value, tuple) and rest[0] in (fields := inherited(type(value), "_fields") or ()):
        words.append(rest[0])
        value = tuple.__getitem__(value, fields.index(rest[0]))
    if library is None:
        owner = function.__globals__ if use.is_global else function
        return Variable(tuple(words), value, key, lambda: _read(function, use, scope).value, owner)
    if callable(value) or is_a(value, ModuleType):
        # A package may load its functions and modules on first use, so it must not matter whether they are there.
        return Variable((use.name,), library)
    return Variable(tuple(words), value, key)


def _load_submodule(package: ModuleType, name: str) -> None:
    """Carry out the second half of ``lazy import package.name``, which waits for the first use of that attribute."""
    if f"{attributes_of(package).get('__name__')}.{name}" in sys.lazy_modules:
        getattr(package, name, None)


def _is_tally(value: Any, attributes: list[str], use: Use) -> bool:
    """Whether this use only adds to a value and learns nothing of it, as when a function counts its own calls.

    ``known[word] += 1`` on a plain dict is no such use: its `KeyError` tells whether the word is there.
    """
    kind = type(value)
    if attributes:
        return attributes[0] in ONLY_ADD and any(kind is one for one in _COLLECTIONS)
    has_every_key = kind is Counter or (kind is defaultdict and value.default_factory is int)
    return use.is_updated and not use.attributes and (has_every_key or kind is int or kind is float)


def _holds(value: object, name: str, *, is_library: bool) -> bool:
    """Whether looking up this attribute only takes it from the object."""
    if is_a(value, (type, FunctionType)) or name not in attributes_of(value):
        return False
    if is_a(value, ModuleType):
        # The state of the standard library, such as `sys.modules`, differs from run to run.
        module = module_name(attributes_of(value).get("__name__"))
        return not (is_library and is_standard(module)) or (module, name) == ("sys", "argv")
    in_class = type(inherited(type(value), name))
    is_computed = inherited(in_class, "__get__") is not None and in_class is not MemberDescriptorType
    return not is_computed and not is_a(inherited(type(value), "__getattribute__"), FunctionType)
