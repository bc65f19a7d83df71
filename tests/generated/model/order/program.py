"""The program that a walk drives: its queues, and functions that end when they are told to."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack
from datetime import timedelta
from itertools import count
from typing import Any, NamedTuple

from durable_queue import (
    Call,
    Capability,
    DeadReason,
    DurableQueue,
    DurableQueueError,
    ManualGate,
    RetryAfter,
    RetryPolicy,
    RunState,
    StoredTask,
    TaskContext,
    TaskStatus,
    task,
)
from durable_queue.encryption import Keys, new_key
from durable_queue.serialization import make_converter
from durable_queue.testing import WRITES, FlakyStorage, crash
from tests.generated.model.order.facts import demand
from tests.generated.model.order.law import Witness
from tests.generated.model.order.steps import ENDINGS, ENQUEUES, MINUTE, Act, New, Step
from tests.generated.model.sides import Clock, OpenStorage
from tests.helpers.settling import settle

NOT_MADE = "not made"
"""The answer to an act that does not fit the state of the queue."""

_CONVERTER = make_converter()
_FUNCTIONS = {
    "once": {"rerun_interrupted": False},
    "twice": {"retry_policy": RetryPolicy.fixed(max_attempts=2, delay=MINUTE)},
    "gated": {"retry_policy": RetryPolicy.fixed(max_attempts=math.inf, delay=MINUTE), "requires": ["gate"]},
    "quick": {},
}


class Setting(NamedTuple):
    slots: int
    retention: int | None
    is_encrypted: bool
    raises_retry_after: bool


class Program:
    """A consumer, a second queue, and a third whose enqueue stays uncommitted for some steps.

    Attributes:
        is_finishing: whether all functions return at once, as ``quick`` always does.
    """

    def __init__(self, setting: Setting, witness: Witness, open_storage: OpenStorage, stack: AsyncExitStack):
        self.clock, self.gate = Clock(), ManualGate()
        self.is_finishing = False
        self._setting, self._witness = setting, witness
        self._open_storage, self._stack = open_storage, stack
        self._keys = Keys([new_key()]) if setting.is_encrypted else None
        self._functions = {kind: self._function(kind) for kind in _FUNCTIONS}
        # Ids that do not sort as they were made, and are the same when a walk is repeated.
        self._ids = (f"t{number * 7919 % 10007}" for number in count(1))
        self._id_of: dict[str, str] = {}
        self._endings: dict[str, asyncio.Future[Act]] = {}
        self._paused_until: dict[str, float] = {}
        self._may_be_paused_until: dict[str, float] = {}
        # The kinds whose last pause has begun in this step, and those with a pause before the clock went back.
        self._just_paused: set[str] = set()
        self._set_back: set[str] = set()
        self._throttled: dict[str, str] = {}
        self._may_be_unpaused: set[str] = set()
        self._hurried: set[str | None] = set()
        self._called_in_pause: list[str] = []
        self._uncommitted: tuple[Callable[[], None], Awaitable[Any]] | None = None

    async def open(self) -> None:
        self._storage, second, self._slow_storage = [
            FlakyStorage(await self._stack.enter_async_context(self._open_storage())) for _ in range(3)
        ]
        self._second, self._slow = self._make_queue(second), self._make_queue(self._slow_storage)
        self._stack.push_async_callback(self._close)
        self.queue = self._make_queue(self._storage)
        await self.queue.start()

    async def _close(self) -> None:
        await self._commit()
        for queue in self._slow, self._second, self.queue:
            await queue.close(grace=0)

    def _make_queue(self, storage: FlakyStorage) -> DurableQueue:
        return DurableQueue(
            storage,
            tasks=self._functions.values(),
            gates={"gate": self.gate},
            clock=self.clock,
            max_concurrent_tasks=self._setting.slots,
            retention=self._setting.retention,
            encryption=self._keys,
            storage_retry_delay=0,
            id_generator=self._ids.__next__,
            converter=_CONVERTER,
        )

    @property
    def is_started(self) -> bool:
        return self.queue.run_state is RunState.RUNNING

    def may_start(self, record: StoredTask) -> bool:
        """Whether a task has a slot, and waits for no time, release, gate or pause."""
        return (
            len(self._witness.listed.having(TaskStatus.RUNNING)) < self._setting.slots
            and (record.next_attempt_at is None or record.next_attempt_at <= self.clock.now())
            and not record.held
            and (record.type != "gated" or self.gate.is_open)
            and self.clock.monotonic() >= self._may_be_paused_until.get(record.type, 0)
            and not self._has_head_start(record.type)
        )

    def _has_head_start(self, kind: str) -> bool:
        """S14.18: whether a task that was refused five times in a row is running."""
        running = [one for one in self._witness.listed.values() if one.status is TaskStatus.RUNNING]
        return any(
            one.type == kind and one.last_failure and one.last_failure.refusals >= 5 for one in running
        )

    def _is_paused(self, kind: str) -> bool:
        return self.clock.monotonic() < self._paused_until.get(kind, 0)

    async def take(self, step: Step) -> tuple[list[Any], list[StoredTask]]:
        """Return the answer or the error of each act, and all tasks once the queue rests."""
        self._hurried = {act.target for act in step if act.verb in ("retry", "replay", "reschedule")}
        self._excuse_early_ends()
        self._just_paused.clear()
        answers = asyncio.gather(*(_outcome(self._act(act)) for act in step))
        await settle()
        while not answers.done():
            self.clock.poll()
            await asyncio.wait([answers], timeout=0.002)
        await self.rest()
        demand(not self._called_in_pause, "no call during a pause", f"{self._called_in_pause} has started")
        self._storage.clear()
        records = await self._second.get_tasks()
        self._id_of = {record.payload["name"]: record.id for record in records}
        return answers.result(), records

    def _excuse_early_ends(self) -> None:
        # Only if its call succeeds does a step end the pause of a task (S14.19). The queue walk judges that.
        active = {call.name for call in self._witness.listed.active}
        self._may_be_unpaused.update(
            kind
            for name, kind in self._throttled.items()
            # Once a task is deleted, a call for any other may end its pause.
            if name in self._hurried or (self._hurried and name not in active)
        )

    def _note_new_consumer(self) -> None:
        """S14.21: a pause that was stored by a clock that was ahead may begin again."""
        self._may_be_paused_until |= dict.fromkeys(self._set_back, self.clock.monotonic() + MINUTE)

    async def rest(self) -> None:
        await settle()
        self.clock.poll()
        await settle()

    def _may_go_unreviewed(self, act: Act) -> bool:
        """Whether an enqueue could meet a known fault of two queues on one storage object that is not shared.

        If a dependency ends during the enqueue, and no consumer runs at its commit, the new task waits for ever.
        """
        may_lack_consumer = act.verb == "begin enqueue" or (act.way == "elsewhere" and not self.is_started)
        return (
            act.verb in (*ENQUEUES, "begin enqueue")
            and may_lack_consumer
            and Capability.SHARED not in self._storage.capabilities
            and any(new.options.get("depends_on") and not new.options.get("in_order") for new in act.new)
        )

    def _would_keep_the_lock(self, act: Act) -> bool:
        """Whether an enqueue that stays uncommitted takes over a key, for which it may take the consumer's lock."""
        cancelled = {
            task.key for task in self._witness.listed.values() if task.status is TaskStatus.CANCELLED
        }
        keys = {new.options["key"] for new in act.new if "key" in new.options}
        return act.verb == "begin enqueue" and not keys.isdisjoint(cancelled)

    async def _act(self, act: Act) -> Any:
        if self._may_go_unreviewed(act) or self._would_keep_the_lock(act):
            return NOT_MADE
        match act.verb:
            case "pass time":
                self.clock.advance(timedelta(**act.options))
            case "set clock back":
                self.clock.set(self.clock.now() - timedelta(**act.options))
                self._set_back.update(self._may_be_paused_until)
            case "switch gate":
                (self.gate.close if self.gate.is_open else self.gate.open)()
            case "stop":
                await self.queue.stop(grace=0)
            case "start" if not self.is_started:
                self._note_new_consumer()
                await self.queue.start()
            case "crash" if self.is_started:
                await crash(self.queue)
                # S14.21: a pause outlasts the crash, unless that has come before the write.
                self._may_be_unpaused |= self._just_paused
                self.queue = self._make_queue(self._storage)
            case "begin enqueue" if self._uncommitted is None:
                release = self._slow_storage.gate("apply").release
                self._uncommitted = release, asyncio.create_task(_outcome(self._enqueue(self._slow, act)))
            case "commit" if self._uncommitted is not None:
                await self._commit()
            case "start" | "crash" | "begin enqueue" | "commit":
                return NOT_MADE
            case _:
                if act.way in ("write lost", "answer lost"):
                    self._storage.fail(WRITES, after_commit=act.way == "answer lost")
                return self._end(act) if act.verb in ENDINGS else await self._ask(act)
        return None

    async def _commit(self) -> None:
        if self._uncommitted is not None:
            (release, enqueue), self._uncommitted = self._uncommitted, None
            release()
            await enqueue
            self._slow_storage.clear()

    def _end(self, act: Act) -> str | None:
        ending = self._endings.pop(act.target, None)
        return NOT_MADE if ending is None or ending.done() else ending.set_result(act)

    async def _ask(self, act: Act) -> Any:
        can_go_elsewhere = act.verb in ENQUEUES or self._storage.consumer_mailbox is not None
        queue = self._second if act.way == "elsewhere" and can_go_elsewhere else self.queue
        listed = self._witness.listed
        match act.verb:
            case _ if act.verb in ENQUEUES:
                return await self._enqueue(queue, act)
            case "delete" if listed.has_work_below_a_dead_child:
                # A known limit: without that child, a cancel of the root no longer reaches the work.
                return NOT_MADE
            case "retry" if act.options.get("fresh") and listed.is_child_above_work(act.target):
                # A known limit: that cancels and detaches the work (S23.6), which can end the root's wait for it.
                return NOT_MADE
            case "purge" | "purge dead":
                return await queue.purge(**act.options)
            case "replay all":
                return await queue.replay(**act.options | {"reason": DeadReason(act.options["reason"])})
            case "retry_group" if any(listed[call].cancel_requested for call in listed.active):
                # It would wait for a function that only a later step ends.
                return NOT_MADE
            case "retry_group" | "cancel_group":
                return await getattr(queue, act.verb)(act.target, **act.options)
        if act.target not in self._id_of:
            return NOT_MADE
        return await getattr(queue, act.verb)(self._id_of[act.target], **act.options)

    async def _enqueue(self, queue: DurableQueue, act: Act) -> Any:
        members = list(self._members(act))
        if act.verb in ("enqueue", "begin enqueue"):
            [(call, options)] = members
            return await queue.enqueue(call, **options)
        return await getattr(queue, act.verb)([call.options(**options) for call, options in members])

    def _members(self, act: Act) -> Iterator[tuple[Call, dict[str, Any]]]:
        """Tell the witness of the calls that an act enqueues or spawns, and yield each with its options."""
        ahead = ()
        for name, kind, options in act.new:
            needs = tuple(other for other in options.get("depends_on", ()) if other in self._id_of)
            links = ahead[-1:] if act.verb == "enqueue_chain" else ()
            order = options["group"] if options.get("in_order") else None
            is_strict = options.get("in_order") in (True, "strict")
            self._witness.hear(name, order=order, is_strict=is_strict, needs=needs + links, ahead=ahead)
            ahead += (name,)
            yield (
                self._functions[kind].bind(name),
                options | {"depends_on": [self._id_of[one] for one in needs]},
            )

    def _function(self, kind: str):
        @task(type=kind, **_FUNCTIONS[kind])
        async def function(name: str, taken: Any = None) -> Any:
            if self._is_paused(kind) and kind not in self._may_be_unpaused:
                # An error that was raised here would only fail the task.
                self._called_in_pause.append(name)
            with self._witness.watching(name, await self._second.get_tasks()):
                if kind == "quick" or self.is_finishing:
                    return None
                # It ignores a request to stop, so that a cancelled tree stays at work.
                self._endings[name] = asyncio.get_running_loop().create_future()
                return self._obey(await self._endings[name], kind)

        return function

    def _obey(self, act: Act, kind: str) -> Any:
        match act.verb:
            case "raise" if self._setting.raises_retry_after:
                if not self._is_paused(kind):
                    self._may_be_unpaused.discard(kind)
                    self._throttled = {name: one for name, one in self._throttled.items() if one != kind}
                self._throttled[act.target] = kind
                # A call of the same step may reach the queue after this error.
                self._excuse_early_ends()
                self._paused_until[kind] = self._may_be_paused_until[kind] = self.clock.monotonic() + MINUTE
                self._just_paused.add(kind)
                self._witness.reached["pause"] += 1
                raise RetryAfter(MINUTE)
            case "raise":
                raise OSError(act.target)
            case "postpone":
                TaskContext.current().postpone(delay=MINUTE)
            case "spawn":
                for call, options in self._members(act):
                    TaskContext.current().spawn(call, **options)
            case "return children":
                return self._outputs(act.target, act.new)
        return None

    def _outputs(self, parent_name: str, children: tuple[New, ...]) -> list[Any]:
        parent, outputs = self._witness.calls[parent_name], {}
        for name, kind, given in children:
            options = dict(given)
            takes, is_tolerated = options.pop("takes", None), options.pop("is_tolerated", False)
            needs = (takes,) if takes in outputs else ()
            self._witness.hear(name, parent=parent, owner=None if "key" in options else parent, needs=needs)
            call = self._functions[kind].bind(name, outputs.get(takes)).options(**options)
            outputs[name] = call.output_or(None) if is_tolerated else call.output
        parent.needs += tuple(outputs)
        return list(outputs.values())


async def _outcome(call: Awaitable[Any]) -> Any:
    try:
        return await call
    except DurableQueueError as error:
        return error
