"""Drives one queue while a test waits for it.

Each time that the queue is quiet (`_quiet.py`), the pacer makes one *move*, the first of these that is possible:

1. It lets the worker write outcomes and claim tasks.
2. It lets a wait return that has ended, or raise the error of a task.
3. It gives the turn to an attempt.
4. It lets `advance` return, if its time has come.
5. It moves the clock to the next timer.

With a seed the worker is held from move 3 or 5 until move 1, and while nobody waits. So only one thing happens at a
time, and the speed of a thread or a disk cannot change the order. Without a seed nothing is held, there are no turns,
and move 2 does not wait for quiet.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Collection, Coroutine
from contextlib import AbstractAsyncContextManager, suppress
from datetime import timedelta
from typing import Any, Literal, TypeVar

from durable_queue._engine.attempts.attempt import CLEANUP_GRACE, Attempt
from durable_queue._engine.attempts.local import calling_task
from durable_queue.capabilities import Capability
from durable_queue.errors import QueueClosedError, QueueStateError
from durable_queue.health import RunState
from durable_queue.queue import DurableQueue, engine_of
from durable_queue.tasks import ACTIVE_STATUSES
from durable_queue.testing._block import Block
from durable_queue.testing._quiet import Quiet
from durable_queue.testing._reminder import Reminder
from durable_queue.testing._threads import SingleUseThreads
from durable_queue.testing._turns import Turns

T = TypeVar("T")

MOST_EXPLAINED = 3


class _Wait:
    """One wait of the test.

    Attributes:
        work: what the queue's own method does.
        jumps: how often the clock has been moved for it.
        is_over: done when the caller may go on. Its result says why the wait is endless, or is None.
    """

    def __init__(self, work: Coroutine[Any, Any, Any], kind: Literal["tasks", "advance", "stop"]) -> None:
        self.work, self.kind, self.jumps = asyncio.Task(work, name="durable_queue wait"), kind, 0
        self.is_over: asyncio.Future[tuple[str, list[str]] | None] = (
            asyncio.get_running_loop().create_future()
        )


class QueuePacer:
    """The `Pacer` of one queue; that interface describes the methods which the engine calls."""

    def __init__(self, block: Block) -> None:
        self._block, self._clock = block, block.clock
        self._is_held = self._takes_turns = block.order is not None
        self._waits: list[_Wait] = []
        self._driving: asyncio.Task[None] | None = None
        self._polled_at: tuple[int, float] | None = None
        self._failures_since_jump: Counter[str] = Counter()
        self._erring: Attempt | None = None
        self._has_crashed = self._has_given_up = self._is_stalled = False

    def attach(self, queue: DurableQueue) -> None:
        self._queue, self._engine = queue, engine_of(queue)
        engine = self._engine
        self._turns = Turns(self._clock, self._block.order, engine.notifier.check_conditions)
        self._quiet, self._reminder = Quiet(engine, self._turns), Reminder(engine, self._turns)
        engine.settings.fix_jitter(self._block.draw_jitter)
        engine.services.use_threads(SingleUseThreads())
        self._block.queues.append(queue)
        self._block.call_at_end(self._end_sleeps)

    def holds_worker(self) -> bool:
        if self._is_held and not self._waits and self._block.patience is not None:
            self._reminder.arm()
        return self._is_held

    # What attempts call

    async def begin_attempt(self, *, goes_to_cluster: bool) -> None:
        if goes_to_cluster:
            error = QueueStateError(
                "simulate cannot tell when a call on a cluster works; give the function a stand-in, or register it "
                'with run_in="thread" in this test'
            )
            self._block.errors.append(error)
            raise error
        await self._turns.begin_attempt()

    def step(self) -> AbstractAsyncContextManager[None]:
        return self._turns.step()

    def rest(self, awaited: Awaitable[object]) -> Awaitable[None]:
        return self._turns.rest(awaited)

    def note_error(self, attempt: Attempt, error: BaseException) -> None:
        if self._block.note_error(attempt, error):
            self._erring = attempt
        self._failures_since_jump[attempt.task.id] += 1

    # What waits call

    def drive(self, wait: Coroutine[Any, Any, T], ids: Collection[str] = ()) -> Awaitable[T]:
        # A task may only ask for others that have ended.
        return wait if calling_task(self._engine.progress) else self._wait(wait, "tasks", ids)

    def drive_stop(self, stop: Coroutine[Any, Any, T]) -> Awaitable[T]:
        return self._wait(stop, "stop", ())

    def raise_error(self) -> None:
        self._block.raise_error()

    async def advance(self, span: timedelta) -> None:
        """Let a span pass, and return once nothing more can run at its end."""
        has_passed = asyncio.Event()
        timer = self._clock.call_later(span, has_passed.set)
        try:
            await self._wait(has_passed.wait(), "advance", ())
        finally:
            timer.cancel()

    async def _wait(
        self, work: Coroutine[Any, Any, T], kind: Literal["tasks", "advance", "stop"], ids: Collection[str]
    ) -> T:
        if kind != "stop" and self._block.has_other_running(self._queue):
            work.close()
            raise QueueStateError(
                "another queue runs on this simulated clock; wait with the queue that runs the tasks, and close or "
                "crash one queue before you start the next"
            )
        self._reminder.cancel()
        if not self._takes_turns:
            self._let_worker_write()
        self._waits.append(wait := _Wait(work, kind))
        wait.work.add_done_callback(self._on_work_done)
        if self._driving is None:
            self._driving = asyncio.Task(self._drive(), name="durable_queue simulation")
        try:
            endless = await wait.is_over
        finally:
            wait.work.cancel()
            self._waits.remove(wait)
            if not self._waits and self._driving is not None:
                self._driving.cancel()
                self._driving, self._is_held = None, self._takes_turns
                self.holds_worker()
        if kind != "stop":
            self.raise_error()
        if endless is not None:
            raise await self._explained(endless[0], endless[1] or ids)
        result: T = wait.work.result()
        return result

    def _on_work_done(self, work: asyncio.Task[Any]) -> None:
        if not work.cancelled():
            # The caller may get another error in its place, and asyncio would then log this one.
            work.exception()
        if not self._takes_turns:
            self._release()

    # One move at a time

    async def _drive(self) -> None:
        self._quiet.renew_patience()
        while True:
            # The test has waited for this function before, and now only wants to close the queue.
            is_hopeless = self._is_stalled and all(wait.kind == "stop" for wait in self._waits)
            patience = self._block.patience
            if is_hopeless and patience is not None:
                patience = min(patience, CLEANUP_GRACE.total_seconds())
            if await self._quiet.wait(patience, meanwhile=None if self._takes_turns else self._release):
                self._is_stalled = False
                await self._move()
            else:
                if is_hopeless:
                    # A stop gives its interrupted handlers a last second, which has to pass on the clock.
                    self._clock.advance(CLEANUP_GRACE)
                await self._give_up_on_stall()

    def _open_waits(self) -> list[_Wait]:
        return [wait for wait in self._waits if not wait.is_over.done()]

    async def _move(self) -> None:
        may_have_news = (
            Capability.SHARED in self._engine.storage.capabilities and self._polled_at != self._moment
        )
        if self._is_held or may_have_news:
            self._let_worker_write()
        elif self._release():
            pass
        elif self._turns.has_ready:
            self._is_held = True
            self._turns.give_turn()
        elif arrived := next((wait for wait in self._open_waits() if wait.work.done()), None):
            arrived.is_over.set_result(None)
        elif self._has_crashed:
            for wait in self._open_waits():
                wait.is_over.set_exception(QueueClosedError("the queue has crashed during the wait"))
        elif spent := [
            one for one in self._open_waits() if one.kind != "advance" and one.jumps >= self._block.max_jumps
        ]:
            await self._give_up(
                spent,
                f"the wait has not ended after {self._block.max_jumps:,} jumps of the clock (max_jumps)",
            )
        elif not self._jump():
            await self._give_up(self._open_waits(), "the wait cannot end, however far the clock is advanced")

    @property
    def _moment(self) -> tuple[int, float]:
        """A value that changes whenever a function may have run."""
        return self._turns.changes, self._clock.monotonic()

    def _let_worker_write(self) -> None:
        self._is_held, self._polled_at = False, self._moment
        if Capability.SHARED in self._engine.storage.capabilities:
            # The test or a task may have added tasks through another connection, whose wake-up takes real time.
            self._engine.timers.mark_poll_due()
            self._engine.timers.ask_for_housekeeping()
        self._engine.writer.wake()

    def _release(self) -> bool:
        """Let one wait go on that has ended, or that has to raise an error; return whether there was one."""
        # The test may look at the outcome as soon as it has the error.
        is_stored = self._erring not in self._engine.slots.attempts.values()
        endless = [
            task_id for task_id, count in self._failures_since_jump.items() if count > self._block.max_jumps
        ]
        for wait in self._open_waits():
            may_raise = wait.kind != "stop"
            if (wait.work.done() and wait.kind != "advance") or (
                may_raise and self._block.errors and is_stored
            ):
                wait.is_over.set_result(None)
                return True
            if may_raise and endless:
                self._failures_since_jump.clear()
                why = (
                    f"a task has failed more than {self._block.max_jumps:,} times without a pause (max_jumps)"
                )
                wait.is_over.set_result((why, endless))
                return True
        return False

    def _jump(self) -> bool:
        """Move the clock to its next timer, and return whether there is one."""
        # Polls and purges would go on for ever. Only a standby's poll can end a wait.
        wanted = self._engine.lifecycle.standby.timer if self._queue.run_state is RunState.STANDBY else None
        polls = [
            timer for queue in self._block.queues for timer in queue.background_timers if timer is not wanted
        ]
        if (when := self._clock.next_timer_at(ignoring=polls)) is None:
            return False
        for wait in self._waits:
            wait.jumps += 1
        self._failures_since_jump.clear()
        self._is_held = self._takes_turns
        try:
            self._clock.advance(when - self._clock.now())
        except Exception as error:  # noqa: BLE001 - the callback of a timer may be the test's
            self._block.errors.append(error)
        return True

    # Endless waits

    async def _give_up_on_stall(self) -> None:
        working = self._quiet.working()
        cause = (
            "a function works, and the clock moves only while all of them sleep on it. If the function is in "
            "time.sleep or asyncio.sleep, list its module in sleeps_in, or call clock.sleep or clock.sleep_async. "
            "Otherwise raise the patience"
            if working
            else "the storage or the probe of a gate does not answer, or a function sleeps for no time in a loop"
        )
        why = f"nothing has happened for {self._block.patience:g} real seconds (patience); {cause}"
        self._is_stalled = True
        self._quiet.renew_patience()
        self._let_worker_write()
        await self._give_up(self._open_waits(), why, working)

    async def _give_up(self, waits: list[_Wait], why: str, ids: Collection[str] = ()) -> None:
        """End some waits with an error. A stop goes on as if its grace were over."""
        is_first, self._has_given_up = not self._has_given_up, True
        for wait in waits:
            if wait.kind != "stop":
                wait.is_over.set_result((why, list(ids)))
            elif wait.work.done():
                wait.is_over.set_result(None)
            else:
                if is_first:
                    running = ids or list(self._engine.slots.attempts)
                    self._block.errors.append(
                        await self._explained(f"a stop has interrupted its tasks: {why}", running)
                    )
                wait.jumps = 0
                self._engine.lifecycle.end_grace()

    async def _explained(self, why: str, ids: Collection[str]) -> QueueStateError:
        """Return the error for an endless wait, with the explanations of these tasks or else of some active ones."""
        lines, queue = [f"{why}. This is {self._clock!r}."], self._queue
        # A storage that fails or stalls must not keep the error back.
        with suppress(Exception):
            async with asyncio.timeout(CLEANUP_GRACE.total_seconds()):
                stored = await self._engine.storage.get_many(list(ids)) if ids else {}
                tasks = [stored[one] for one in ids if one in stored and not stored[one].status.is_terminal]
                tasks = tasks or await queue.get_tasks(status=ACTIVE_STATUSES, limit=MOST_EXPLAINED)
                lines += [str(await queue.explain(task.id)) for task in tasks[:MOST_EXPLAINED]]
        return QueueStateError("\n".join(lines))

    # A crash, and the end of the block

    async def end_sleeps_after_crash(self) -> None:
        """End all sleeps. The sleeping threads end one by one, so that their ``finally`` blocks have an order too."""
        self._has_crashed, threads = True, self._engine.services.threads
        assert isinstance(threads, SingleUseThreads)
        try:
            for sleep, thread in self._turns.end():
                sleep.cancel()
                with suppress(TimeoutError):
                    async with asyncio.timeout(self._block.patience):
                        await threads.wait_for(thread)
        finally:
            self._end_sleeps()

    def _end_sleeps(self) -> None:
        for sleep, _ in self._turns.end():
            sleep.cancel()
