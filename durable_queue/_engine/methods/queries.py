"""The methods that read many tasks or describe the queue: lists, dead letters and health."""

from __future__ import annotations

import operator
from collections.abc import Awaitable, Callable, Collection, ItemsView, Iterable, Iterator, KeysView
from datetime import timedelta
from typing import TYPE_CHECKING, Any, TypeAlias

import attrs

from durable_queue._core.failures import reason_of, status_of
from durable_queue._core.surveying import survey_from_outside
from durable_queue._engine.client.parts import ClientParts
from durable_queue._engine.client.writer import Writer
from durable_queue._engine.methods.tree_counts import tasks_of_tree
from durable_queue._util.storage_faults import fault_of, with_cause
from durable_queue.letters import DeadLetter, DeadReason
from durable_queue.storage import PAGE_SIZE, TaskFilter
from durable_queue.storage._ordering import order_key
from durable_queue.tasks import StoredTask, TaskStatus

if TYPE_CHECKING:
    from durable_queue._engine.methods.replies import Reply
    from durable_queue.health import QueueHealth

    # Programs use the counts as a dict[TaskStatus, int], as a dict[str, int], and index them with either kind of key.
    # Only a dict[Any, int] allows all that, so these classes add that a loop over it yields statuses.
    class _OverStatuses(Iterable[TaskStatus]): ...

    class _Counts(_OverStatuses, dict[Any, int]):
        def __iter__(self) -> Iterator[TaskStatus]: ...
        def keys(self) -> KeysView[TaskStatus]: ...  # type: ignore[override]
        def items(self) -> ItemsView[TaskStatus, int]: ...  # type: ignore[override]

    # `Any` lets a program assign an ordinary dict to the same variable.
    StatusCounts: TypeAlias = _Counts | Any
else:
    StatusCounts = dict[TaskStatus, int]


class Queries:
    """Reads for the application; see the methods of the same names in `DurableQueue`."""

    def __init__(self, parts: ClientParts, writer: Writer) -> None:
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

    async def get_tree(
        self,
        root_id: str,
        wanted: TaskFilter,
        *,
        newest_first: bool,
        limit: int | None,
        after: StoredTask | None,
    ) -> list[StoredTask]:
        """Return, in order, the matching tasks among those that `counts` counts for a tree."""

        async def read() -> list[StoredTask]:
            return [one async for one in tasks_of_tree(self._parts.storage, root_id) if wanted.matches(one)]

        tasks = await self._writer.read(read())
        if after is not None:
            follows = operator.lt if newest_first else operator.gt
            tasks = [task for task in tasks if follows(order_key(task), order_key(after))]
        return sorted(tasks, key=order_key, reverse=bool(newest_first))[:limit]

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
            # The first page is often enough. The pages grow because finding a rare reason takes many records.
            size = min(2 * size, PAGE_SIZE)
        return found

    def health(self) -> QueueHealth:
        """Return the state of the queue as far as the client's half has it in memory."""
        from durable_queue.health import QueueHealth  # noqa: PLC0415 - most programs never ask

        parts, faults = self._parts, self._parts.faults
        return QueueHealth(
            at=parts.clock.now(),
            run_state=parts.status.state,
            slots_used=0,
            slots_allowed=parts.options.first_slots,
            throughput=0.0,
            durations={},
            storage_failures=faults.consecutive,
            storage_fault=faults.fault if faults.consecutive else None,
            recovery=parts.status.recovery,
        )

    async def whole_health(self, reply: Reply[QueueHealth], own: Callable[[], QueueHealth]) -> QueueHealth:
        """Return the consumer's state, or else this queue's, with the counts of the storage unless it fails."""
        counts, count_fault = await self.survey(
            is_consumed=bool(reply.answer) or self._parts.status.is_started
        )
        health = attrs.evolve(reply.answer or own(), consumer=reply.consumer, **counts)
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

    async def survey(self, *, is_consumed: bool = True) -> tuple[dict[str, Any], str | None]:
        """Return the fields of `QueueHealth` that come from the storage; or none of them, and the fault."""
        now = self._parts.clock.now()
        try:
            storage = self._parts.storage
            found = attrs.asdict(
                await (storage.survey(now) if is_consumed else survey_from_outside(storage, now))
            )
            since, _ = found.pop("ready_since"), found.pop("running")
            return {**found, "oldest_ready_age": since and max(timedelta(0), now - since)}, None
        except Exception as error:  # noqa: BLE001 - any error of an adapter is a fault of the storage
            return {}, fault_of(error)
