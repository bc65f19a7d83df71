"""Says what the end of a ``with`` block waits for after Ctrl+C, which would otherwise look like a hang."""

from __future__ import annotations

import asyncio
import logging

from durable_queue._engine.loop.slots import Slots

logger = logging.getLogger("durable_queue")

QUIET_SECONDS = 1.0
"""How long the wait may last without a word."""


def warn_if_wait_lasts(slots: Slots) -> None:
    """Log the tasks that still run in a moment, unless the queue has ended by then; for its event loop."""
    asyncio.get_running_loop().call_later(QUIET_SECONDS, _warn, slots)


def _warn(slots: Slots) -> None:
    if running := slots.running:
        logger.warning(
            "waiting for %s of %s; press Ctrl+C again to stop at once, or limit this wait with stop_grace=",
            "1 running task" if len(running) == 1 else f"{len(running)} running tasks",
            ", ".join(map(repr, sorted({attempt.task.type for attempt in running}))),
            extra={"task_id": None, "task_type": None},
        )
