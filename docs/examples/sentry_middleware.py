"""Middleware that sends one event to Sentry for each attempt whose handler raises."""

from collections.abc import Iterator
from contextlib import contextmanager

import sentry_sdk

from durable_queue import EffectDoneError, TaskCancelledError, TaskContext


@contextmanager
def report_errors(context: TaskContext) -> Iterator[None]:
    """Report the error of an attempt, with tags and breadcrumbs of its own."""
    with sentry_sdk.isolation_scope() as scope:
        scope.clear_breadcrumbs()
        scope.set_tag("task_type", context.task_type)
        scope.set_tag("task_id", context.task_id)
        scope.set_tag("request_id", context.metadata.get("request_id", "-"))
        try:
            yield
        except TaskCancelledError, EffectDoneError:
            raise  # not errors, nor is asyncio.CancelledError
        except Exception:
            sentry_sdk.capture_exception()
            raise
