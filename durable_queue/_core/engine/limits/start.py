"""A claim between its write and the call of its handler."""

from collections.abc import Collection

from durable_queue._core.clock import QueueClock
from durable_queue._core.engine.limits.notes import Notes, StartNote
from durable_queue._core.engine.limits.rates import RateKeys
from durable_queue._core.engine.limits.steady_clock import SteadyClock
from durable_queue._core.model.gates import ManualGate
from durable_queue._core.model.tasks import StoredTask


class Start:
    """A stored claim whose handler has not been called yet.

    A slow write or a busy event loop may delay the call. So gates and expiry are checked again, and the start is
    reserved in each rate until the call, from which it counts for a whole period.
    """

    __slots__ = ("_clock", "_gates", "_keys", "_note", "_notes", "_steady", "_task")

    def __init__(
        self,
        task: StoredTask,
        gates: Collection[ManualGate],
        keys: RateKeys,
        *,
        clock: QueueClock,
        steady: SteadyClock,
        notes: Notes,
    ) -> None:
        self._task, self._gates, self._keys = task, gates, keys
        self._clock, self._steady, self._notes = clock, steady, notes
        self._note = notes.take_claim(task.id) if keys else None
        for rate, key in keys:
            rate.reserve(key, self)

    @property
    def is_late(self) -> bool:
        """Whether a gate has closed or the task has expired since the claim."""
        expires_at = self._task.expires_at if self._task.attempts == 1 else self._task.try_until
        return (expires_at is not None and expires_at <= self._clock.now()) or not all(
            gate.is_open for gate in self._gates
        )

    def called(self) -> None:
        """Turn the reservations into starts: the handler is being called."""
        if self._keys:
            now = self._steady.now()
            for rate, key in self._keys:
                rate.started(key, self, now)
            self._notes.put(self._note, note_of_start(self._keys, now))
            self._keys, self._note = (), None

    def end(self) -> None:
        """Drop the reservations if the handler was never called."""
        for rate, key in self._keys:
            rate.unreserve(key, self)
        if self._note is not None:
            self._notes.drop(self._note)
            self._note = None


def note_of_start(keys: RateKeys, at: int) -> StartNote:
    """Return the note of a start that counts for some rates. It leaves out a key that cannot be stored."""
    stored = {rate.name: key for rate, key in keys if key is None or isinstance(key, str)}
    return StartNote(at, max(rate.longest_period for rate, _ in keys), stored)
