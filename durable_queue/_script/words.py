"""Reads from the code of a task function what it may ask of the queue."""

from contextlib import suppress
from types import FunctionType, MethodType
from typing import Any

from durable_queue._cache.code.instructions import nested_in
from durable_queue._cache.code.scope import Scope
from durable_queue._cache.code.variables import variables_of
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.util.objects import attributes_of, inherited, is_a


def reads_key(function: TaskType) -> bool:
    """Whether a function asks the context for an idempotency key."""
    words = _words_of(function)
    return "TaskContext" in words and not words.isdisjoint(
        {"idempotency_key", "idempotency_keys", "step_key"}
    )


def may_make_calls(function: TaskType) -> bool:
    """Whether a function has a word with which a task makes further tasks."""
    return not _words_of(function).isdisjoint({"bind", "spawn"})


def _words_of(function: TaskType) -> set[str]:
    """Return the globals and attributes that a function and its helpers name. Another task function is no helper."""
    scope, words = Scope(function.handler), set[str]()
    functions = list(scope.layers)
    # A script must run even if its code cannot be read, and a global can be anything.
    with suppress(Exception):
        for one in filter(scope.has_function, functions):
            own = {word for code in nested_in(one.__code__) for word in code.co_names}
            words |= own
            values = [variable.value for variable in variables_of(one, scope)]
            # An attribute may be a method of any object at hand.
            owners: set[Any] = {
                value if is_a(value, type) else type(value) for value in (*values, scope.instance)
            }
            for value in (*values, *(inherited(owner, word) for owner in owners for word in own)):
                helper = value.__func__ if is_a(value, (MethodType, staticmethod, classmethod)) else value
                if (
                    type(helper) is FunctionType
                    and helper not in functions
                    and "bind" not in attributes_of(helper)
                ):
                    functions.append(helper)
    return words
