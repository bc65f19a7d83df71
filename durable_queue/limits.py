"""Rate limits. Gates are in `durable_queue.gates`, and adaptive concurrency in `durable_queue.adaptive`."""

from __future__ import annotations

from datetime import timedelta

import attrs

from durable_queue._util.system_load import processor_limit as processor_limit
from durable_queue.adaptive import AdaptiveConcurrency as AdaptiveConcurrency
from durable_queue.adaptive import ConcurrencyDecision as ConcurrencyDecision
from durable_queue.adaptive import ConcurrencyReason as ConcurrencyReason
from durable_queue.adaptive import SystemLoad as SystemLoad
from durable_queue.clock import Duration, check_span
from durable_queue.gates import ManualGate as ManualGate
from durable_queue.gates import PollingGate as PollingGate
from durable_queue.gates import Probe as Probe

__all__ = [
    "AdaptiveConcurrency",
    "ConcurrencyDecision",
    "ConcurrencyReason",
    "ManualGate",
    "PollingGate",
    "RateLimit",
    "SystemLoad",
]

MAX_STARTS = 1_000_000
"""The largest `RateLimit.starts`; the time of each start is kept in memory."""

MOST_STARTS = MAX_STARTS
"""An earlier name of `MAX_STARTS`."""


def _per(value: Duration) -> timedelta:
    return check_span(value, "per")


@attrs.frozen
class RateLimit:
    """A limit on task starts in a sliding window: ``RateLimit(10, per=1)`` allows ten a second.

    Every attempt counts. The count is kept in memory and starts at zero in a new queue.

    Attributes:
        starts: the maximum number of starts in a window, from 1 to 1,000,000.
        per: the length of the window, above zero and at most 365 days.

    Raises:
        TypeError: a value has the wrong type.
        ValueError: a value is out of range.
    """

    starts: int
    per: timedelta = attrs.field(kw_only=True, converter=_per)

    def __attrs_post_init__(self) -> None:
        if type(self.starts) is not int:
            raise TypeError("a RateLimit takes an int and a duration: RateLimit(10, per=1)")
        if not 1 <= self.starts <= MAX_STARTS:
            raise ValueError(f"starts must be from 1 to {MAX_STARTS:,}, not {self.starts}")
