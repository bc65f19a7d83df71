"""What `run` compares of a task function: the code and the values that a call of it uses itself.

The cache compares more than this, because a needless miss costs only time. For `run`, a needless difference in the root
would call the root again, with all its effects. So fixing a child must be no change of its parent:

- A task function counts by its name, unless the code calls it plainly.
- A method or an attribute counts only if the code names it.

Every script pays for these digests at each start, and so the contents of very large values are left out.
"""

from __future__ import annotations

from collections import deque
from functools import cached_property
from itertools import pairwise
from pathlib import Path
from types import CodeType
from typing import Any

from durable_queue._caching import names
from durable_queue._caching.code import PYTHON_VERSION, digests_by_name
from durable_queue._caching.code_definitions import Description
from durable_queue._caching.code_instructions import (
    LOADS_ATTRIBUTE,
    LOADS_CELL,
    LOADS_GLOBAL,
    instructions_of,
    nested_in,
    unfused,
)
from durable_queue._caching.code_objects import attributes_of, is_a, loaded
from durable_queue._caching.files import paths_among
from durable_queue._caching.parts import Kind, Parts
from durable_queue._caching.reach import REFLECTION
from durable_queue._caching.variables import Variable
from durable_queue._methods import BoundTaskMethod, TaskMethod
from durable_queue.calls import Declaration

MOST_ITEMS = 100_000
"""A collection, an array or a table with more items counts only by their number."""

MOST_OBJECTS = 50_000
"""How many objects of one variable are compared, nearest first."""

_COLLECTIONS: tuple[Any, ...] = (list, tuple, dict, set, frozenset, deque)


class Outline(Parts):
    """The parts of one task function. No function of the application is called to find them.

    Args:
        handler: the function with its decorators.
        version: that of its declaration.

    Attributes:
        digests: one for each name that the user knows.
    """

    def __init__(self, handler: object, version: int) -> None:
        self._loads = _Loads()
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

    def _describe(self, value: Any) -> Description:
        if declaration := self._other_task(value):
            return f"task {declaration}", ()
        if (count := self._count_items(value)) > MOST_ITEMS:
            return f"{count} items", ()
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
        tasks = [(one, self._other_task(one[1].value)) for one in self._set_aside]
        task_names = {_words_for(variable, task)[-1] for (_, variable), task in tasks if task}
        # After `stage.bind(...)` on a local variable, any task function that the code loads may be meant.
        may_call_tasks = self._loads.bound <= task_names
        self._set_aside = []
        for (kind, variable), task in tasks:
            if task is None and self._loads.may_read(variable.words[-1]):
                super()._add_variable(kind, variable)
            elif task and may_call_tasks and self._loads.has(kind, _words_for(variable, task)):
                super()._add_variable(kind, variable._replace(value=task.function))
            else:
                self._set_aside.append((kind, variable))
        return bool(self._waiting)


def _words_for(variable: Variable, task: Declaration) -> tuple[str, ...]:
    """A function in a closure comes without the name of its variable, which is usually its own."""
    return variable.words or (getattr(task.function, "__name__", ""),)


class _Loads:
    """The names that some code loads.

    Attributes:
        words: the variables and the attributes.
        bound: what stands before ``.bind``, other than a global. It is the empty string for an expression.
    """

    def __init__(self) -> None:
        self.words: set[str] = set()
        self.bound: set[str] = set()
        self._read: set[CodeType] = set()
        # Pairs of what stands before the dot and the name. Those before ``.bind`` are left out.
        self._plain: set[tuple[str | None, str]] = set()

    def read(self, function: CodeType) -> None:
        """Add the loads of a function."""
        for code in set(nested_in(function)) - self._read:
            self._read.add(code)
            before = ""
            for one, after in pairwise(instructions_of(code)):
                name, is_attribute = str(unfused(one)[-1][1]), one.opname in LOADS_ATTRIBUTE
                is_named = is_attribute or one.opname in LOADS_GLOBAL | LOADS_CELL
                if is_named:
                    self.words.add(name := one.argval)
                if after.opname in LOADS_ATTRIBUTE and after.argval == "bind":
                    if one.opname not in LOADS_GLOBAL:
                        self.bound.add(name if is_named else "")
                elif is_named:
                    self._plain.add((before if is_attribute else None, name))
                before = name

    def may_read(self, attribute: str) -> bool:
        """Whether the code names an attribute, or can read one without naming it."""
        return attribute in self.words or not REFLECTION.isdisjoint(self.words)

    def has(self, kind: Kind, words: tuple[str, ...]) -> bool:
        """Whether the code loads a variable for anything other than its ``bind``."""
        owner = "self" if kind is not Kind.VARIABLE else words[-2] if words[1:] else None
        return (owner, words[-1]) in self._plain
