"""Lets quick tasks run back to back, and has them stored afterwards by one write.

Nothing is claimed ahead. After a write with claims, the relay *opens* for `WINDOW`. While it is open, a quick task that
has simply returned may *pass* its slot to the next ready task. The relay first appends an entry to the storage's relay
log, which says what the one has returned and that the other begins. The log outlives the process, and the next holder
of the consumer lock stores what it says (see `rules/relay_entries.py`). It does not outlive a power cut.

    idle --open--> going --halt--> halted --close--> closed --take_batch--> writing --the claims are stored--> idle

Any thread may `halt` the relay, which only keeps further tasks from beginning. `close` halts it too, and runs in the
event loop. Whoever closes it outside a transaction has to wake the writer, as `close_and_wake` does.

The relay *closes* when its time is up, and before any transaction. The next transaction then begins with its outcomes
and claims. So each rule sees the records that it would see without a relay, and nobody hears of an outcome before it is
synced. The tasks that have not passed their slots on end as any attempt does.

If that write fails, the legs become ordinary ended attempts, and `FailedWrites` deals with their outcomes. Their claims
go into every transaction until one is stored. So a storage that refuses one of these claims holds up all writes.

Only `pass_on` and `halt` run in other threads. `attempts/leg.py` has the attempt's side.
"""

import contextvars
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from datetime import UTC, timedelta
from functools import partial
from typing import cast

from durable_queue._core.clock import TimerHandle
from durable_queue._core.engine.attempts.attempt import Attempt
from durable_queue._core.engine.attempts.leg import Leg
from durable_queue._core.engine.client.batching import OUTCOMES_PER_WRITE
from durable_queue._core.engine.loop.batch import Batch
from durable_queue._core.engine.loop.joining import WINDOW, Joining
from durable_queue._core.engine.loop.parts import Parts
from durable_queue._core.model.tasks import StoredTask, to_micros
from durable_queue._core.rules import transitions
from durable_queue._core.rules.outcomes import Completed
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.util.times import EPOCH
lazy from durable_queue._core.rules import relay_entries

_TICK = 0.001
"""For how many seconds the tasks of a relay share one instant. A storage writes equal states faster."""


class Relay:
    """The relay of one consumer. It owns the legs, and hands each that ends without passing its slot on to `Slots`.

    Args:
        parts: those of the queue.
        joining: says which tasks may take part.
        wake: wakes the writer.

    Attributes:
        is_open: whether it has opened, and has not closed since.
        is_going: whether it is open, and a further task may begin.
        passed: the legs that have passed their slots on, in order, until the claims of their successors are stored.
        context: the context variables that each handler starts with.
    """

    def __init__(self, parts: Parts, joining: Joining, wake: Callable[[], None]) -> None:
        self.is_open = self.is_going = False
        self.passed: list[Leg] = []
        self.context = contextvars.Context()
        self._parts, self._joining, self._wake = parts, joining, wake
        self._slots, self._services, self._clock = parts.slots, parts.services, parts.clock
        self._log = parts.storage.relay_log
        # It guards the cache too, because a thread looks the next call up while it passes a slot on.
        self._lock = parts.services.cache_use.lock
        # The ready tasks that may follow, the next one last.
        self._upcoming: list[StoredTask] = []
        # The legs that have returned in the event loop, and are about to pass their slots on.
        self._returned: deque[Leg] = deque()
        self._deadline = self._next_tick = 0.0
        self._now, self._micros = EPOCH, 0
        self._timer: TimerHandle | None = None
        # How many of `passed` the slots know of, and whether a batch has yet to take them all.
        self._collected = 0
        self._needs_batch = False
        # The legs whose outcomes are only in the log, which must be kept for their sake.
        self._unstored: set[Attempt] = set()

    def leg_for(self, task: StoredTask) -> Leg | None:
        """Begin and return the attempt of a task whose claim is stored, if it may join a relay."""
        if (task_type := self._joining.type_of(task)) is None:
            return None
        # A task that was claimed for a batched call has no slot of its own, even if its function was replaced since.
        if (merging := self._slots.merging) is not None and task.id in merging.expected:
            return None
        leg = Leg(task, task_type, self._services, self)
        leg.begin()
        return leg

    def open(self) -> None:
        """Let the running legs pass their slots on for a while, if the next ready task may join."""
        now = self._clock.now()
        upcoming, next_due = self._parts.ready.cache.known(now, OUTCOMES_PER_WRITE)
        if not upcoming or self._unstored or not self._joining.may_open(upcoming[0], now):
            return
        seconds = WINDOW if next_due is None else min(WINDOW, (next_due - now).total_seconds())
        self._upcoming, self._deadline = upcoming[::-1], self._clock.monotonic() + seconds
        self._next_tick, self.context = 0.0, contextvars.copy_context()
        # A task that turns out to be slow must not keep the outcomes before it from being stored.
        self._timer = self._clock.call_later(timedelta(seconds=WINDOW), self.close_and_wake)
        with self._lock:
            self.is_open = self.is_going = True

    def pass_on(self, leg: Leg, outcome: Completed, *, in_thread: bool) -> Leg | None:
        """Give the slot of a leg to the next ready task and return the leg of that, or return None.

        The caller holds the lock. With `in_thread`, it has to call the function of the new leg itself.
        """
        time, upcoming, joining = self._clock.monotonic(), self._upcoming, self._joining
        if not (self.is_going and upcoming and time < self._deadline):
            return None
        ready = upcoming[-1]
        if (task_type := joining.type_to_follow(leg.task, outcome, ready)) is None:
            return None
        cached = None
        if in_thread:
            # Whatever has to wait or to read before its call begins in the event loop.
            if not task_type.is_plain or ready.started_at is not None or ready.takes_outputs:
                return None
            if task_type.cache and (cached := self._services.cache.begin_known_miss(ready)) is None:
                return None
        if time >= self._next_tick:
            self._now, self._next_tick = self._clock.now().astimezone(UTC), time + _TICK
            self._micros = to_micros(self._now)
        assert self._log is not None
        entry = relay_entries.entry_of(leg.task, outcome, ready, self._micros)
        if not self._log.append(entry, is_first=not self.passed):
            self.is_going = False
            if cached is not None:
                cached.end(None)
            return None
        upcoming.pop()
        claimed = transitions.claim(ready, self._now)
        successor = Leg(claimed, task_type, self._services, self)
        successor.follow(leg, cached, in_thread)
        leg.note_passed(outcome, successor, self._now)
        self.passed.append(leg)
        return successor

    def halt(self) -> None:
        """Let no further task begin; safe to call from any thread."""
        self.is_going = False

    def collect(self) -> None:
        """Show the slots which legs have them now."""
        with self._lock:
            new, self._collected = self.passed[self._collected :], len(self.passed)
            for leg in new:
                assert leg.successor is not None
                self._slots.pass_on(leg, leg.successor)

    def close(self) -> None:
        """Let no further task begin, and have the next batch store what has run."""
        if not self.is_open:
            return
        self.is_open = self.is_going = False
        self.collect()
        if self._timer is not None:
            self._timer.cancel()
        self._upcoming = []
        self._needs_batch = bool(self.passed)
        self._unstored.update(self.passed)
        self._parts.ready.cache.expect_relays_of(len(self.passed))

    def close_and_wake(self) -> None:
        """Close, and wake the writer if there is anything to store."""
        self.close()
        if self.passed:
            self._wake()

    # The owner of the legs

    @property
    def may_claim(self) -> bool:
        """Whether the queue is starting tasks."""
        return self._slots.may_claim

    def prepare_exit(self, attempt: Attempt) -> Awaitable[bool]:
        """See `Slots.prepare_exit`."""
        return self._slots.prepare_exit(attempt)

    def attempt_ended(self, attempt: Attempt) -> None:
        """Let a leg that has ended in the event loop pass its slot on, or else put it in line for the next write."""
        assert isinstance(attempt, Leg)
        if not (self.is_going and attempt.has_simply_returned):
            self.halt()
            self._slots.attempt_ended(attempt)
            return
        self._returned.append(attempt)
        if len(self._returned) == 1:
            self._services.loop.call_soon(self._pass_on_in_loop)

    def _pass_on_in_loop(self) -> None:
        """Pass the slots of the returned legs on. A successor that returns without a wait joins them at once.

        A turn of the event loop for each task would take a third of its time. The loop gets one after each `_TICK`.
        """
        returned, until = self._returned, self._clock.monotonic() + _TICK
        try:
            while returned and self._clock.monotonic() < until:
                try:
                    self._pass_on_or_end(returned[0])
                finally:
                    # Only now, so that `attempt_ended` does not ask for another turn.
                    returned.popleft()
        finally:
            if returned:
                self._services.loop.call_soon(self._pass_on_in_loop)

    def _pass_on_or_end(self, leg: Leg) -> None:
        successor = None
        # A stop may have dropped the leg, and a cancel may have come since it has ended.
        if self._slots.attempts.get(leg.task.id) is leg and leg.has_simply_returned:
            with self._lock:
                successor = self.pass_on(leg, cast(Completed, leg.outcome), in_thread=False)
        if successor is None:
            self.halt()
            self._slots.attempt_ended(leg)
        else:
            self.collect()
            successor.begin(self.context.copy())

    # Storing what has run

    @property
    def needs_batch(self) -> bool:
        """Whether it has closed, and `take_batch` has something to return."""
        return self._needs_batch

    def take_batch(self) -> Batch:
        """Return the batch with the outcomes of the legs, each of which is followed by the claim of its successor."""
        self._needs_batch = False
        return Batch(list(self.passed), is_relayed=True)

    def close_and_put_claims(self, tx: Transaction) -> None:
        """Close, and put the claims that are not stored into a transaction which lacks the batch of `take_batch`."""
        self.close()
        if self._needs_batch:
            legs = self.take_batch().attempts
            self._slots.take_back(legs)
            self._slots.put_back(legs)
        for leg in self.passed:
            assert leg.successor is not None
            tx.put(leg.successor.task, "started")

    def note_claims_stored(self) -> None:
        """Note that a transaction has been stored. Each has all the claims, because it begins by closing the relay."""
        self.passed, self._collected = [], 0

    def note_outcomes_stored(self, attempts: Sequence[Attempt]) -> None:
        """Follow a write with the outcomes of some attempts."""
        self._unstored.difference_update(attempts)

    def is_ahead(self, task_id: str) -> bool:
        """Whether a task has begun, and its claim is not stored."""
        # A copy, because a thread may append meanwhile.
        return any(leg.successor and leg.successor.task.id == task_id for leg in self.passed.copy())

    async def until_claimed(self, task_id: str, *, unless_failing: bool = False) -> None:
        """Return once the claim of a task that has begun is stored, or the queue has given that up."""
        faults = self._parts.faults
        if self.is_ahead(task_id):
            self.close_and_wake()
            await self._parts.notifier.until(
                lambda: not self.is_ahead(task_id) or (unless_failing and faults.is_failing)
            )

    # The log

    @property
    def has_left_work(self) -> bool:
        """Whether a stop has given up outcomes that are only in the log. The queue may have kept the lock."""
        return bool(self._unstored) and not self._parts.status.is_started

    async def replay_log(
        self, write: Callable[[Callable[[Transaction], Awaitable[None]]], Awaitable[None]]
    ) -> None:
        """Store what the last consumer has left in the log, and clear that. `write` runs a rule in a transaction."""
        if self._log is None:
            return
        if entries := self._log.read():
            await write(partial(relay_entries.replay, log=entries))
        self._unstored.clear()
        self._log.clear()

    def stop(self) -> None:
        """Forget what is not stored. The log stays if it has any of that, for the next holder of the lock."""
        self.close()
        self._needs_batch, self._returned = False, deque()
        self.note_claims_stored()
        parts = self._parts
        is_ours = parts.lock.is_ours and not parts.status.process.in_forked_child
        if self._log is not None and is_ours and not self._unstored:
            self._log.clear()
