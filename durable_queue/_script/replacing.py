"""Deletes the tasks of the last start. If its run has not returned, their history takes their place."""

from collections import Counter
from collections.abc import Collection, Container, Iterable, Mapping
from functools import partial
from typing import Any
lazy import json

from durable_queue._core.functions.enqueue_options import OWN_METADATA
from durable_queue._core.model.tasks import StoredTask, TaskStatus
from durable_queue._core.rules.transaction import Transaction
from durable_queue._script import marks, messages
from durable_queue._script.parts import Parts
from durable_queue._script.record import Record, own_entry_in, subject_of
from durable_queue._script.stored_run import StoredRun
from durable_queue._script.words import reads_key
lazy from durable_queue._script.history.collecting import Collector, is_protected
lazy from durable_queue._script.history.stored import History

_PAGE = 100
"""How many tasks of a run that has returned are in memory at once."""


def is_unfinished(oldest: StoredTask) -> bool:
    """Whether the oldest task of a storage is of a run that has not returned."""
    mark = marks.mark_of(oldest) or ""
    return mark != marks.RETURNED and mark.split(" ")[0] != marks.EACH


def forget_last_run(parts: Parts, *, has_returned: bool) -> None:
    """Delete all tasks in one write; raise if one of them is not of a run."""
    if ids := _all_ids(parts, has_returned=has_returned):
        parts.internals.write(partial(remove, ids))


async def remove(ids: Collection[str], tx: Transaction) -> None:
    """Delete tasks of any status."""
    for task_id in ids:
        tx.remove(task_id)


def _all_ids(parts: Parts, *, has_returned: bool) -> Collection[str]:
    completed = parts.internals.ids_if_all_completed() if has_returned else ()
    ids, unchecked, after = list[str](), set(completed), None
    while page := parts.queue.get_tasks(limit=_PAGE, after=after):
        parts.refuse_foreign(page)
        ids += (task.id for task in page)
        after = page[-1]
        # A run never starts another program's task. So if a run has returned, each task whose output it has taken
        # belongs to the run, and most tasks of a wide run need not be read.
        unchecked.difference_update(id_ for task in page for id_ in (task.id, *task.output_ids))
        if completed and not unchecked:
            return completed
    return ids


class LastStart:
    """The stored tasks of an unfinished run.

    Raises:
        QueueStateError: one of them is not of a run.
    """

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self._tasks = parts.queue.get_tasks()
        parts.refuse_foreign(self._tasks)
        self._run = StoredRun(self._tasks, parts.registry)
        self._notes = own_entry_in(self._run.root or self._tasks[0])

    async def history(self, tx: Transaction, *, accepts_changes: bool = False) -> History:
        """Return the history of the run with this start; raise QueueStateError if some of its tasks were deleted."""
        collector = Collector(self._run, Record(self._notes), History.read(self._tasks))
        if collector.has_lost_tasks and not accepts_changes:
            raise self._parts.messages.tasks_are_deleted()
        return await collector.collect(tx)

    def replace(
        self, record: Mapping[str, Any], rows: Container[str], *, accepts_changes: bool, is_rehearsal: bool
    ) -> tuple[History, list[str]]:
        """Store the history in place of the tasks, in one write. Return it, and the ids of the tasks that hold it.

        `record` is that of the new start, and `rows` names the arguments of its root that may change.

        Raises:
            QueueStateError: that would forget a hold, or this is another run, and the last one has had effects.
        """
        for task in self._run.tasks.values():
            if task.held and task.hold_reason != "parked" and not task.status.is_terminal:
                raise self._parts.messages.is_held(task)

        lost: list[StoredTask] = []

        async def write(tx: Transaction) -> tuple[History, list[str]]:
            history = await self.history(tx, accepts_changes=accepts_changes)
            if not accepts_changes and (how := self._difference_from(record["subject"], rows)):
                if any(is_protected(call, self._run) for call in history.calls):
                    raise messages.is_another_run(how)
                lost[:], history = (call.task for call in history.calls), History()
            for call in history.calls:
                call.is_accepted |= accepts_changes
            await remove([task.id for task in self._tasks], tx)
            # The record is there too, in case the program dies before it has stored the root.
            metadata = {marks.ENTRY: marks.new_mark(), OWN_METADATA: json.dumps(record)}
            return history, await history.write(tx, metadata)

        stored = self._parts.internals.write(write)
        if not is_rehearsal:
            tell_of_lost_keys(lost, self._run)
        return stored

    def _difference_from(self, subject: str, rows: Container[str]) -> str | None:
        """Return in words why a start is of another run, in which an equal call would be other work; or None."""
        if not marks.is_from_here(self._tasks[0]):
            # Release 0.4.0 has not stored which.
            return f"in another working directory {self._notes.get('folder', '')}".strip()
        last = subject_of(self._run.root, rows) if self._run.root else self._notes.get("subject", subject)
        return "of another root, or of other arguments of the root" if last != subject else None


def tell_of_lost_keys(begun: Iterable[StoredTask], run: StoredRun) -> None:
    """Name the functions whose unfinished calls have used idempotency keys that end with their run."""
    lost = (
        one
        for one in begun
        if one.key is one.idempotency_key is None or own_entry_in(one).get("has_kept_key")
    )
    for function, number in Counter(task.type for task in lost if run.may_have_effects(task.type)).items():
        if function in run.registry.types and reads_key(run.registry.types[function]):
            messages.say(messages.keys_are_given_up(function, number))


def wait_for_hand_offs(parts: Parts) -> None:
    """Let the work end that the last start has handed off. Its report names a task that is about to be deleted."""
    run = StoredRun((), parts.registry)

    def handed_off() -> int:
        return sum(
            run.may_have_effects(task.type) for task in parts.queue.get_tasks(status=TaskStatus.RUNNING)
        )

    if number := handed_off():
        messages.say(messages.waiting_for_hand_offs(number))
        parts.internals.park(lambda _: True, parts.registry.types)
        parts.waiting.until_idle(lambda: None, lambda _: None, lambda: not handed_off())
        parts.queue.pause()
        parts.registry.leave_to_others(marks.why_foreign)
