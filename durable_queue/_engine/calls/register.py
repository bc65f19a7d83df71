"""The options of `register`, and its form as a decorator.

An option is a keyword of `DurableQueue.register`, which documents it, a key here, and a field of `TaskType`, which
checks it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from datetime import timedelta
from typing import Literal, TypeAlias, TypedDict, TypeVar, get_origin

from durable_queue._engine.attempts.runner import Runner
from durable_queue._engine.migration import Migrate
from durable_queue._engine.registry import ErrorGates
from durable_queue.limits import RateLimit
from durable_queue.retry import RetryPolicy

_Handler = TypeVar("_Handler")

RunIn: TypeAlias = Literal["thread", "process"] | Runner


class RegisterOptions(TypedDict, total=False):
    """The options of `DurableQueue.register`."""

    type: str | None
    retry_policy: RetryPolicy | None
    retry_if: Callable[[BaseException], bool] | None
    retry_delay: Callable[[BaseException], timedelta | None] | None
    timeout: timedelta | None
    rerun_interrupted: bool | None
    max_concurrent: int | None
    rate_limit: RateLimit | None
    requires: Collection[str]
    defer_on: ErrorGates | None
    version: int
    migrate: Migrate | None
    replace: bool
    run_in: RunIn


def handler_decorator(
    register: Callable[..., None], task_class: type, options: RegisterOptions
) -> Callable[[_Handler], _Handler]:
    """Return the decorator of `DurableQueue.handler`; TypeError if that was itself used as one."""
    if not isinstance(get_origin(task_class) or task_class, type):
        raise TypeError("handler takes the task class: write @queue.handler(TaskClass) above the function")

    def decorate(function: _Handler) -> _Handler:
        register(task_class, function, **options)
        return function

    return decorate
