"""Slots: the outcomes of ended attempts go into a transaction, and the next tasks are claimed in the same one.

The writer drives it: `take_batch`, `decide`, and after the write `observe` and `finish`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from datetime import timedelta

from durable_queue._boundary import StorageBoundary
from durable_queue._core.children import conclude_with
from durable_queue._core.claims import ReadyCache, claim, claim_next, complete_hits
from durable_queue._core.dependencies import leaves_inputs, settle
from durable_queue._core.keys import Successors
from durable_queue._core.scheduling import plan_next_runs
from durable_queue._core.transaction import Transaction, checkpoint
from durable_queue._engine.attempts.attempt import Attempt, Stopped
from durable_queue._engine.attempts.interruptions import Interruptions
from durable_queue._engine.attempts.local import Services
from durable_queue._engine.attempts.progress import ProgressBoard
from durable_queue._engine.attempts.runner import Runners
from durable_queue._engine.drafting import Drafter
from durable_queue._engine.encrypting import Encrypting
from durable_queue._engine.faults import Faults
from durable_queue._engine.limits.keyed import KeyedReady
from durable_queue._engine.limits.limiter import ClaimLimits, Limiter
from durable_queue._engine.limits.meter import Meter
from durable_queue._engine.limits.tuner import SlotTuner
from durable_queue._engine.loop.batch import Batch
from durable_queue._engine.loop.failed_writes import FailedWrites
from durable_queue._engine.loop.housekeeping import Housekeeping
from durable_queue._engine.loop.outages import Outages
from durable_queue._engine.loop.timers import Timers
from durable_queue._engine.notifier import Notifier
from durable_queue._engine.run_status import RunStatus
from durable_queue._engine.task_log import log_failed, log_not_interrupted, log_traceback
from durable_queue._ordering import is_eligible, is_expired
from durable_queue._util.loops import call_in
from durable_queue.adaptive import AdaptiveConcurrency
from durable_queue.clock import QueueClock, TimerHandle
from durable_queue.events import TaskFailed, TaskRetryScheduled
from durable_queue.tasks import TERMINAL_STATUSES, StoredTask, TaskStatus

OUTCOMES_PER_WRITE = 256
"""How many outcomes share one write at most."""

SUSPENSION = timedelta(seconds=1)
"""How long nothing is claimed once the program seems to exit: a task claimed then would lose an attempt (S5.12)."""

REFRESH_EVERY = 0.1
"""Seconds between two checks for due tasks in a queue that is never idle."""


class Worker:
    """Runs handlers in a bounded number of slots (S3.2).

    Attributes:
        attempts: by task id, from the write of the claim to that of the outcome.
        is_exiting: whether a handler's SystemExit is about to leave the event loop.
        prepare_exit: awaited before that; the lifecycle sets it.
        requeued: ids of the attempts that a stop has interrupted so far.
        raised_elsewhere: by task id, the place of an error whose outcome a runner is storing.
        logs_tracebacks: whether each failed attempt is logged with its text and traceback.
        failed: the writes that the storage has refused.
        threads: where plain functions run.
        result_cache: the cache of the functions with ``cache=True``.
        refresh_at: when `refresh` is due at the latest, on the monotonic clock.
        storage: what transactions read through.
        runners: where the handlers of some types run.
        keyed: the ready tasks of the types that have a limit for each key.
    """

    prepare_exit: Callable[[Attempt], Awaitable[bool]]

    def __init__(
        self,
        storage: StorageBoundary,
        clock: QueueClock,
        drafter: Drafter,
        faults: Faults,
        notifier: Notifier,
        *,
        status: RunStatus,
        encrypting: Encrypting,
        slots: int | AdaptiveConcurrency,
        keep_failures: int,
        logs_tracebacks: bool,
        random_fraction: Callable[[], float],
        wake: Callable[[], None],
    ) -> None:
        self.storage = reads = storage
        self.runners = Runners()
        self.attempts: dict[str, Attempt] = {}
        self.status = status
        self.is_exiting = False
        self.requeued: list[str] = []
        self.raised_elsewhere: dict[str, str | None] = {}
        self.refresh_at = 0.0
        self.drafter = drafter
        self.encrypting = encrypting
        self.registry = registry = drafter.registry
        self.interruptions = Interruptions(registry.interruption_of)
        self.keep_failures = keep_failures
        self.logs_tracebacks = logs_tracebacks
        self.slots, max_slots = (slots, slots) if isinstance(slots, int) else (slots.min, slots.max)
        self.cache = ReadyCache(reads, max_slots, self.attempts)
        self.timers = Timers(reads, clock, self._wake_if_started)
        # No timer is armed for the tasks that come due during the delay.
        self.failed = FailedWrites(
            reads, clock, faults, notifier, on_unwritten=self._restore, on_due=self.timers.expect_ready
        )
        self.housekeeping = Housekeeping(self.timers, registry, keep_failures, self.invalidate)
        self.limiter = Limiter(clock, registry, self.claim_again)
        self.keyed = KeyedReady(registry, self.limiter.keyed_types)
        self.outages = Outages(storage, clock, self._wake_if_started)
        self.meter = Meter(clock.monotonic)
        self.tuner = None if isinstance(slots, int) else SlotTuner(slots, clock, self.meter, self._set_slots)
        self.progress = ProgressBoard(clock, notifier.emit, self.attempts.keys)
        self._services = Services(
            storage,
            clock,
            faults,
            self.limiter,
            self.progress,
            drafter,
            encrypting,
            lambda: self.status.is_started,
        )
        self.threads = self._services.threads
        self.result_cache = self._services.cache
        self._hooks = drafter.hooks
        self._wake = wake
        self._is_atomic = storage.is_atomic
        self._clock = clock
        self._faults = faults
        self._notifier = notifier
        self._random_fraction = random_fraction
        self._ended: list[Attempt] = []
        self._successors = Successors()
        self._suspension: TimerHandle | None = None

    def start(self) -> None:
        """Begin to take part in transactions."""
        self.requeued.clear()
        # The call that has found the lock lost has failed after the stop.
        self.failed.clear()
        self.housekeeping.start()
        self.limiter.start()
        self.result_cache.start()
        self.runners.start()
        self.invalidate()

    def stop(self) -> None:
        """Drop all timers and unwritten work; the next start recovers it."""
        self.timers.stop()
        self.limiter.stop()
        self.outages.clear()
        for runner in self.runners.all:
            runner.stop()
        if self.tuner is not None:
            self.tuner.stop()
        if self._hooks.observer is not None:
            self._hooks.observer.stopped()
        for collection in (self.cache, self.keyed, self.progress, self._ended, self.failed):
            collection.clear()
        if self._suspension is not None:
            self._suspension.cancel()
            self._suspension = None

    @property
    def is_idle(self) -> bool:
        """Whether no attempt is under way or unwritten, and no task is known to be ready."""
        return not (
            self.attempts or self.failed.waiting or self.timers.may_be_ready or self.failed.is_backing_off
        )

    @property
    def seems_to_exit(self) -> bool:
        """Whether the program has just shown a sign of ending, such as a handler's SystemExit."""
        return self._suspension is not None

    @property
    def running(self) -> list[Attempt]:
        """The attempts whose handlers have not ended."""
        return [attempt for attempt in self.attempts.values() if attempt.is_running]

    @property
    def slots_used(self) -> int:
        """How many slots are taken."""
        return len(self.attempts) + len(self.failed.claims)

    def _claimable(self, being_freed: int = 0, single: Batch | None = None) -> int:
        if not self.status.may_claim or self.is_exiting or self._suspension is not None:
            return 0
        if not self.failed.waiting:
            return self.slots - len(self.attempts) + being_freed
        return 0 if self.failed.blocks_claims(single) else self.slots - self.slots_used + being_freed

    # One transaction

    def take_batch(self) -> Batch | None:
        """Return the work that is due, or None."""
        if not self.status.is_started or self.failed.is_backing_off or self.status.process.in_forked_child:
            return None
        if self.failed.singles:
            return self.failed.singles.popleft()
        timers = self.timers
        has_work = (
            bool(self._ended) or timers.needs_housekeeping or (timers.may_be_ready and self._claimable() > 0)
        )
        if self.failed.waiting and (single := self.failed.take(has_other_work=has_work)):
            return single
        if has_work:
            attempts = self._ended[: OUTCOMES_PER_WRITE if self._is_atomic else 1]
            del self._ended[: len(attempts)]
            return Batch(attempts)
        if not self.attempts:
            # There is time for a fresh read before the next claim.
            self.cache.clear()
        return None

    async def decide(self, batch: Batch, tx: Transaction) -> None:
        """Put outcomes, housekeeping, the cascades of both, and the next claims into the transaction."""
        timers, is_atomic = self.timers, self._is_atomic
        generation = timers.generation
        if batch.attempts and self.limiter.holds_back:
            # Tasks of their types may wait for these slots.
            timers.may_be_ready = True
        finished = {}
        for attempt in batch.attempts:
            task, outcome, at, jitter = attempt.conclusion(tx, self.draw_jitter)
            task = await conclude_with(
                tx, task, outcome, attempt.new_tasks, at=at, jitter=jitter, keep_failures=self.keep_failures
            )
            if task.status in TERMINAL_STATUSES:
                finished[task.id] = task
        # A storage that is not atomic gets one thing at a time: an outcome, the housekeeping, or a claim.
        if (
            (timers.needs_housekeeping or timers.next_expiry)
            and not batch.is_single
            and (is_atomic or not tx.records)
        ):
            finished |= {task.id: task for task in await self.housekeeping.run(tx)}
        childless = self.cache.childless
        if (
            tx.by_dependency
            or not childless.issuperset(finished)
            or any(map(leaves_inputs, finished.values()))
        ):
            # A new task or a new parent may depend on one that had no dependents until now.
            needed = [
                task
                for id_, task in finished.items()
                if id_ not in childless or id_ in tx.by_dependency or leaves_inputs(task)
            ]
            await settle(tx, needed, alone=not tx.new)
        if self.keyed.types:
            await self._find_keys_in_use(tx)
        if batch.is_single:
            batch.claimed = await self._repeat_claim(tx, batch) if batch.claimed else []
        elif (
            timers.may_be_ready
            and (is_atomic or not tx.records)
            and (slots := self._claimable(len(batch.attempts))) > 0
            and not (self.result_cache.is_used and await self._complete_hits(tx))
        ):
            limits = self.limits(batch.attempts) if self.limiter.is_limited else None
            batch.claimed = await claim_next(
                tx,
                slots if is_atomic else 1,
                self.cache,
                reason_to_park=self.registry.reason_to_park,
                limits=limits,
                keyed=self.keyed.claims(tx, limits) if limits and self.keyed.types else None,
                without=self.failed.claims if self.failed.waiting else (),
                successors=self._successors,
            )
            if limits is not None:
                self.limiter.remember(limits)
            # Any other change may have hidden ready tasks, and so may whatever has happened during the reads.
            if len(tx.journal) == len(batch.attempts) and timers.generation == generation:
                timers.nothing_is_ready(tx.now)
        if tx.used_runs:
            await plan_next_runs(tx, self.housekeeping.factories)

    async def _complete_hits(self, tx: Transaction) -> bool:
        """Complete the cached tasks that are next in turn; return whether the next transaction may find more."""
        if self.failed.skips_hits():
            return False
        # After a refused write, tasks are tried one by one.
        return not self.failed.waiting and await complete_hits(tx, self.cache, self.result_cache)

    async def _find_keys_in_use(self, tx: Transaction) -> None:
        """Give the running tasks their keys: a storage may drop them, and a type may be registered again."""
        keyed, hand_offs = self.keyed, self.limiter.hand_offs
        for attempt in [attempt for attempt in self.attempts.values() if keyed.lacks_key(attempt.task)]:
            attempt.task = await keyed.with_key(tx, attempt.task)
        for task in [*filter(keyed.lacks_key, hand_offs.values())]:
            found = await keyed.with_key(tx, task)
            if hand_offs.get(task.id) is task:
                hand_offs[task.id] = found

    def observe(self, tx: Transaction) -> None:
        """Follow a stored transaction, whether or not the worker had a part in it."""
        stopping = []
        for task_id, task, event, _ in tx.journal:
            if task is None:
                continue
            if task.hand_off_reference is not None and task.status is not TaskStatus.RUNNING:
                self.outages.discard_unwatched(task_id)
                self.meter.record_hand_off(task, event)
            if self.logs_tracebacks and event in (TaskFailed, TaskRetryScheduled):
                log_traceback(task)
            attempt = self.attempts.get(task_id)
            if attempt is not None and task.status is TaskStatus.RUNNING:
                attempt.task = task
                if task.cancel_requested:
                    stopping.append(task_id)
            elif event is TaskFailed:
                raised_at = attempt.raised_at if attempt else self.raised_elsewhere.get(task_id)
                log_failed(task, raised_at, self.registry, is_confidential=self.encrypting.layer is not None)
            elif task.held and task.hold_reason == "parked":
                self._faults.log_parked(task)
        if stopping:
            self.notify_cancelled(stopping)
        if tx.stopping:
            self._successors.add(tx.stopping)
        if self._hooks.observer is not None:
            self._hooks.observer.stored(tx)
        if self.progress.entries:
            self.progress.observe(tx)
        if self.status.is_started:
            self.timers.observe(tx)
            self.cache.observe(tx)
            if self.keyed.types:
                self.keyed.observe(tx)

    def finish(self, batch: Batch, tx: Transaction) -> None:
        """Free the slots of the stored outcomes, and call the handlers of the stored claims."""
        if self._faults.is_failing:
            self._faults.clear(wrote=bool(tx.records), quiet=bool(self.failed.waiting or self.failed.singles))
        self.housekeeping.taken = None
        if batch.is_single:
            self.failed.written(batch)
        for attempt in batch.attempts:
            self.attempts.pop(attempt.task.id, None)
            if attempt.is_requeued_by_stop:
                self.requeued.append(attempt.task.id)
            attempt.on_written()
        if batch.attempts:
            self.meter.record([(attempt.task, attempt.outcome) for attempt in batch.attempts])
            if self._successors:
                self._successors.keep_only([*self.attempts, *(task.id for task in batch.claimed)])
        for claimed in batch.claimed:
            # A call in the same transaction may have asked it to stop.
            task = tx.records.get(claimed.id) or claimed
            attempt = self.attempts[task.id] = Attempt(
                task,
                self.registry.types.get(task.type),
                self.runners.by_type.get(task.type),
                self._services,
                self,
            )
            if self.tuner is not None:
                self.tuner.started(len(self.attempts))
            if not self.status.may_call_handlers or self.is_exiting:
                attempt.stop(Stopped.GRACE)

    @property
    def has_outcomes(self) -> bool:
        """Whether an attempt has ended that no batch has taken."""
        return bool(self._ended)

    async def let_begin(self, claimed: Iterable[StoredTask]) -> None:
        """Let the handlers of claims begin, so that those which end at once join the outcomes that wait already.

        Otherwise two groups of slots would take turns for good, with a commit for each.
        """
        await checkpoint()
        if any(attempt.is_in_thread for task in claimed if (attempt := self.attempts.get(task.id))):
            await self.threads.catch_up()

    def attempt_ended(self, attempt: Attempt) -> None:
        """Take the outcome of an attempt for the next write."""
        if self.attempts.get(attempt.task.id) is not attempt:
            # A stop has given it up, so its outcome is dropped (S7.12).
            pass
        elif attempt.outcome is None:
            # The program is exiting; the next start recovers the task.
            attempt.answer_early_report(written=False)
            del self.attempts[attempt.task.id]
            self.suspend_claims()
        elif not self.status.process.in_forked_child:
            self._ended.append(attempt)
            self._wake()
            return
        self._notifier.check_conditions()

    async def refresh(self) -> None:
        """Report unreadable records, check what has become due, and arm the timers."""
        self.refresh_at = self._clock.monotonic() + REFRESH_EVERY
        if not self.status.is_started or self.failed.is_backing_off or self.status.process.in_forked_child:
            return
        self.housekeeping.check_clock(self._clock)
        try:
            await self._faults.report_unreadable(self.storage)
            await self.timers.read_bounds()
            while self.outages.has_changed and self.status.is_started:
                await self.outages.publish()
        except Exception as error:  # noqa: BLE001 - any error of an adapter is a fault of the storage
            self.failed.back_off(error)
        else:
            if self.status.is_started:
                self.timers.arm(can_claim=self._claimable() > 0)

    # A transaction that has failed

    def _restore(self, batch: Batch) -> None:
        self.housekeeping.restore()
        self.cache.clear()
        for attempt in batch.attempts:
            attempt.is_being_written = False
        if not batch.is_single:
            self._ended[:0] = [attempt for attempt in batch.attempts if attempt.task.id in self.attempts]

    async def _repeat_claim(self, tx: Transaction, single: Batch) -> list[StoredTask]:
        """Claim a task whose claim was refused, if it still may start: other transactions have been written since."""
        self.timers.may_be_ready = True
        [claimed] = single.claimed
        task = (await tx.get_many([claimed.id])).get(claimed.id)
        if task is None or task.id in self.attempts or is_expired(task, tx.now):
            return []
        if self.keyed.lacks_key(task):
            task = await self.keyed.with_key(tx, task)
        if (task.status, task.attempts, task.hand_off_reference) == (
            TaskStatus.RUNNING,
            claimed.attempts,
            None,
        ):
            # A storage that is not atomic has stored this much of the write.
            return [task]
        if is_eligible(task, tx.now) and self._claimable(0, single) > 0 and self.limits().admits(task):
            return [claim(tx, task)]
        return []

    # Changes from outside

    def claim_again(self) -> None:
        """Check for tasks that could not start before; safe to call from any thread."""
        if self.status.loop is not None:
            call_in(self.status.loop, self.timers.expect_ready)

    def invalidate(self, inserted: Iterable[str] | None = None) -> None:
        """Read again, because the storage has changed unseen.

        Args:
            inserted: the waiting tasks to evaluate, if others have only inserted tasks; None after any other change.
        """
        if self.status.is_started:
            self.cache.clear()
            if inserted is None:
                self.keyed.clear()
            else:
                self.keyed.expect_arrivals()
                self.housekeeping.to_review += inserted
            self.timers.reset()

    def suspend_claims(self) -> None:
        """Claim nothing for a moment: the program may be exiting."""
        if self.status.is_started and self._suspension is None:
            self._suspension = self._clock.call_later(SUSPENSION, self._end_suspension)

    def _end_suspension(self) -> None:
        self._suspension = None
        self._wake()

    def _wake_if_started(self) -> None:
        if self.status.is_started:
            self._wake()

    def _set_slots(self, count: int) -> None:
        self.slots = count
        self.claim_again()

    def notify_cancelled(self, ids: Iterable[str], *, force: bool = False) -> None:
        """Ask the handlers of those of these tasks to stop whose record says so."""
        for attempt in filter(None, map(self.attempts.get, ids)):
            if attempt.task.cancel_requested:
                attempt.request_cancellation(force=force)

    def interrupt(self, ids: Iterable[str]) -> None:
        """Stop the running handlers of these tasks, which are requeued without using an attempt."""
        for task_id in ids:
            if attempt := self.attempts.get(task_id):
                attempt.interrupt()
            # Dask does not tell when a dropped call has ended, so a released task could run beside itself.
            if task := self.limiter.hand_offs.get(task_id):
                log_not_interrupted(task)

    def limits(self, ending: Iterable[Attempt] = ()) -> ClaimLimits:
        """Return the limits for the claims of a transaction that also writes the outcomes of some attempts."""
        return self.limiter.limits(
            [attempt.task for attempt in set(self.attempts.values()).difference(ending)]
        )

    def draw_jitter(self) -> float:
        """Return a random number in [0, 1); 0.5 if the application's source is faulty, so that no outcome is lost."""
        with suppress(Exception):
            if 0 <= (fraction := float(self._random_fraction())) < 1:
                return fraction
        return 0.5
