"""The pause between two polls of a shared storage grows with the time that a poll takes."""

import pytest

from durable_queue import FakeQueueClock
from durable_queue.storage import ForwardingStorage
from tests.core.engine.handlers import succeed
from tests.helpers.support import Work

pytestmark = pytest.mark.parametrize("storage", ["sqlite"], indirect=True)


class SeemsReal(FakeQueueClock):
    is_simulated = False


class Far(ForwardingStorage):
    """Each call takes `seconds` of a clock that only these calls move."""

    def __init__(self, inner, clock):
        super().__init__(inner)
        self.clock, self.seconds = clock, 0

    async def forward(self, name, method, /, *args, **options):
        self.clock.advance(self.seconds)
        return await method(*args, **options)


@pytest.mark.parametrize("seconds", [0.3, 1.5, 3])
async def test_drain_returns_on_a_slow_shared_storage(make_queue, storage, seconds):
    """S7.8."""
    far = Far(storage, clock := SeemsReal())
    queue = make_queue(storage=far, clock=clock, work=succeed)
    far.seconds = seconds
    await queue.start()
    try:
        await queue.wait(await queue.enqueue(Work()))
        assert (await queue.drain(timeout=60)).scheduled == 0
    finally:
        far.seconds = 0


@pytest.mark.parametrize(
    ("kind", "polls", "pause"),
    [
        (SeemsReal, [0.1, 0.1], 0.5),
        (SeemsReal, [0.25, 0.25], 1),
        (SeemsReal, [60, 60], 60),
        (SeemsReal, [0, 60], 0.5),
        (SeemsReal, [60, 60, 0], 0.5),
        (FakeQueueClock, [60, 60], 0.5),
    ],
    ids=["quick", "slow", "very slow", "slow once", "quick again", "fake clock"],
)
async def test_only_a_storage_that_stays_slow_is_polled_less_often(make_queue, storage, kind, polls, pause):
    """S3.4."""
    clock, left = kind(), list(polls)

    class SlowPolls(ForwardingStorage):
        is_timed = False

        async def changes_elsewhere(self):
            if self.is_timed and left:
                clock.advance(left.pop(0))
            return await super().changes_elsewhere()

    queue = make_queue(storage=(slow := SlowPolls(storage)), clock=clock)
    await queue.start()
    await queue.drain()
    slow.is_timed = True
    while left:
        clock.advance(clock.next_timer_at() - clock.now())
        await queue.drain()

    assert (clock.next_timer_at() - clock.now()).total_seconds() == pause
