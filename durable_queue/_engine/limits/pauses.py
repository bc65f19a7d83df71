"""The pauses that `RetryAfter` begins (S14.16).

A pause is for a whole type, or for one of its keys of `limit_by`. To the claims it is a rate that is used up. It is
kept only in memory, like the starts of a rate.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import NamedTuple

from durable_queue._engine.limits.rates import PRUNE_THRESHOLD, microseconds
from durable_queue.clock import QueueClock
from durable_queue.tasks import StoredTask


class Pause(NamedTuple):
    """One pause.

    Attributes:
        until: when it ends, in `microseconds`.
        ends_at: the same instant by the wall clock, at which the retry of the throttled task is due.
    """

    until: int
    ends_at: datetime


class Pauses:
    """The pauses of one queue. The key None stands for all tasks of a type."""

    def __init__(self, clock: QueueClock) -> None:
        self._clock = clock
        self._pauses: dict[tuple[str, str | None], Pause] = {}
        self._prune_at = PRUNE_THRESHOLD

    def begin(self, name: str, key: str | None, ends_at: datetime) -> None:
        """Pause a type or one of its keys, unless it has a longer pause already."""
        left = (ends_at - self._clock.now()) // timedelta(microseconds=1)
        now = microseconds(self._clock)
        pause = Pause(now + left, ends_at)
        self._pauses[name, key] = max(pause, self._pauses.get((name, key), pause))
        if len(self._pauses) > self._prune_at:
            self._pauses = {owner: one for owner, one in self._pauses.items() if one.until > now}
            self._prune_at = max(PRUNE_THRESHOLD, 2 * len(self._pauses))

    def get(self, name: str, key: str | None, now: int) -> Pause | None:
        """Return the pause that was begun for exactly this type and key, unless it has ended."""
        pause = self._pauses.get((name, key))
        return pause if pause is not None and pause.until > now else None

    def keeps_back(self, task: StoredTask) -> bool:
        """Whether the function of a task must not be called now."""
        now = microseconds(self._clock)
        return any(self.get(task.type, key, now) for key in (None, task.limit_key))
