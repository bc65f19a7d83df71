"""A scenario drawn from a seed: graphs of random shape and policy, and whatever one can ask of a queue about them."""

import random
from collections.abc import Awaitable, Callable
from datetime import timedelta
from itertools import count
from typing import Any

from durable_queue import DependencyFailurePolicy, RetryPolicy, TaskStatus
from tests.stress.torture.jobs import ALWAYS, Chore, Job, Once, Rerun, Until
from tests.stress.torture.process_run import HOUR, SECOND, ProcessRun

ACTS = 60
"""How many things are done."""

GROUPS = ("red", "blue")
KEYS = ("one", "two", "three")
NOTES = ("first note", "second note")
"""The keys of the replacing calls."""

WAYS_TO_CANCEL = ({}, {"force": False}, {"force": False}, {"force": True})


class RandomScenario:
    """Does one thing after the other.

    Args:
        run: whose queue is used.
        seed: the same seed asks for the same things; how far the queue has come meanwhile differs.
    """

    def __init__(self, run: ProcessRun, seed: int) -> None:
        self._run = run
        self._chance = random.Random(seed)
        self._names = count(1)

    async def go(self) -> None:
        """Do all of it."""
        ways: dict[Callable[[], Awaitable[object]], int] = {
            self._enqueue_graph: 6,
            self._enqueue_others: 3,
            self._replace: 4,
            self._reschedule: 2,
            self._let_things_happen: 8,
            self._pass_time: 4,
            self._cancel: 3,
            self._retry: 3,
            self._report: 3,
            self._remove: 2,
            self._interrupt: 2,
        }
        await self._enqueue_graph()
        await self._run.ask("start")
        for _ in range(ACTS):
            await self._chance.choices(list(ways), list(ways.values()))[0]()

    async def _enqueue_graph(self) -> None:
        jobs = [self._job() for _ in range(self._chance.randint(2, 8))]
        stored = self._some_names(most=2)
        nodes = []
        for place, job in enumerate(jobs):
            needs = [other.name for other in jobs[:place] if self._chance.random() < 0.4]
            needs += [name for name in stored if self._chance.random() < 0.2]
            nodes.append((job, {"depends_on": needs, **self._options()}))
        # A node may stand before what it depends on.
        await self._run.enqueue_graph(*self._chance.sample(nodes, len(nodes)))

    async def _enqueue_others(self) -> None:
        options = self._options()
        if self._chance.random() < 0.3:
            await self._run.enqueue(self._job(), depends_on=self._some_names(most=2), **options)
            return
        options.pop("deduplication_key", None)
        enqueue = self._chance.choice([self._run.enqueue_all, self._run.enqueue_chain])
        await enqueue([self._job() for _ in range(3)], depends_on=self._some_names(most=1), **options)

    async def _replace(self) -> None:
        key = self._chance.choice(NOTES)
        for _ in range(self._chance.randint(1, 3)):
            job = Rerun(
                f"note {next(self._names)}",
                fails=self._chance.choice([0, 0, 1]),
                waits=self._chance.choice([None, None, *Until]),
            )
            times = self._chance.choice(
                [{}, {}, {"delay": SECOND}, {"delay": HOUR, "max_delay": 10 * SECOND}]
            )
            twice = RetryPolicy.fixed(max_attempts=2, delay=SECOND)
            await self._run.replace(
                job, key, priority=self._chance.choice([0, 2]), retry_policy=twice, **times
            )

    async def _reschedule(self) -> None:
        for name in self._some_names(most=6):
            changes = [{"delay": 0}, {"delay": HOUR}, {"priority": 3}, {"delay": SECOND, "priority": -1}]
            await self._run.ask("reschedule", name, **self._chance.choice(changes))

    async def _let_things_happen(self) -> None:
        for _ in range(self._chance.randint(1, 8)):
            # The storage answers in the order of the questions.
            await self._run.queue.counts()

    async def _pass_time(self) -> None:
        self._run.clock.advance(self._chance.choice([SECOND, 10 * SECOND, HOUR]))

    async def _cancel(self) -> None:
        if self._chance.random() < 0.3:
            await self._run.ask(
                "cancel_group", group=self._chance.choice(GROUPS), **self._chance.choice(WAYS_TO_CANCEL)
            )
        for name in self._some_names(most=2):
            await self._run.ask("cancel", name, **self._chance.choice(WAYS_TO_CANCEL))
        # The handlers that wait until they are told return now, whether they were cancelled or not.
        self._run.handlers.may_return.set()
        self._run.handlers.may_return.clear()

    async def _retry(self) -> None:
        for name in self._some_names(most=6):
            # After a purge of the newer note, a retry by hand would run the old arguments again, as it may.
            if not name.startswith("note"):
                await self._run.ask("retry", name)

    async def _report(self) -> None:
        for task in await self._run.queue.hand_offs():
            name, reference = task.payload["name"], task.hand_off_reference
            if self._chance.random() < 0.5:
                await self._run.ask("complete_hand_off", name, reference=reference, result="reported")
            else:
                await self._run.ask("fail_hand_off", name, error="rain", reference=reference)

    async def _remove(self) -> None:
        for name in self._some_names(most=3):
            await self._run.ask("delete", name)
        if self._chance.random() < 0.5:
            await self._run.ask(
                "purge", statuses=self._chance.choice([{TaskStatus.COMPLETED}, {TaskStatus.FAILED}])
            )

    async def _interrupt(self) -> None:
        if self._chance.random() < 0.5:
            await self._run.ask("stop", grace=timedelta(0))
        else:
            await self._run.crash()
            self._run.renew(slots=self._chance.choice([1, 3, 8]))
        await self._run.ask("start")

    def _job(self) -> Job:
        kind = self._chance.choice([Job, Job, Job, Rerun, Once, Chore])
        return kind(
            f"job {next(self._names)}",
            fails=self._chance.choice([0, 0, 0, 0, 1, ALWAYS]),
            waits=self._chance.choice([None] * 12 + list(Until)),
            hands_off=self._chance.random() < 0.1,
        )

    def _options(self) -> dict[str, Any]:
        chance = self._chance.random
        options: dict[str, Any] = {
            "on_dependency_failure": self._chance.choice(list(DependencyFailurePolicy)),
            "priority": self._chance.choice([0, 0, 1]),
        }
        if chance() < 0.5:
            options["retry_policy"] = RetryPolicy.fixed(
                max_attempts=self._chance.choice([2, 5]), delay=SECOND
            )
        if chance() < 0.3:
            options["group"] = self._chance.choice(GROUPS)
        if chance() < 0.15:
            options["deduplication_key"] = self._chance.choice(KEYS)
        if chance() < 0.15:
            options["delay"] = self._chance.choice([SECOND, HOUR])
        if chance() < 0.15:
            options["expires_in"] = self._chance.choice([SECOND, HOUR])
        return options

    def _some_names(self, most: int) -> list[str]:
        names = list(self._run.ids)
        return self._chance.sample(names, min(len(names), self._chance.randint(0, most)))


async def play_random(run: ProcessRun, *, seed: int) -> None:
    """Do random things."""
    await RandomScenario(run, seed).go()
