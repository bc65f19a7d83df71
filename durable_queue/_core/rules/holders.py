"""What becomes of the drafts of one enqueue that have a key of either kind (S2.3, S2.10, S22.6)."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property, partial

from durable_queue._core.model.tasks import StoredTask, TaskStatus
from durable_queue._core.rules.dependencies import DependencyState, read_states, settle, state_of
from durable_queue._core.rules.drafts import Draft
from durable_queue._core.rules.extending import end_overdue, extend, has_later_limit
from durable_queue._core.rules.keys import Access, as_successor, find_holders, will_do_the_work
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.rules.transitions import changed, was_claimed
from durable_queue._core.storage.ordering import is_expired
lazy from durable_queue._core.rules.comparing import Comparer
lazy from durable_queue._core.rules.takeover import (
    CancelledKeysError,
    cut_off_dependents,
    gives_way,
    in_place_of,
)

MOST_PREDECESSORS = 16
"""Behind how many holders of its key a successor is put. The nearest may be cancelled while the others go on."""

_MOST_KEYS = 1000
_NOT_STORED = frozenset({None})
_MAY_BE_CANCELLED = (TaskStatus.CANCELLED, TaskStatus.RUNNING)
_MAY_BE_OVERDUE = (TaskStatus.PENDING, TaskStatus.WAITING, TaskStatus.RETRY_SCHEDULED)


class Holders:
    """Who holds the keys of the drafts of one call.

    Args:
        tx: where the holders are read.
        drafts: all of the call.
        access: what to do about a stored task that has to change.
        spawner: the task whose handler has made the drafts.

    Attributes:
        states: those of the tasks that hold deduplication keys, or that a new task with `in_order` is put behind.
        cancelled: the stored tasks whose `key` a draft takes over, by id.
    """

    def __init__(
        self,
        tx: Transaction,
        drafts: Sequence[Draft],
        access: Access,
        spawner: StoredTask | None,
    ) -> None:
        self.states: dict[str, DependencyState] = {}
        self.cancelled: dict[str, StoredTask] = {}
        self._tx, self._access, self._spawner = tx, access, spawner
        self._keyed: dict[str, DependencyState] = {}
        self._drafts = {draft.name: draft for draft in drafts}
        self._taken_ids: set[str] = set()
        self._new_by_key: dict[str, list[StoredTask]] = {}
        self._stand_ins: dict[str, StoredTask] = {}
        self._extensions: list[tuple[str, StoredTask]] = []
        self._extensions_of_new: list[tuple[str, StoredTask]] = []

    @cached_property
    def _comparer(self) -> Comparer:
        return Comparer(self._tx, self._drafts.values())

    async def read_keys(self, keyed: Mapping[str, Draft]) -> None:
        """Read the tasks that have the ids of the drafts with a `key`, which are given by those ids. It comes first.

        An overdue task that is to give way is ended now, because its end may change the others.

        Raises:
            CancelledKeysError: there is such a task, and this transaction may only insert.
        """
        tx = self._tx
        self._keyed = await read_states(tx, keyed)
        waiting = await tx.get_many(
            [id_ for id_, state in self._keyed.items() if state.status in _MAY_BE_OVERDUE]
        )
        overdue = [
            task
            for task in waiting.values()
            if is_expired(task, tx.now) and await gives_way(tx, task, keyed[task.id], self._comparer)
        ]
        if overdue:
            if not self._access.may_change():
                raise CancelledKeysError({task.id: task for task in overdue})
            await settle(tx, await end_overdue(tx, overdue))
            self._keyed = await read_states(tx, keyed)

    async def take(
        self, draft: Draft, record: StoredTask, id_of: Mapping[str, str]
    ) -> tuple[str, StoredTask | None]:
        """Return the id of the task that does the work of a draft, and the record to store for it, if any.

        Args:
            draft: one with a key.
            record: its record.
            id_of: the ids of the earlier drafts by name, among them its dependencies.
        """
        key = record.deduplication_key
        if key is None:
            return record.id, await self._take_id(draft, record)
        is_same_work = partial(_is_same_work, draft, id_of)
        new = self._new_by_key.setdefault(key, [])
        if holder := next(filter(is_same_work, reversed(new)), None):
            self._stand_ins[record.id] = holder
            self._extensions_of_new.append((holder.id, record))
            return holder.id, None

        def suffices(first: StoredTask) -> bool:
            is_untouched = not (was_claimed(first) or first.takes_outputs or first.attempts_reset)
            return is_untouched and is_same_work(first) and not is_expired(first, self._tx.now)

        stored = await self._last_holders(key, _dependencies_of(draft, id_of), is_same_work)
        stored = stored or await find_holders(self._tx, key, self._access, suffices=suffices)
        holder = next(filter(is_same_work, reversed(stored)), None) or await self._twin_among(
            stored, draft, id_of
        )
        if holder and await will_do_the_work(
            self._tx, holder, deduplicate_running=draft.deduplicate_running, spawner=self._spawner
        ):
            self.states[holder.id], self._stand_ins[record.id] = state_of(holder.id, holder), holder
            return holder.id, self._pass_limits_on(record, holder)
        self.states |= {one.id: state_of(one.id, one) for one in stored[-MOST_PREDECESSORS:]}
        # An input may be one of the new holder's own.
        before = stored if draft.is_input else stored + new
        if before:
            record = as_successor(self._tx, record, [one.id for one in before[-MOST_PREDECESSORS:]])
        if len(stored) >= MOST_PREDECESSORS:
            _note_last(self._tx.storage.last_holders, key, record.id)
        new.append(record)
        return record.id, record

    async def _twin_among(
        self, holders: Sequence[StoredTask], draft: Draft, id_of: Mapping[str, str]
    ) -> StoredTask | None:
        """Return a holder that has, in the place of each new dependency of a draft, an equal call.

        A double click on a chain makes its earlier links anew, and must not run the link with the key twice.
        """
        named = set(draft.record.depends_on).difference(draft.outputs)
        if not holders or named.isdisjoint(self._drafts):
            return None
        # Only the newest counts. After the chains A, B and A, the first A must not stand for the last.
        holder = next((one for one in reversed(holders) if one.type == draft.record.type), None)
        return holder if holder and await self._comparer.repeats_dependencies(draft, holder, id_of) else None

    async def _last_holders(
        self, key: str, dependencies: set[str], is_same_work: Callable[[StoredTask], bool]
    ) -> list[StoredTask]:
        """Return the last of many holders, if this queue knows them and no other can stand for the call.

        Each call with another dependency adds a holder, and a walk from the first would make that quadratic.
        """
        tx = self._tx
        if (last_id := tx.storage.last_holders.get(key)) is None:
            return []
        last = (await tx.get_many([last_id])).get(last_id)
        if last is None or last.status is not TaskStatus.WAITING or is_expired(last, tx.now):
            return []

        async def has_holder_behind(task_id: str) -> bool:
            return any(one.deduplication_key == key for one in await tx.dependents_of([task_id], without=()))

        if await has_holder_behind(last.id):
            return []
        # A holder that stands for the call would have each of its dependencies.
        if not is_same_work(last) and all([await has_holder_behind(one) for one in dependencies]):
            return []
        before = (await tx.get_many(last.depends_on)).values()
        return [*(one for one in before if one.deduplication_key == key and not one.status.is_terminal), last]

    async def _take_id(self, draft: Draft, record: StoredTask) -> StoredTask | None:
        """Return the record to store for a draft with a `key`, or None if another task keeps that key."""
        if record.id in self._taken_ids:
            return None
        self._taken_ids.add(record.id)
        state = self._keyed[record.id]
        if state.status is None and state.is_readable:
            expect_unused(self._tx, [record.id])
            return record
        # The state has only the status, which rules out most tasks without another read.
        stored = await self._tx.get(record.id) if state.status in _MAY_BE_CANCELLED else None
        if stored is None or not await gives_way(self._tx, stored, draft, self._comparer):
            return None
        self.cancelled[record.id] = stored
        del self._keyed[record.id]
        return in_place_of(stored, record)

    def _pass_limits_on(self, record: StoredTask, holder: StoredTask) -> StoredTask | None:
        """Have the holder get the later limits of a dropped record. Return a reserve if the consumer has to do that."""
        has_limit = holder.try_until is not None or holder.expires_at is not None
        if not (has_limit and has_later_limit(record, holder)):
            return None
        if self._access.may_change():
            self._extensions.append((holder.id, record))
            return None
        return changed(as_successor(self._tx, record, [holder.id]), is_reserve=True)

    async def change_stored_tasks(self) -> None:
        """Make the changes that `take` has decided on, before the new records are put.

        Raises:
            NeedsLockError: see `Access`.
        """
        tx = self._tx
        if self.cancelled:
            if self._access.may_change():
                await cut_off_dependents(tx, self.cancelled)
            tx.taken_over = tx.taken_over.union(self.cancelled.keys() - tx.new)
        for holder_id, record in self._extensions:
            await extend(tx, await tx.require(holder_id), record)

    async def finish(self) -> None:
        """Make the remaining changes that `take` has decided on, after the new records are put.

        Raises:
            CancelledKeysError: a draft takes over a key, and this transaction may only insert. This comes last, so that
                no cancelled task is deleted for a call that is then refused.
        """
        tx = self._tx
        if self.cancelled and not self._access.may_change():
            raise CancelledKeysError(self.cancelled)
        for holder_id, record in self._extensions_of_new:
            holder = await tx.require(holder_id)
            if not holder.status.is_terminal and has_later_limit(record, holder):
                await extend(tx, holder, record)
        if self.cancelled and tx.storage.has_steps:
            tx.forgotten += tuple(self.cancelled)

    def stand_in_for(self, record: StoredTask) -> StoredTask | None:
        """Return the task for which `take` has dropped a record with a deduplication key, or None."""
        return self._stand_ins.get(record.id)

    def set_aside(self, ids: Iterable[str]) -> dict[str, DependencyState]:
        """Return the states of the stored tasks among these ids that a new user has to revive."""
        states = {**self._keyed, **self.states}
        return {id_: states[id_] for id_ in ids if id_ in states and states[id_].is_set_aside}


def _note_last(last_holders: dict[str, str], key: str, task_id: str) -> None:
    if len(last_holders) >= _MOST_KEYS:
        last_holders.clear()
    last_holders[key] = task_id


def _dependencies_of(draft: Draft, id_of: Mapping[str, str]) -> set[str]:
    """Return the ids in the `depends_on` of a draft, apart from its inputs."""
    return {id_of.get(one, one) for one in set(draft.record.depends_on).difference(draft.outputs)}


def _is_same_work(draft: Draft, id_of: Mapping[str, str], holder: StoredTask) -> bool:
    """Whether a holder has the function of a draft, and each of its dependencies."""
    if holder.type != draft.record.type:
        return False
    wanted = _dependencies_of(draft, id_of)
    # A holder from the same call still has names in the place of ids.
    return not wanted or wanted.issubset(id_of.get(one, one) for one in holder.depends_on)


def expect_unused(tx: Transaction, ids: Iterable[str]) -> None:
    """Make the write fail if another process stores one of these ids first."""
    for task_id in ids:
        if task_id not in tx.records:
            tx.reads.expect_status(task_id, _NOT_STORED)
