"""The application's changes to stored tasks: cancel, hold, retry, delete, and hand-off reports."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime

from durable_queue._core import transitions
from durable_queue._core.admission import find_holder
from durable_queue._core.dependencies import (
    EDGES_PER_SLICE,
    Blocked,
    DependencyState,
    Verdict,
    evaluate,
    evaluate_waiting,
    read_states,
    settle,
    state_for,
)
from durable_queue._core.failures import is_dependency_failure, reason_of, status_of
from durable_queue._core.transaction import CHECKPOINT_EVERY, Transaction, checkpoint
from durable_queue._core.transitions import changed
from durable_queue._ordering import dependencies_first, order_key
from durable_queue._util.checks import check_kind
from durable_queue.errors import CorruptRecordError, HandOffError, TaskStateError
from durable_queue.letters import DeadReason, ReplayResult
from durable_queue.retry import RetryPolicy
from durable_queue.tasks import DependencyFailurePolicy, StoredTask, TaskStatus

REOPENABLE = frozenset({TaskStatus.FAILED, TaskStatus.CANCELLED})

PURGE_BATCH = REPLAY_BATCH = 100

MAX_REFUSALS = 100
"""How many refusals a `ReplayResult` lists, to bound its size."""


async def cancel(tx: Transaction, task_id: str) -> bool:
    """Cancel one task, or ask it to stop; return False if it has completed or failed, and is left alone.

    Raises:
        TaskNotFoundError: the id is not stored.
    """
    task = await tx.require(task_id)
    await _cancel_all(tx, [task])
    return task.status not in (TaskStatus.COMPLETED, TaskStatus.FAILED)


async def cancel_group(tx: Transaction, group: str) -> int:
    """Cancel every active member of a group, settle what depends on them, and return their number."""
    active = [task for task in await tx.group(group) if not task.status.is_terminal]
    await _cancel_all(tx, active)
    return len(active)


async def _cancel_all(tx: Transaction, tasks: Sequence[StoredTask]) -> None:
    ended: list[StoredTask] = []
    for index, task in enumerate(tasks, 1):
        if task.status is TaskStatus.RUNNING and task.hand_off_reference is None:
            if not task.cancel_requested:
                tx.put(transitions.request_cancel(task, tx.now))
        elif not task.status.is_terminal:
            ended.append(tx.finish(transitions.cancel(task, tx.now)))
        if index % CHECKPOINT_EVERY == 0:
            await checkpoint()
    await settle(tx, ended)


async def hold(tx: Transaction, task_id: str | None, group: str | None) -> int:
    """Hold one task or the active members of a group.

    Returns:
        How many were not held before.

    Raises:
        TaskNotFoundError: the id is not stored.
    """
    tasks = await _select(tx, task_id, group)
    count = 0
    for task in tasks:
        # A parked task becomes held on request, so that a program that can run it does not unpark it.
        if task.hold_reason in (None, "parked") and not task.status.is_terminal:
            tx.put(transitions.hold(task, tx.now))
            count += 1
            if count % CHECKPOINT_EVERY == 0:
                await checkpoint()
    return count


async def release(tx: Transaction, task_id: str | None, group: str | None) -> int:
    """Release one held task, or the held members of a group.

    Returns:
        How many were held.

    Raises:
        TaskNotFoundError: the id is not stored.
    """
    tasks = await _select(tx, task_id, group)
    count = 0
    for task in tasks:
        if task.held and task.status in REOPENABLE:
            # It has ended while it was held, and would be held again after a retry.
            tx.put(changed(task, held=False))
        # A run without a time would start at once: `schedule` has to plan it first.
        if task.held and not task.status.is_terminal and task.hold_reason != "unplanned":
            tx.put(transitions.end_hold(task, tx.now))
            count += 1
            if count % CHECKPOINT_EVERY == 0:
                await checkpoint()
    return count


async def _select(tx: Transaction, task_id: str | None, group: str | None) -> Sequence[StoredTask]:
    if group is not None:
        return await tx.group(group)
    return [await tx.require(task_id or "")]


async def reopen(
    tx: Transaction, task_id: str, *, retry_policy: RetryPolicy | None, dependents: bool, causes: bool = False
) -> str:
    """Reopen a task and, optionally, the dependents that ended because of it, at any depth (S6.3).

    With `causes`, also the dependencies that block it, at any depth, and the dependents of them all (S6.8).

    Raises:
        TaskNotFoundError: the id is not stored.
        TaskStateError: the task is not failed, cancelled or scheduled for a retry, its key is held by another
            active task, or a dependency did not complete; nothing has changed then.
    """
    task = await tx.require(task_id)
    if task.status is TaskStatus.RETRY_SCHEDULED:
        tx.put(transitions.bring_forward(task, tx.now, retry_policy))
        return task_id
    if task.status not in REOPENABLE:
        raise TaskStateError(
            f"task {task_id!r} is {task.status.value}; only failed or cancelled tasks can be retried, and those that "
            "are scheduled for a retry"
        )
    if causes:
        needed = await _with_causes(tx, changed(task, retry_policy=retry_policy or task.retry_policy))
        cascaded = await _cascaded_from(tx, needed, without=needed)
        await _reopen_unblocked(tx, needed | cascaded, is_strict=True)
        # It is still blocked, and refused below, if a dependency has expired when its key was asked for (S8.3).
        if not (await tx.require(task_id)).status.is_terminal:
            return task_id
    verdict = evaluate(task, await _states_of(tx, task))
    if isinstance(verdict, Blocked):
        state = "missing" if verdict.state.status is None else verdict.state.status.value
        first = await _first_to_retry(tx, task)
        advice = (
            "a task that it needs is deleted, so enqueue it again"
            if first is None
            else f"retry {first.id!r} first"
        )
        raise TaskStateError(
            f"task {task_id!r} cannot be retried: its dependency {verdict.by!r} is {state}; {advice}"
        )
    await _reopen_one(tx, task, verdict, retry_policy)
    if dependents:
        cascaded = await _cascaded_from(tx, [task_id], without=[task_id])
        await _reopen_unblocked(tx, cascaded, is_strict=True)
    return task_id


async def _with_causes(tx: Transaction, task: StoredTask) -> dict[str, StoredTask]:
    """Return, in order, a task and the dependencies at any depth that must be reopened before it.

    Raises:
        TaskStateError: one of them is deleted.
    """
    found, left = {task.id: task}, [task]
    while left:
        dependent = left.pop()
        if dependent.on_dependency_failure is DependencyFailurePolicy.RUN or not dependent.depends_on:
            continue
        states = await _states_of(tx, dependent)
        ids = [id_ for id_, state in states.items() if state.did_not_complete and id_ not in found]
        blockers = await tx.get_many(ids)
        if missing := [id_ for id_ in ids if id_ not in blockers]:
            raise TaskStateError(
                f"task {task.id!r} cannot be retried: it needs {missing[0]!r}, which is deleted, so enqueue it again"
            )
        found |= blockers
        left += blockers.values()
        await checkpoint()
    return {one.id: one for one in sorted(found.values(), key=order_key)}


async def replay_batch(
    tx: Transaction, reason: DeadReason, so_far: ReplayResult, *, dependents: bool, after: StoredTask | None
) -> tuple[ReplayResult, StoredTask | None]:
    """Reopen the next dead letters of a reason (S16.10); return the new totals and where the batch ended, or None."""
    replayed, refused, refusals = so_far.replayed, so_far.refused, dict(so_far.refusals)
    page = await tx.page(status_of(reason), REPLAY_BATCH, after)
    for task in page.tasks:
        # An earlier one of the page may have reopened it as its dependent.
        if reason_of(tx.records.get(task.id) or task) is reason:
            mark = len(tx.journal)
            try:
                await reopen(tx, task.id, retry_policy=None, dependents=dependents)
            except (TaskStateError, CorruptRecordError) as error:
                tx.undo(mark)
                refused += 1
                if len(refusals) < MAX_REFUSALS:
                    refusals[task.id] = str(error)
            else:
                replayed += 1
                for earlier in await _passed_letters(tx, mark, task, reason) if refused else ():
                    if refusals.pop(earlier, None) or refused > len(refusals):
                        refused -= 1
    return ReplayResult(replayed=replayed, refused=refused, refusals=refusals), page.last


async def _passed_letters(tx: Transaction, mark: int, current: StoredTask, reason: DeadReason) -> list[str]:
    """Return the ids of the dead letters that a replay had passed, and has reopened since a mark of the journal.

    A dependent can come before its dependency in the order: in one graph, or after the clock was set back.
    """
    ids = [id_ for id_, task, _, _ in tx.journal[mark:] if task and order_key(task) < order_key(current)]
    stored = await tx.storage.get_many(ids) if ids else {}
    return [task.id for task in stored.values() if reason_of(task) is reason]


async def retries_for(tx: Transaction, task: StoredTask, most: int) -> list[str]:
    """Return the ids to retry, in order, to reopen a task; ids of other tasks need `dependents=True`.

    The retries are tried out in the transaction, which must not be written. The list is empty when one of them would be
    refused, or when it takes more than `most`.
    """
    ids: list[str] = []
    while len(ids) < most and (first := await _first_to_retry(tx, task)):
        try:
            await reopen(tx, first.id, retry_policy=None, dependents=first is not task)
        except TaskStateError:
            break
        ids.append(first.id)
        if task.id in tx.records:
            return ids
    return []


async def _first_to_retry(tx: Transaction, task: StoredTask | None) -> StoredTask | None:
    """Follow the dependencies that block a task to one that nothing blocks; None when one of them is deleted."""
    while task is not None and isinstance(verdict := evaluate(task, await _states_of(tx, task)), Blocked):
        task = await tx.get(verdict.by)
    return task


async def reopen_group(
    tx: Transaction, group: str, *, newer_than: datetime | None, retry_policy: RetryPolicy | None
) -> tuple[int, list[str]]:
    """Reopen the failed and cancelled members of a group, and the dependents that ended because of them (S6.6).

    A member that something blocks, or whose key another task holds, stays as it is.

    Args:
        tx: takes the changes.
        group: the name of the group.
        newer_than: leaves out members that ended before this time.
        retry_policy: a new policy for the members; their own by default.

    Returns:
        How many members were reopened, and the running ones that were asked to stop. If any, nothing is changed.
    """
    members = await tx.group(group)
    if ending := [task.id for task in members if task.status is TaskStatus.RUNNING and task.cancel_requested]:
        return 0, ending
    chosen = {
        task.id: changed(task, retry_policy=retry_policy or task.retry_policy)
        for task in members
        if task.status in REOPENABLE and (newer_than is None or task.updated_at >= newer_than)
    }
    cascaded = await _cascaded_from(tx, chosen, without=[task.id for task in members])
    await _reopen_unblocked(tx, chosen | cascaded, is_strict=False)
    return sum(task.id in chosen and not task.status.is_terminal for task in tx.records.values() if task), []


async def _cascaded_from(
    tx: Transaction, ids: Iterable[str], *, without: Iterable[str]
) -> dict[str, StoredTask]:
    """Return the dependents of these tasks, at any depth, that ended by a dependency failure."""
    cascaded: dict[str, StoredTask] = {}
    seen = set(without)
    causes = deque(ids)
    while causes:
        batch = [causes.popleft() for _ in range(min(len(causes), CHECKPOINT_EVERY))]
        dependents = await tx.dependents_of(batch, without=seen)
        await checkpoint()
        for task in dependents:
            seen.add(task.id)
            if task.status in REOPENABLE and is_dependency_failure(task.last_failure):
                cascaded[task.id] = task
                causes.append(task.id)
    return cascaded


async def _reopen_unblocked(tx: Transaction, tasks: Mapping[str, StoredTask], *, is_strict: bool) -> None:
    """Reopen the tasks that no dependency blocks, dependencies first (S6.8).

    Raises:
        TaskStateError: an active task holds the key of one, and `is_strict` is set; without it that task is skipped.
    """
    edges = 0
    order = dependencies_first({task.id: task.depends_on for task in tasks.values()})
    for index, task in enumerate(map(tasks.__getitem__, order), 1):
        verdict = evaluate(task, await _states_of(tx, task))
        if not isinstance(verdict, Blocked):
            try:
                await _reopen_one(tx, task, verdict, None)
            except TaskStateError:
                if is_strict:
                    raise
        edges += len(task.depends_on)
        if index % CHECKPOINT_EVERY == 0 or edges >= EDGES_PER_SLICE:
            edges = 0
            await checkpoint()


async def _states_of(tx: Transaction, task: StoredTask) -> dict[str, DependencyState]:
    states: dict[str, DependencyState] = {}
    for start in range(0, len(task.depends_on), EDGES_PER_SLICE):
        if start:
            await checkpoint()
        states |= await read_states(tx, task.depends_on[start : start + EDGES_PER_SLICE])
    if task.attempts > 0 or task.started_at is not None:
        # The task has started before, so a dependency that was deleted since counts as completed (S6.7).
        for id_, state in states.items():
            if state.status is None:
                states[id_] = DependencyState(TaskStatus.COMPLETED, id_)
    return {id_: state_for(task, state) for id_, state in states.items()} if _may_follow(task) else states


def _may_follow(task: StoredTask) -> bool:
    """Whether a dependency with the same key can be one that the task only follows (`deduplicate_running=False`).

    A task that named a failed holder of its key itself was ended by that at once, unless its policy is to run anyway.
    """
    return task.on_dependency_failure is not DependencyFailurePolicy.RUN and not is_dependency_failure(
        task.last_failure
    )


async def _reopen_one(
    tx: Transaction, task: StoredTask, verdict: Verdict, policy: RetryPolicy | None
) -> None:
    if task.deduplication_key is not None:
        holder = await find_holder(tx, task.deduplication_key)
        if holder is not None and not (holder.id in task.depends_on and _may_follow(task)):
            raise TaskStateError(
                f"task {task.id!r} cannot be retried: the active task {holder.id!r} holds its deduplication key"
            )
    status = TaskStatus.WAITING if verdict is Verdict.WAIT else TaskStatus.PENDING
    tx.put(transitions.reopen(task, status, tx.now, policy))


async def delete(tx: Transaction, task_id: str) -> None:
    """Delete a terminal task that no waiting task depends on; also a record that cannot be read.

    The waiting dependents of an unreadable record are evaluated in the same transaction, with that dependency missing.

    Raises:
        TaskNotFoundError: the id is not stored.
        TaskStateError: the task is active or needed.
    """
    try:
        task = await tx.require(task_id)
    except CorruptRecordError:
        tx.remove(task_id)
        stranded = await tx.waiting_dependents((task_id,))
        ended = await evaluate_waiting(tx, stranded)
        await settle(tx, ended)
        return
    if not task.status.is_terminal:
        raise TaskStateError(f"task {task_id!r} is {task.status.value}; cancel it before deleting it")
    waiting = await tx.waiting_dependents((task_id,))
    if waiting:
        raise TaskStateError(f"task {task_id!r} cannot be deleted: task {waiting[0].id!r} waits for it")
    tx.remove(task_id)


def purgeable(statuses: Collection[TaskStatus]) -> list[TaskStatus]:
    """Return the statuses of a purge; ValueError unless they are terminal."""
    check_kind(statuses, Collection, "statuses", "a set of TaskStatus")
    for status in statuses:
        if not isinstance(status, TaskStatus) or not status.is_terminal:
            raise ValueError("statuses must be terminal ones: completed, failed, cancelled")
    return list(statuses)


async def purge_batch(
    tx: Transaction, status: TaskStatus, *, not_after: datetime | None, after: StoredTask | None
) -> tuple[int, StoredTask | None]:
    """Delete the next terminal tasks of a status that no active task depends on.

    Args:
        tx: takes the deletions.
        status: a terminal status.
        not_after: only tasks last changed by then, when given.
        after: where the previous batch ended.

    Returns:
        How many are deleted, and where this batch ended; None at the end.
    """
    page = await tx.page(status, PURGE_BATCH, after)
    old = [
        task.id
        for task in page.tasks
        if task.status is status and (not_after is None or task.updated_at <= not_after)
    ]
    dependents = await tx.dependents_of(old, without=set(old)) if old else []
    needed = {task_id for task in dependents if not task.status.is_terminal for task_id in task.depends_on}
    deleted = [task_id for task_id in old if task_id not in needed]
    for task_id in deleted:
        tx.remove(task_id)
    return len(deleted), page.last


async def find_reported(tx: Transaction, task_id: str, reference: str | None) -> StoredTask | None:
    """Return the handed-off task that a report is about; a `reference` of None matches any.

    Returns:
        The running record; None when this hand-off has ended already, so that the report changes nothing.

    Raises:
        TaskNotFoundError: the id is not stored.
        HandOffError: the task is not handed off, or under another reference.
    """
    task = await tx.require(task_id)
    if task.hand_off_reference is None:
        raise HandOffError(f"task {task_id!r} is {task.status.value} and not handed off")
    if reference not in (None, task.hand_off_reference):
        raise HandOffError(f"task {task_id!r} is handed off under another reference")
    # The reference stays on the record until the next claim clears it: until then a report is a repetition, not late.
    return task if task.status is TaskStatus.RUNNING else None
