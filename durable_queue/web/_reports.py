"""What the overview and the timeline read. Neither asks a consumer in another process, because that is a write."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from datetime import datetime
from functools import partial
from operator import attrgetter
from typing import Any, NamedTuple, TypeVar

from durable_queue._operator.overview import MAX_ENDS, read_activity, read_ends, read_failures
from durable_queue._operator.reading import MeteredReader
from durable_queue._operator.timeline import read_timeline
from durable_queue.clock import QueueClock
from durable_queue.health import RunState
from durable_queue.queue import DurableQueue, engine_of
from durable_queue.tasks import ACTIVE_STATUSES, TaskStatus
from durable_queue.web._address import Query
from durable_queue.web._chart import chart_of
from durable_queue.web._lanes import Picture
from durable_queue.web._pages import PAGE_SIZE, Context, require_task

T = TypeVar("T")

_MAX_RUNNING = 12
_FIRST_BUDGETS = (500, 2000)
_REFRESH_BUDGETS = (5000, 12_000)
"""How many records the overview reads for its failures, and how many for its trees."""
_COST_PER_SECOND = 1000
"""An answer is kept for a second for each so many records that it has cost. Reading then takes a few percent of the
time at any size, and a small queue is always shown as it is now."""
_COUNTED_PER_RECORD = 100
"""The storage counts about so many tasks in an index in the time in which it reads one."""


class _Kept(NamedTuple):
    answer: Any
    read_at: datetime
    expires: float


class _Reading:
    """The reads for one page, which take what earlier requests have kept.

    Attributes:
        as_of: when the oldest answer that was taken from there had been read; None if all are new.
    """

    def __init__(self, queue: DurableQueue, clock: QueueClock, kept: dict[Hashable, _Kept]) -> None:
        self._queue = queue
        self._clock = clock
        self._kept = kept
        self.as_of: datetime | None = None

    async def get(
        self,
        key: Hashable,
        read: Callable[[], Awaitable[T]],
        cost_of: Callable[[T], int] = attrgetter("cost"),
    ) -> T:
        if (kept := self._kept.get(key)) is not None:
            self.as_of = min(kept.read_at, self.as_of or kept.read_at)
            answer: T = kept.answer
            return answer
        began = engine_of(self._queue).clock.now()
        answer = await read()
        if seconds := cost_of(answer) // _COST_PER_SECOND:
            self._kept[key] = _Kept(answer, began, self._clock.monotonic() + seconds)
        return answer

    async def counts(self, group: str | None = None) -> dict[TaskStatus, int]:
        read = partial(self._queue.counts, group=group)
        return await self.get(
            ("counts", group), read, lambda counts: sum(counts.values()) // _COUNTED_PER_RECORD
        )


class Reports:
    """Returns the variables of the two templates."""

    def __init__(self, clock: QueueClock) -> None:
        self._clock = clock
        self._kept: dict[Hashable, _Kept] = {}

    def expire(self) -> None:
        """Have all figures read again."""
        # A new dict, so that a read which began before a change cannot put its answer into it.
        self._kept = {}

    async def overview(self, queue: DurableQueue, query: Query, is_refresh: bool) -> Context:
        """What runs, what has failed, how far trees and groups have come, and what has ended lately."""
        period, reading = query.period(), self._reading(queue)
        counts = await reading.counts()
        # The first answer has to come quickly. The page's first refresh then replaces its samples.
        failures_budget, trees_budget = _REFRESH_BUDGETS if is_refresh else _FIRST_BUDGETS
        cost_of = attrgetter("cost") if is_refresh else lambda _: 0
        completed, failed, failures, activity = await asyncio.gather(
            reading.get("completed", partial(read_ends, queue, TaskStatus.COMPLETED, counts)),
            reading.get("failed", partial(read_ends, queue, TaskStatus.FAILED, counts)),
            reading.get("failures", partial(read_failures, queue, failures_budget), cost_of),
            reading.get("activity", partial(read_activity, queue, counts, trees_budget), cost_of),
        )
        unfinished = sum(counts[status] for status in ACTIVE_STATUSES)
        health, progress = None, {}
        # A queue that consumes in this process answers from memory.
        if queue.run_state not in (RunState.IDLE, RunState.STANDBY):
            health = await reading.get("health", queue.health, lambda _: unfinished // _COUNTED_PER_RECORD)
            progress = await queue.progress()
        running, _ = await MeteredReader(queue).with_status(TaskStatus.RUNNING, PAGE_SIZE)
        return await _common(queue) | {
            "counts": counts,
            "unfinished": unfinished,
            "health": health,
            "progress": progress,
            "running": sorted(running, key=lambda task: task.started_at or task.updated_at)[:_MAX_RUNNING],
            "failures": failures,
            "activity": activity,
            "groups": {name: await reading.counts(name) for name in activity.groups},
            "chart": chart_of(completed, failed, period, engine_of(queue).clock.now()),
            "is_preliminary": not is_refresh
            and (failures.is_sample or any(tree.is_sample or tree.is_cut for tree in activity.trees)),
            "max_ends": MAX_ENDS,
            "as_of": reading.as_of,
        }

    async def timeline(self, queue: DurableQueue, query: Query, _: bool) -> Context:
        """When each task of a tree has waited and run."""
        root, reading = await require_task(queue, query), self._reading(queue)
        timeline = await reading.get(("timeline", root.id), partial(read_timeline, queue, root))
        picture, unfolded = Picture(timeline), query.optional("fold")
        fold = next((row for row in picture.rows if any(one.task.id == unfolded for one in row.spans)), None)
        return await _common(queue) | {
            "task": timeline.tree.root,
            "timeline": timeline,
            "picture": picture,
            "fold": fold,
            "unfolded": picture.unfold(fold, PAGE_SIZE) if fold else [],
            "as_of": reading.as_of,
        }

    def _reading(self, queue: DurableQueue) -> _Reading:
        now = self._clock.monotonic()
        for key in [key for key, kept in list(self._kept.items()) if kept.expires <= now]:
            self._kept.pop(key, None)
        return _Reading(queue, self._clock, self._kept)


async def _common(queue: DurableQueue) -> Context:
    engine, consumer = engine_of(queue), await queue.consumer()
    # A storage without a mailbox does not know whether another queue consumes it.
    can_tell = engine.storage.consumer_mailbox is not None
    return {
        "consumer": consumer,
        "is_abandoned": can_tell and (consumer is None or consumer.is_borrowed),
        "retention": engine.options.retention,
    }
