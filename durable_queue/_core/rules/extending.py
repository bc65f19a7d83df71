"""Gives the holder of a deduplication key the later time limits of a call that it stands for (S2.23).

Otherwise the holder could expire while the dropped call was still in time.

Only the consumer may change the holder. Any other queue stores a *reserve*: the call as a successor, with a mark. The
consumer extends the holder and deletes the reserve when it evaluates the reserve, and before it lets either of the two
expire. The reserve runs only if its holder has expired all the same, or if another task waits for it.
"""

from collections.abc import Collection
from datetime import datetime

from durable_queue._core.model.states import DeadReason
from durable_queue._core.model.tasks import StoredTask, TaskStatus
from durable_queue._core.rules.expiry import end_expired
from durable_queue._core.rules.failures import reason_of
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.rules.transitions import changed
from durable_queue._core.rules.trees import walk
from durable_queue._core.storage.ordering import is_expired, order_key


def has_later_limit(call: StoredTask, holder: StoredTask) -> bool:
    """Whether a holder could expire at a time at which a call could still start."""
    # Once a task has had an attempt, only `try_until` ends it.
    may_miss_start = holder.attempts == 0 and _is_later(call.expires_at, holder.expires_at)
    return may_miss_start or _is_later(call.try_until, holder.try_until)


def _is_later(limit: datetime | None, than: datetime | None) -> bool:
    return than is not None and (limit is None or limit > than)


async def extend(tx: Transaction, holder: StoredTask, call: StoredTask) -> StoredTask:
    """Give an active task the limits of a call where those are later, and return its record."""
    old = holder.try_until
    new = call.try_until if _is_later(call.try_until, old) else old
    if new != old:
        async for child in walk(tx, [holder], lambda one: one.is_owned and not one.status.is_terminal):
            # Its own limit may be an earlier one.
            if child.try_until == old:
                tx.put(_with_limits(child, new, new if child.expires_at == old else child.expires_at))
    expires_at = call.expires_at if _is_later(call.expires_at, holder.expires_at) else holder.expires_at
    return tx.put(_with_limits(holder, new, expires_at))


def _with_limits(task: StoredTask, try_until: datetime | None, expires_at: datetime | None) -> StoredTask:
    due = task.next_attempt_at
    if task.status is TaskStatus.RETRY_SCHEDULED and due and task.try_until and try_until != task.try_until:
        # The call would have had its first attempt when this task expired, so it must not wait any longer than that.
        due = min(due, task.try_until)
    return changed(task, try_until=try_until, expires_at=expires_at, next_attempt_at=due)


async def end_overdue(tx: Transaction, tasks: Collection[StoredTask]) -> list[StoredTask]:
    """Cancel and return those of some tasks whose time is over, unless a reserve extends it. Nothing is settled."""
    overdue = [task for task in tasks if is_expired(task, tx.now)]
    if holders := [task.id for task in overdue if task.deduplication_key is not None]:
        overdue += [one for one in await tx.waiting_dependents(holders) if one.is_reserve]
    for reserve in [task for task in overdue if task.is_reserve]:
        await resolve_reserve(tx, reserve)
    current = {task.id: tx.records.get(task.id, task) for task in overdue}
    return [end_expired(tx, task) for task in current.values() if task and is_expired(task, tx.now)]


async def resolve_reserve(tx: Transaction, marked: StoredTask) -> None:
    """Delete a reserve and its inputs, after extending its holder. If it has to run, make them ordinary tasks.

    Args:
        tx: takes the changes.
        marked: the reserve, or one of its inputs, which have the mark too so that they do not start first.
    """
    reserve = tx.records.get(marked.id, marked)
    if reserve is None or not reserve.is_reserve:
        # It has gone with another one.
        return
    while reserve.deduplication_key is None:
        takers = [one for one in await tx.waiting_dependents([reserve.id]) if one.is_reserve]
        if not takers:
            break
        reserve = takers[0]
    tasks = [reserve, *[one async for one in walk(tx, [reserve])]]
    ids = {one.id for one in tasks}
    holder = await _holder_for(tx, reserve)
    if holder is None or any(one.id not in ids for one in await tx.waiting_dependents(ids)):
        for task in tasks:
            tx.put(changed(task, is_reserve=False))
        return
    if not holder.status.is_terminal and has_later_limit(reserve, holder):
        await extend(tx, holder, reserve)
    for task in tasks:
        tx.remove(task.id)


async def _holder_for(tx: Transaction, reserve: StoredTask) -> StoredTask | None:
    """Return the task that does the work of a reserve, or has tried to; None if that one has expired."""
    if (key := reserve.deduplication_key) is None:
        return None
    candidates = [
        one for one in (await tx.get_many(reserve.depends_on)).values() if one.deduplication_key == key
    ][-1:]
    # An earlier reserve of the same holder may have taken its place.
    siblings = await tx.waiting_dependents([one.id for one in candidates])
    candidates += [
        one
        for one in sorted(siblings, key=order_key)
        if (one.deduplication_key, one.type, one.is_reserve) == (key, reserve.type, False)
        and set(one.depends_on).issuperset(set(reserve.depends_on) - reserve.output_ids)
    ]
    return next((one for one in candidates if reason_of(one) is not DeadReason.EXPIRED), None)
