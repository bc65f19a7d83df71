"""The queue's side of `RunnerHost`."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import attrs

from durable_queue._boundary import StorageBoundary
from durable_queue._core.children import Ending
from durable_queue._engine.attempts.backend import HandlerReturn
from durable_queue._engine.attempts.cache import Cache
from durable_queue._engine.attempts.errors import (
    failed_outcome,
    handler_outcome,
    original_of,
    outcome_without_failure,
    own_kind,
)
from durable_queue._engine.attempts.interruptions import Interruptions
from durable_queue._engine.attempts.returns import ending_of
from durable_queue._engine.attempts.runner import Runner, Runners
from durable_queue._engine.calls.handoffs import HandOffs
from durable_queue._engine.drafting import Drafter
from durable_queue._engine.encrypting import Encrypting
from durable_queue._engine.faults import Faults
from durable_queue._engine.hooks import Hooks
from durable_queue._engine.limits.limiter import Limiter
from durable_queue._engine.loop.outages import Outages
from durable_queue._engine.loop.timers import Timers
from durable_queue._engine.notifier import Notifier
from durable_queue._engine.registry import Registry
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


@attrs.define(kw_only=True, eq=False, repr=False)
class EngineHost:
    """Implements `RunnerHost` with the parts of one queue."""

    storage: StorageBoundary
    clock: QueueClock
    faults: Faults
    encrypting: Encrypting
    hooks: Hooks
    in_slots: Collection[str]
    _status: RunStatus
    _registry: Registry
    _drafter: Drafter
    _runners: Runners
    _limiter: Limiter
    _timers: Timers
    _outages: Outages
    _interruptions: Interruptions
    _result_cache: Cache
    _hand_offs: HandOffs
    _notifier: Notifier

    @property
    def runners(self) -> Collection[Runner]:
        return self._runners.all

    @property
    def run_state(self) -> RunState:
        return self._status.state

    @property
    def is_closed(self) -> bool:
        return self._status.is_closed

    def types_of(self, runner: Runner) -> dict[str, TaskType]:
        by_type = self._runners.by_type
        return {name: one for name, one in self._registry.types.items() if by_type.get(name) is runner}

    def subscribe(self, *event_types: type[QueueEvent]) -> Subscription[Any]:
        return self._notifier.subscribe(event_types, EVENT_BUFFER)

    def add_gate(self, name: str, gate: ManualGate) -> None:
        self._limiter.add_gate(name, gate)

    def set_limit(self, name: str, limit: int, types: Collection[str]) -> None:
        self._limiter.set_limit(name, limit, types)
        self._timers.claim_again()

    def open_hand_off(self, task: StoredTask) -> None:
        self._limiter.open_hand_off(task)
        self._outages.discard_unwatched(task.id)

    def close_hand_off(self, task: StoredTask) -> None:
        self._limiter.close_hand_off(task)
        self._result_cache.take_for_hand_off(task.id)
        self._timers.claim_again()

    def has_hand_offs(self, task_type: str) -> bool:
        return bool(self._limiter.handed_off[task_type])

    def outcome_of(
        self, task: StoredTask, task_type: TaskType, error: BaseException, *, in_handler: bool
    ) -> Outcome:
        at = self.clock.now()
        if in_handler:
            outcome = handler_outcome(task, task_type, error, self._limiter, at=at, duration=None)
            return self._interruptions.judge(task, outcome, original_of(error))
        return outcome_without_failure(task, error) or failed_outcome(
            task, task_type, error, at=at, kind=own_kind(error), may_retry=False
        )

    async def ending_of(self, task: StoredTask, task_type: TaskType, value: object) -> Ending:
        returned = (
            value if isinstance(value, HandlerReturn) else HandlerReturn((), value, (), has_marked=False)
        )
        ending = await ending_of(task, task_type, returned, self._drafter)
        # There is none after a restart, and nobody knows then what the files were before the call.
        miss = self._result_cache.take_for_hand_off(task.id)
        if miss is not None and ending.new_tasks is None:
            await self._result_cache.remember(miss, returned, ending.outcome)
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
        self._outages.report(name, description, types, has_hand_offs=has_hand_offs)

    def end_outage(self, name: str) -> None:
        self._outages.end(name)
