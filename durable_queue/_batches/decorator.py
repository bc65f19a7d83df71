"""`batched`: let one call of a function do the work of many tasks.

The decorator turns a function of a list into a function of one item. `bind`, the cache, direct calls and type checkers
see only that one. A queue calls the function of the list instead, for the tasks that it merges (`_batches`).
"""

from collections.abc import Callable, Collection, Coroutine, Mapping, Sequence
from functools import partial, wraps
from inspect import Signature
from typing import Any, Concatenate, Protocol, Self, get_origin, overload

from durable_queue._core.functions.calls import Declaration, Output, declaration_of, source_of
from durable_queue._core.functions.running import is_in_direct_call
from durable_queue._core.util.batched import (
    LEFT_OUT,
    Batched,
    alternatives,
    element_type,
    left_out_error,
    results_of,
)
from durable_queue._core.util.checks import (
    check_count,
    check_optional_delay,
    is_coroutine_function,
    is_generator_function,
)
from durable_queue._core.util.signatures import BATCHED, BY_POSITION, batched_of, signature_of
from durable_queue._core.util.times import Duration
lazy from durable_queue._core.values.functions import annotation_of

MAX_SIZE = 10_000
"""The most items in one call. Each of them is a running task, and one write claims them all."""


type _Async[R] = Coroutine[Any, Any, R]
# Pyright takes a class out of the results only if that very class stands here.
type _Results[R] = Sequence[R | Exception | BaseException] | Mapping[Any, R | Exception | BaseException]
type _Function[Item, **P, R] = Callable[Concatenate[Item, P], R]


class _Method[ItemT, **P, RT](Protocol):
    """A function whose first parameter is named `self`, as `task` expects of a method."""

    def __call__(_, self: Any, item: ItemT, *args: P.args, **kwargs: P.kwargs) -> RT: ...  # noqa: N805


type _MethodOfList[Item, **P, R] = Callable[Concatenate[Any, list[Item], P], R]


class _Decorator(Protocol):
    @overload
    def __call__[Item, **P](
        self, function: _Function[list[Item], P, _Async[None]], /
    ) -> _Function[Item, P, _Async[None]]: ...
    @overload
    def __call__[Item, **P, R](
        self, function: _Function[list[Item], P, _Async[_Results[R]]], /
    ) -> _Function[Item, P, _Async[R]]: ...
    @overload
    def __call__[Item, **P](
        self, function: _Function[list[Item], P, None], /
    ) -> _Function[Item, P, None]: ...
    @overload
    def __call__[Item, **P, R](
        self, function: _Function[list[Item], P, _Results[R]], /
    ) -> _Function[Item, P, R]: ...
    @overload
    def __call__[Item, **P](
        self, function: _MethodOfList[Item, P, _Async[None]], /
    ) -> _Method[Item, P, _Async[None]]: ...
    @overload
    def __call__[Item, **P, R](
        self, function: _MethodOfList[Item, P, _Async[_Results[R]]], /
    ) -> _Method[Item, P, _Async[R]]: ...
    @overload
    def __call__[Item, **P](self, function: _MethodOfList[Item, P, None], /) -> _Method[Item, P, None]: ...
    @overload
    def __call__[Item, **P, R](
        self, function: _MethodOfList[Item, P, _Results[R]], /
    ) -> _Method[Item, P, R]: ...


def batched(
    size: int, *, wait: Duration | None = None, split_on: type[Exception] | tuple[type[Exception], ...] = ()
) -> _Decorator:
    """Let one call of a function do the work of many tasks. Write it directly below `task`.

    The function takes a list of items as its first parameter. It returns a list with one result for each item in their
    order, a dict by item, or None. An exception in the place of a result fails only the attempt of its item. An item
    that the dict lacks fails with `LookupError`, without a retry. An exception that the function raises fails the
    attempts of all its tasks.

    You bind, and call, the decorated function with one item. Each item is an ordinary task, with its own result,
    retries and cache entry. Tasks share a call if their other arguments are the same. Slots, `max_concurrent`,
    `rate_limit` and `timeout` count calls.

    Args:
        size: the most items in one call, up to 10,000.
        wait: how long the next call waits for items, after a call that was not full has taken all ready tasks. A
            full call does not wait. By default the wait lasts up to a second, and only while other tasks run. Once no
            other task runs, it is also ended by ``drain(retries=True)``, and by `run` if no item can come in time.
        split_on: an exception class, or a tuple of them, which means that an item is bad and that nothing was done. The
            items are then tried in halves, until the bad one fails alone. That uses up no attempt of the others.

    Raises:
        TypeError: the function is a task function already, is a generator function, or has no parameter for the list.
    """
    if callable(size):
        raise TypeError("batched needs the most items of one call: write @batched(100)")
    check_count(size, "size", at_least=1, at_most=MAX_SIZE)
    checked_wait = check_optional_delay(wait, "wait")
    errors = split_on if isinstance(split_on, tuple) else (split_on,)
    if not all(isinstance(one, type) and issubclass(one, Exception) for one in errors):
        raise TypeError("split_on must be an exception class, or a tuple of them")

    def decorate(function: Callable[..., Any]) -> Any:
        if declaration_of(function) or batched_of(function):
            raise TypeError("write @task first, and @batched once, directly below it")
        if not callable(function) or isinstance(function, type) or is_generator_function(function):
            raise TypeError("batched takes a function that returns a list, a dict or None, without yield")
        signature, position = _signature_for_one_item(function)
        parameter = list(signature.parameters)[position]
        decorated: Any = for_one_item(function, position)
        decorated.__signature__ = signature
        options = Batched(
            function=function,
            decorated=decorated,
            parameter=parameter,
            has_var_positional=any(one.kind is one.VAR_POSITIONAL for one in signature.parameters.values()),
            check_item=partial(_check_item, function, parameter),
            size=size,
            wait=checked_wait,
            split_on=errors,
        )
        # The options are not in the closure, because the cache would take a change there for an edit.
        setattr(decorated, BATCHED, options)
        return decorated

    return decorate


def is_batched(function: object) -> bool:
    """Return whether a function has `batched`. An integration that calls the function itself would merge no calls."""
    return batched_of(function) is not None


def _signature_for_one_item(function: Callable[..., Any]) -> tuple[Signature, int]:
    """Return the parameters of the decorated function, and the position of its item."""
    signature = signature_of(function)
    parameters = list(signature.parameters.values())
    position = 1 if parameters and parameters[0].name == "self" else 0
    items = parameters[position] if position < len(parameters) else None
    if items is None or items.kind not in BY_POSITION or items.default is not items.empty:
        raise TypeError(
            "the first parameter of a batched function takes the list of items, and has no default"
        )
    # The name of the list would be a misleading keyword for one item.
    leading = [one.replace(kind=one.POSITIONAL_ONLY) for one in parameters[: position + 1]]
    return signature.replace(parameters=leading + parameters[position + 1 :]), position


def for_one_item(function: Callable[..., Any], position: int) -> Callable[..., Any]:
    """Return a function that takes one item in the position where another takes a list.

    The cache reads the variables of these closures, so their names are part of its digests.
    """

    async def awaiting(*args: Any, **kwargs: Any) -> Any:
        with _DirectCall(function, args, position) as call:
            return call.result(await function(*call.args, **kwargs))

    def calling(*args: Any, **kwargs: Any) -> Any:
        with _DirectCall(function, args, position) as call:
            return call.result(function(*call.args, **kwargs))

    return wraps(function)(awaiting if is_coroutine_function(function) else calling)


class _DirectCall:
    """A call with one item.

    Attributes:
        args: the positional arguments for the function of the list.
    """

    def __init__(self, function: Callable[..., Any], args: tuple[Any, ...], position: int) -> None:
        if len(args) <= position:
            raise TypeError("a batched function is called with one item, by position")
        self._item = args[position]
        if isinstance(self._item, Collection) and not isinstance(self._item, str):
            _check_collection(function, list(signature_of(function).parameters)[position], self._item)
        self._given = [self._item]
        self.args = (*args[:position], self._given, *args[position + 1 :])

    def __enter__(self) -> Self:
        self._token = is_in_direct_call.set(True)
        return self

    def __exit__(self, *error: object) -> None:
        is_in_direct_call.reset(self._token)

    def result(self, returned: object) -> Any:
        """Return the result of the item, or raise its exception."""
        [result] = results_of(returned, [self._item], self._given)
        if result is LEFT_OUT:
            raise left_out_error()
        if isinstance(result, BaseException):
            raise result
        return result


def _check_item(function: Callable[..., Any], parameter: str, item: object) -> None:
    """Raise TypeError for a list in the place of one item, unless the annotation says that an item may be a list."""
    if not (type(item) is list or (type(item) is Output and _is_output_of_list(item))):
        return
    annotation = _annotation_of(function, parameter)
    # Without any annotation of the items, a list is far more often the mistake than an item.
    if annotation in (Any, list) or not any(map(_may_be_list, alternatives(element_type(annotation)))):
        name = getattr(function, "__name__", "function")
        way_out = (
            f"or call it with one: [{name}.bind(item) for item in items]"
            if type(item) is list
            else f"and give a list's output to a task that returns [{name}.bind(item).output for item in items]"
        )
        raise TypeError(
            f"{name} is batched, so bind one item, {way_out}. If each item is a list, annotate the parameter as "
            f"{parameter}: list[list[...]]"
        )


def _check_collection(function: Callable[..., Any], parameter: str, item: Collection[object]) -> None:
    """Check the item of a direct call, which no enqueue does. A tuple or an array may stand for the list too."""
    _check_item(function, parameter, item)
    try:
        takes_scalars = element_type(_annotation_of(function, parameter)) in (str, int, float)
    except TypeError:
        # A direct call needs no annotations that can be resolved.
        return
    if takes_scalars:
        name = getattr(function, "__name__", "function")
        raise TypeError(f"{name} is batched, so call it with one item, not with a {type(item).__name__}")


def _is_output_of_list(output: Output) -> bool:
    maker = source_of(output)[0].function
    if not isinstance(maker, Declaration):
        return False
    try:
        returns = _annotation_of(maker.function, "return")
        if options := batched_of(maker.function):
            returns = options.annotation_for_one("return", returns)
    except TypeError:
        # The registration of that function says what is wrong.
        return False
    return (get_origin(returns) or returns) is list


def _annotation_of(function: Callable[..., Any], name: str) -> Any:
    return annotation_of(function, name)


def _may_be_list(annotation: Any) -> bool:
    """Whether a type has lists among its values. For anything but a class, the enqueue has the last word."""
    is_class = isinstance(get_origin(annotation) or annotation, type)
    return not is_class or annotation is object or element_type(annotation) is not None
