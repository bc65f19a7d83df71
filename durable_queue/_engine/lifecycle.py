"""The run states of a queue: start with recovery, standby, pause, stop, close; and its event loop."""

from __future__ import annotations

import asyncio
import contextvars
import logging
from collections.abc import Callable, Collection
from contextlib import suppress
from datetime import timedelta
from functools import partial

from durable_queue._boundary import StorageBoundary
from durable_queue._core.transaction import checkpoint
from durable_queue._engine.attempts.attempt import CLEANUP_GRACE, Attempt, Stopped
from durable_queue._engine.attempts.runner import RemoteProcess
from durable_queue._engine.calls.dispatch import Dispatcher
from durable_queue._engine.calls.waits import Waits
from durable_queue._engine.exits import excuse, prepare_exit
from durable_queue._engine.faults import Faults
from durable_queue._engine.listener import ConsumerListener
from durable_queue._engine.loop.consumer_lock import LockState
from durable_queue._engine.loop.worker import Worker
from durable_queue._engine.loop.writer import Writer
from durable_queue._engine.notifier import Notifier
from durable_queue._engine.recovering import recover_all
from durable_queue._engine.retention import Retention
from durable_queue._engine.run_status import Move, RunStatus
from durable_queue._engine.server_wait import ServerWait
from durable_queue._engine.standby import Standby, acquire_after_calls, acquire_with_retry
from durable_queue._util.fork import Process
from durable_queue._util.greenlets import separate_greenlets
from durable_queue._util.storage_faults import name_with_cause
from durable_queue.clock import QueueClock, TimerHandle, within
from durable_queue.errors import QueueClosedError, QueueInUseError, QueueStateError
from durable_queue.health import RecoveryReport, RunState
from durable_queue.tasks import TaskStatus

logger = logging.getLogger("durable_queue")


class Lifecycle:
    """Moves one queue between its run states.

    Attributes:
        standby: waits for the lock.
        loop: the event loop that the queue belongs to; None before its first use and after a stop.
        process: the process of that loop.
    """

    def __init__(
        self,
        storage: StorageBoundary,
        clock: QueueClock,
        *,
        writer: Writer,
        worker: Worker,
        notifier: Notifier,
        faults: Faults,
        retention: Retention,
        status: RunStatus,
        waits: Waits,
        dispatcher: Dispatcher,
        standby: bool,
    ) -> None:
        self._status = status
        self._waits = waits
        self._dispatcher = dispatcher
        self.standby = Standby(clock, faults)
        self._starts_as_standby = standby
        self._server_wait = ServerWait(is_standby=standby)
        self.loop: asyncio.AbstractEventLoop | None = None
        self.process = Process.current
        self._storage = storage
        self._clock = clock
        self._writer = writer
        self._worker = worker
        self._notifier = notifier
        self._faults = faults
        self._retention = retention
        self._is_stop_asked = False
        self._lock = writer.lock
        self._stopping: asyncio.Task[list[str]] | None = None
        self._closing: asyncio.Task[None] | None = None
        self._grace_timers: list[TimerHandle] = []
        self._is_grace_over = False
        # Handlers that a stop could not end. While one runs, the consumer lock is kept (S7.12).
        self._abandoned: list[Attempt] = []
        worker.prepare_exit = partial(prepare_exit, worker, writer, notifier)
        self._listener = ConsumerListener(
            writer,
            worker,
            on_requests=self._take_requests_if_stopped,
            on_lock_lost=self._lose_lock,
            on_reconnected=waits.look_again,
        )

    @property
    def is_forked(self) -> bool:
        """Whether this is a forked child's copy of a queue that its parent uses."""
        return self.loop is not None and self.process.in_forked_child

    def can_block(self) -> bool:
        """Whether no handler and no grace needs the event loop."""
        attempts = (*self._worker.attempts.values(), *self._abandoned)
        return self._stopping is None and not any(attempt.is_running for attempt in attempts)

    def bind(self) -> None:
        """Bind the queue to the running event loop; QueueStateError if it belongs to another loop or process (S2.8)."""
        if self.is_forked:
            self.process.check()
        loop = asyncio.get_running_loop()
        if self.loop is None:
            RemoteProcess.check_first_use(loop)
            separate_greenlets()
            self.loop, self.process = loop, Process.current
            self._writer.leave_loop()
        elif self.loop is not loop:
            raise QueueStateError(
                "the queue belongs to another event loop; from another thread use "
                "asyncio.run_coroutine_threadsafe(..., that_loop), or stop it there before using it here"
            )

    async def start(self, *, paused: bool) -> None:
        """Become the consumer, or a standby."""
        if self._status.is_closing:
            raise QueueClosedError("the queue is being closed; make a new DurableQueue over the same storage")
        self._abandoned = [attempt for attempt in self._abandoned if attempt.is_running]
        if self._abandoned:
            names = ", ".join(repr(attempt.task.id) for attempt in self._abandoned)
            raise QueueStateError(f"handlers that ignored the last stop are still running: tasks {names}")
        if self._status.state is not RunState.IDLE or self._status.is_starting:
            state = "being started already" if self._status.is_starting else self._status.state.value
            raise QueueStateError(f"the queue is {state}; only an idle queue can be started")
        self._writer.context = contextvars.copy_context()
        self._worker.interruptions.is_signalled = False
        wait = self.server_wait()
        try:
            await wait.retry(partial(self._consume_or_stand_by, paused=paused), self._pause_start)
        except Exception as error:
            # With the attributes of the lines about tasks, so that one filter serves for both.
            logger.warning(
                "the queue was not started: %s", _refusal(error), extra={"task_id": None, "task_type": None}
            )
            raise
        wait.is_over = True

    def server_wait(self) -> ServerWait:
        """Return the wait of the start that is under way, or of the next one; for any thread."""
        if self._server_wait.is_over:
            self._server_wait = ServerWait(is_standby=self._starts_as_standby)
        return self._server_wait

    async def _pause_start(self, seconds: float) -> None:
        # A stop has to wait for this start, and a second start must be refused.
        self._status.move(Move.BEGIN_START)
        try:
            await asyncio.sleep(seconds)
        finally:
            self._status.move(Move.END_START)
            self._notifier.check_conditions()

    async def _consume_or_stand_by(self, *, paused: bool) -> None:
        try:
            await self._consume(paused=paused)
        except QueueInUseError:
            if not self._starts_as_standby:
                raise
            self._status.move(Move.STAND_BY)
            self._stand_by(paused=paused)

    def _stand_by(self, *, paused: bool, aborted: Collection[Attempt] = ()) -> None:
        standby = self.standby

        async def take_over() -> None:
            if any(attempt.is_running for attempt in (*self._abandoned, *aborted)):
                raise QueueInUseError("handlers from before the lock was lost are still running")
            try:
                await self._consume(paused=True)
            except QueueInUseError:
                # The storage has answered, and a standby makes no write that would end an earlier fault.
                self._faults.clear(wrote=True, quiet=False)
                raise
            if not standby.is_paused:
                self.resume()

        self._announce()
        standby.is_paused = paused
        standby.start(take_over)

    def _gives_up_waiting(self, seconds: float) -> bool:
        return self._is_stop_asked or (self._starts_as_standby and seconds >= 1)

    async def _consume(self, *, paused: bool) -> None:
        """Take the consumer lock, recover, then start the worker (S7.1)."""
        self._status.move(Move.BEGIN_START)
        self._is_stop_asked = False
        mailbox = self._storage.consumer_mailbox
        try:
            if self._starts_as_standby and self._status.state is RunState.IDLE:
                # Or the keys would turn out to be wrong only when this queue is needed.
                await self._worker.encrypting.check_can_consume()
            acquire = partial(self._writer.exclusive, partial(self._lock.acquire, self._listener))
            if mailbox is None:
                await acquire()
            elif self._status.state is RunState.STANDBY:
                await acquire_after_calls(acquire, mailbox)
            else:
                await acquire_with_retry(acquire, mailbox, self._gives_up_waiting)
            await self._worker.encrypting.agree(as_consumer=True)
            await self._recover()
            # Another process may have inserted waiting tasks while there was no consumer to evaluate them.
            self._worker.housekeeping.to_review += await self._storage.changes_elsewhere() or ()
            if self._writer.arrivals.has_requests:
                # Before the first claim: a request that was left behind may be to cancel or hold a task.
                await self._dispatcher.serve()
            self._check_lock()
        except BaseException:
            await self._writer.exclusive(self._lock.release)
            raise
        else:
            self._status.move(Move.PAUSE if paused else Move.RUN)
            self._worker.start()
            self._retention.start()
        finally:
            if self._status.is_starting:
                self._status.move(Move.END_START)
            self._notifier.check_conditions()

    async def _recover(self) -> None:
        at, began = self._clock.now(), self._clock.monotonic()
        statuses = await recover_all(self._worker, self._writer, self._check_lock)
        await self._faults.report_unreadable(self._storage)
        self._status.note_recovery(
            RecoveryReport(
                at=at,
                duration=timedelta(seconds=self._clock.monotonic() - began),
                retried=statuses[TaskStatus.PENDING] + statuses[TaskStatus.RETRY_SCHEDULED],
                failed=statuses[TaskStatus.FAILED],
                cancelled=statuses[TaskStatus.CANCELLED],
            )
        )

    async def pause(self) -> None:
        """Return once no claim can follow (S7.4)."""
        self._require(RunState.RUNNING, RunState.PAUSED, participle="paused")
        self._enter(Move.PAUSE)
        await self._writer.exclusive(checkpoint)

    def resume(self) -> None:
        """Claim again; for a standby that was started paused, once it takes over."""
        if self._status.state is RunState.STANDBY and self.standby.is_paused:
            self.standby.is_paused = False
            return
        self._require(RunState.RUNNING, RunState.PAUSED, participle="resumed")
        self._enter(Move.RUN)
        self._worker.claim_again()

    async def stop(self, grace: timedelta | None) -> list[str]:
        """Wait for running handlers, at most for the grace, and return the ids of the interrupted tasks (S7.5)."""
        interrupted, self._is_stop_asked = [], True
        self.notice_stop()
        if self._is_in_use:
            self.bind()
            self._end_standby()
            await self._notifier.until(lambda: not self._status.is_starting)
            # A start that was under way may have made it one.
            self._end_standby()
        self._retention.stop()
        if self._status.state is not RunState.IDLE:
            if self._stopping is None:
                self._is_grace_over = False
                self._stopping = asyncio.Task(self._stop(), name="durable_queue stop")
                self._enter(Move.BEGIN_STOP)
            if grace is not None:
                self._grace_timers.append(self._clock.call_later(grace, self._end_grace))
                self._tell_runners(grace)
                # At once, because a claim may be published before the timer fires.
                if not grace:
                    self._status.move(Move.INTERRUPT)
            # Shielded: the stop goes on when a caller is cancelled.
            interrupted = list(await asyncio.shield(self._stopping))
        # Another caller of the same stop may have started the queue again by now.
        if self._status.state is RunState.IDLE:
            self._dispatcher.stop()
            self.loop = None
        return interrupted

    def notice_stop(self) -> None:
        """Note that the caller, in any thread, is about to stop the queue, and whether Ctrl+C is the reason."""
        self._server_wait.is_over = True
        self._worker.interruptions.notice_ctrl_c()

    def _end_standby(self) -> None:
        if self._status.state is RunState.STANDBY:
            self.standby.stop()
            self._enter(Move.END_STANDBY)

    def _tell_runners(self, grace: timedelta) -> None:
        for runner in self._worker.runners.all:
            runner.set_grace(grace)

    def _end_grace(self) -> None:
        # They count real time, which a fake clock may have overtaken.
        self._tell_runners(timedelta(0))
        self._is_grace_over = True
        self._notifier.check_conditions()

    async def _stop(self) -> list[str]:
        worker = self._worker
        try:
            try:
                self._writer.wake()
                await self._notifier.until(lambda: self._is_grace_over or self._is_all_written())
                left = [] if self._is_all_written() else await self._interrupt()
                interrupted = list(dict.fromkeys([*worker.requeued, *left]))
            finally:
                self._status.move(Move.HALT)
                worker.stop()
                self._dispatcher.stop()
            for runner in list(worker.runners.all):
                await runner.wait_stopped()
            if self._abandoned:
                with suppress(TimeoutError):
                    await within(self._clock, CLEANUP_GRACE, worker.outages.publish(is_stopped=True), "")
            if any(attempt.is_running for attempt in self._abandoned):
                for attempt in self._abandoned:
                    attempt.when_done(partial(self._writer.exclusive, self._release_unused_lock))
            elif self._writer.is_changing:
                # That call has read under the lock, and must write under it.
                released = self._writer.exclusive(self._lock.release)
                released.add_done_callback(lambda _: self._notifier.check_conditions())
                await self._notifier.until(lambda: self._is_grace_over or released.done())
            else:
                await self._lock.release()
            return interrupted
        finally:
            while self._grace_timers:
                self._grace_timers.pop().cancel()
            self._stopping = None
            self._enter(Move.END_STOP)

    async def _interrupt(self) -> list[str]:
        """Cancel the handlers, give them a last second, and return what could not be ended or written (S7.12)."""
        worker = self._worker
        self._status.move(Move.INTERRUPT)
        for attempt in worker.running:
            attempt.stop(Stopped.GRACE)
        await self._notifier.holds_within(self._is_all_written, CLEANUP_GRACE)
        if any(attempt.is_spared for attempt in worker.attempts.values()):
            # They were cancelled again just now; those that end at once are still requeued.
            await checkpoint()
            await self._notifier.holds_within(
                lambda: len(worker.running) == len(worker.attempts), CLEANUP_GRACE
            )
        self._abandoned = worker.running
        self._status.move(Move.HALT)
        left = self._abandon_work()
        await excuse(self._abandoned, self._writer, self._clock)
        return left

    def _is_all_written(self) -> bool:
        return not self._worker.attempts and self._writer.batch is None

    def _abandon_work(self) -> list[str]:
        """Stop the worker without writing, and return the ids of the tasks that may be left running."""
        worker = self._worker
        self._dispatcher.stop()
        left = [*worker.attempts, *self._writer.abandon()]
        for attempt in worker.attempts.values():
            attempt.answer_early_report(written=False)
        worker.attempts.clear()
        worker.stop()
        return left

    async def close(self, grace: timedelta | None) -> None:
        """Stop, then end the event streams and the waits (S7.6)."""
        self.notice_stop()
        if self._is_in_use:
            self.bind()
        if self._closing is None:
            self._status.begin_close()
            self._closing = asyncio.Task(self._close(grace), name="durable_queue close")
        elif grace is not None:
            await self.stop(grace)
        if not self._status.is_closed:
            await asyncio.shield(self._closing)

    async def _close(self, grace: timedelta | None) -> None:
        try:
            await self.stop(grace)
            await self._dispatcher.close()
        finally:
            self._status.end_close()
            self._notifier.close()

    async def crash(self) -> None:
        """Leave everything as the end of the process would, for tests."""
        self._end_standby()
        self._status.move(Move.CRASH)
        self._abort()
        self._announce()
        await self._lock.release()

    def _abort(self) -> list[str]:
        attempts, left = self._worker.running, self._abandon_work()
        self._retention.stop()
        for attempt in attempts:
            if attempt in self._abandoned:
                attempt.stop(Stopped.GRACE)
            else:
                attempt.abort()
        return left

    # The consumer lock

    def _check_lock(self) -> None:
        if self._lock.state is not LockState.HELD:
            raise QueueInUseError(
                "the queue has lost the consumer lock while it was starting; start it again"
            )

    async def _release_unused_lock(self) -> None:
        self._abandoned = [attempt for attempt in self._abandoned if attempt.is_running]
        if self._status.state is RunState.IDLE and not self._status.is_starting and not self._abandoned:
            await self._lock.release()

    def _lose_lock(self, stays_open: bool) -> Callable[[], bool]:
        """Stop consuming at once; see `QueueStorage.notify_lock_lost` (S7.9)."""
        self._stop_consuming(stands_by=stays_open or self._starts_as_standby)
        threads, loop, abandoned = self._worker.threads, self._worker.status.loop, self._abandoned

        def is_working() -> bool:
            # A coroutine ends with its event loop, and a thread does not.
            has_loop = loop is not None and not loop.is_closed()
            return threads.is_busy or (has_loop and any(attempt.is_running for attempt in abandoned))

        return is_working

    def _stop_consuming(self, *, stands_by: bool) -> None:
        self._lock.lose()
        if (
            self._status.state in (RunState.IDLE, RunState.STANDBY)
            or self._worker.status.loop is not asyncio.get_running_loop()
        ):
            # The lock was left over from a stop with abandoned handlers, or from an event loop that has ended.
            return
        # A thread cannot be ended, and a restarted queue must not run the same task beside it.
        running, is_expected = self._worker.running, self._worker.seems_to_exit
        self._abandoned = [attempt for attempt in running if attempt.has_threads]
        was_paused = self._status.state is RunState.PAUSED
        stands_by = stands_by and self._stopping is None
        self._status.move(Move.STAND_BY if stands_by else Move.HALT)
        # For the answer of a stop that is under way.
        self._worker.requeued += self._abort()
        if not stands_by:
            self._announce()
        else:
            # A cancelled coroutine may take its time too.
            self._stand_by(paused=was_paused, aborted=running)
        is_final = self.standby.timer is None
        self._faults.report_end(
            QueueStateError(
                "the queue has lost its lock on the storage, which was closed, out of reach or is consumed by "
                "another queue; "
                + ("start the queue again to go on" if is_final else "it stands by until the lock is free")
            ),
            is_final=is_final,
            is_expected=is_expected,
        )

    def _take_requests_if_stopped(self) -> None:
        # It has kept the lock for abandoned handlers. A start takes the requests itself, after its recovery.
        if self._lock.is_ours and not self._status.is_starting:
            self._dispatcher.notice_requests()

    @property
    def _is_in_use(self) -> bool:
        return self._status.state is not RunState.IDLE or self._status.is_starting or not self._writer.is_idle

    def _enter(self, move: Move) -> None:
        self._status.move(move)
        self._announce()

    def _announce(self) -> None:
        self._waits.poll_if_needed()
        self._notifier.check_conditions()

    def _require(self, *states: RunState, participle: str) -> None:
        if self._status.state is RunState.STANDBY:
            raise QueueStateError(
                f"a standby cannot be {participle}; hold and release work from every process"
            )
        if self._status.state not in states:
            raise QueueStateError(
                f"the queue is {self._status.state.value}; only a started one can be {participle}"
            )


def _refusal(error: Exception) -> str:
    name = name_with_cause(error)
    return f"another queue consumes this storage ({name})" if isinstance(error, QueueInUseError) else name
