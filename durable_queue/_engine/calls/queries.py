"""The methods that read many tasks or describe the queue: lists, dead letters, health and explanations."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Collection
from datetime import datetime, timedelta
from typing import Any, TypeVar

import attrs

from durable_queue._boundary import StorageBoundary
from durable_queue._core.explaining import Situation
from durable_queue._core.failures import parked_failure, reason_of, status_of
from durable_queue._core.transaction import Transaction
from durable_queue._engine.calls.replies import Reply
from durable_queue._engine.faults import Faults
from durable_queue._engine.limits.keyed import KeyedReady
from durable_queue._engine.limits.limiter import Limiter, Obstacle
from durable_queue._engine.limits.meter import Meter
from durable_queue._engine.limits.rates import microseconds
from durable_queue._engine.loop.claimer import Claimer
from durable_queue._engine.loop.failed_writes import MAX_WRITE_FAILURES, FailedWrites
from durable_queue._engine.loop.outages import Outages
from durable_queue._engine.loop.slots import Slots
from durable_queue._engine.loop.writer import Writer
from durable_queue._engine.registry import Registry
from durable_queue._engine.run_status import RunStatus
from durable_queue._ordering import order_key
from durable_queue._util.storage_faults import fault_of, with_cause
from durable_queue.clock import QueueClock, later
from durable_queue.explanations import ExplanationReason, ReasonKind
from durable_queue.health import QueueHealth
from durable_queue.letters import DeadLetter, DeadReason
from durable_queue.storage import PAGE_SIZE, TaskFilter
from durable_queue.tasks import StoredTask, TaskFailure, TaskStatus

T = TypeVar("T")


@attrs.define(kw_only=True, eq=False, repr=False)
class Queries:
    """Reads for the application; see the methods of the same names in `DurableQueue`."""

    _storage: StorageBoundary
    _clock: QueueClock
    _status: RunStatus
    _registry: Registry
    _writer: Writer
    _slots: Slots
    _claimer: Claimer
    _limiter: Limiter
    _keyed: KeyedReady
    _meter: Meter
    _failed: FailedWrites
    _faults: Faults
    _outages: Outages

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
            await self._faults.report_unreadable(self._storage)
            tasks = await self._storage.list_tasks(
                wanted, newest_first=newest_first, limit=limit, after=after
            )
            for error in await self._faults.report_unreadable(self._storage):
                raise error
            return tasks

        # Between two transactions, so that unreadable records met by the worker are not attributed to this list.
        return await self._writer.exclusive(read)

    async def records_of(self, ids: Awaitable[Collection[str]], limit: int | None) -> list[StoredTask]:
        """Return, in order, the readable records of the first ids that a query finds."""
        first = sorted(await self._writer.read(ids))[:limit]
        return sorted((await self._writer.read(self._storage.get_many(first))).values(), key=order_key)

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
        return await self._writer.read(rule(Transaction(self._storage, situation.now), subject, situation))

    def _situation(self) -> Situation:
        now = self._clock.now()
        limits = self._slots.limits()

        def obstacles(task: StoredTask) -> list[ExplanationReason]:
            found = limits.obstacles(self._keyed.known(task))
            return [_reason(obstacle, now, microseconds(self._clock)) for obstacle in found]

        def failure_if_parked(task: StoredTask) -> TaskFailure | None:
            reason = self._registry.reason_to_park(task)
            return None if reason is None else parked_failure(task, reason, at=now)

        return Situation(
            now=now,
            run_state=self._status.state,
            slots=self._slots.count,
            free_slots=self._slots.count - self._claimer.slots_used,
            running=self._slots.attempts.keys(),
            storage=self._common_failure(),
            has_handler=self._registry.has_handler,
            parked_failure=failure_if_parked,
            obstacles=obstacles,
            has_keyed_rate=self._limiter.has_keyed_rate,
            outage=self._outages.reason_for,
            refused_writes=self._refused_writes(),
        )

    def _common_failure(self) -> ExplanationReason | None:
        """Return the failure of the storage that concerns every task; not one that other tasks pass by."""
        faults, refused = self._faults, self._failed.by_task.values()
        if faults.consecutive and not faults.is_for_task:
            return _storage_reason(faults.consecutive, faults.fault)
        has_all_slots = len(refused) >= self._slots.count
        for single in refused:
            if has_all_slots or single.failures < MAX_WRITE_FAILURES:
                return _storage_reason(single.failures, single.fault)
        return None

    def _refused_writes(self) -> dict[str, ExplanationReason]:
        """Return, by task id, the failure that keeps a claim or an outcome unwritten."""
        faults, refused = self._faults, {}
        if faults.consecutive and not faults.is_for_task:
            ended = (id_ for id_, attempt in self._slots.attempts.items() if not attempt.is_running)
            refused = dict.fromkeys(
                ended, _storage_reason(faults.consecutive, faults.fault, is_for_task=True)
            )
        for task_id, single in self._failed.by_task.items():
            refused[task_id] = _storage_reason(single.failures, single.fault, is_for_task=True)
        return refused

    def health(self) -> QueueHealth:
        """Return the state of the queue as far as it is in memory."""
        failures, fault = max(
            [(self._faults.consecutive, self._faults.fault)]
            + [(single.failures, single.fault) for single in self._failed.by_task.values()]
        )
        return QueueHealth(
            at=self._clock.now(),
            run_state=self._status.state,
            slots_used=self._claimer.slots_used,
            slots_allowed=self._slots.count,
            throughput=self._meter.throughput(),
            durations=self._meter.durations(),
            storage_failures=failures,
            storage_fault=fault if failures else None,
            recovery=self._status.recovery,
            outage=self._outages.oldest(),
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
        now = self._clock.now()
        try:
            found = attrs.asdict(await self._storage.survey(now))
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
