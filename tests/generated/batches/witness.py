"""Judges each call that a function gets, by what the story has asked of the queue until then."""

import asyncio
import threading
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from datetime import datetime
from typing import NamedTuple

import attrs

from durable_queue import QueueClock, RateLimit, StoredTask, TaskStatus
from tests.generated.batches.stories import Function, Story


def host_of(item: str) -> str:
    return item[0]


@attrs.define(eq=False)
class Call:
    """One call of a function.

    Attributes:
        items: by the name of their task.
        tenant: what the middleware has read from the metadata.
        life: how many crashes there were before its queue was made.
        restarts: how many stops and crashes there were before it.
        done: the tasks that have got a result, or that a stop or a crash has cut off.
    """

    function: Function
    items: dict[str, str]
    model: str
    tenant: str | None
    life: int
    restarts: int = 0
    may_end: Future = attrs.field(factory=Future, repr=False)
    done: set[str] = attrs.field(factory=set)

    @property
    def limited(self) -> tuple[str, str | None]:
        """What `max_concurrent`, `rate_limit` and a pause count it for."""
        return self.function.name, host_of(min(self.items.values())) if self.function.by_host else None


class _Start(NamedTuple):
    """The earliest time at which a call may have begun, that of its first claim, and its `Call.life`."""

    at: datetime
    claimed_at: datetime
    life: int


class Witness:
    """It collects what is broken, because the queue would take an exception for the failure of a task.

    Attributes:
        barred: the tasks that no call may get, because they are cancelled or held.
        stopped: the jobs whose coroutines the story has ever asked to interrupt.
        failures: by task, how many errors it has had that use up an attempt and lead to another.
        claimed_at: by task, the time of its latest claim.
        is_leaving: whether a stop or a crash is under way.
        is_finishing: whether all calls end at once.
    """

    def __init__(self, story: Story, clock: QueueClock, *, is_batched: bool) -> None:
        self.story, self.is_batched, self._clock = story, is_batched, clock
        self.broken: list[str] = []
        self.reached: Counter[str] = Counter()
        self.barred: set[str] = set()
        self.stopped: set[str] = set()
        self.failures: Counter[str] = Counter()
        self.claimed_at: dict[str, datetime] = {}
        self.life = self.restarts = 0
        self.is_leaving = self.is_finishing = False
        self._lock = threading.RLock()
        self._open: list[Call] = []
        self._latest: dict[str, Call] = {}
        self._seen: set[tuple] = set()
        self._repeated: dict[int, set[Call]] = defaultdict(set)
        self._starts: dict[tuple, list[_Start]] = defaultdict(list)
        self._paused_until: dict[tuple, float] = defaultdict(float)

    def demand(self, holds: object, law: str, evidence: object) -> None:
        if not holds:
            self.broken.append(f"{law}: {evidence}")

    def is_first(self, call: Call, item: str) -> bool:
        """Return whether a function has not been asked this about an item before."""
        with self._lock:
            is_new = (call.function.name, item) not in self._seen
            self._seen.add((call.function.name, item))
        return is_new

    def end_call(self, number: int) -> None:
        with self._lock:
            if waiting := [call for call in self._open if not call.may_end.done()]:
                waiting[number % len(waiting)].may_end.set_result(None)

    def end_calls(self, *, only_threads: bool = False) -> None:
        with self._lock:
            for call in self._open:
                if not call.may_end.done() and (call.function.form == "plain" or not only_threads):
                    call.may_end.set_result(None)

    def has_result(self, name: str) -> bool:
        """Whether the function has returned a plain result for a task since the last restart."""
        call = self._latest.get(name)
        is_done = call is not None and call.restarts == self.restarts and name in call.done
        return is_done and " parent " not in call.items[name]

    def note_pause(self, call: Call, seconds: int) -> None:
        """Take a `RetryAfter` that a call is about to raise or to return."""
        # The queue hears of a thread's error only later, and may hand out other calls until then.
        if call.function.form != "plain":
            owner = call.life, call.limited
            self._paused_until[owner] = max(self._paused_until[owner], self._clock.monotonic() + seconds)
            self.reached["pause"] += 1

    def note_crash(self, stored: Iterable[StoredTask]) -> None:
        """S14.21: the pauses go on whose refusals the stored tasks show."""
        with self._lock:
            self.life += 1
            for task in stored:
                if task.status is TaskStatus.RETRY_SCHEDULED and task.last_failure.refusals:
                    owner = self.life, self._latest[task.idempotency_key].limited
                    until = (
                        self._clock.monotonic() + (task.next_attempt_at - self._clock.now()).total_seconds()
                    )
                    self._paused_until[owner] = max(self._paused_until[owner], until)
            self.end_calls()
            self._open.clear()

    @contextmanager
    def watching(self, call: Call) -> Iterator[Call]:
        is_thread = call.function.form == "plain"
        with self._lock:
            # The thread of a crashed queue may get here late.
            is_alive = call.life == self.life
            if is_alive:
                call.restarts = self.restarts
                self._open.append(call)
                self._judge_items(call)
                self._judge_limits(call)
                self._judge_repetitions(call)
            if self.is_finishing or (is_thread and self.is_leaving) or not (is_alive and call.function.waits):
                call.may_end.set_result(None)
        try:
            yield call
        except asyncio.CancelledError:
            are_stopped = all(self.story.job_of(name).name in self.stopped for name in call.items)
            self.demand(are_stopped or self.is_leaving, "S35.7 a call goes on while a task wants it", call)
            self.reached["cancelled call"] += 1
            if not are_stopped:
                call.done.update(call.items)
            raise
        finally:
            with self._lock:
                if call in self._open:
                    self._open.remove(call)

    def _judge_items(self, call: Call) -> None:
        function, items, jobs = call.function, call.items.values(), list(map(self.story.job_of, call.items))
        self.demand(1 <= len(items) <= function.size, "S35.1 at most `size` items", call)
        self.demand(self.barred.isdisjoint(call.items), "S35.7 no cancelled or held item", call)
        # Inputs and children are bound without other arguments.
        models = {
            None if "/" in name else self.story.jobs[name].arguments.get("model") for name in call.items
        }
        self.demand([one or "small" for one in models] == [call.model], "S35.2 equal arguments", call)
        if function.by_host:
            self.demand(len(set(map(host_of, items))) == 1, "S35.2 equal keys of limit_by", call)
        if function.host_rate:
            self.demand(len(self._rate_keys(call)) == 1, "S35.2 equal keys of key_of", call)
        if self.story.has_middleware:
            tenants = {job.options["metadata"]["tenant"] for job in jobs}
            self.demand(tenants == {call.tenant}, "S35.2 equal metadata", call)
        if function.cache:
            self.demand(len(set(items)) == len(items), "S35.10 one of equal items", call)
        if len(items) > 1:
            self.reached.update(["merged", function.form, *(item.split()[1] for item in items)])
            self.reached.update(name.rpartition("/")[2] for name in call.items if "/" in name)
            self.reached.update(filter(None, [function.cache, len(items) == function.size and "full"]))

    def _rate_keys(self, call: Call) -> set[str | None]:
        """Tasks with an output among their arguments share one key (S14.4)."""
        return {
            None if "/" not in name and self.story.jobs[name].through else host_of(item)
            for name, item in call.items.items()
        }

    def _judge_limits(self, call: Call) -> None:
        function = call.function
        self.demand(len(self._open) <= self.story.slots, "S35.6 a slot for each call", self._open)
        if function.max_concurrent:
            alike = [one for one in self._open if one.limited == call.limited]
            self.demand(len(alike) <= function.max_concurrent, "S35.6 max_concurrent", alike)
        names = [name for one in self._open for name in one.items]
        groups = [group for name in names if (group := self.story.job_of(name).options.get("group"))]
        self.demand(len(set(groups)) == len(groups), "S35.3 one task of each ordered group", self._open)
        is_paused = self._clock.monotonic() < self._paused_until[call.life, call.limited]
        self.demand(not is_paused, "S14.16 no call during a pause", call)
        for rate in function.rates:
            self._judge_rate(call, rate, ("own", rate, call.limited))
        if function.host_rate:
            self._judge_rate(call, function.host_rate, ("host", function.name, *self._rate_keys(call)))

    def _judge_rate(self, call: Call, rate: RateLimit, key: tuple) -> None:
        # The clock may move while a thread is on its way, so its start is known only to lie after its claims.
        now = self._clock.now()
        earliest = max(map(self.claimed_at.get, call.items)) if call.function.form == "plain" else now
        starts = self._starts[key]
        starts.append(_Start(earliest, min(map(self.claimed_at.get, call.items)), call.life))
        # S14.21: a crash may have come before the write that corrects the time of a start.
        within = sum(now - (one.at if one.life == call.life else one.claimed_at) < rate.per for one in starts)
        self.demand(within <= rate.starts, "S35.6 a rate counts each call", call)

    def _judge_repetitions(self, call: Call) -> None:
        for name in call.items:
            earlier, self._latest[name] = self._latest.get(name), call
            if earlier and name in earlier.done:
                repeated = self._repeated[earlier.restarts]
                repeated.add(earlier)
                most = self.story.slots if earlier.restarts < call.restarts else 0
                self.demand(len(repeated) <= most, "S35.8 a restart repeats one call a slot", repeated)
                self.reached["repeated call"] += 1
