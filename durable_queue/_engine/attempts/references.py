"""The reference of a hand-off whose handler gives none."""

from __future__ import annotations

import os

from durable_queue.tasks import StoredTask


def default_reference(task: StoredTask) -> str:
    """Return a reference that no earlier attempt of a claimed task has had (S9.3); call it once for a hand-off."""
    reference = f"{task.id}:{task.attempts}"
    # Random, because the clock may stand still, and a count would start again wherever a writer drops it.
    return f"{reference}:{os.urandom(8).hex()}" if task.attempts_reset else reference
