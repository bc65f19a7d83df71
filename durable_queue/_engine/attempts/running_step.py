"""The step whose function the caller is in."""

from __future__ import annotations

from contextvars import ContextVar

from durable_queue._util.json_text import JsonText
from durable_queue.errors import EffectDoneError, TaskStateError
from durable_queue.storage import StoredStep
from durable_queue.tasks import StoredTask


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
