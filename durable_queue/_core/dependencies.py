"""Dependencies: the verdict on one dependent, and the cascade that follows the end of a task.

A cascade only puts records into the step of the task that has ended, so all of it is stored by the same write.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import Enum
from itertools import islice
from typing import TypeAlias

import attrs

from durable_queue._core import transitions
from durable_queue._core.failures import dependency_failure, is_dependency_failure
from durable_queue._core.transaction import CHECKPOINT_EVERY, READ_BATCH, Step, checkpoint
from durable_queue._ordering import is_expired, order_key
from durable_queue.errors import CorruptRecordError
from durable_queue.tasks import DependencyFailurePolicy, StoredTask, TaskStatus

EDGES_PER_SLICE = 1000
"""How many dependencies a cascade examines between two checkpoints."""


@attrs.frozen
class Fact:
    """What a verdict needs to know of a dependency.

    Attributes:
        status: its status; None when it is not stored.
        cause: for one that did not complete, the id of the root cause.
        key: its deduplication key.
        is_readable: whether its record could be read; an unreadable task counts as active.
    """

    status: TaskStatus | None
    cause: str
    key: str | None = None
    is_readable: bool = True

    @property
    def is_active(self) -> bool:
        """Whether it may still complete."""
        return not self.is_readable or (self.status is not None and not self.status.is_terminal)

    @property
    def did_not_complete(self) -> bool:
        """Whether it failed, was cancelled, expired or is missing."""
        return self.is_readable and (
            self.status is None or (self.status.is_terminal and self.status is not TaskStatus.COMPLETED)
        )


class Free(Enum):
    """The verdicts that keep a dependent active."""

    WAIT = "wait"
    RELEASE = "release"


@attrs.frozen
class Blocked:
    """The verdict that a dependent is cancelled or failed by its policy.

    Attributes:
        by: the first dependency, in the order of `depends_on`, that did not complete.
        fact: its fact.
    """

    by: str
    fact: Fact


Verdict: TypeAlias = Free | Blocked


def fact_for(dependent: StoredTask, fact: Fact) -> Fact:
    """Return what the fact of a dependency means for one dependent."""
    # A task that has taken over the key of a running one runs after it, whatever its outcome (S2.3).
    if fact.key is not None and fact.key == dependent.deduplication_key and fact.did_not_complete:
        return attrs.evolve(fact, status=TaskStatus.COMPLETED)
    return fact


def fact_of(task_id: str, task: StoredTask | None) -> Fact:
    """Return the fact of a dependency from its record, or of a missing one."""
    if task is None:
        return Fact(None, task_id)
    failure = task.last_failure
    if failure is not None and failure.cause_task_id is not None and is_dependency_failure(failure):
        return Fact(task.status, failure.cause_task_id, task.deduplication_key)
    return Fact(task.status, task_id, task.deduplication_key)


async def read_facts(step: Step, ids: Collection[str]) -> dict[str, Fact]:
    """Return a fact for each of these ids, holding no more than a batch of whole records at once."""
    facts = {}
    left = iter(ids)
    while batch := list(islice(left, READ_BATCH)):
        found = await step.get_many(batch)
        for task_id in batch:
            try:
                # `get_many` leaves out both missing and unreadable records; `get` tells them apart.
                facts[task_id] = fact_of(task_id, found.get(task_id) or await step.get(task_id))
            except CorruptRecordError:
                facts[task_id] = Fact(None, task_id, is_readable=False)
    return facts


def judge(task: StoredTask, facts: Mapping[str, Fact]) -> Verdict:
    """Return the verdict on a dependent (S4.2-S4.4).

    Args:
        task: the dependent; its status does not matter.
        facts: one for each of its dependencies, or at least one that blocks it.
    """
    if blocked := _find_blocker(task, facts):
        return blocked
    return Free.WAIT if any(facts[task_id].is_active for task_id in task.depends_on) else Free.RELEASE


def end_blocked(step: Step, task: StoredTask, verdict: Blocked) -> StoredTask:
    """Cancel or fail a blocked dependent according to its policy, and return the record."""
    failure = dependency_failure(
        task, blocking=verdict.by, status=verdict.fact.status, cause=verdict.fact.cause, at=step.now
    )
    if task.on_dependency_failure is DependencyFailurePolicy.FAIL:
        return step.finish(transitions.fail(task, failure, step.now))
    return step.finish(transitions.cancel(task, step.now, failure))


def end_expired(step: Step, task: StoredTask) -> StoredTask:
    """Cancel a task that has not started in time, and return the record (S8.1)."""
    return step.finish(transitions.expire(task, step.now))


async def settle(step: Step, finished: Sequence[StoredTask], *, alone: bool = False) -> None:
    """Propagate the outcomes of finished tasks to their dependents, at any depth (S4.6).

    Args:
        step: holds the finished tasks already.
        finished: what has just become terminal.
        alone: whether nothing else in the step has become terminal. The storage can then leave out the dependents
            that have another active dependency; otherwise it might take one that has just ended for active.
    """
    completed = [task.id for task in finished if task.status is TaskStatus.COMPLETED]
    blocking = [task.id for task in finished if task.status is not TaskStatus.COMPLETED]
    while completed or blocking:
        dependents: dict[str, StoredTask] = {}
        if completed:
            dependents |= {
                task.id: task for task in await step.waiting_dependents(completed, judgeable=alone)
            }
        if blocking:
            dependents |= {task.id: task for task in await step.waiting_dependents(blocking)}
        # A cascade never completes a task, so only failures and cancellations propagate further.
        blocking = [task.id for task in await judge_waiting(step, dependents.values())]
        completed = []


async def judge_waiting(step: Step, waiting: Iterable[StoredTask]) -> list[StoredTask]:
    """Apply the verdicts on waiting tasks, without cascading; return those that became terminal."""
    tasks = sorted(waiting, key=order_key)
    ended: list[StoredTask] = []
    stored: dict[str, Fact] = {}
    for batch in _slices(tasks):
        # Joins often share their dependencies: what one slice has read need not be read for the next.
        asked = {id_ for task in batch for id_ in _ids_to_read(step, task) if id_ not in stored}
        if asked:
            stored |= await read_facts(step, asked)
        for task in batch:
            if is_expired(task, step.now):
                ended.append(end_expired(step, task))
                continue
            facts = {
                id_: fact_for(task, stored[id_] if id_ in stored else fact_of(id_, step.records.get(id_)))
                for id_ in task.depends_on
                if id_ in stored or id_ in step.records
            }
            verdict = judge(task, facts)
            if isinstance(verdict, Blocked):
                ended.append(end_blocked(step, task, verdict))
            elif verdict is Free.RELEASE:
                step.put(transitions.release(task, step.now))
        await checkpoint()
    return ended


def _slices(tasks: Sequence[StoredTask]) -> Iterable[list[StoredTask]]:
    """Split tasks into batches bounded by tasks and by edges, since a join costs as much as it is wide."""
    batch: list[StoredTask] = []
    edges = 0
    for task in tasks:
        batch.append(task)
        edges += len(task.depends_on)
        if len(batch) == CHECKPOINT_EVERY or edges >= EDGES_PER_SLICE:
            yield batch
            batch, edges = [], 0
    if batch:
        yield batch


def _ids_to_read(step: Step, task: StoredTask) -> Iterable[str]:
    """Return the ids of the dependencies that must be read to judge a task."""
    # None if a record in the step blocks it: a stored blocker would have ended the task earlier.
    known = {
        id_: fact_for(task, fact_of(id_, step.records.get(id_)))
        for id_ in task.depends_on
        if id_ in step.records
    }
    if _find_blocker(task, known) is not None:
        return ()
    return [id_ for id_ in task.depends_on if id_ not in known]


def _find_blocker(task: StoredTask, facts: Mapping[str, Fact]) -> Blocked | None:
    if task.on_dependency_failure is DependencyFailurePolicy.RUN:
        return None
    for id_ in task.depends_on:
        fact = facts.get(id_)
        if fact is not None and fact.did_not_complete:
            return Blocked(id_, fact)
    return None
