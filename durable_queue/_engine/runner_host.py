"""The queue's side of `RunnerHost`."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from durable_queue._boundary import StorageBoundary
from durable_queue._core.children import Ending
from durable_queue._engine.attempts.backend import HandlerReturn
from durable_queue._engine.attempts.errors import (
    failed_outcome,
    handler_outcome,
    original_of,
    outcome_without_failure,
    own_kind,
)
from durable_queue._engine.attempts.returns import ending_of
from durable_queue._engine.attempts.runner import Runner
from durable_queue._engine.calls.handoffs import HandOffs
from durable_queue._engine.faults import Faults
from durable_queue._engine.loop.worker import Worker
from durable_queue._engine.notifier import Notifier
from durable_queue._engine.run_status import RunStatus
from durable_queue._engine.subscriptions import Subscription
from durable_queue._engine.task_type import TaskType
from durable_queue.clock import QueueClock
from durable_queue.events import QueueEvent
from durable_queue.gates import ManualGate
from durable_queue.health import RunState
from durable_queue.outcomes import Outcome
from durable_queue.tasks import StoredTask

EVENT_BUFFER = 1024


class EngineHost:
    """Implements `RunnerHost` with the parts of one queue."""

    def __init__(
        self,
        storage: StorageBoundary,
        clock: QueueClock,
        *,
        faults: Faults,
        notifier: Notifier,
        status: RunStatus,
        worker: Worker,
        hand_offs: HandOffs,
    ) -> None:
        self.storage = storage
        self.faults = faults
        self.runners = worker.runners.all
        self.in_slots = worker.attempts.keys()
        self.clock = clock
        self.encrypting = worker.encrypting
        self.hooks = worker.drafter.hooks
        self._notifier = notifier
        self._status = status
        self._worker = worker
        self._hand_offs = hand_offs

    @property
    def run_state(self) -> RunState:
        return self._status.state

    @property
    def is_closed(self) -> bool:
        return self._status.is_closed

    def types_of(self, runner: Runner) -> dict[str, TaskType]:
        by_type = self._worker.runners.by_type
        return {name: one for name, one in self._worker.registry.types.items() if by_type.get(name) is runner}

    def subscribe(self, *event_types: type[QueueEvent]) -> Subscription[Any]:
        return self._notifier.subscribe(event_types, EVENT_BUFFER)

    def add_gate(self, name: str, gate: ManualGate) -> None:
        self._worker.limiter.add_gate(name, gate)

    def set_limit(self, name: str, limit: int, types: Collection[str]) -> None:
        self._worker.limiter.set_limit(name, limit, types)
        self._worker.claim_again()

    def open_hand_off(self, task: StoredTask) -> None:
        self._worker.limiter.open_hand_off(task)
        self._worker.outages.discard_unwatched(task.id)

    def close_hand_off(self, task: StoredTask) -> None:
        self._worker.limiter.close_hand_off(task)
        self._worker.result_cache.handed_off.pop(task.id, None)
        self._worker.claim_again()

    def has_hand_offs(self, task_type: str) -> bool:
        return bool(self._worker.limiter.handed_off[task_type])

    def outcome_of(
        self, task: StoredTask, task_type: TaskType, error: BaseException, *, in_handler: bool
    ) -> Outcome:
        at = self.clock.now()
        if in_handler:
            outcome = handler_outcome(task, task_type, error, self._worker.limiter, at=at, duration=None)
            return self._worker.interruptions.judge(task, outcome, original_of(error))
        return outcome_without_failure(task, error) or failed_outcome(
            task, task_type, error, at=at, kind=own_kind(error), may_retry=False
        )

    async def ending_of(self, task: StoredTask, task_type: TaskType, value: object) -> Ending:
        returned = (
            value if isinstance(value, HandlerReturn) else HandlerReturn((), value, (), has_marked=False)
        )
        ending = await ending_of(task, task_type, returned, self._worker.drafter)
        # There is none after a restart, and nobody knows then what the files were before the call.
        miss = self._worker.result_cache.handed_off.pop(task.id, None)
        if miss is not None and ending.new_tasks is None:
            await self._worker.result_cache.remember(miss, returned, ending.outcome)
        return ending

    async def end_hand_off(self, task_id: str, reference: str, ending: Ending, raised_at: str | None) -> None:
        await self._hand_offs.end(task_id, reference, ending, raised_at)

    async def report_progress(
        self, task_id: str, fraction: float, message: str | None, reference: str
    ) -> None:
        await self._hand_offs.progress(task_id, fraction, message, reference)

    def report_outage(
        self, name: str, description: str, types: Collection[str], *, has_hand_offs: bool
    ) -> None:
        self._worker.outages.report(name, description, types, has_hand_offs=has_hand_offs)

    def end_outage(self, name: str) -> None:
        self._worker.outages.end(name)
