"""Enqueue: turn validated drafts into records, all or none (S2)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from enum import Enum

import attrs

from durable_queue._core.dependencies import (
    Blocked,
    DependencyState,
    Verdict,
    end_blocked,
    end_expired,
    evaluate,
    read_states,
    settle,
    state_of,
)
from durable_queue._core.transaction import CHECKPOINT_EVERY, Transaction, checkpoint
from durable_queue._core.transitions import changed, freeze, thaw
from durable_queue._ordering import dependencies_first, is_expired
from durable_queue.errors import CorruptRecordError, TaskAlreadyExistsError, TaskNotFoundError
from durable_queue.events import TaskEnqueued
from durable_queue.tasks import StoredTask, TaskStatus

_NOT_STORED = frozenset({None})

_MAY_BECOME = {status: frozenset({status} if status.is_terminal else TaskStatus) for status in TaskStatus}
"""What a dependency may be at the insert. An active one may end, since the consumer evaluates what others insert."""


@attrs.define(repr=False)
class Draft:
    """A checked task that is about to be enqueued.

    Attributes:
        name: the name by which other drafts of the same call depend on it.
        record: pending, not yet ordered; its `depends_on` holds names of the call or ids of stored tasks.
        deduplicate_running: whether a running task holds its key; otherwise this one follows it.
        is_keyed: whether its id is made from the key of its graph.
    """

    name: str
    record: StoredTask
    deduplicate_running: bool = True
    is_keyed: bool = False


class Overdue(Enum):
    """What to do about a task that still holds a key beyond its `expires_at`."""

    SETTLE = 1
    """Cancel it in the same transaction; only the consumer may change stored tasks."""
    REFUSE = 2
    """Raise `OverdueHolderError`: the caller may be able to take the consumer lock."""
    PASS_OVER = 3
    """Treat the key as free; the live consumer will cancel the holder."""


class OverdueHolderError(Exception):
    """An expired task holds a key. Internal: it never reaches the application."""


async def admit(
    tx: Transaction,
    drafts: Sequence[Draft],
    created_at: datetime,
    first_sequence: int,
    *,
    ids_may_repeat: bool = False,
    overdue: Overdue = Overdue.SETTLE,
) -> dict[str, str]:
    """Put new tasks into the transaction; return for each name its id, or that of its key's holder (S2.11).

    Args:
        tx: takes the records.
        drafts: in order, with unique names.
        created_at: the creation time of all records.
        first_sequence: the sequence of the first; the others follow consecutively.
        ids_may_repeat: whether the ids come from the application's generator.
        overdue: what to do about a holder of a key that is past its `expires_at`.

    Raises:
        DependencyCycleError: the drafts depend on each other in a cycle.
        OverdueHolderError: see `overdue`.
        TaskAlreadyExistsError: an id is taken.
        TaskNotFoundError: a dependency is neither a draft nor stored.
    """
    if drafts and drafts[0].is_keyed:
        if await tx.get_many([draft.record.id for draft in drafts]):
            return {draft.name: draft.record.id for draft in drafts}
        for draft in drafts:
            if draft.record.id not in tx.records:
                tx.reads.expect_status(draft.record.id, _NOT_STORED)
    holders: dict[str, DependencyState] = {}
    id_of: dict[str, str] = {}
    id_by_key: dict[str, str] = {}
    records: dict[str, StoredTask] = {}
    has_edges = False
    for index, draft in enumerate(drafts):
        if index and index % CHECKPOINT_EVERY == 0:
            await checkpoint()
        name, copy = draft.name, thaw(draft.record)
        copy.created_at, copy.sequence = created_at, first_sequence + index
        record = freeze(copy)
        if (key := record.deduplication_key) is not None:
            if key not in id_by_key and (holder := await find_holder(tx, key, overdue)):
                holders[holder.id] = state_of(holder.id, holder)
                # With stored steps, a task does not redo its work either (S20.5).
                if not draft.deduplicate_running and (
                    holder.status is TaskStatus.RUNNING or await tx.step_names(holder)
                ):
                    record = changed(record, depends_on=(*record.depends_on, holder.id))
                else:
                    id_by_key[key] = holder.id
            if key in id_by_key:
                id_of[name] = id_by_key[key]
                continue
            id_by_key[key] = record.id
        id_of[name], records[name] = record.id, record
        has_edges = has_edges or bool(record.depends_on)
    if ids_may_repeat:
        await _check_ids_unused(tx, [record.id for record in records.values()])
    if has_edges:
        await _put_graph(tx, records, id_of, holders)
    else:
        for record in records.values():
            tx.put(record, TaskEnqueued)
    return id_of


async def _put_graph(
    tx: Transaction,
    records: Mapping[str, StoredTask],
    id_of: Mapping[str, str],
    holders: Mapping[str, DependencyState],
) -> None:
    """Put records with their dependencies first, and evaluate each at once: a dependency may have ended (S2.4)."""
    name_of = {record.id: name for name, record in records.items()}
    needs = {
        name: tuple(dict.fromkeys(id_of.get(dependency, dependency) for dependency in record.depends_on))
        for name, record in records.items()
    }
    order = dependencies_first(
        {name: [name_of[id_] for id_ in ids if id_ in name_of] for name, ids in needs.items()}
    )
    outside = {id_ for ids in needs.values() for id_ in ids if id_ not in name_of}
    # Not read again: the caller has not named the holder of a key, and must not be refused because it has gone.
    states = {id_: state for id_, state in holders.items() if id_ in outside and id_ not in tx.records}
    states |= await read_states(tx, outside - states.keys())
    for task_id, state in states.items():
        if not state.is_readable:
            raise CorruptRecordError("cannot be read, so nothing can depend on it", task_id=task_id)
        if state.status is None:
            raise TaskNotFoundError(task_id, f"no task with id {task_id!r} is stored; nothing was enqueued")
        if task_id not in tx.records:
            tx.reads.expect_status(task_id, _MAY_BECOME[state.status])
    for index, name in enumerate(order, 1):
        record = changed(records[name], depends_on=needs[name], status=TaskStatus.WAITING)
        verdict = evaluate(record, states)
        if verdict is Verdict.RELEASE:
            record = changed(record, status=TaskStatus.PENDING)
        tx.put(record, TaskEnqueued)
        if isinstance(verdict, Blocked):
            record = end_blocked(tx, record, verdict)
        states[record.id] = state_of(record.id, record)
        if index % CHECKPOINT_EVERY == 0:
            await checkpoint()


async def _check_ids_unused(tx: Transaction, ids: Sequence[str]) -> None:
    # The storage would refuse a stored id too, but not one that another call of the same transaction has just taken.
    taken = set(await tx.get_many(ids))
    for task_id in ids:
        if task_id in taken:
            raise TaskAlreadyExistsError(task_id)
        taken.add(task_id)


async def find_holder(tx: Transaction, key: str, overdue: Overdue = Overdue.SETTLE) -> StoredTask | None:
    """Return the active task that holds a deduplication key: the last that has taken it.

    One that is past its `expires_at` holds it no longer; `overdue` says what becomes of it.
    """
    holders = await tx.key_holders(key)
    for holder in reversed(holders):
        if not is_expired(holder, tx.now):
            return holder
        if overdue is Overdue.REFUSE:
            raise OverdueHolderError
        if overdue is Overdue.SETTLE:
            await settle(tx, [end_expired(tx, holder)])
    return None
