"""Gives a new task what an equal call of an earlier start had reached."""

from collections.abc import Callable

from durable_queue._core.engine.drafting import keyed_id
from durable_queue._core.model.tasks import StoredTask, TaskStatus
from durable_queue._core.model.templates import output_ids
from durable_queue._core.rules import transitions
from durable_queue._core.rules.children import NewTasks, conclude_with
from durable_queue._core.rules.claims import claim
from durable_queue._core.rules.drafts import Draft
from durable_queue._core.rules.outcomes import Completed, Requeued
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.rules.transitions import changed
from durable_queue._core.rules.turns import NO_TURN, Turn
from durable_queue._core.storage.copies import BLANK
from durable_queue._script.history.stored import EarlierCall
from durable_queue._script.record import with_own_entry, without_own_entry

_GIVEN_FIELDS = (
    *(
        "id",
        "type",
        "payload_text",
        "payload_facts",
        "payload_version",
        "call_form",
        "created_at",
        "updated_at",
    ),
    *(
        "key",
        "deduplication_key",
        "idempotency_key",
        "limit_key",
        "name",
        "group",
        "inherits_group",
        "priority",
    ),
    *("retry_policy", "runs_once", "on_dependency_failure", "in_order", "is_strict", "parent_id", "is_input"),
    *("expires_at", "try_until"),
)
"""The fields of a record that its call decides, and that no attempt changes."""


def as_new(task: StoredTask) -> StoredTask:
    """Return the record of a task as it was before the queue had ordered or started it."""
    added = task.turn | task.behind - output_ids(task.payload_text)
    depends_on = tuple(id_ for id_ in task.own_dependencies if id_ not in added)
    return changed(
        BLANK,
        **{name: getattr(task, name) for name in _GIVEN_FIELDS},
        depends_on=depends_on,
        tolerated=task.tolerated.intersection(depends_on),
        metadata_text=without_own_entry(task).metadata_text,
        next_attempt_at=None if transitions.was_claimed(task) else task.next_attempt_at,
        limits_from=task.limits_from or task.created_at,
    )


class NewIds(dict[str, str]):
    """By the id that a call has had, the id of the task that has resumed it.

    Attributes:
        make: returns an unused id.
    """

    def __init__(self, make: Callable[[], str]) -> None:
        super().__init__()
        self.make = make


async def resume(
    tx: Transaction,
    task: StoredTask,
    call: EarlierCall,
    *,
    number: int,
    keeps_failure: bool,
    ids: NewIds,
) -> StoredTask:
    """Put the record of a ready task that resumes an earlier call, and return that record.

    Args:
        tx: takes the record, and the tasks that the call had made.
        task: has the steps of the call already.
        call: the earlier call.
        number: its place in the history.
        keeps_failure: whether the task fails as the call did, although that call is not settled.
        ids: those of this start.
    """
    earlier = call.task
    ids[earlier.id] = task.id
    takes_key = task.key is None and task.idempotency_key is None
    task = with_own_entry(task, call=number, has_kept_key=takes_key)
    task = changed(task, started_at=earlier.started_at or tx.now, attempts_reset=True)
    if not earlier.status.is_terminal:
        # By this count, an item that keeps killing the script ends up in a batch of its own.
        task = changed(task, interruptions=earlier.interruptions)
    if takes_key:
        task = changed(task, idempotency_key=call.key)
    if call.has_finished or call.made:
        result = Completed(result_text=earlier.result_text, result_facts=earlier.result_facts, skipped=True)
        outcome = result if call.has_finished else Requeued(has_started=False)
        made = await _made_again(call, task, tx, ids) if call.made else None
        task = await conclude_with(tx, claim(tx, task), outcome, made, at=tx.now, jitter=0.5, keep_failures=0)
    if (call.is_settled or keeps_failure) and earlier.last_failure and task.status is TaskStatus.PENDING:
        # Without an event, because nothing has failed now.
        task = transitions.fail(transitions.claim(task, tx.now), earlier.last_failure, tx.now)
    elif earlier.is_postponed:
        task = changed(task, next_attempt_at=earlier.next_attempt_at)
    return tx.put(task)


async def _made_again(call: EarlierCall, parent: StoredTask, tx: Transaction, ids: NewIds) -> NewTasks:
    """Return the tasks that a call has made, as if its function had just made them. Their old ids are their names."""
    children = call.task.children if call.is_settled else None
    outputs = (
        {id_: id_ in children.tolerated for id_ in call.task.depends_on if id_ in children.ids}
        if children
        else {}
    )
    names, spawned, drafts = {task.id for task in call.made}, set(call.spawned), []
    # A clean-up depends on its spawner, say, which has another id now. The root keeps its id.
    outside = {id_: ids.get(id_, id_) for task in call.made for id_ in task.depends_on if id_ not in names}
    stored = await tx.get_many(set(outside.values()))
    for task in call.made:
        is_input = task.id not in outputs and task.id not in spawned
        is_child = task.id in outputs or (is_input and task.parent_id is not None)
        inputs = output_ids(task.payload_text)
        depends_on = tuple(
            outside.get(id_, id_) for id_ in task.depends_on if id_ in names or outside[id_] in stored
        )
        record = changed(
            transitions.with_new_time(task, tx.now),
            id=ids.make() if task.key is None else keyed_id(task.type, task.key),
            parent_id=parent.id if is_child else None,
            is_input=is_input and not is_child,
            depends_on=depends_on,
        )
        after = tuple(id_ for id_ in depends_on if id_ not in inputs)
        taken = [id_ for id_ in depends_on if id_ in inputs]
        turn = Turn(after=after) if after and taken else NO_TURN
        drafts.append(Draft(task.id, record, is_input=is_input, outputs=taken, turn=turn))
    return NewTasks(
        drafts=drafts,
        template=call.task.result_text if children else None,
        outputs=outputs,
        created_at=max(tx.now, parent.created_at),
        ids_may_repeat=False,
        priority=parent.priority,
        result_facts=call.task.result_facts if children else None,
    )
