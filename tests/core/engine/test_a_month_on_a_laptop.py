"""A month of a program whose computer sleeps, is switched off and has its clock set back (S14.20, S14.21, S18)."""

from collections import defaultdict
from datetime import UTC, date, datetime, timedelta
from random import Random
from zoneinfo import ZoneInfo

import pytest

from durable_queue import DurableQueue, RateLimit, Recurring, task
from durable_queue.testing import advance, crash, simulate
from tests.core.engine.common import DAY, HOUR, MINUTE, atomic_only

pytestmark = pytest.mark.slow

BERLIN = ZoneInfo("Europe/Berlin")
RATES = [RateLimit(2, per=HOUR), RateLimit(5, per=DAY)]
HOSTS = ("a", "b")

# In the first month, 02:30 does not exist on one day. In the second it comes twice.
STARTS = datetime(2030, 3, 12, 12, tzinfo=UTC), datetime(2030, 10, 12, 12, tzinfo=UTC)


class Laptop:
    """The program, and what a witness with a true clock sees of it.

    Attributes:
        requests: by host, the true times at which a request was sent.
        backed_up: the days whose backups have been finished, in order.
        at_work: by schedule, the runs of which a function is being called.
        overlaps: the schedules that have had two runs at work.
    """

    def __init__(self, storage, clock, dice):
        self.requests, self.backed_up = defaultdict(list), []
        self.at_work, self.overlaps = defaultdict(list), set()
        self._storage, self._clock, self._dice = storage, clock, dice
        self._slept = timedelta(0)
        self.queue = None

        @task(rate_limit=RATES, limit_by=lambda host: host)
        async def ask(host: str) -> None:
            self.requests[host].append(self.true_time)
            await clock.sleep_async(dice.randrange(1200))

        @task(retries=50, retry_delay=20 * MINUTE)
        async def copy(day: date) -> None:
            await self._work("backup", day, minutes=dice.randrange(240))
            if dice.random() < 0.2:
                raise OSError

        @task
        async def finish(day: date, copies: list[None]) -> None:
            self.backed_up.append(day)

        @task
        async def back_up(day: date) -> None:
            return finish.bind(day, [copy.bind(day).output for _ in range(2)]).output

        @task
        async def read_inbox() -> None:
            await self._work("inbox", object(), minutes=dice.randrange(400))

        self.ask, self._tasks = ask, [ask, copy, finish, back_up, read_inbox]
        self._schedules = [
            Recurring("backup", lambda at: back_up.bind(day_of(at)), cron="30 2 * * *", timezone=BERLIN.key),
            Recurring("inbox", read_inbox.bind(), every=3 * HOUR),
        ]

    @property
    def true_time(self):
        return timedelta(seconds=self._clock.monotonic()) + self._slept

    async def _work(self, schedule, run, *, minutes):
        self.at_work[schedule].append(run)
        if len(set(self.at_work[schedule])) > 1:
            self.overlaps.add(schedule)
        try:
            await self._clock.sleep_async(minutes * MINUTE)
        finally:
            self.at_work[schedule].remove(run)

    async def switch_on(self):
        self.queue = DurableQueue(
            self._storage,
            tasks=self._tasks,
            schedules=self._schedules,
            max_concurrent_tasks=6,
            max_interruptions=None,
            retention=HOUR,
        )
        await self.queue.start()

    async def work(self, length):
        await advance(self.queue, self._clock, length)

    async def live_through(self, event):
        absence = self._dice.choice([10, 60, 600, 600, 3600]) * MINUTE
        if event == "sleep":
            self._slept += absence
            self._clock.set(self._clock.now() + absence)
        elif event == "set back":
            self._set_back()
        else:
            await (crash(self.queue) if event == "kill" else self.queue.close(grace=0))
            self._clock.advance(absence)
            if event == "set back while off":
                self._set_back()
            await self.switch_on()

    def _set_back(self):
        self._clock.set(self._clock.now() - self._dice.randrange(1, 600) * MINUTE)


def day_of(instant):
    return instant.astimezone(BERLIN).date()


@atomic_only
@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 10))]
)
async def test_no_rate_is_exceeded_no_runs_overlap_and_each_day_has_one(storage, seed):
    """S14.20, S14.21, S18.3 to S18.5, S18.10."""
    dice, start = Random(seed), STARTS[seed % 2]
    events = ("sleep", "kill", "restart", "set back", "set back while off")
    with simulate(seed=seed, start=start) as clock:
        laptop = Laptop(storage, clock, dice)
        await laptop.switch_on()
        await laptop.queue.enqueue_all([laptop.ask.bind(host) for _ in range(200) for host in HOSTS])
        while clock.now() < start + 31 * DAY:
            await laptop.work(dice.randrange(1, 480) * MINUTE)
            await laptop.live_through(*dice.choices(events, (3, 3, 3, 1, 1)))
        last_day = day_of(clock.now())
        # Each missed backup takes its time.
        for _ in range(30):
            if last_day not in laptop.backed_up:
                await laptop.work(12 * HOUR)
        await laptop.queue.close(grace=0)

    for host in HOSTS:
        times = laptop.requests[host]
        for rate in RATES:
            assert (
                min(last - first for first, last in zip(times, times[rate.starts :], strict=False))
                >= rate.per
            )
        assert len(times) > 40
    assert laptop.overlaps == set()
    assert last_day in laptop.backed_up
    assert laptop.backed_up == [
        day_of(start) + number * DAY for number in range(1, len(laptop.backed_up) + 1)
    ]
