"""Warns of a wait that cannot end until somebody moves the fake clock (S12.6)."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import AbstractContextManager, nullcontext, suppress
from datetime import datetime

from durable_queue._engine.loop.parts import Parts
from durable_queue._engine.methods.hints import awaited_tasks
from durable_queue._engine.notices import CLOCK_STANDS_STILL, GRACE_CANNOT_PASS, TIMEOUT_CANNOT_PASS
from durable_queue.clock import FakeQueueClock
from durable_queue.storage import TaskFilter
from durable_queue.tasks import CLAIMABLE_STATUSES, StoredTask

PATIENCE = 5.0
"""For how many real seconds the clock may stand still. A test may do other work before it moves the clock."""

_MOST_READ = 100

_NO_WATCH = nullcontext()


def watching(
    parts: Parts, ids: Collection[str] | None, *, has_grace: Callable[[], bool] = lambda: False
) -> AbstractContextManager[None]:
    """Return what encloses a wait. It does nothing unless the queue has a fake clock that only the test moves.

    Args:
        parts: those of the queue.
        ids: the tasks whose due times the wait depends on; None for all tasks.
        has_grace: for a stop, returns whether a caller has given it a grace.
    """
    may_stand_still = isinstance(parts.clock, FakeQueueClock) and parts.pacer is None
    return _Watch(parts, ids, has_grace) if may_stand_still else _NO_WATCH


class _Watch(AbstractContextManager[None]):
    _next: asyncio.TimerHandle | asyncio.Task[None]

    def __init__(self, parts: Parts, ids: Collection[str] | None, has_grace: Callable[[], bool]) -> None:
        self._parts, self._ids, self._has_grace = parts, ids, has_grace

    def __enter__(self) -> None:
        self._arm()

    def __exit__(self, *error: object) -> None:
        self._next.cancel()

    def _arm(self) -> None:
        running = set(self._parts.slots.attempts)
        self._next = asyncio.get_running_loop().call_later(
            PATIENCE, self._fire, self._parts.clock.now(), running
        )

    def _fire(self, since: datetime, running_then: set[str]) -> None:
        if self._parts.clock.now() != since:
            self._arm()
        elif self._parts.slots.attempts:
            self._warn_of_running(running_then)
            self._arm()
        else:
            self._next = asyncio.Task(self._look(since), name="durable_queue read")

    def _warn_of_running(self, running_then: set[str]) -> None:
        """Warn of the attempts that have run all this time, if the clock could end them."""
        for attempt in self._parts.slots.running:
            task_type = self._parts.registry.types.get(attempt.task.type)
            if task_type is None or attempt.task.id not in running_then:
                continue
            if self._has_grace():
                task_type.notices.warn(GRACE_CANNOT_PASS)
            elif task_type.timeout is not None and not attempt.has_timed_out:
                task_type.notices.warn(TIMEOUT_CANNOT_PASS)

    async def _look(self, now: datetime) -> None:
        # A read that fails must not disturb the wait.
        with suppress(Exception):
            async for task in self._awaited():
                if self._waits_for_time(task, now):
                    self._parts.registry.types[task.type].notices.warn(CLOCK_STANDS_STILL)
                    return
        self._arm()

    async def _awaited(self) -> AsyncIterator[StoredTask]:
        if self._ids is None:
            for task in await self._parts.storage.get_matching(
                TaskFilter(CLAIMABLE_STATUSES), limit=_MOST_READ
            ):
                yield task
        elif self._ids:
            async for task in awaited_tasks(self._parts.storage, self._ids):
                yield task

    def _waits_for_time(self, task: StoredTask, now: datetime) -> bool:
        if task.status not in CLAIMABLE_STATUSES or task.held:
            return False
        return (task.next_attempt_at or now) > now or any(
            one.kind == "rate" for one in self._parts.slots.limits().obstacles(task)
        )
