"""Dead letters: tasks that ended without having done their work."""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum

import attrs

from durable_queue.tasks import StoredTask

__all__ = ["DeadLetter", "DeadReason", "ReplayResult"]


class DeadReason(Enum):
    """Why a task is a dead letter."""

    ATTEMPTS = "attempts"
    """Its last attempt failed; no more were allowed."""
    REFUSED = "refused"
    """An attempt failed with an error that is not retried, though there were attempts left."""
    PAYLOAD = "payload"
    """Its payload does not decode or could not be migrated, or its result or children cannot be stored."""
    UNKNOWN_TYPE = "unknownType"
    """No handler was registered for its type."""
    INTERRUPTED = "interrupted"
    """Its process ended during its last attempt, or too often."""
    EXPIRED = "expired"
    """It had not started by its expiry time."""
    DEPENDENCY = "dependency"
    """A child did not complete, or a dependency did not and the policy is `fail`."""


@attrs.frozen
class DeadLetter:
    """A task that ended without having done its work.

    Attributes:
        task: its record.
        reason: why it is a dead letter.
    """

    task: StoredTask
    reason: DeadReason


@attrs.frozen(kw_only=True)
class ReplayResult:
    """The result of `DurableQueue.replay`.

    Attributes:
        replayed: the number of tasks that were reset, not counting dependents restored with them.
        refused: the number that could not be reset.
        refusals: the reasons for the first 100 of those, by task id.
    """

    replayed: int = 0
    refused: int = 0
    refusals: Mapping[str, str] = attrs.field(factory=dict)
