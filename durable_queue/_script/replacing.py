"""Deletes the tasks of the last start. If its run has not returned, their history takes their place."""

from collections.abc import Collection, Mapping
from functools import partial
from typing import Any, NamedTuple
lazy import json

from durable_queue._core.functions.enqueue_options import OWN_METADATA
from durable_queue._core.model.tasks import StoredTask, TaskStatus
from durable_queue._core.rules.transaction import Transaction
from durable_queue._script import marks, messages
from durable_queue._script.parts import Parts
from durable_queue._script.record import Record, own_entry_in
from durable_queue._script.stored_run import StoredRun
lazy from durable_queue._script.history.collecting import Collector, is_protected
lazy from durable_queue._script.history.stored import History

_PAGE = 100
"""How many tasks of a run that has returned are in memory at once."""


class StoredHistory(NamedTuple):
    """A history, and the ids of the tasks that hold it."""

    history: History
    ids: list[str]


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

    async def history(self, tx: Transaction) -> History:
        """Return the history of the run with this start; raise QueueStateError if tasks that it needs were deleted."""
        collector = Collector(self._run, Record(self._notes))
        if collector.has_lost_tasks:
            raise self._parts.messages.tasks_are_deleted()
        return await collector.add_to(History.read(self._tasks), tx)

    def replace(self, record: Mapping[str, Any], *, accepts_changes: bool) -> StoredHistory:
        """Store the history in place of the tasks, in one write.

        Raises:
            QueueStateError: that would forget a hold, or the run has done its work in another working directory.
        """
        for task in self._run.tasks.values():
            if task.held and task.hold_reason != "parked" and not task.status.is_terminal:
                raise self._parts.messages.is_held(task)

        async def write(tx: Transaction) -> StoredHistory:
            history = await self.history(tx)
            if not (accepts_changes or marks.is_from_here(self._tasks[0])):
                # A relative path among the arguments would stand for another file.
                if any(is_protected(call, self._run) for call in history.calls):
                    raise messages.began_elsewhere(self._notes.get("folder"))
                history = History()
            for call in history.calls:
                call.is_accepted |= accepts_changes
            await remove([task.id for task in self._tasks], tx)
            # The record is there too, in case the program dies before it has stored the root.
            metadata = {marks.ENTRY: marks.new_mark(), OWN_METADATA: json.dumps(record)}
            return StoredHistory(history, await history.write(tx, metadata))

        return self._parts.internals.write(write)


def wait_for_hand_offs(parts: Parts) -> None:
    """Let the work end that the last start has handed off. Its report names a task that is about to be deleted."""
    run = StoredRun((), parts.registry)

    def handed_off() -> int:
        return sum(map(run.may_have_effect, parts.queue.get_tasks(status=TaskStatus.RUNNING)))

    if number := handed_off():
        messages.say(messages.waiting_for_hand_offs(number))
        parts.internals.park(lambda _: True, parts.registry.types)
        parts.waiting.until_idle(lambda: None, lambda _: None, lambda: not handed_off())
        parts.queue.pause()
        parts.registry.leave_to_others(marks.why_foreign)
