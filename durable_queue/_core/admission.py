"""Enqueue: turn validated drafts into records, all or none (S2)."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime
from enum import Enum

import attrs

from durable_queue._core.dependencies import (
    Blocked,
    DependencyState,
    Verdict,
    check_acyclic,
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
from durable_queue._util.templates import renamed
from durable_queue.errors import CorruptRecordError, TaskAlreadyExistsError, TaskNotFoundError, TaskStateError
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
        record: pending, not yet ordered; where it refers to other tasks it has names of the call or stored ids.
        deduplicate_running: whether a running task holds its key; otherwise this one follows it.
        is_keyed: whether its id is made from the key of its graph.
        is_input: whether it is stored only together with a task that takes its output.
        outputs: the names of the drafts whose outputs it takes.
    """

    name: str
    record: StoredTask
    deduplicate_running: bool = True
    is_keyed: bool = False
    is_input: bool = False
    outputs: Sequence[str] = ()


NO_CHILDREN = (
    "this storage does not declare Capability.CHILDREN, which returned outputs, output_or and spawn need; "
    "use a built-in storage, or pass plain outputs as arguments"
)

NO_METADATA = (
    "this storage does not declare Capability.METADATA, so it would drop the metadata of a task; "
    "use a built-in storage, or pass these values as arguments"
)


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
    *,
    ids_may_repeat: bool = False,
    overdue: Overdue = Overdue.SETTLE,
    outputs: Collection[str] = (),
) -> dict[str, str]:
    """Put new tasks into the transaction; return for each name its id, or that of its key's holder (S2.11).

    The inputs of a draft that is not stored are left out, and have no id.

    Args:
        tx: takes the records.
        drafts: in order, with unique names.
        created_at: the creation time of all records.
        ids_may_repeat: whether the ids come from the application's generator.
        overdue: what to do about a holder of a key that is past its `expires_at`.
        outputs: the names of drafts whose outputs the caller takes.

    Raises:
        DependencyCycleError: the drafts depend on each other in a cycle.
        NotImplementedError: a draft tolerates a failure or has metadata, which the storage cannot keep.
        OverdueHolderError: see `overdue`.
        TaskAlreadyExistsError: an id is taken.
        TaskNotFoundError: a dependency is neither a draft nor stored.
        TaskStateError: a task of another type holds the deduplication key of an output.
    """
    if drafts and drafts[0].is_keyed:
        ids = {draft.name: draft.record.id for draft in drafts if draft.is_keyed}
        if await tx.get_many(ids.values()):
            return ids
        _expect_unused(tx, ids.values())
    keyed = {draft.record.id for draft in drafts if draft.record.key is not None}
    holders = _Holders(tx, overdue, await _stored_among(tx, keyed) if keyed else keyed)
    first_sequence = await tx.take_sequences(len(drafts))
    id_of: dict[str, str] = {}
    records: dict[str, StoredTask] = {}
    wanted, has_edges = [*outputs], False
    inputs = {draft.name: draft for draft in drafts if draft.is_input}
    left = [draft for draft in drafts if not draft.is_input]
    for index, draft in enumerate(left):
        if index and index % CHECKPOINT_EVERY == 0:
            await checkpoint()
        copy = thaw(draft.record)
        copy.created_at, copy.sequence = created_at, first_sequence + index
        record = freeze(copy)
        if record.metadata_text is not None and not tx.keeps_metadata:
            raise NotImplementedError(NO_METADATA)
        if record.key is not None or record.deduplication_key is not None:
            taken = await holders.take(draft, record)
            if isinstance(taken, str):
                id_of[draft.name] = taken
                continue
            record = taken
        id_of[draft.name], records[draft.name] = record.id, record
        has_edges = has_edges or bool(record.depends_on)
        if draft.outputs:
            if record.tolerated and not tx.keeps_children:
                raise NotImplementedError(NO_CHILDREN)
            wanted += draft.outputs
            # The loop goes on with them.
            left += [inputs.pop(name) for name in draft.outputs if name in inputs]
    if holders.mistyped and (name := next(filter(holders.mistyped.__contains__, wanted), "")):
        raise TaskStateError(
            f"task {id_of[name]!r} has the deduplication key of a call whose output is used, but is of another type, "
            "so its result would not fit; give the two different keys"
        )
    if ids_may_repeat:
        await _check_ids_unused(tx, [record.id for record in records.values()])
    if has_edges:
        await _put_graph(tx, records, id_of, holders.states, {draft.name for draft in left if draft.outputs})
    else:
        for record in records.values():
            tx.put(record, TaskEnqueued)
    return id_of


class _Holders:
    """Who holds the keys of the drafts of one call, of either kind.

    Attributes:
        states: those of the stored tasks that hold deduplication keys.
        mistyped: the names of the drafts whose key is held by a task of another type.
    """

    def __init__(self, tx: Transaction, overdue: Overdue, stored_ids: set[str]) -> None:
        self.states: dict[str, DependencyState] = {}
        self.mistyped: set[str] = set()
        self._tx, self._overdue, self._ids = tx, overdue, stored_ids
        self._by_key: dict[str, StoredTask] = {}

    async def take(self, draft: Draft, record: StoredTask) -> StoredTask | str:
        """Return the record to store, which holds its key from now on; or the id of the task that holds it."""
        key = record.deduplication_key
        if key is None:
            if record.id in self._ids:
                return record.id
            self._ids.add(record.id)
            _expect_unused(self._tx, [record.id])
            return record
        if key not in self._by_key and (stored := await find_holder(self._tx, key, self._overdue)):
            self.states[stored.id] = state_of(stored.id, stored)
            if draft.deduplicate_running or not await _has_begun(self._tx, stored):
                self._by_key[key] = stored
            else:
                record = changed(record, depends_on=(*record.depends_on, stored.id))
        holder = self._by_key.setdefault(key, record)
        if holder.type != record.type:
            self.mistyped.add(draft.name)
        return record if holder is record else holder.id


def _expect_unused(tx: Transaction, ids: Iterable[str]) -> None:
    for task_id in ids:
        if task_id not in tx.records:
            tx.reads.expect_status(task_id, _NOT_STORED)


async def _stored_among(tx: Transaction, ids: Collection[str]) -> set[str]:
    states = await read_states(tx, ids)
    return {id_ for id_, state in states.items() if state.status is not None or not state.is_readable}


async def _has_begun(tx: Transaction, task: StoredTask) -> bool:
    """Whether a task has done work that it will not redo, and so counts as running for its key (S2.10, S20.5)."""
    return task.status is TaskStatus.RUNNING or task.children is not None or bool(await tx.step_names(task))


async def _put_graph(
    tx: Transaction,
    records: Mapping[str, StoredTask],
    id_of: Mapping[str, str],
    holders: Mapping[str, DependencyState],
    with_outputs: Collection[str],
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
        record = records[name]
        if needs[name]:
            record = changed(record, depends_on=needs[name], status=TaskStatus.WAITING)
        if name in with_outputs:
            needed = {id_of.get(one, one) for one in records[name].depends_on if one not in record.tolerated}
            record = changed(
                record,
                payload_text=renamed(record.payload_text, id_of),
                tolerated=frozenset(needs[name]) - needed,
            )
        verdict = evaluate(record, states)
        if verdict is Verdict.RELEASE and record.status is not TaskStatus.PENDING:
            record = changed(record, status=TaskStatus.PENDING)
        tx.put(record, TaskEnqueued)
        if isinstance(verdict, Blocked):
            record = end_blocked(tx, record, verdict)
        states[record.id] = state_of(record.id, record)
        if index % CHECKPOINT_EVERY == 0:
            await checkpoint()
    if any(states[id_].status is not TaskStatus.COMPLETED for id_ in outside):
        await _check_reused_keys(tx, {records[name].id: needs[name] for name in order if records[name].key})


async def _check_reused_keys(tx: Transaction, needs: Mapping[str, Sequence[str]]) -> None:
    """Refuse a cycle through stored tasks that still depend on the deleted holders of some keys."""
    dependents = await tx.dependents_of(list(needs), without=tx.new) if needs else ()
    for task_id in sorted({id_ for task in dependents for id_ in task.depends_on if id_ in needs}):
        await check_acyclic(tx, task_id, needs[task_id])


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
