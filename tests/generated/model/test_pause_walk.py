"""Random outages of a server that answers with short pauses, which the whole hours of the queue walk cannot show."""

import asyncio
from collections import Counter
from datetime import datetime, timedelta
from random import Random

import attrs
import pytest

from durable_queue import DurableQueue, FakeQueueClock, MemoryQueueStorage, RetryAfter, task
from durable_queue.testing import crash
from tests.core.engine.common import MINUTE, SECOND, tries
from tests.helpers.settling import settle

pytestmark = pytest.mark.slow

ATTEMPTS = 3


def doubled(times: int) -> timedelta:
    return min(timedelta(milliseconds=10) * 2 ** min(times, 20), MINUTE)


@attrs.define
class Job:
    due: datetime
    status: str = "pending"
    attempts: int = 0
    refusals: int = 0


class Model:
    """S14.16 to S14.18 for the tasks of one type.

    Attributes:
        pauses: the ends of those that have begun since a call has last returned.
        head_start: the number of the job that has one, and its end.
        reached: how often each case has come up.
    """

    def __init__(self, now: datetime, slots: int) -> None:
        self.now = self.paused_until = now
        self.slots = slots
        self.jobs: list[Job] = []
        self.pauses: list[datetime] = []
        self.head_start: tuple[int | None, datetime] = None, now
        self.reached: Counter[str] = Counter()

    @property
    def running(self) -> list[int]:
        return [number for number, job in enumerate(self.jobs) if job.status == "running"]

    def next_moment(self) -> datetime:
        times = [self.paused_until, self.head_start[1], *(job.due for job in self.jobs)]
        return min((time for time in times if time > self.now), default=self.now + SECOND)

    def start_what_may(self) -> None:
        for number, job in enumerate(self.jobs):
            is_ready = job.status in ("pending", "retryScheduled") and job.due <= self.now
            if not is_ready or len(self.running) == self.slots or self.paused_until > self.now:
                continue
            if self.head_start[1] > self.now:
                self.reached["held back by a head start"] += 1
                continue
            job.status, job.attempts = "running", job.attempts + 1
            if job.refusals >= 5:
                self.head_start = number, self.now + doubled(job.refusals)

    def end(self, number: int, wait: timedelta | None) -> None:
        """A call returns, or with a wait it is refused."""
        if self.head_start[0] == number:
            self.head_start = None, self.now
        if wait is None:
            self.jobs[number].status, self.pauses = "completed", []
        else:
            self._refuse(self.jobs[number], wait)

    def _refuse(self, job: Job, wait: timedelta) -> None:
        useless = max(sum(end <= self.now for end in self.pauses), job.refusals - 5)
        if wait and useless and wait < doubled(useless):
            wait = doubled(useless)
            self.reached["longest pause" if wait == MINUTE else "grown pause"] += 1
        if wait and self.paused_until <= self.now:
            self.pauses.append(self.now)
        if wait:
            self.paused_until = max(self.paused_until, self.now + wait)
            self.pauses[-1:] = [self.paused_until] if self.pauses else []
        if job.refusals and useless < 25:
            job.attempts -= 1
        job.status = "retryScheduled" if job.attempts < ATTEMPTS else "failed"
        job.due, job.refusals = self.now + wait, job.refusals + 1
        self.reached[job.status] += 1


class Walk:
    """A queue beside its model. A call runs until a step ends it."""

    def __init__(self, seed: int) -> None:
        self._dice, self._clock, self._storage = Random(seed), FakeQueueClock(), MemoryQueueStorage()
        self.model = Model(self._clock.now(), slots=1 + seed % 3)
        self._answers: dict[int, asyncio.Future[timedelta | None]] = {}
        self._chance_of_return = self._dice.choice((0, 0.02, 0.2))
        self._waits = self._dice.choices((0 * SECOND, SECOND / 1000, SECOND, SECOND, 2 * MINUTE), k=2)

        @task(retry_policy=tries(ATTEMPTS))
        async def request(number: int) -> None:
            self._answers[number] = asyncio.get_running_loop().create_future()
            if (wait := await self._answers[number]) is not None:
                raise RetryAfter(wait)

        self._request = request

    async def run(self, steps: int) -> Counter[str]:
        weights = {self._end: 12, self._wait: 8, self._enqueue: 1, self._sleep: 1, self._crash: 0.3}
        await self._start()
        try:
            for step in [self._enqueue, *self._dice.choices(list(weights), weights.values(), k=steps)]:
                await step()
                await settle()
                self.model.now = self._clock.now()
                self.model.start_what_may()
                await self._compare()
        finally:
            await crash(self._queue)
        return self.model.reached

    async def _compare(self) -> None:
        found = [
            (one.status.value, one.attempts, one.next_attempt_at) for one in await self._queue.get_tasks()
        ]
        assert found == [
            (job.status, job.attempts, job.due if job.status == "retryScheduled" else None)
            for job in self.model.jobs
        ]

    async def _start(self) -> None:
        self._queue = DurableQueue(
            self._storage, clock=self._clock, tasks=[self._request], max_concurrent_tasks=self.model.slots
        )
        await self._queue.start()

    async def _enqueue(self) -> None:
        await self._queue.enqueue(self._request.bind(len(self.model.jobs)))
        self.model.jobs.append(Job(due=self._clock.now()))

    async def _end(self) -> None:
        if running := self.model.running:
            number = self._dice.choice(running)
            wait = None if self._dice.random() < self._chance_of_return else self._dice.choice(self._waits)
            self._answers.pop(number).set_result(wait)
            self.model.end(number, wait)

    async def _wait(self) -> None:
        self._clock.advance(self.model.next_moment() - self._clock.now())

    async def _sleep(self) -> None:
        """S14.20: only the wall clock goes on."""
        self._clock.set(self._clock.now() + self._dice.choice((SECOND, MINUTE)))

    async def _crash(self) -> None:
        """S14.21: the pause goes on, and the count of the type is lost."""
        if not self.model.running:
            await crash(self._queue)
            await self._start()
            self.model.pauses = []


async def test_useless_pauses_grow_until_they_use_up_the_retries():
    """S14.16, S14.17, S14.18, S14.20, S14.21."""
    reached = Counter()
    for seed in range(8):
        reached += await Walk(seed).run(250)

    assert {"grown pause", "longest pause", "held back by a head start", "failed"} - reached.keys() == set()
