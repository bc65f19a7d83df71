"""Lets a call with other arguments take over the `key` of a cancelled task (S22.6).

An equal call respects the cancel, because a program that starts again must not undo it. A call with other arguments is
new work. It gets the id of the cancelled task, since a key fixes the id. So it replaces a stored record, which only the
consumer may do. Any other queue first asks the consumer to delete that record.
"""

from collections.abc import Collection, Mapping, Sequence
from hashlib import blake2b

from durable_queue._core.errors import TaskStateError
from durable_queue._core.model.tasks import StoredTask, TaskStatus, effect_key, to_micros
from durable_queue._core.rules.dependencies import settle
from durable_queue._core.rules.drafts import Draft
from durable_queue._core.rules.extending import end_overdue
from durable_queue._core.rules.failures import confirmed_failure, is_cancelled_by_dependency
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.rules.transitions import changed
from durable_queue._core.rules.trees import is_stopping
from durable_queue._core.storage.ordering import is_expired
lazy from durable_queue._core.rules.comparing import Comparer


class CancelledKeysError(TaskStateError):
    """An enqueue that may only insert would have to replace the cancelled `tasks`, which are given by id."""

    def __init__(self, tasks: dict[str, StoredTask]) -> None:
        super().__init__(
            f"the cancelled or expired task {next(iter(tasks))!r} has the key of this call, and other arguments. Only "
            "a queue can replace it, so nothing was enqueued; delete the task first, or give the call another key"
        )
        self.tasks = tasks


async def gives_way(tx: Transaction, stored: StoredTask, call: Draft, comparer: Comparer) -> bool:
    """Whether a call is to replace the stored task that has its key.

    Raises:
        TaskStateError: it is, but the handler of that task still runs.
    """
    # A task that is only stopping with its owner is resumed for the new call.
    is_ending = is_stopping(stored) and not stored.cancelled_with_parent
    is_over = stored.status is TaskStatus.CANCELLED or is_expired(stored, tx.now)
    if not ((is_ending or is_over) and await comparer.has_other_arguments(call, stored)):
        return False
    if is_ending:
        raise TaskStateError(
            f"task {stored.id!r} has the key of this call, and is cancelled but still running, so nothing was "
            "enqueued; wait for that task, and then enqueue the call again"
        )
    return True


async def cut_off_dependents(tx: Transaction, ids: Collection[str]) -> None:
    """Keep the tasks that were cancelled with some old calls from coming back with a retry of the new ones (S6.11)."""
    for task in await tx.dependents_of(ids, without=()):
        if task.last_failure and is_cancelled_by_dependency(task):
            tx.put(changed(task, last_failure=confirmed_failure(task.last_failure)))


def in_place_of(cancelled: StoredTask, call: StoredTask) -> StoredTask:
    """Return the record of a call with another default idempotency key, and with other references for hand-offs.

    A service may have seen the old ones, and may still report about the cancelled work.
    """
    seed = f"{effect_key(cancelled)} {to_micros(cancelled.created_at)} {cancelled.sequence}"
    key = call.idempotency_key or blake2b(seed.encode(), digest_size=16).hexdigest()
    return changed(call, idempotency_key=key, attempts_reset=True)


def with_new_idempotency_keys(drafts: Sequence[Draft], cancelled: Mapping[str, StoredTask]) -> list[Draft]:
    """Apply `in_place_of` to those of some drafts that have the ids of cancelled tasks."""
    return [
        draft._replace(record=in_place_of(old, draft.record))
        if (old := cancelled.get(draft.record.id))
        else draft
        for draft in drafts
    ]


async def free_keys(tx: Transaction, ids: Collection[str]) -> None:
    """Delete those of some tasks that are still cancelled, for a queue that is about to take over their keys.

    If some are overdue, only end those. The queue then checks its call against what has followed, and asks again.
    """
    tasks = (await tx.get_many(ids)).values()
    if overdue := await end_overdue(tx, tasks):
        await settle(tx, overdue)
        return
    cancelled = [task.id for task in tasks if task.status is TaskStatus.CANCELLED]
    await cut_off_dependents(tx, cancelled)
    for task_id in cancelled:
        tx.remove(task_id)
