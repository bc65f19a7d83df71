"""The only place that writes tasks: one transaction at a time, decided, stored, then published.

While a write is under way, outcomes and public calls collect, and the next transaction takes them together. So batches
grow with the load, and a lone task does not wait. Transactions run in the writer's own asyncio task: cancelling a
caller ends its wait and never a write (S2.7).
"""

from __future__ import annotations

import asyncio
import contextvars
from collections import deque
from collections.abc import Awaitable, Callable, Collection
from typing import Any, TypeVar

import attrs

from durable_queue._boundary import StorageBoundary
from durable_queue._core.scheduling import plan_next_runs
from durable_queue._core.sequences import Sequences
from durable_queue._core.transaction import Transaction, checkpoint
from durable_queue._engine.faults import Faults, is_locked
from durable_queue._engine.loop.arrivals import Arrivals
from durable_queue._engine.loop.batch import Batch
from durable_queue._engine.loop.blockage import Blockage
from durable_queue._engine.loop.consumer_lock import ConsumerLock
from durable_queue._engine.loop.worker import Worker
from durable_queue._engine.notifier import Notifier
from durable_queue.capabilities import MAX_ARRIVALS, ExternalChanges
from durable_queue.changes import WriteConflictError
from durable_queue.clock import QueueClock
from durable_queue.errors import (
    EncryptionError,
    QueueClosedError,
    QueueStateError,
    RecordLockedError,
    StorageClosedError,
)
from durable_queue.outcomes import Parked
from durable_queue.tasks import TaskStatus

T = TypeVar("T")

CALLS_PER_WRITE = 256
"""How many public calls share one write at most."""

MAX_REPEATED_CONFLICTS = 20
"""How often a write may conflict with tasks that it has read again; more means a fault of the storage."""

LOCKED_PATIENCE = 5.0
"""For how many real seconds a call is tried again while it meets a locked record."""

_ABANDONED = "the queue was stopped or lost its lock before the storage had answered; the call may be stored"
_CLOSED = "the queue was closed before the storage had answered"


@attrs.define(repr=False, eq=False)
class _Call:
    """A public call on its way through a transaction; see `Writer.submit`."""

    decide: Callable[[Transaction], Awaitable[Any]]
    future: asyncio.Future[Any]
    needs_consumer: bool
    on_written: Callable[[Any], object] | None
    answer: Any = None
    locked_since: float | None = None


class Writer:
    """Runs the transactions of one queue.

    Attributes:
        context: the context variables that transactions, and so handlers, start with.
        batch: the worker's part of the transaction under way, or None.
        transactions: how many have begun.
    """

    def __init__(
        self,
        storage: StorageBoundary,
        clock: QueueClock,
        worker: Worker,
        faults: Faults,
        notifier: Notifier,
        *,
        lock: ConsumerLock,
        arrivals: Arrivals,
    ) -> None:
        self.lock = lock
        self.arrivals = arrivals
        self.context = contextvars.copy_context()
        self.batch: Batch | None = None
        self.transactions = 0
        self._storage = storage
        self._is_atomic = storage.is_atomic
        self._clock = clock
        self._sequences = Sequences()
        self._worker = worker
        self._faults = faults
        self._notifier = notifier
        self._calls: deque[_Call] = deque()
        self._taken: list[_Call] = []
        self._exclusive: deque[tuple[Callable[[], Awaitable[Any]], asyncio.Future[Any]]] = deque()
        self._task: asyncio.Task[None] | None = None
        self._blockage: Blockage | None = None

    @property
    def is_idle(self) -> bool:
        """Whether no transaction is under way or due."""
        return self._task is None

    @property
    def is_changing(self) -> bool:
        """Whether the transaction under way has a call that relies on the consumer lock."""
        return any(call.needs_consumer for call in self._taken)

    def submit(
        self,
        decide: Callable[[Transaction], Awaitable[T]],
        *,
        needs_consumer: bool = False,
        on_written: Callable[[T], object] | None = None,
    ) -> asyncio.Future[T]:
        """Return a future of what a rule returns, done once its changes are stored and its events published.

        Args:
            decide: the rule; it is called again when a joint write has failed, or after a conflict.
            needs_consumer: whether an idle queue has to take the consumer lock for the transaction (S7.13).
            on_written: called with the answer after the write, also when the caller no longer waits.
        """
        future = asyncio.get_running_loop().create_future()
        self._calls.append(_Call(decide, future, needs_consumer, on_written))
        if self._blockage is not None:
            self._blockage.add(future)
        self.wake()
        return future

    async def change(
        self, decide: Callable[[Transaction], Awaitable[T]], on_written: Callable[[T], object] | None = None
    ) -> T:
        """Return the answer of a rule that changes stored tasks, which only the consumer may do."""
        future = self.submit(decide, needs_consumer=True, on_written=on_written)
        try:
            return await future
        finally:
            if self.lock.is_on_loan and not future.cancelled():
                # The caller may now tell another process to start, which needs the lock.
                await self.exclusive(checkpoint)

    def exclusive(self, action: Callable[[], Awaitable[T]]) -> asyncio.Future[T]:
        """Return a future of an action that runs between two transactions."""
        future = asyncio.get_running_loop().create_future()
        self._exclusive.append((action, future))
        if self._blockage is not None:
            self._blockage.add(future)
        self.wake()
        return future

    async def read(self, answer: Awaitable[T]) -> T:
        """Return the answer of a direct read; QueueClosedError if the storage closed after the queue."""
        try:
            return await answer
        except StorageClosedError as error:
            if not self._worker.status.is_closing:
                raise
            raise QueueClosedError(_CLOSED) from error

    def wake(self) -> None:
        """Start running transactions, unless they run already."""
        if self._task is None:
            # Not `create_task`: an eager task factory could finish it before it is assigned.
            self._task = asyncio.Task(self._run(), name="durable_queue writer", context=self.context.copy())

    def abandon(self) -> list[str]:
        """Give up a write of the worker that does not return; return the ids that it may have claimed (S7.12)."""
        batch, self.batch = self.batch, None
        if batch is None or self._task is None:
            return []
        self._task.cancel()
        self._restart()
        return [task.id for task in batch.claimed]

    def leave_loop(self) -> None:
        """Forget the task of an event loop that the queue no longer belongs to."""
        if self._task is not None and self._task.get_loop() is not asyncio.get_running_loop():
            self._task = None
            self.lock.forget_loan()

    async def _run(self) -> None:
        worker = self._worker
        has_yielded, is_refreshed = True, False
        try:
            while True:
                if self._exclusive:
                    # One at a time, so that constant readers do not starve the transactions.
                    await self._run_exclusive(*self._exclusive.popleft())
                    is_refreshed = False
                batch = self.batch = worker.take_batch()
                if batch is not None or self._calls:
                    await self._transact()
                    if batch is not None and batch.claimed and worker.has_outcomes and not self._calls:
                        await worker.let_begin(batch.claimed)
                    has_yielded = is_refreshed = False
                    if worker.status.is_started and self._clock.monotonic() >= worker.refresh_at:
                        await worker.refresh()
                elif self._exclusive:
                    continue
                elif not has_yielded and not worker.timers.has_changed:
                    # The handlers and callers of the last transaction run in this turn, and often bring the next one.
                    has_yielded = True
                    await checkpoint()
                elif not is_refreshed:
                    is_refreshed = True
                    await worker.refresh()
                else:
                    return
        except BaseException:
            if self._task is asyncio.current_task():
                # Cancelled, and not by `abandon`: the program may be exiting.
                if self.batch is not None:
                    worker.failed.restore(self.batch)
                    self.batch = None
                worker.suspend_claims()
            raise
        finally:
            if self._task is asyncio.current_task():
                self._restart()
            self._notifier.check_conditions()

    def _restart(self) -> None:
        self._task = None
        if self._exclusive or any(not call.future.done() for call in self._calls):
            self.wake()

    async def _run_exclusive(self, action: Callable[[], Awaitable[Any]], future: asyncio.Future[Any]) -> None:
        try:
            answer = await action()
            if not future.done():
                future.set_result(answer)
        except Exception as error:  # noqa: BLE001 - handed to the caller
            self._fail(future, error)
        finally:
            future.cancel()

    async def _transact(self) -> None:
        """Write the worker's batch and the waiting calls: together, if the storage is atomic."""
        self.transactions += 1
        calls = self._taken = []
        needs_consumer = False
        while self._calls and len(calls) < CALLS_PER_WRITE:
            calls.append(call := self._calls.popleft())
            needs_consumer |= call.needs_consumer
        borrows = needs_consumer and not self.lock.is_ours
        try:
            if borrows:
                await self._borrow_consumer(calls)
            if self._is_atomic and (self.batch is None or not self.batch.is_single):
                await self._write(self.batch, calls)
            else:
                await self._write(self.batch, [])
                await self._write_one_by_one(calls)
        except BaseException:
            for call in calls:
                self._fail(call.future, QueueStateError(_ABANDONED))
            raise
        finally:
            calls.clear()
            if borrows:
                await self.lock.give_back()
        self.arrivals.publish()
        if self._notifier.conditions:
            self._notifier.check_conditions()

    async def _write(self, batch: Batch | None, calls: list[_Call]) -> None:
        """Write a transaction, and decide it again while other queues change what it has read (S7.14)."""
        conflicting: set[str] = set()
        repeats = 0
        while (conflict := await self._try_write(batch, calls, conflicting)) is not None:
            repeats += conflicting.issuperset(conflict.task_ids)
            conflicting.update(conflict.task_ids)
            if repeats > MAX_REPEATED_CONFLICTS:
                for call in calls:
                    self._fail(call.future, conflict)
                if not calls:
                    self._worker.failed.back_off(conflict)
                return
            batch = self._worker.take_batch()
            if calls:
                # Alone, so that a call that keeps conflicting holds up no outcome or claim.
                await self._write(batch, [])
                batch = None

    async def _try_write(
        self, batch: Batch | None, calls: list[_Call], conflicting: Collection[str]
    ) -> WriteConflictError | None:
        """Decide, store, publish; or return a conflict, after which nothing is stored and the batch is given back."""
        worker = self._worker
        tx = Transaction(worker.storage, self._clock.now(), conflicting, self._sequences)
        if batch is not None:
            self.batch = batch
            try:
                await worker.decide(batch, tx)
            except Exception as error:  # noqa: BLE001 - the worker outlives any error of an adapter
                worker.failed.report(batch, error, is_write=False)
                worker.failed.retry_later(batch)
                tx = tx.only([])
            else:
                if not tx.records:
                    worker.finish(batch, tx)
            if not tx.records:
                batch = self.batch = None
        decided = []
        for call in calls:
            if call.future.done():
                # Its caller was cancelled before its turn.
                continue
            mark, answered = len(tx.journal), {**tx.requests}
            try:
                call.answer = await call.decide(tx)
                if tx.used_runs:
                    await plan_next_runs(tx, worker.housekeeping.factories)
                decided.append(call)
            except Exception as error:  # noqa: BLE001 - handed to the caller
                self._fail(call.future, error)
                tx.undo(mark)
                tx.requests = answered
        if tx.records or tx.requests:
            try:
                await (
                    self._apply_with_answers_or_steps(tx)
                    if tx.requests or tx.forgotten
                    else self._storage.apply(tx.changes())
                )
            except Exception as error:  # noqa: BLE001 - any error of an adapter is a fault of the storage
                if isinstance(error, WriteConflictError) and (decided or tx.new):
                    if batch is not None:
                        worker.failed.restore(batch)
                        self.batch = None
                    return error
                if not await self._recover(tx, batch, decided, error):
                    return None
            self._publish(tx)
        if batch is not None:
            worker.finish(batch, tx)
            self.batch = None
        for call in decided:
            if call.on_written is not None:
                call.on_written(call.answer)
            if not call.future.done():
                call.future.set_result(call.answer)
        return None

    async def _apply_with_answers_or_steps(self, tx: Transaction) -> None:
        await self._storage.apply(tx.changes())
        if self._faults.is_failing and not self._worker.failed.waiting:
            self._faults.clear(wrote=True, quiet=False)

    async def _write_one_by_one(self, calls: list[_Call]) -> None:
        while self._worker.failed.singles:
            await self._write(self._worker.failed.singles.popleft(), [])
        for call in calls:
            await self._write(None, [call])

    async def _recover(
        self, tx: Transaction, batch: Batch | None, calls: list[_Call], error: Exception
    ) -> bool:
        """Handle a failed write; return True if the transaction is stored after all, because only the answer was lost.

        Calls follow the rule of `FailedWrites`, but one that fails alone gets the error instead of waiting.
        """
        worker = self._worker
        worker.cache.clear()
        self._fail_if_locked(error)
        if batch is not None and isinstance(error, EncryptionError):
            # Another program has begun to encrypt while this one started without a key. Waiting would not help.
            for attempt in batch.attempts:
                if attempt.new_tasks is not None:
                    attempt.outcome, attempt.new_tasks = Parked(reason=str(error)), None
        if batch is not None:
            stored = await self._find_stored(tx, batch, error)
        else:
            try:
                stored = await tx.stored_ids()
                refused = calls if len(calls) == 1 else []
            except Exception:  # noqa: BLE001 - the callers get the first error
                stored, refused = set(), []
                for call in calls:
                    self._fail(call.future, error)
                worker.invalidate()
            for call in refused:
                self._refuse(call, error)
        if stored and len(stored) == len(tx.records):
            return True
        if stored and not self._is_atomic:
            self._publish(tx.only(entry for entry in tx.journal if entry[0] in stored))
        if batch is not None:
            worker.housekeeping.restore()
            worker.failed.split(batch, can_succeed_alone=bool(calls), is_locked=is_locked(error))
            self.batch = None
        if len(calls) > 1 or (batch is not None and not batch.is_single):
            await self._write_one_by_one(calls)
        return False

    async def _find_stored(self, tx: Transaction, batch: Batch, error: Exception) -> set[str]:
        """Return what is stored of a failed write of the worker. That has no time limit, but the waiting calls do."""
        blockage = self._blockage = Blockage(error, self._give_up)
        for call in (*self._taken, *self._calls):
            blockage.add(call.future)
        for _, future in self._exclusive:
            blockage.add(future)

        def on_error(again: Exception) -> None:
            blockage.error = again
            self._fail_if_locked(again)

        try:
            return await self._worker.failed.find_stored(tx, batch, error, on_error)
        finally:
            blockage.end()
            # After `abandon`, another task may have begun one of its own.
            if self._blockage is blockage:
                self._blockage = None

    def _give_up(self, future: asyncio.Future[Any], error: Exception) -> None:
        self._fail(future, error)
        # Or the calls of a long outage would pile up, with their payloads.
        while self._calls and self._calls[0].future.done():
            self._calls.popleft()

    def _refuse(self, call: _Call, error: Exception) -> None:
        """Fail a call; but one that needs a locked record waits aside for a while, so that other writes go on."""

        def try_again() -> None:
            if self._worker.status.is_closing:
                self._fail(call.future, error)
            else:
                self._calls.append(call)
                self.wake()

        loop = call.future.get_loop()
        call.locked_since = call.locked_since or loop.time()
        waited = loop.time() - call.locked_since
        if isinstance(error, RecordLockedError) and waited < LOCKED_PATIENCE:
            loop.call_later(0.05 + waited / 4, try_again)
        else:
            self._fail(call.future, error)

    def _publish(self, tx: Transaction) -> None:
        """Show what is stored to the worker, to subscribers, and to the consumer if that is another queue (S10.4)."""
        # First, so that a task from elsewhere is announced before it is started.
        self.arrivals.publish()
        self._worker.observe(tx)
        self._notifier.publish(tx)
        # A storage notices other connections, but not another queue that writes through the same object.
        if not self.lock.is_ours and (consumer := self._storage.listener):
            new = [(task.id, task.type) for task in tx.records.values() if task and task.id in tx.new]
            consumer.announce(ExternalChanges(new[:MAX_ARRIVALS], len(new[MAX_ARRIVALS:])))
            consumer.wake(
                [task.id for task in tx.records.values() if task and task.status is TaskStatus.WAITING]
            )

    def _fail(self, future: asyncio.Future[Any], error: Exception) -> None:
        if self._worker.status.is_closing and isinstance(error, StorageClosedError):
            error = QueueClosedError(_CLOSED)
        if not future.done():
            future.set_exception(error)

    def _fail_if_locked(self, error: Exception) -> None:
        if is_locked(error):
            # The calls behind this write have waited for the same lock; each would wait for it again.
            for call in (*self._taken, *self._calls):
                self._fail(call.future, error)

    async def _borrow_consumer(self, calls: list[_Call]) -> None:
        try:
            await self.lock.borrow()
        except Exception as error:  # noqa: BLE001 - handed to the callers
            for call in calls:
                if call.needs_consumer:
                    self._fail(call.future, error)


class Caller:
    """Whom an operation answers: here a caller in this process, who needs nothing stored for that."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer

    async def change(
        self, decide: Callable[[Transaction], Awaitable[T]], on_written: Callable[[T], object] | None = None
    ) -> T:
        """Return the answer of a rule; see `Writer.change`."""
        return await self._writer.change(decide, on_written)

    def record(self, tx: Transaction, answer: object) -> None:
        """Take note of the answer that a transaction will give once it is stored."""
