"""A number of slots that follows the tasks (S14.9)."""

import asyncio
from unittest.mock import Mock

from durable_queue import AdaptiveConcurrency, ConcurrencyReason, SystemLoad
from durable_queue.testing import advance
from tests.core.engine.common import MINUTE, SECOND, memory_only
from tests.core.engine.handlers import succeed
from tests.helpers.support import Work

pytestmark = memory_only


class Rounds:
    """Lets tasks in until every slot is taken, then all of them go on; each round is followed by a second."""

    def __init__(self, queue, clock):
        self.fails = False
        self._queue = queue
        self._clock = clock
        self._running = 0
        self._full = asyncio.Event()
        queue.register(Work, self._work)

    async def run(self, count=1):
        """Run rounds of twenty tasks."""
        for _ in range(count):
            self._full.clear()
            await self._queue.enqueue_all([Work(n) for n in range(20)])
            await advance(self._queue, self._clock, SECOND)

    async def _work(self, task, context):
        self._running += 1
        if self._running == (await self._queue.health()).slots_allowed:
            self._full.set()
        await self._full.wait()
        self._running -= 1
        if self.fails:
            raise ValueError


async def test_a_busy_queue_gets_more_slots_and_says_when(make_queue, clock):
    """S14.9: with tasks of a constant duration the number doubles up to its bound, as the health tells."""
    queue = make_queue(max_concurrent_tasks=AdaptiveConcurrency(1, 8))
    rounds = Rounds(queue, clock)
    began = clock.now()
    await queue.start()
    await rounds.run(5)

    decisions = queue.concurrency_decisions
    assert [(decision.before, decision.after) for decision in decisions] == [(1, 2), (2, 4), (4, 8)]
    assert {decision.reason for decision in decisions} == {ConcurrencyReason.FULL}
    assert [decision.at - began for decision in decisions] == [SECOND, 2 * SECOND, 3 * SECOND]
    assert (await queue.health()).slots_allowed == 8


async def test_failures_take_slots_away_while_running_tasks_go_on(make_queue, clock):
    """S14.9: down to the minimum when nothing succeeds any more."""
    queue = make_queue(max_concurrent_tasks=AdaptiveConcurrency(2, 8))
    rounds = Rounds(queue, clock)
    await queue.start()
    await rounds.run(2)
    rounds.fails = True
    await rounds.run(5)

    assert [decision.after for decision in queue.concurrency_decisions] == [4, 8, 6, 4, 3, 2]


async def test_a_ceiling_is_asked_for_only_while_tasks_start(make_queue, clock):
    """S14.9, S3.4: an idle queue judges nothing; a load above the ceiling takes a quarter of the slots."""
    load = Mock(side_effect=[SystemLoad(cpu=cpu, memory=0) for cpu in (0.1, 0.1, 0.95)])
    queue = make_queue(max_concurrent_tasks=AdaptiveConcurrency(2, 64, max_cpu=0.9, load=load))
    rounds = Rounds(queue, clock)
    await queue.start()
    for _ in range(3):
        await rounds.run()
        await advance(queue, clock, MINUTE)

    assert load.call_count == 3
    assert [decision.after for decision in queue.concurrency_decisions] == [4, 8, 6]
    assert queue.concurrency_decisions[-1].reason is ConcurrencyReason.CPU


async def test_a_load_that_cannot_be_read_changes_nothing(make_queue, clock, caplog):
    """S14.9: it is unknown then whether a ceiling is reached; the log says so once."""
    load = Mock(side_effect=[None, OSError("secret"), SystemLoad(cpu=0, memory=0)])
    queue = make_queue(max_concurrent_tasks=AdaptiveConcurrency(2, 64, max_cpu=0.9, load=load))
    rounds = Rounds(queue, clock)
    await queue.start()
    await rounds.run(3)

    assert [decision.after for decision in queue.concurrency_decisions] == [4]
    assert [
        record.getMessage() for record in caplog.records if "AdaptiveConcurrency" in record.getMessage()
    ] == ["load= of AdaptiveConcurrency raised TypeError; the number of slots stays until it answers"]


async def test_a_fixed_number_is_never_changed(make_queue, clock):
    """S3.2: without an `AdaptiveConcurrency` there is nothing to tell."""
    queue = make_queue(max_concurrent_tasks=3, work=succeed)
    await queue.start()
    await queue.enqueue_all([Work(n) for n in range(40)])
    await advance(queue, clock, MINUTE)

    assert queue.concurrency_decisions == []
    assert (await queue.health()).slots_allowed == 3
