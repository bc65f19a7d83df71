"""The tasks that a filter selects, and changes to one or all of them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Coroutine
from datetime import datetime
from typing import Literal, TypeAlias

import attrs

from durable_queue.errors import DurableQueueError, TaskNotFoundError, TaskStateError
from durable_queue.queue import DurableQueue
from durable_queue.tasks import ACTIVE_STATUSES, StoredTask, TaskStatus

State: TypeAlias = TaskStatus | Literal["held"]
STATES: dict[str, State] = {**{status.value: status for status in TaskStatus}, "held": "held"}

_BATCH = 500


@attrs.frozen
class Verb:
    """A change that the page offers, for tasks with one of `statuses` that meet `condition`.

    `call_for_many` replaces `call` in a change to a whole selection.
    """

    name: str
    participle: str
    effect: str
    call: Callable[[DurableQueue, str], Coroutine[object, None, object]]
    statuses: frozenset[TaskStatus] = ACTIVE_STATUSES
    condition: Callable[[StoredTask], bool] = lambda _: True
    call_for_many: Callable[[DurableQueue, str], Coroutine[object, None, object]] = attrs.Factory(
        lambda self: self.call, takes_self=True
    )

    def applies_to(self, task: StoredTask) -> bool:
        """Return whether it would change a task."""
        return task.status in self.statuses and self.condition(task)


async def _retry_with_causes(queue: DurableQueue, task_id: str) -> str:
    try:
        return await queue.retry(task_id, dependents=True)
    except TaskStateError:
        # Only if it helps: a consumer of an earlier release cannot read a request with `causes`.
        await queue.preview().retry(task_id, causes=True)
        return await queue.retry(task_id, causes=True)


RETRY = Verb(
    "retry",
    "Retried",
    "Failed and cancelled tasks run again, with the dependents that ended because of them. "
    "A scheduled retry becomes due now.",
    _retry_with_causes,
    frozenset({TaskStatus.FAILED, TaskStatus.CANCELLED, TaskStatus.RETRY_SCHEDULED}),
    # The confirmation has not shown the causes outside the selection.
    call_for_many=lambda queue, task_id: queue.retry(task_id, dependents=True),
)
HOLD = Verb(
    "hold",
    "Held",
    "A held task does not start until it is released, and neither do its inputs and children. "
    "A running attempt continues.",
    DurableQueue.hold,
    condition=lambda task: not task.held,
)
RELEASE = Verb(
    "release",
    "Released",
    "A released task keeps its place in the order. What is held with it is released too.",
    DurableQueue.release,
    condition=lambda task: task.held,
)
CANCEL = Verb(
    "cancel",
    "Cancelled",
    "Running tasks are asked to stop, and inputs and children are cancelled. "
    "Dependents follow their policy, which by default cancels them too.",
    DurableQueue.cancel,
    condition=lambda task: not task.cancel_requested,
)
VERBS = {verb.name: verb for verb in (RETRY, HOLD, RELEASE, CANCEL)}


async def _cancel_children(queue: DurableQueue, task_id: str) -> int:
    # The answer of `cancel` is only about the task itself.
    preview = queue.preview()
    await preview.cancel(task_id)
    await queue.cancel(task_id)
    return len(preview.changes)


FRESH = Verb(
    "fresh",
    "Retried",
    "Its handler is called again and makes new children. The old ones without a key are cancelled.",
    lambda queue, task_id: queue.retry(task_id, dependents=True, fresh=True),
    frozenset(),
)
CANCEL_CHILDREN = Verb(
    "cancelChildren",
    "Cancelled",
    "Its unfinished inputs and children are cancelled, except those with a key.",
    _cancel_children,
    frozenset(),
)
ALL_VERBS = VERBS | {verb.name: verb for verb in (FRESH, CANCEL_CHILDREN)}
"""Also those that only the page of one task offers; without statuses, they apply to no selection."""


@attrs.frozen
class Selection:
    """The filters of a list; None selects everything."""

    status: State | None = None
    type: str | None = None
    group: str | None = None
    name: str | None = None

    @property
    def statuses(self) -> frozenset[TaskStatus]:
        """The statuses that a matching task can have."""
        if isinstance(self.status, TaskStatus):
            return frozenset({self.status})
        return ACTIVE_STATUSES if self.status == "held" else frozenset(TaskStatus)

    async def page(
        self,
        queue: DurableQueue,
        limit: int,
        after: StoredTask | None = None,
        among: Collection[TaskStatus] = frozenset(TaskStatus),
        *,
        only_held: bool = False,
    ) -> list[StoredTask]:
        """Return matching tasks, newest first."""
        return await queue.get_tasks(
            status=self.statuses.intersection(among),
            type=self.type,
            group=self.group,
            name=self.name,
            only_held=only_held or self.status == "held",
            newest_first=True,
            limit=limit,
            after=after,
        )

    async def targets(self, queue: DurableQueue, verb: Verb) -> AsyncIterator[StoredTask]:
        """Yield the matching tasks that a verb would change, newest first."""
        after = None
        while page := await self.page(queue, _BATCH, after, verb.statuses, only_held=verb is RELEASE):
            for task in filter(verb.applies_to, page):
                yield task
            after = page[-1]


@attrs.define
class Outcome:
    """How many tasks were changed, why others were not (by id), and the error that ended the work early."""

    changed: int = 0
    refusals: dict[str, str] = attrs.field(factory=dict)
    error: DurableQueueError | None = None


async def change_all(queue: DurableQueue, verb: Verb, selection: Selection, newest: StoredTask) -> Outcome:
    """Apply a verb to the matching tasks up to `newest`, the last one at the time of the confirmation."""
    own: dict[str, datetime] = {}
    cascaded: dict[str, datetime] = {}
    async for task in selection.targets(queue, verb):
        if (task.created_at, task.sequence) <= (newest.created_at, newest.sequence):
            (cascaded if _follows_another(verb, task) else own)[task.id] = task.updated_at
    outcome = Outcome()

    async def change(task_id: str) -> None:
        try:
            # One that was reopened with its cause may have failed since, and must not run a third time.
            task = await queue.get_task(task_id) if task_id in cascaded else None
            is_done = task and (
                not verb.applies_to(task) or (verb is RETRY and _is_reopened(task, cascaded[task_id]))
            )
            if is_done or await verb.call_for_many(queue, task_id):
                outcome.changed += 1
        except (TaskNotFoundError, TaskStateError) as error:
            outcome.refusals[task_id] = str(error)
        except DurableQueueError as error:
            outcome.error = error

    # Dependents are newer: they are stopped before, and started after, what they depend on.
    for ids in (list(own)[:: 1 if verb in (CANCEL, HOLD) else -1], list(cascaded)[::-1]):
        for start in range(0, len(ids), _BATCH):
            # Concurrent calls share the consumer's polls and commits.
            await asyncio.gather(*map(change, ids[start : start + _BATCH]))
            if outcome.error:
                return outcome
    return outcome


def _follows_another(verb: Verb, task: StoredTask) -> bool:
    """Whether the change of another task may reach this one, which then needs no hold or cancellation of its own."""
    if verb is RETRY:
        return task.cancelled_with_parent or bool(task.last_failure and task.last_failure.cause_task_id)
    return task.held_with_owner if verb is RELEASE else task.is_owned


def _is_reopened(task: StoredTask, ended_at: datetime) -> bool:
    return task.updated_at != ended_at or not task.status.is_terminal
