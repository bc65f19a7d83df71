"""Finds the task functions of a script that does not list them."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, cast

from durable_queue._engine.methods.register import functions_of
from durable_queue._engine.registry.registry import Registry
from durable_queue._util.placeholders import placeholders_in
from durable_queue.blocking import BlockingQueue
from durable_queue.calls import Call, Declaration, MethodDeclaration, Output, source_of
from durable_queue.errors import DurableQueueError
from durable_queue.functions._methods import TaskMethod


def register_functions(queue: BlockingQueue, registry: Registry, calls: Sequence[Call[Any]]) -> None:
    """Register the functions of some calls and of their inputs, and the task functions beside them.

    A function that cannot be registered raises its error only when a call of it is enqueued. A script may well
    import functions that this run does not use.
    """
    own = list(dict.fromkeys(_declarations_in(calls)))
    forms: dict[Declaration, list[Any]] = {declaration: [] for declaration in own}
    for declaration, function in (found for one in own for found in _functions_beside(one)):
        if function not in forms.setdefault(declaration, []):
            forms[declaration].append(function)
    for declaration, functions in forms.items():
        try:
            if len(functions) > 1:
                raise TypeError(
                    f"the module has {declaration} with different decorators, and its calls cannot tell them apart; "
                    "list the one that is to run in tasks=[...]"
                )
            queue.register(functions[0] if functions else cast(Any, declaration.decorated))
        except (DurableQueueError, TypeError, ValueError) as error:
            registry.note_refusal(str(declaration), error)


def _declarations_in(given: Sequence[Call[Any]]) -> Iterator[Declaration]:
    """Yield the functions of some calls, and then those of the calls whose outputs they take at any depth."""
    calls, seen = list(given), set(given)
    for one in calls:
        if isinstance(one.function, Declaration):
            yield one.function
        for found in placeholders_in(one.arguments):
            if isinstance(found, Output) and (source := source_of(found)[0]) not in seen:
                seen.add(source)
                calls.append(source)


def _functions_beside(declaration: Declaration) -> list[tuple[Declaration, Any]]:
    """Return the task functions of the module of a function, and for a method also those of its instance."""
    found: list[tuple[Declaration, Any]] = []
    if isinstance(declaration, MethodDeclaration) and inspect.ismethod(declaration.function):
        instance = declaration.function.__self__
        for name in dir(type(instance)):
            if type(inspect.getattr_static(instance, name, None)) is TaskMethod:
                method = getattr(instance, name)
                found.append((method.bind, method))
    if (module := sys.modules.get(declaration.function.__module__)) is not None:
        with suppress(ValueError):
            found += functions_of(module)
        # Of two functions with one name the first is registered. A notebook keeps old ones under names such as `_`.
        found.sort(key=lambda one: vars(module).get(getattr(one[1], "__name__", "")) is not one[1])
    return found
