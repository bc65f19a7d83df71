"""The cache's part of a call in a pool process."""

from collections.abc import Callable
from typing import Any

from durable_queue._cache.code.code import Code
from durable_queue._cache.reads import hook
from durable_queue._cache.reads.callers import Function
from durable_queue._cache.reads.observation import Observation
from durable_queue._cache.reads.read import NOTHING
from durable_queue._core.engine.handlers.backend import HandlerReturn

_functions: dict[tuple[object, ...], tuple[Code, Function]] = {}


class CallInPool:
    """One call of a cached function.

    Args:
        task_type: the name of its type.
        handler: the function with its decorators.
        arguments: those of the call.
    """

    def __init__(self, task_type: str, handler: Callable[..., Any], arguments: object) -> None:
        # A method is another object in each call, and a replaced function has the same type.
        key = task_type, getattr(handler, "__module__", None), getattr(handler, "__qualname__", None)
        if key not in _functions:
            code = Code(handler)
            _functions[key] = code, Function(task_type, [code])
        code, function = _functions[key]
        # This process has imported the program anew, so the queue compares these digests with its own.
        self._digests = code.same_in_each_process
        self._observation = Observation(function, [vars(arguments)])

    def __enter__(self) -> None:
        hook.begin(self._observation)

    def __exit__(self, *_: object) -> None:
        hook.end(self._observation)

    def added_to(self, returned: HandlerReturn) -> HandlerReturn:
        """Return what the function has returned, with all that the queue's cache needs."""
        [observed] = self._observation.finish()
        return returned._replace(code=self._digests, observed=None if observed is NOTHING else observed)
