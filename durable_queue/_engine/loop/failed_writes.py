"""The worker's writes that the storage has refused, and when each is tried again (S10.5)."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import Generic, Protocol, TypeVar

from durable_queue.clock import QueueClock, TimerHandle

PATIENCE = 3
"""How often a write of the worker may fail before other tasks start ahead of it."""


class Part(Protocol):
    """One outcome or claim of the worker, with the number of its failed writes."""

    failures: int


_Part = TypeVar("_Part", bound=Part)


class Retries(Generic[_Part]):
    """The worker's refused parts, and when each is tried again.

    A fault is first taken for a passing one: the part stays first in line and nothing new is claimed, so the order of
    tasks is kept. After `PATIENCE` failures the record itself may be the cause, and other work goes on beside it.

    Attributes:
        parts: what waits, in the order of the next tries; each keeps its slot.
        is_backing_off: whether all work of the worker waits for the delay.
    """

    def __init__(self, clock: QueueClock, delay: timedelta, on_due: Callable[[], object]) -> None:
        self.parts: list[_Part] = []
        self.is_backing_off = False
        self._clock = clock
        self._delay = delay
        self._on_due = on_due
        self._timer: TimerHandle | None = None
        self._taken: _Part | None = None
        self._was_refused = False

    @property
    def is_due(self) -> bool:
        """Whether the delay since the last failure is over."""
        return self._timer is None

    def blocks_claims(self, part: _Part | None) -> bool:
        """Whether a new claim, or that of a part, would overtake one whose fault may be a passing one."""
        return (part is None or part is not self._taken) and self.parts[0].failures < PATIENCE

    def start_delay(self) -> None:
        """Begin the delay, unless it runs already."""
        if self._timer is None:
            self._timer = self._clock.call_later(self._delay, self._end_delay)

    def back_off(self) -> None:
        """Make all work wait for the rest of the delay."""
        self.is_backing_off = not self.is_due

    def add(self, part: _Part) -> None:
        """Keep a refused part."""
        is_first = part is self._taken and part.failures < PATIENCE
        self.parts.insert(0 if is_first else len(self.parts), part)
        self.parts.sort(key=lambda waiting: waiting.failures >= PATIENCE)
        self._was_refused = True

    def take(self, *, has_other_work: bool) -> _Part | None:
        """Return the part to try now, or None."""
        # After each refusal other work gets a turn, which a short delay would never leave it.
        must_yield, self._was_refused = self._was_refused and has_other_work, False
        self._taken = self.parts.pop(0) if self.is_due and not must_yield else None
        return self._taken

    def clear(self) -> None:
        """Drop the parts and the delay."""
        if self._timer is not None:
            self._timer.cancel()
        self.parts, self._timer, self._taken, self.is_backing_off = [], None, None, False

    def _end_delay(self) -> None:
        self._timer, self.is_backing_off = None, False
        self._on_due()
