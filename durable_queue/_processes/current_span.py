"""Makes the span of an attempt current where its handler runs. A Dask worker may lack OpenTelemetry."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from opentelemetry.trace import Span

TRACESTATE_LIMIT = 512
"""The characters that W3C asks to pass on. A client's longer header must not use up the metadata of a task."""


class CurrentSpan:
    """Middleware for one attempt; another process gets only the context of its span."""

    def __init__(self, span: Span) -> None:
        self._span = span

    def __call__(self, _context: object) -> AbstractContextManager[object]:
        from opentelemetry.trace import use_span

        # The text of an error may hold the application's data.
        return use_span(self._span, record_exception=False, set_status_on_exception=False)

    def __reduce__(self) -> tuple[Any, ...]:
        return partial, (_continue_trace, headers_of(self._span))


def _continue_trace(headers: Mapping[str, str], context: object) -> AbstractContextManager[object]:
    try:
        return CurrentSpan(span_in(headers))(context)
    except ImportError:
        return nullcontext()


def headers_of(span: Span) -> dict[str, str]:
    """Return the W3C trace context of a span. Not by the global propagator, which would store baggage too."""
    from opentelemetry.trace import set_span_in_context
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    headers: dict[str, str] = {}
    TraceContextTextMapPropagator().inject(headers, set_span_in_context(span))
    if len(headers.get("tracestate", "")) > TRACESTATE_LIMIT:
        del headers["tracestate"]
    return headers


def span_in(headers: Mapping[str, str]) -> Span:
    """Return the span that a W3C trace context names; an invalid one if there is none."""
    from opentelemetry.context import Context
    from opentelemetry.trace import get_current_span
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    return get_current_span(TraceContextTextMapPropagator().extract(headers, Context()))
