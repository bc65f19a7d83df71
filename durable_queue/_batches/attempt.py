"""The attempt of a batched task, which differs from any other only in how its function is called and stopped."""

# ruff: noqa: SLF001 - the attempts of one call act for each other

import asyncio
from collections.abc import Callable
from datetime import datetime
from typing import Any, cast

from durable_queue._batches.pools import Merging
from durable_queue._batches.shared_call import SharedCall
from durable_queue._core.engine.attempts.attempt import Attempt, Owner
from durable_queue._core.engine.attempts.cache_seam import CachedAttempt
from durable_queue._core.engine.attempts.errors import failed_outcome
from durable_queue._core.engine.attempts.local import Services
from durable_queue._core.engine.attempts.returns import last_unused
from durable_queue._core.engine.attempts.throttling import begin_pause
from durable_queue._core.engine.limits.start import Start
from durable_queue._core.engine.notices import Notice, output_is_unused
from durable_queue._core.engine.registry.arguments import Arguments, item_of, with_items
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.engine.simulation import resting
from durable_queue._core.errors import PayloadError, RetryAfter
from durable_queue._core.model.tasks import StoredTask, effect_key
from durable_queue._core.rules.failures import is_all
from durable_queue._core.rules.outcomes import Completed, Failed, Outcome, Requeued
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.util.batched import LEFT_OUT, left_out_error, results_of
from durable_queue._core.util.subprocesses import ended_subprocesses

OUTLASTS_TIMEOUT = Notice(
    "outlasts timeout",
    "a call of {} goes on after its timeout and keeps its slot, because a thread cannot be stopped from outside; "
    "give its blocking calls a timeout of their own",
)


class _NoResult(Exception):  # noqa: N818 - a signal, not an error
    """Ends an attempt that gets neither a result nor an error from its call."""

    def __init__(self, outcome: Requeued | None) -> None:
        self.outcome = outcome


class BatchedAttempt(Attempt):
    """An attempt that waits in a pool, and then shares a call. It is still "preparing" until that call begins."""

    _outlasts_timeout = OUTLASTS_TIMEOUT
    _type: TaskType

    _arguments: Arguments | None = None
    _call: SharedCall[BatchedAttempt] | None = None
    _has_bad_item = _is_left_out = False

    def __init__(
        self, task: StoredTask, task_type: TaskType, services: Services, owner: Owner, merging: Merging
    ) -> None:
        super().__init__(task, task_type, None, services, owner)
        self._woken: asyncio.Future[None] = self.main_task.get_loop().create_future()
        self._merging = merging
        self._pool = merging.add(self, task_type)

    def _expect_start(self) -> Start | None:
        # The pool reserves the rates, once for each call.
        can_be_late = self._type.gates or self.task.expires_at
        return self._services.limiter.expect(self.task, with_rates=False) if can_be_late else None

    @property
    def call_id(self) -> str | None:
        """The id of the first task of its call; None if its item was in no call."""
        return self._call.task.id if self._call is not None and self._backend.has_begun else None

    # What the pool and the call need

    @property
    def may_start(self) -> bool:
        """Whether it has its item, and its task is not cancelled, held, expired, paused or behind a closed gate."""
        if self._arguments is None or self._backend.is_cancel_requested or self.task.held:
            return False
        return not (self._woken.cancelled() or self._is_late)

    def enter(self, call: SharedCall[BatchedAttempt]) -> None:
        """Take note of the call that it has left its pool for."""
        self._call = call

    def wake(self) -> None:
        """End the wait for the call, also if that wait has yet to begin."""
        if not self._woken.done():
            self._woken.set_result(None)

    def _on_wait_for_equal_call(self) -> None:
        # The equal call may be in the same pool, so the pool must not wait for this attempt.
        self._pool.arrive(self)

    # From the pool to the result

    async def _run(self) -> Outcome | None:
        try:
            return await super()._run()
        except _NoResult as signal:
            return signal.outcome

    def _count_subprocesses(self) -> None:
        """Leave that to the leader, which does it once, just before the call."""

    def _has_own_thread(self, task_type: TaskType) -> bool:  # noqa: ARG002 - of the base class
        return False

    def _cached_of_call(self) -> list[CachedAttempt | None]:
        assert self._call is not None
        return [member.cached for member in self._call.positions]

    async def _call_handler(self, task_type: TaskType, handler: Callable[..., Any], instance: object) -> Any:  # noqa: ARG002 - it takes one item
        """Wait for a call, lead it if that falls to this attempt, and return the result of the own item."""
        self._phase, self._arguments = "preparing", cast(Arguments, instance)
        self._pool.arrive(self)
        await resting(self._services.pacer, self._woken)
        call = self._call
        assert call is not None
        if self is call.leader and self.may_start:
            await self._lead(call, task_type)
        self.is_in_thread = False
        if self not in call.positions or call.is_split:
            raise _NoResult(Requeued(has_started=False))
        return self._result_from(call)

    async def _lead(self, call: SharedCall[BatchedAttempt], task_type: TaskType) -> None:
        """Call the function, and leave what it returns or raises in the call."""
        batched = task_type.batched
        assert batched is not None
        assert self._arguments is not None
        call.begin()
        subprocesses = ended_subprocesses()
        items = [member._begin_call(subprocesses) for member in call.positions]
        given, self._start = list(items), call.start
        self._backend.item_keys = [effect_key(member.task) for member in call.positions]
        self._backend.hides_request = len(items) > 1
        try:
            function = self._stand_in or batched.function
            returned = await super()._call_handler(task_type, function, with_items(self._arguments, given))
        except BaseException as error:  # noqa: BLE001 - each attempt raises it again
            call.take_error(error)
            # A request for a pause is about no item, and the halves would only call the server again at once.
            is_about_items = isinstance(error, batched.split_on) and not is_all(error, RetryAfter)
            self._has_bad_item = is_about_items and not call.is_stopped
            if self._has_bad_item and len(items) > 1:
                call.is_split = True
                self._merging.keys.split([member.task.id for member in call.positions])
                self._services.limiter.waits.end(task_type.name)
        else:
            try:
                call.take_results(results_of(returned, items, given))
            except PayloadError as flaw:
                call.is_flawed = True
                call.take_error(flaw)
        finally:
            # The calls that the function has bound may be in the result of any item.
            call.taken, self._backend.taken = self._backend.taken, ()
            call.end()
        self._begin_pauses(call)

    def _begin_pauses(self, call: SharedCall[BatchedAttempt]) -> None:
        # The other members hear of their errors only in the next turn of the loop. Another call could begin before.
        for member in filter(call.has_failed, call.positions):
            begin_pause(
                member.task, call.result_of(member), self._services.limiter, self._services.clock.now()
            )

    def _begin_call(self, subprocesses: object) -> Any:
        """Count as being called from now on, and return the item."""
        assert self._arguments is not None
        self._phase, self.is_in_thread, self._backend.has_begun = "calling", self._type.is_plain, True
        self._subprocesses_before = subprocesses
        return item_of(self._arguments)

    def _result_from(self, call: SharedCall[BatchedAttempt]) -> Any:
        # No variable holds the exception. Its traceback has this frame, and the cycle would keep the items in memory.
        if call.result_of(self) is LEFT_OUT:
            self._is_left_out = True
            raise left_out_error()
        if not call.has_failed(self):
            return call.result_of(self)
        if call.is_flawed:
            # The error is the queue's own, and another attempt would end in the same way.
            self._phase = "returned"
        if self is not call.leader and issubclass(
            call.error_type or Exception, KeyboardInterrupt | SystemExit
        ):
            if isinstance(call.result_of(self), SystemExit):
                self._backend.raise_if_exit_fails(call.result_of(self))
            # The leader ends the program. Any item may be the cause, so all tasks are left as after a crash.
            raise _NoResult(None)
        raise call.result_of(self)

    def _outcome_of_handler_error(self, task_type: TaskType, error: BaseException) -> Outcome:
        if self._would_fail_again:
            at, duration = self._services.clock.now(), self._elapsed()
            return failed_outcome(self.task, task_type, error, at=at, may_retry=False, duration=duration)
        return super()._outcome_of_handler_error(task_type, error)

    @property
    def _would_fail_again(self) -> bool:
        """Whether a returned dict lacks the item, or a marker was refused. A retry would only repeat the effect."""
        if self._is_left_out:
            return not self._has_seen_request
        leader = None if self._call is None else self._call.leader
        return leader is not None and leader._backend.is_marker_refused

    def _end(self, error: BaseException | None) -> None:
        try:
            super()._end(error)
        finally:
            if self._call is None:
                self._pool.remove(self)
            elif self is self._call.leader and not self._call.has_ended:
                self._call.end()
            if self.outcome is None:
                self._release()

    # Stopping the call

    def _on_timeout(self) -> None:
        # Only the leader has armed a timer.
        if self._call is not None and not self._call.has_ended:
            for member in self._call.positions:
                Attempt._on_timeout(member)

    def _cancel(self) -> None:
        call = self._call
        if call is None or self._phase != "calling":
            super()._cancel()
        elif call.note_stop(self):
            assert call.leader is not None
            call.leader._backend.hides_request = False
            call.is_cancelled = not call.leader.is_in_thread
            Attempt._cancel(call.leader)

    @property
    def _is_handler_stopped(self) -> bool:
        return self._call is not None and self._call.is_stopped

    @property
    def _has_seen_request(self) -> bool:
        """Whether the function has seen a request to stop."""
        call = self._call
        if call is None or call.leader is None:
            return False
        # A thread has no context to look at, unless its middleware has given it one.
        return call.is_cancelled or call.leader._backend.has_read_request

    def _raise_if_given_up(self, value: object) -> None:
        # A result says that this item is finished, so another call would pay for it again.
        self._backend.has_seen_request = self._has_seen_request and value is None
        super()._raise_if_given_up(value)

    # Writing the outcome

    def conclusion(
        self, tx: Transaction, draw_jitter: Callable[[], float]
    ) -> tuple[StoredTask, Outcome, datetime, float]:
        """Return what `Attempt.conclusion` does, with the same time and jitter for all failures of a call."""
        if self._call is not None and not isinstance(self.outcome, Completed):
            self._time_and_jitter = self._call.time_and_jitter(tx.now, draw_jitter)
        return super().conclusion(tx, draw_jitter)

    def remarks_for_log(self, event: str) -> str | None:
        """Return what `Attempt.remarks_for_log` does. The error of a call is logged for only one of its tasks."""
        call, remarks = self._call, super().remarks_for_log(event)
        if call is None or call.error_type is None or self not in call.positions or len(call.positions) == 1:
            return remarks
        if event in call.logged:
            return None
        call.logged.add(event)
        return f"{remarks}; its call had {len(call.positions):,} tasks, and gets only this line"

    def on_written(self) -> None:
        """Do what `Attempt.on_written` does, and give up the share of the slot."""
        super().on_written()
        if self._has_bad_item and isinstance(self.outcome, Failed) and self.outcome.may_retry:
            # Otherwise each retry would have another call split.
            self._merging.keys.keep_alone(self.task.id)
        self._release()

    def _release(self) -> None:
        call, self._call = self._call, None
        self._merging.release(self, call)
        if call is None or call.unwritten:
            return
        if call.error_type is None and (unused := last_unused(call.taken)):
            self._type.notices.warn(output_is_unused(str(unused.function)))
        call.clear()
