"""What goes into one write."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from durable_queue._core.transaction import Transaction
from durable_queue._engine.attempts.attempt import Attempt
from durable_queue.tasks import StoredTask

OUTCOMES_PER_WRITE = 256
"""How many outcomes share one write at most."""


class Batch:
    """The worker's part of one transaction.

    Attributes:
        attempts: the ended attempts whose outcomes it writes.
        claimed: the running records of the tasks that it claims.
        is_single: whether it is one outcome or one claim of a batch whose write has failed.
        failures: how often its write has failed in a row.
        fault: the fault behind the latest of these failures.
    """

    def __init__(
        self,
        attempts: list[Attempt],
        claimed: Sequence[StoredTask] = (),
        *,
        is_single: bool = False,
        failures: int = 0,
        fault: str = "other",
    ) -> None:
        self.attempts = attempts
        self.claimed = claimed
        self.is_single = is_single
        self.failures = failures
        self.fault = fault


class Batching:
    """Says what may share a write.

    On an atomic storage, all that is due shares one. Any other storage may keep half of a failed write. It gets one
    thing at a time: an outcome, the housekeeping, a claim or a call.

    Attributes:
        most_outcomes: how many outcomes one write takes.
    """

    def __init__(self, *, is_atomic: bool) -> None:
        self.most_outcomes = OUTCOMES_PER_WRITE if is_atomic else 1
        self._is_atomic = is_atomic

    def has_room(self, tx: Transaction) -> bool:
        """Whether the housekeeping or claims may be added to a transaction."""
        return self._is_atomic or not tx.records

    def most_claims(self, free_slots: int) -> int:
        """Return how many claims one write takes."""
        return free_slots if self._is_atomic else 1

    def is_half_stored(self, tx: Transaction, stored: Collection[str]) -> bool:
        """Whether a failed write has been carried out in part, given the ids whose changes the storage has."""
        return not self._is_atomic and 0 < len(stored) < len(tx.records)

    def takes_calls(self, batch: Batch | None) -> bool:
        """Whether calls may share a write with each other and with a batch."""
        # A single is written alone, to learn whether the storage refuses that very record.
        return self._is_atomic and (batch is None or not batch.is_single)
