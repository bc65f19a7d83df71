"""Warns of a wait that cannot end until somebody moves the fake clock (S12.6)."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from datetime import datetime

from durable_queue._engine.events.notifier import Waiter
from durable_queue._engine.loop.parts import Parts
from durable_queue._engine.methods.hints import awaited_tasks
from durable_queue._engine.notices import CLOCK_STANDS_STILL
from durable_queue.tasks import CLAIMABLE_STATUSES, StoredTask

PATIENCE = 5.0
"""For how many real seconds the clock may stand still. A test may do other work before it moves the clock."""


class StandstillWatch:
    """Watches one wait under a fake clock, until `cancel` is called."""

    def __init__(self, parts: Parts, waiter: Waiter) -> None:
        self._parts, self._waiter = parts, waiter
        self._next: asyncio.TimerHandle | asyncio.Task[None]
        self._arm()

    def cancel(self) -> None:
        """Stop watching."""
        self._next.cancel()

    def _arm(self) -> None:
        self._next = asyncio.get_running_loop().call_later(PATIENCE, self._fire, self._parts.clock.now())

    def _fire(self, since: datetime) -> None:
        # While a task runs, `advance` itself may be waiting for it.
        if self._parts.clock.now() == since and not self._parts.slots.attempts:
            self._next = asyncio.Task(self._look(since), name="durable_queue read")
        else:
            self._arm()

    async def _look(self, now: datetime) -> None:
        # A read that fails must not disturb the wait.
        with suppress(Exception):
            async for task in awaited_tasks(self._parts.storage, self._waiter.left):
                if self._waits_for_time(task, now):
                    self._parts.registry.types[task.type].notices.warn(CLOCK_STANDS_STILL)
                    return
        self._arm()

    def _waits_for_time(self, task: StoredTask, now: datetime) -> bool:
        if task.status not in CLAIMABLE_STATUSES or task.held:
            return False
        return (task.next_attempt_at or now) > now or any(
            one.kind == "rate" for one in self._parts.slots.limits().obstacles(task)
        )
