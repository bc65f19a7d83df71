"""Takes steps, has each judged, and shortens a walk that breaks a law."""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AsyncExitStack
from random import Random
from typing import Any

from durable_queue import (
    DependencyCycleError,
    QueueInUseError,
    StorageError,
    TaskNotFoundError,
    TaskStateError,
    TaskStatus,
)
from tests.generated.model.databases import Database
from tests.generated.model.order.facts import BrokenLawError, Listing, demand
from tests.generated.model.order.law import Witness
from tests.generated.model.order.program import NOT_MADE, Program, Setting
from tests.generated.model.order.retries import Retry
from tests.generated.model.order.steps import ENQUEUES, MINUTE, RETRIES, Act, Chooser, Step
from tests.generated.model.sides import OpenStorage
from tests.helpers.settling import run
from tests.helpers.waiting import DEADLINE

LENGTH = 50


class Walk:
    """One walk on a new store.

    Attributes:
        steps: those that it has taken, without those that finish all work.
        broken: the name of the law that it has broken, or None.
    """

    def __init__(self, seed: int, database: Database) -> None:
        self.seed, self.database = seed, database
        self.witness = Witness()
        self.steps: list[Step] = []
        self.broken: str | None = None
        choose = Random(f"setting {seed}").choice
        self._setting = Setting(
            choose([1, 3, 9, 9]),
            choose([None, 5 * MINUTE]),
            choose([False, False, True]),
            raises_retry_after=seed % 4 == 3,
        )
        self._lines = [f"Walk {seed} with {self._setting}"]

    def __str__(self) -> str:
        return "\n".join(self._lines)

    def go(self, steps: Sequence[Step] | None = None) -> "Walk":
        """Take these steps or drawn ones, and then finish all work."""
        with self.database() as open_storage:
            try:
                run(self._go(open_storage, self._draw() if steps is None else steps))
            except BrokenLawError as error:
                self.broken = error.args[0]
                self._lines.append("BROKEN: " + ": ".join(error.args))
            except Exception as error:
                error.add_note(str(self))
                raise
        return self

    def _draw(self) -> Iterator[Step]:
        chooser = Chooser(self.seed)
        for _ in range(LENGTH):
            yield chooser.draw(self.witness.listed, is_started=self._program.is_started)

    async def _go(self, open_storage: OpenStorage, steps: Iterable[Step]) -> None:
        async with AsyncExitStack() as stack:
            self._program = Program(self._setting, self.witness, open_storage, stack)
            await self._program.open()
            for step in steps:
                self.steps.append(step)
                await self._take(*step)
            await self._finish()

    async def _finish(self) -> None:
        self._program.is_finishing = True
        self._program.gate.open()
        # A consumer that is started stays so, because its next start could repair a task that was left waiting.
        await self._take(Act("commit", None, {}))
        await self._take(Act("start", None, {}))
        listed = self.witness.listed
        await self._take(
            *(Act("release", call.name, {}) for call in listed.active if listed[call].held),
            *(Act("return", call.name, {}) for call in listed.having(TaskStatus.RUNNING)),
        )
        await self._pass_all_times()
        # A task that goes on may fail by a dependency, and stop its group again.
        while stopping := self.witness.listed.stopping:
            await self._take(Act("cancel", stopping[0].name, {}))
            await self._pass_all_times()
        left = self.witness.listed.active
        demand(not left, "all tasks end", f"{left} is left")

    async def _pass_all_times(self) -> None:
        now = self._program.clock.now()
        last = max([now, *(task.next_attempt_at or now for task in self.witness.listed.values())])
        await self._take(Act("pass time", None, {"seconds": (last - now).total_seconds() + MINUTE}))

    async def _take(self, *step: Act) -> None:
        before = self.witness.listed
        self._lines.append(" & ".join(map(str, step)))
        async with asyncio.timeout(DEADLINE):
            answers, records = await self._program.take(step)
        states = ", ".join(f"{task.payload['name']} {task.status.value}" for task in records)
        self._lines.append(f"    {answers}: {states}")
        self.witness.judge(records)
        has_fault = any(act.way in ("write lost", "answer lost") for act in step)
        for act, answer in zip(step, answers, strict=True):
            if isinstance(answer, Exception):
                demand(_may_raise(act, answer, has_fault=has_fault), "calls are answered", repr(answer))
            elif answer != NOT_MADE:
                self.witness.reached[act.verb] += 1
        if len(step) == 1 and step[0].verb in RETRIES:
            self._judge_retry(step[0], answers[0], before)
        if len(step) == 1 and not has_fault and answers[0] != NOT_MADE:
            self._judge_stops(step[0], before)
        if self._program.is_started:
            self.witness.judge_waits(self._program.may_start)

    def _judge_stops(self, act: Act, before: Listing) -> None:
        """S32.11, S32.12: what an act that was alone in its step has done to the failed strict tasks."""
        after = self.witness.listed
        for call in before.stopping:
            is_waited_for = any(call in before.stops_of(one) for one in before.active if one in after.active)
            if act.verb in ("cancel", "cancel_group") and act.target in (call.name, call.order):
                demand(after[call].status is TaskStatus.CANCELLED, "a stop can be ended", f"{call} stays")
            elif (act.verb, act.target) == ("delete", call.name):
                is_needed = any(call.name in one.needs for one in before.active)
                demand(call not in after or is_needed, "a stop can be ended", f"{call} stays")
            elif act.verb == "purge dead" and is_waited_for:
                demand(call in after, "a purge ends no stop", f"{call} is gone")
            else:
                continue
            self.witness.reached[f"{act.verb} at a stop"] += is_waited_for

    def _judge_retry(self, act: Act, answer: Any, before: Listing) -> None:
        retry = Retry(self.witness, before)
        asked = [call for call in before.dead if act.target in (call.name, before[call].group)]
        is_of_many = act.verb in ("retry_group", "replay all")
        if isinstance(answer, TaskStateError) and (asked or is_of_many):
            # S6.8: a dependent that cannot come back is skipped, so it is no reason.
            spreads = is_of_many or "causes" in act.options
            retry.judge_refusal(asked, answer, spreads=spreads)
        elif not isinstance(answer, Exception) and answer != NOT_MADE:
            retry.judge_success(asked, self._program.clock.now(), may_skip=is_of_many)


def _may_raise(act: Act, error: Exception, *, has_fault: bool) -> bool:
    if isinstance(error, StorageError):
        return has_fault
    if act.verb in ENQUEUES and isinstance(error, TaskStateError | QueueInUseError | DependencyCycleError):
        # S22.6: the cancelled task with that key still runs, or a second queue has no way to ask the consumer.
        # A known limit: a cancelled task that stood behind the old holder of the key can also close a cycle.
        may_be_refused = not isinstance(error, QueueInUseError) or act.way == "elsewhere"
        return may_be_refused and any("key" in new.options for new in act.new)
    if act.verb in ENQUEUES:
        return isinstance(error, TaskNotFoundError) and any("depends_on" in new.options for new in act.new)
    return isinstance(error, TaskStateError | TaskNotFoundError)


def shorten(walk: Walk) -> Walk:
    """Return a walk that breaks the same law, and from which no single thing can be left out."""
    while True:
        longer = walk
        for number in reversed(range(len(walk.steps))):
            while number < len(walk.steps) and (shorter := _with_simpler_step(walk, number)):
                walk = shorter
        if walk is longer:
            return walk


def _with_simpler_step(walk: Walk, number: int) -> Walk | None:
    for step in _varied(walk.steps[number], _simpler_acts):
        steps = [*walk.steps[:number], step, *walk.steps[number + 1 :]]
        tried = Walk(walk.seed, walk.database).go([one for one in steps if one])
        if tried.broken == walk.broken:
            return tried
    return None


def _varied(items: tuple, simpler) -> Iterator[tuple]:
    """Yield the tuples in which one item is left out or is simpler."""
    for number, item in enumerate(items):
        before, after = items[:number], items[number + 1 :]
        yield before + after
        yield from ((*before, other, *after) for other in simpler(item))


def _simpler_acts(act: Act) -> Iterator[Act]:
    if act.way:
        yield act._replace(way=None)
    if act.verb == "retry":
        yield from _with_fewer_options(act)
    yield from (act._replace(new=new) for new in _varied(act.new, _with_fewer_options) if new)


def _with_fewer_options(item):
    for name in item.options:
        if name != "group":
            yield item._replace(options={key: value for key, value in item.options.items() if key != name})
