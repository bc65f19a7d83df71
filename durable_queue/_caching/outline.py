"""What `run` compares of a task function: the code and the values that a call of it uses itself.

The cache compares more than this, because a needless miss costs only time. For `run`, a needless difference in the root
would call the root again, with all its effects. So fixing a child must be no change of its parent:

- A task function counts by its name, unless the code calls it plainly.
- A method or an attribute counts only if the code names it.

Every script pays for these digests at each start. So a large value is read once for all functions, and one that would
still take more than a second or two is compared only in part.
"""

from __future__ import annotations

import json
from collections import deque
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias

from durable_queue._caching import names
from durable_queue._caching.code import PYTHON_VERSION, digests_by_name
from durable_queue._caching.code_definitions import Description
from durable_queue._caching.code_loads import Loads, Name
from durable_queue._caching.code_objects import attributes_of, is_a, loaded
from durable_queue._caching.files import paths_among
from durable_queue._caching.parts import Kind, Part, Parts
from durable_queue._caching.reach import REFLECTION
from durable_queue._caching.variables import Variable
from durable_queue._methods import BoundTaskMethod, TaskMethod
from durable_queue.calls import Declaration

MOST_ITEMS = 2_000_000
"""A collection, an array or a table with more items counts only by their number."""

MOST_OBJECTS = 50_000
"""How many objects of one variable are compared, nearest first. A collection of plain JSON counts as one."""

_LONG = 50
"""From how many items on the encoder of JSON is tried, which is a hundred times as fast as a walk."""

_LARGE = 1_000
"""The `Part.size` from which a digest is shared between functions."""

_COLLECTIONS: tuple[Any, ...] = (list, tuple, dict, set, frozenset, deque)


class _Large(NamedTuple):
    """A large variable as another function has read it, with the functions and classes that it refers to."""

    part: Part
    definitions: list[object]


LargeValues: TypeAlias = dict[int, _Large]
"""By the id of their values."""


class Outline(Parts):
    """The parts of one task function. No function of the application is called to find them.

    Args:
        handler: the function with its decorators.
        version: that of its declaration.
        large: the large variables that other functions have read. This one adds its own.

    Attributes:
        digests: one for each name that the user knows.
    """

    def __init__(self, handler: object, version: int, large: LargeValues) -> None:
        self._large = large
        self._referred: dict[int, object] = {}
        self._loads = Loads()
        self._set_aside: list[tuple[Kind, Variable]] = []
        self._arrays = loaded("numpy.ndarray", "pandas.DataFrame", "pandas.Series")
        super().__init__(handler)
        self.digests = {names.PYTHON: PYTHON_VERSION, names.VERSION: str(version)}
        self.digests |= digests_by_name(self.found)

    @property
    def words(self) -> set[str]:
        """The variables and the attributes that its code loads."""
        return self._loads.words

    @cached_property
    def paths(self) -> list[str]:
        """Each `Path` in its variables."""
        return paths_among(one for part in self.found for one in part.objects if is_a(one, Path))

    def digest(self, root: object, limit: int = MOST_OBJECTS) -> bytes:
        return super().digest(root, limit)

    def _take_apart(self, part: Part) -> None:
        is_value = part.kind not in (Kind.DEFINITION, Kind.INSTANCE)
        if is_value and (known := self._large.get(id(part.variable.value))):
            self._part, part.digest, part.objects = part, known.part.digest, known.part.objects
            for definition in known.definitions:
                self._refer_to(definition)
            return
        self._referred.clear()
        super()._take_apart(part)
        if is_value and part.size > _LARGE:
            self._large[id(part.variable.value)] = _Large(part, list(self._referred.values()))

    def _refer_to(self, value: Any) -> None:
        self._referred[id(value)] = value
        super()._refer_to(value)

    def _describe(self, value: Any) -> Description:
        if declaration := self._other_task(value):
            return f"task {declaration}", ()
        count = self._count_items(value)
        # The members of a set have to be sorted, and so cost as much as objects do.
        if count > (MOST_OBJECTS if is_a(value, (set, frozenset)) else MOST_ITEMS):
            return f"{count} items", ()
        if count > _LONG and type(value) in (list, tuple, dict):
            with suppress(RecursionError, TypeError, ValueError):
                return json.dumps(value), ()
        return super()._describe(value)

    def _count_items(self, value: Any) -> int:
        if is_a(value, _COLLECTIONS):
            return next(int(base.__len__(value)) for base in _COLLECTIONS if is_a(value, base))
        return int(value.size) if is_a(value, self._arrays) else 0

    def _other_task(self, value: object) -> Declaration | None:
        """Return the declaration of a task function other than the one that is taken apart; otherwise None."""
        if not callable(value) or is_a(value, type):
            return None
        if is_a(value, (TaskMethod, BoundTaskMethod)):
            value = value.bind  # type: ignore[attr-defined]
        found: Any = value if is_a(value, Declaration) else attributes_of(value).get("bind")
        is_other = is_a(found, Declaration) and not any(found.function is one for one in self.scope.layers)
        return found if is_other else None

    def _add_variable(self, kind: Kind, variable: Variable) -> None:
        if kind is not Kind.VARIABLE or self._other_task(variable.value):
            self._set_aside.append((kind, variable))
        if kind is Kind.VARIABLE:
            super()._add_variable(kind, variable)

    def _find_more(self) -> bool:
        """Add those of the variables that were set aside which the code so far is seen to use."""
        for function in filter(self.scope.has_function, self.functions):
            self._loads.read(function.__code__)
        left, self._set_aside = self._set_aside, []
        tasks = [self._other_task(variable.value) for _, variable in left]
        task_names = {_name_of(*one, task)[1] for one, task in zip(left, tasks, strict=True) if task}
        for (kind, variable), task in zip(left, tasks, strict=True):
            if task is None and self._may_read(kind, variable):
                super()._add_variable(kind, variable)
            elif task and self._loads.may_call(_name_of(kind, variable, task), task_names):
                super()._add_variable(kind, variable._replace(value=task.function))
            else:
                self._set_aside.append((kind, variable))
        return bool(self._waiting)

    def _may_read(self, kind: Kind, variable: Variable) -> bool:
        """Whether the code names a member, or can read an attribute of the instance without naming it."""
        is_reflected = kind is Kind.ATTRIBUTE and not REFLECTION.isdisjoint(self.words)
        return is_reflected or variable.words[-1] in self.words


def _name_of(kind: Kind, variable: Variable, task: Declaration) -> Name:
    """Return how the code would write a variable that holds a task function."""
    # A function in a closure comes without the name of its variable, which is usually its own.
    *owners, name = variable.words or (getattr(task.function, "__name__", ""),)
    if kind is not Kind.VARIABLE:
        return "self", name
    return owners[-1] if owners else None, name
