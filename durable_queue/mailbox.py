"""Requests: how a call reaches the process that consumes a store."""

lazy from durable_queue._core.model.states import Consumer as Consumer
lazy from durable_queue._core.model.states import Outage as Outage
lazy from durable_queue._core.storage.mailbox import (
    ABANDONED_AFTER,
    QUERY_TIMEOUT,
    REQUEST_TIMEOUT,
    SHORT_TIMEOUT,
    Mailbox,
    Stopwatch,
)

__all__ = ["ABANDONED_AFTER", "QUERY_TIMEOUT", "REQUEST_TIMEOUT", "SHORT_TIMEOUT", "Mailbox", "Stopwatch"]
