"""The end of a program: closes the queues that are still open, and says what a close waits for after Ctrl+C."""

import asyncio
import logging
from datetime import timedelta
from functools import partial
from typing import Protocol

from durable_queue._api.threads.loop_thread import LoopThread
from durable_queue._core.clock import SystemQueueClock
from durable_queue._core.model.states import RunState
lazy from durable_queue._core.engine.loop.slots import Slots

logger = logging.getLogger("durable_queue")

QUIET_SECONDS = 1.0
"""How long a close may wait after Ctrl+C without a word. A longer silence would look like a hang."""

EXIT_SECONDS = 5.0
"""How long an exiting program waits, in total, for the queues that it has not closed."""


class Closable(Protocol):
    """The part of `DurableQueue` that is needed here."""

    @property
    def run_state(self) -> RunState:
        """The run state of the queue."""

    async def close(self, *, grace: timedelta) -> None:
        """Stop for good."""


unclosed: dict[LoopThread, Closable] = {}
"""The queues to close when the program exits."""


def end_if_idle(thread: LoopThread) -> None:
    """End the thread of a garbage-collected queue. A started queue keeps running, as a started thread does."""
    queue = unclosed.get(thread)
    if queue is not None and not thread.process.in_forked_child and queue.run_state is RunState.IDLE:
        unclosed.pop(thread, None)
        thread.request_end()


def close_unclosed() -> None:
    """Close all queues without grace, so that running tasks are requeued and use up no attempt (S13.6)."""
    queues = {
        thread: queue for thread, queue in unclosed.copy().items() if not thread.process.in_forked_child
    }
    for thread, queue in queues.items():
        thread.request_end(first=partial(queue.close, grace=timedelta(0)))
    # A handler may block its loop, so the time limit is kept in this thread.
    clock = SystemQueueClock()
    deadline = clock.monotonic() + EXIT_SECONDS
    for thread in queues:
        thread.join(max(0.0, deadline - clock.monotonic()))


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
