"""The methods that read many tasks or describe the queue: lists, dead letters, health and explanations."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Collection
from datetime import datetime, timedelta
from functools import partial
from typing import Any, TypeVar

import attrs

from durable_queue._core.explaining import Situation
from durable_queue._core.failures import parked_failure, reason_of, status_of
from durable_queue._core.transaction import Transaction
from durable_queue._engine.calls.replies import Reply
from durable_queue._engine.limits.limiter import Obstacle
from durable_queue._engine.limits.rates import microseconds
from durable_queue._engine.loop.failed_writes import MAX_WRITE_FAILURES
from durable_queue._engine.loop.parts import Parts
from durable_queue._engine.loop.writer import Writer
from durable_queue._ordering import order_key
from durable_queue._util.storage_faults import fault_of, with_cause
from durable_queue.clock import later
from durable_queue.explanations import ExplanationReason, ReasonKind
from durable_queue.health import QueueHealth
from durable_queue.letters import DeadLetter, DeadReason
from durable_queue.storage import PAGE_SIZE, TaskFilter
from durable_queue.tasks import StoredTask, TaskFailure, TaskStatus

T = TypeVar("T")


class Queries:
    """Reads for the application; see the methods of the same names in `DurableQueue`."""

    def __init__(self, parts: Parts, writer: Writer) -> None:
        self._parts = parts
        self._writer = writer

    async def get_tasks(
        self,
        wanted: TaskFilter,
        *,
        newest_first: bool = False,
        limit: int | None,
        after: StoredTask | None,
    ) -> list[StoredTask]:
        """Return tasks in order; an unreadable one among them raises."""

        async def read() -> list[StoredTask]:
            await self._parts.faults.report_unreadable(self._parts.storage)
            tasks = await self._parts.storage.list_tasks(
                wanted, newest_first=newest_first, limit=limit, after=after
            )
            for error in await self._parts.faults.report_unreadable(self._parts.storage):
                raise error
            return tasks

        # Between two transactions, so that unreadable records met by the worker are not attributed to this list.
        return await self._writer.exclusive(read)

    async def records_of(self, ids: Awaitable[Collection[str]], limit: int | None) -> list[StoredTask]:
        """Return, in order, the readable records of the first ids that a query finds."""
        first = sorted(await self._writer.read(ids))[:limit]
        return sorted((await self._writer.read(self._parts.storage.get_many(first))).values(), key=order_key)

    async def dead_letters(
        self, limit: int, after: DeadLetter | None, reason: DeadReason | None
    ) -> list[DeadLetter]:
        """Return a page of failed and expired tasks."""
        cursor = None if after is None else after.task
        statuses = (TaskStatus.FAILED, TaskStatus.CANCELLED) if reason is None else (status_of(reason),)
        found: list[DeadLetter] = []
        for status in statuses:
            # With a full page of the other status, later records cannot be part of the result.
            end = found[-1].task if len(found) == limit else None
            found += await self._dead_letters_of(status, limit, cursor, end, reason)
            found.sort(key=lambda letter: order_key(letter.task))
            del found[limit:]
        return found

    async def _dead_letters_of(
        self,
        status: TaskStatus,
        limit: int,
        after: StoredTask | None,
        end: StoredTask | None,
        reason: DeadReason | None,
    ) -> list[DeadLetter]:
        found: list[DeadLetter] = []
        size = min(limit, PAGE_SIZE)
        while len(found) < limit and (end is None or after is None or order_key(after) < order_key(end)):
            page = await self.get_tasks(TaskFilter(frozenset({status})), limit=size, after=after)
            for task in page:
                why = reason_of(task)
                if why is not None and reason in (None, why):
                    found.append(DeadLetter(task, why))
            if not page:
                break
            after = page[-1]
            # The first page is often enough; a reason that is rare takes a walk.
            size = min(2 * size, PAGE_SIZE)
        return found

    async def explain(
        self,
        rule: Callable[[Transaction, str, Situation], Awaitable[T]],
        subject: str,
        *,
        is_elsewhere: bool = False,
    ) -> T:
        """Explain a task or a group; `is_elsewhere` if another program runs it, so the types here say nothing."""
        situation = self._situation()
        if is_elsewhere:
            situation = attrs.evolve(
                situation, has_handler=lambda _: True, parked_failure=lambda _: None, obstacles=lambda _: ()
            )
        return await self._writer.read(
            rule(Transaction(self._parts.storage, situation.now), subject, situation)
        )

    def _situation(self) -> Situation:
        parts = self._parts
        now = parts.clock.now()
        limits = parts.slots.limits()

        def obstacles(task: StoredTask) -> list[ExplanationReason]:
            found = limits.obstacles(parts.keyed.known(task))
            return [_reason(obstacle, now, microseconds(parts.clock)) for obstacle in found]

        def failure_if_parked(task: StoredTask) -> TaskFailure | None:
            reason = parts.registry.reason_to_park(task)
            return None if reason is None else parked_failure(task, reason, at=now)

        return Situation(
            now=now,
            run_state=parts.status.state,
            slots=parts.slots.count,
            free_slots=parts.slots.count - parts.failed.slots_used,
            running=parts.slots.attempts.keys(),
            storage=self._common_failure(),
            has_handler=parts.registry.has_handler,
            parked_failure=failure_if_parked,
            obstacles=obstacles,
            ahead_of=partial(parts.precedence.ahead_of, running=[one.task for one in parts.slots.running]),
            has_keyed_rate=parts.limiter.has_keyed_rate,
            outage=parts.outages.reason_for,
            refused_writes=self._refused_writes(),
        )

    def _common_failure(self) -> ExplanationReason | None:
        """Return the failure of the storage that concerns every task; not one that other tasks pass by."""
        faults, refused = self._parts.faults, self._parts.failed.by_task.values()
        if faults.consecutive and not faults.is_for_task:
            return _storage_reason(faults.consecutive, faults.fault)
        has_all_slots = len(refused) >= self._parts.slots.count
        for single in refused:
            if has_all_slots or single.failures < MAX_WRITE_FAILURES:
                return _storage_reason(single.failures, single.fault)
        return None

    def _refused_writes(self) -> dict[str, ExplanationReason]:
        """Return, by task id, the failure that keeps a claim or an outcome unwritten."""
        faults, refused = self._parts.faults, {}
        if faults.consecutive and not faults.is_for_task:
            ended = (id_ for id_, attempt in self._parts.slots.attempts.items() if not attempt.is_running)
            refused = dict.fromkeys(
                ended, _storage_reason(faults.consecutive, faults.fault, is_for_task=True)
            )
        for task_id, single in self._parts.failed.by_task.items():
            refused[task_id] = _storage_reason(single.failures, single.fault, is_for_task=True)
        return refused

    def health(self) -> QueueHealth:
        """Return the state of the queue as far as it is in memory."""
        parts = self._parts
        failures, fault = max(
            [(parts.faults.consecutive, parts.faults.fault)]
            + [(single.failures, single.fault) for single in parts.failed.by_task.values()]
        )
        return QueueHealth(
            at=parts.clock.now(),
            run_state=parts.status.state,
            slots_used=parts.failed.slots_used,
            slots_allowed=parts.slots.count,
            throughput=parts.meter.throughput(),
            durations=parts.meter.durations(),
            storage_failures=failures,
            storage_fault=fault if failures else None,
            recovery=parts.status.recovery,
            outage=parts.outages.oldest(),
        )

    async def whole_health(self, reply: Reply[QueueHealth]) -> QueueHealth:
        """Return the consumer's state, or else this queue's, with the counts of the storage unless it fails."""
        counts, count_fault = await self.survey()
        health = attrs.evolve(reply.answer or self.health(), consumer=reply.consumer, **counts)
        if reply.consumer and (why := reply.why_unanswered):
            warning = f"this is the stored state only: {why}"
            return attrs.evolve(
                health, outage=reply.consumer.outage, storage_fault=reply.fault, warning=warning
            )
        if health.storage_failures:
            times = "once" if health.storage_failures == 1 else f"{health.storage_failures:,} times in a row"
            warning = with_cause(f"a call to the storage has failed {times}", health.storage_fault)
            return attrs.evolve(health, warning=warning)
        if fault := count_fault or reply.own_fault:
            return attrs.evolve(
                health, storage_fault=fault, warning=with_cause("the storage cannot be read", fault)
            )
        return health

    async def survey(self) -> tuple[dict[str, Any], str | None]:
        """Return the fields of `QueueHealth` that come from the storage; or none of them, and the fault."""
        now = self._parts.clock.now()
        try:
            found = attrs.asdict(await self._parts.storage.survey(now))
            since, _ = found.pop("ready_since"), found.pop("running")
            return {**found, "oldest_ready_age": since and max(timedelta(0), now - since)}, None
        except Exception as error:  # noqa: BLE001 - any error of an adapter is a fault of the storage
            return {}, fault_of(error)


def _storage_reason(failures: int, fault: str, *, is_for_task: bool = False) -> ExplanationReason:
    return ExplanationReason(
        kind=ReasonKind.STORAGE, count=failures, storage_fault=fault, is_for_task=is_for_task
    )


def _reason(obstacle: Obstacle, now: datetime, monotonic: int) -> ExplanationReason:
    until = (
        None if obstacle.until == math.inf else later(now, timedelta(microseconds=obstacle.until - monotonic))
    )
    return ExplanationReason(
        kind=obstacle.kind,
        name=obstacle.name,
        count=obstacle.most,
        until=until,
        is_for_key=obstacle.is_for_key,
    )
