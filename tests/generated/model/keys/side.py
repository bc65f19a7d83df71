"""A side whose tasks may have deduplication keys."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import datetime
from typing import Any

from durable_queue import DurableQueue, StoredTask, TaskContext
from tests.generated.model.keys import admission
from tests.generated.model.keys.order import OrderLaws
from tests.generated.model.keys.step import Act, Enqueued, Step, is_active
from tests.generated.model.plans import Plan, secret_of
from tests.generated.model.sides import Side, Way
from tests.generated.model.stories import HOUR

REFUSALS = ("TaskNotFoundError", "TaskStateError", "HandOffError", "DependencyCycleError", "EncryptionError")


class KeyedSide(Side):
    """Is judged by the laws of keys. Its oracle hears of no task, and only follows the state of the queue."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._order = OrderLaws()
        self._keys_at_work: list[str | None] = []
        self._overlaps: list[str] = []
        self._acts: list[tuple[Act, Any]] = []
        self._with_steps: set[str] = set()

    async def call(
        self,
        ask: Callable[[DurableQueue], Awaitable[Any]],
        expect: object,
        *,
        act: Act | None = None,
        way: Way = None,
        **how: Any,
    ) -> None:
        answer = await self._ask(ask, way=way, **how)
        possible = {
            *REFUSALS,
            self._has_failed and "StorageError",
            not self.is_complete and "NotImplementedError",
        }
        assert not str(answer).endswith("Error") or answer in possible, f"a call fails with {answer}"
        if act is not None:
            self._acts.append((act, answer))

    def next_moment(self) -> datetime:
        # All times of the walk are whole hours.
        return self.clock.now() + HOUR

    def _note_end(self, task_id: str, how: str, plan: Plan | None) -> None:
        self._acts.append((Enqueued(plan or Plan({}, {}, (), ()), by=task_id), None))

    def _note_step(self, task_id: str, name: str, value: str | None, answer: str) -> None:
        """The oracle judges steps, in the walks without keys."""

    async def _judge(self, before: Mapping[str, StoredTask], events: Sequence[tuple[str, str]]) -> None:
        step = Step(
            before=before,
            after={task.id: task for task in self.records},
            events=events,
            acts=self._acts,
            with_steps=self._with_steps,
            now=self.clock.now(),
            is_complete=self.is_complete,
        )
        self._acts = []
        assert not self._overlaps, f"two functions of one key overlap: {self._overlaps}"
        for task_id in self.running:
            assert self._given[task_id]["secret"] == secret_of(step.after[task_id]), (
                f"{task_id} has old arguments"
            )
        admission.judge(step)
        self._order.judge(step)
        started = [
            task for task in self.records if self.storage.has_steps and is_active(task) and task.started_at
        ]
        self._with_steps = {task.id for task in started if await self.storage.get_step_names(task)}

    async def _work(self, argument: object, context: TaskContext, secret: str) -> object:
        """S2.22. An error that was raised here would only fail the task, so an overlap is judged later."""
        if context.deduplication_key and context.deduplication_key in self._keys_at_work:
            self._overlaps.append(context.task_id)
        self._keys_at_work.append(context.deduplication_key)
        try:
            return await super()._work(argument, context, secret)
        finally:
            self._keys_at_work.remove(context.deduplication_key)
