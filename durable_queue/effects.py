"""Markers for completed effects: the in-memory implementation, and the rules that it shares with SQLite.

For a SQLite file, use `durable_queue_sqlite.SqliteEffects`.
"""

from __future__ import annotations

from contextvars import ContextVar
from datetime import timedelta
from functools import cache
from typing import TYPE_CHECKING, Any

import cattrs

from durable_queue._util.json_text import JsonText
from durable_queue.clock import QueueClock, SystemQueueClock
from durable_queue.errors import EffectDoneError, TaskNotFoundError, TaskStateError
from durable_queue.memory import Marker, MemoryQueueStorage
from durable_queue.serialization import encode_result, make_converter
from durable_queue.storage import StoredStep
from durable_queue.tasks import StoredTask, TaskStatus, effect_key

if TYPE_CHECKING:
    from durable_queue._engine.attempts.context import TaskContext


class RunningStep:
    """A step whose function is being called; an effect that is marked meanwhile is that of the step (S20.3).

    Attributes:
        task: its task.
        name: its name.
        outer: the steps that it is called in.
        is_marked: whether its result may have been stored with an effect.
        has_seen_request: whether its function has seen that the task is asked to stop.
    """

    has_seen_request = False

    def __init__(self, task: StoredTask, name: str) -> None:
        self.task, self.name, self.is_marked = task, name, False
        caller = running_step.get()
        self.outer: tuple[RunningStep, ...] = () if caller is None else (caller, *caller.outer)

    def stored(self, result_text: JsonText | None) -> StoredStep:
        """Return the record for a result."""
        return StoredStep(self.task.id, self.task.created_at, self.name, result_text or JsonText("null"))

    def note_marker(self, *, is_new: bool) -> None:
        """Record a marker; raise if the step was stored already, so that the transaction is rolled back."""
        was_marked, self.is_marked = self.is_marked, True
        if was_marked and not is_new:
            raise TaskStateError(
                f"the step {self.name!r} has marked its effect already; make two steps of it"
            )
        if not is_new:
            raise EffectDoneError(self.task.id)


running_step: ContextVar[RunningStep | None] = ContextVar("durable_queue_step", default=None)


def step_of(context: TaskContext) -> RunningStep | None:
    """Return the step of this task that the caller is in, or None; TaskStateError if that cannot be told."""
    step = running_step.get()
    if step is not None and step.task.id == context.task_id:
        return step
    if context._backend.running_steps:  # noqa: SLF001 - hidden from handlers
        # A marker for the whole task would skip its remaining steps.
        raise TaskStateError(
            f"a step of task {context.task_id!r} is running, but done was called outside its context; start threads "
            "with asyncio.to_thread, or mark the task after its last step"
        )
    return None


class MemoryEffects:
    """Marks effects as done in a `MemoryQueueStorage`, for tests of handlers that are given a `SqliteEffects`.

    There is no transaction: a marker takes effect immediately and cannot be rolled back.

    Args:
        storage: the storage of the queue.
        clock: the queue's clock; the system clock by default.
        converter: the queue's converter, if it was given one.
    """

    def __init__(
        self,
        storage: MemoryQueueStorage,
        *,
        clock: QueueClock | None = None,
        converter: cattrs.Converter | None = None,
    ) -> None:
        self._tasks = storage._tasks  # noqa: SLF001 - markers are part of the storage
        self._markers = storage._markers  # noqa: SLF001 - as above
        self._save_step = storage._save_step  # noqa: SLF001 - as above
        self._clock = clock or SystemQueueClock()
        self._converter = converter or usual_converter()

    def done(self, context: TaskContext, result: Any = None) -> Any:
        """Mark the effect of a running task as done; see `SqliteEffects.done`."""
        text = encode_result(self._converter, result)
        task = self._tasks.get(context.task_id)
        if task is None:
            raise TaskNotFoundError(context.task_id)
        if step := step_of(context):
            step.note_marker(is_new=self._save_step(step.stored(text)))
            return result
        key = (task.type, context.idempotency_key)
        if key in self._markers:
            raise second_marker(context, self._markers[key].task_id, self._markers[key].result_text)
        self._markers[key] = Marker(task.id, self._clock.now(), text)
        note_marker(context)
        return result

    def purge(self, *, older_than: timedelta) -> int:
        """Delete old markers; see `SqliteEffects.purge`."""
        not_after = self._clock.now() - older_than
        needed = {
            (task.type, effect_key(task))
            for task in self._tasks.values()
            if task.status is not TaskStatus.COMPLETED
        }
        old = [
            key for key, marker in self._markers.items() if marker.made_at <= not_after and key not in needed
        ]
        for key in old:
            del self._markers[key]
        return len(old)


@cache
def usual_converter() -> cattrs.Converter:
    """Return the default converter for results, cached because it is slow to build."""
    return make_converter()


def note_marker(context: TaskContext) -> None:
    """Record that an attempt has marked its effect."""
    context._backend.has_marked = True  # noqa: SLF001 - hidden from handlers


def second_marker(
    context: TaskContext, marked_by: str, result_text: str | None
) -> EffectDoneError | TaskStateError:
    """Return the error for marking an effect that already has a marker (S17.4).

    Args:
        context: the context of the attempt.
        marked_by: the task that has made the marker.
        result_text: the result that the marker carries.
    """
    task_id = context.task_id
    # The id alone is not enough: the marker may be from an earlier attempt whose thread outlived `stop`.
    if marked_by == task_id and context._backend.has_marked:  # noqa: SLF001 - as above
        # EffectDoneError would complete the task with part of its work rolled back.
        return TaskStateError(
            f"task {task_id!r} has marked its effect as done already; mark it once, in the last transaction"
        )
    return EffectDoneError(task_id, result_text)
