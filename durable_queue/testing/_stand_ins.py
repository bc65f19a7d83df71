"""The stand-ins of `simulate`: what is called in place of a task function, by a queue or directly."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import partial
from types import MethodType
from typing import Any
from unittest.mock import NonCallableMock

from durable_queue._engine.registry.django_tasks import django_path_of
from durable_queue._engine.registry.task_type import TaskType
from durable_queue._util.checks import check_kind, is_coroutine_function
from durable_queue.calls import declaration_of
from durable_queue.functions import cell_of
from durable_queue.serialization._codec import ClassCodec

_being_called: ContextVar[tuple[object, ...]] = ContextVar("durable_queue_stand_ins", default=())
"""The stand-ins that the caller is in. One may call the real function, as ``Mock(wraps=charge)`` does."""

_installed: list[StandIns] = []
"""Those of the open blocks. The cache would follow a stand-in in a closure, and take a mock's calls for an edit."""


class StandIns:
    """The argument `stand_ins` of one block."""

    def __init__(self, given: Mapping[Any, Callable[..., Any]] | None) -> None:
        check_kind(given, Mapping, "stand_ins", "a dict of stand-ins by task function")
        self._keys = list(given or ())
        self._by_source: dict[object, Callable[..., Any]] = {}
        for key, stand_in in (given or {}).items():
            name = getattr(key, "__qualname__", repr(key))
            if not (declaration_of(key) or django_path_of(key) or isinstance(key, type)):
                raise TypeError(
                    f"the keys of stand_ins are task functions or task classes, and {name} is neither; replace any "
                    "other function with unittest.mock.patch"
                )
            if not callable(stand_in):
                raise TypeError(f"the stand-in for {name} must be a function, such as `lambda *args: result`")
            self._by_source[django_path_of(key) or _undecorated(key)] = stand_in

    def for_type(self, task_type: TaskType) -> Callable[..., Any] | None:
        """Return what a queue calls in place of the handler of a type, or None."""
        call = _call if task_type.is_plain else _await
        if (of_django := self._by_source.get(task_type.name)) is not None:
            # The backend stores the arguments of a Django task in these two.
            return lambda args, kwargs: call(of_django, *args, **kwargs)
        codec = task_type.codec
        stand_in = self._find(
            codec.task_class if isinstance(codec, ClassCodec) else _undecorated(task_type.handler)
        )
        return None if stand_in is None else partial(call, stand_in)

    def _find(self, source: Any) -> Callable[..., Any] | None:
        """Return the stand-in of a class or a function. That of ``Shop.charge`` serves every instance."""
        return self._by_source.get(source, self._by_source.get(getattr(source, "__func__", None)))

    @contextmanager
    def in_direct_calls(self) -> Iterator[None]:
        """Have the stand-ins take the direct calls of their task functions too, while a block runs."""
        with ExitStack() as undo:
            _installed.append(self)
            undo.callback(_installed.remove, self)
            for declaration in filter(None, map(declaration_of, self._keys)):
                decorated: Any = getattr(declaration.decorated, "__func__", declaration.decorated)
                cell, is_method = (
                    cell_of(decorated),
                    next(iter(decorated.bind.signature.parameters), "") == "self",
                )
                undo.callback(setattr, cell, "cell_contents", cell.cell_contents)
                cell.cell_contents = partial(_redirect, decorated.bind.function, is_method)
            yield

    def for_direct_call(
        self, function: Callable[..., Any], instance: tuple[object, ...]
    ) -> Callable[..., Any] | None:
        """Return the stand-in for a call of a function; `instance` has the first argument if that is a method."""
        source = _undecorated(function)
        return self._find(MethodType(source, *instance) if instance else source)


def _redirect(function: Callable[..., Any], is_method: bool, /, *args: Any, **kwargs: Any) -> Any:
    instance = args[:1] if is_method else ()
    for stand_ins in reversed(_installed):
        stand_in = stand_ins.for_direct_call(function, instance)
        if stand_in is not None and not any(stand_in is one for one in _being_called.get()):
            call = _await if is_coroutine_function(function) else _call
            return call(stand_in, *args[len(instance) :], **kwargs)
    return function(*args, **kwargs)


def _undecorated(function: Any) -> Any:
    """Return the user's function, also if `task` was applied to it again for other options."""
    while (declaration := declaration_of(function)) is not None:
        function = declaration.function
    return function


@contextmanager
def _inside(stand_in: object) -> Iterator[None]:
    token = _being_called.set((*_being_called.get(), stand_in))
    try:
        yield
    finally:
        _being_called.reset(token)


def _call(stand_in: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call the stand-in of a plain function. The queue awaits what this returns, if that is possible."""
    with _inside(stand_in):
        value = stand_in(*args, **kwargs)
    return _resolve(stand_in, value) if inspect.isawaitable(value) else _as_result(value)


async def _await(stand_in: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call the stand-in of a coroutine function."""
    with _inside(stand_in):
        value = stand_in(*args, **kwargs)
    return await _resolve(stand_in, value)


async def _resolve(stand_in: object, value: Any) -> Any:
    with _inside(stand_in):
        while inspect.isawaitable(value):
            value = await value
    return _as_result(value)


def _as_result(value: Any) -> Any:
    # A mock without a `return_value` returns another mock, which could not be stored.
    return None if isinstance(value, NonCallableMock) else value
