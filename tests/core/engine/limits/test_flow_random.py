"""Random limits, rates, gates and clocks against a simple model: never above a limit, and no task is forgotten."""

import asyncio
from collections import Counter
from datetime import timedelta
from random import Random

import pytest

from durable_queue import ManualGate, RateLimit, TaskStatus
from durable_queue.testing import advance
from tests.core.engine.common import pass_turns, tries
from tests.helpers.support import Other, Work

pytestmark = pytest.mark.slow

MILLISECOND, MINUTE = timedelta(milliseconds=1), timedelta(minutes=1)
CLASSES = (Work, Other)
READY = (TaskStatus.PENDING, TaskStatus.RETRY_SCHEDULED)


class Model:
    """What may start, told by the starts so far.

    Attributes:
        most: how many tasks of each type may run at once.
        gates: the gates of each type.
        rate: how many tasks with the same number may start within how many milliseconds, whatever their type.
        broken: what has started although it must not.
    """

    def __init__(self, random, clock):
        self.most = {kind.task_type: random.choice([1, 2, 99]) for kind in CLASSES}
        self.gates = {kind.task_type: ManualGate(is_open=random.random() < 0.5) for kind in CLASSES}
        self.rate = random.choice([(1, 200), (2, 100), (3, 700), (99, 1)])
        self.broken = []
        self._random = random
        self._clock = clock
        self._running = Counter()
        self._starts = []
        self._slept = 0

    async def handle(self, task, context):
        """Run for some turns of the event loop, and fail now and then."""
        name = task.task_type
        if self._running[name] == self.most[name]:
            self.broken.append(f"one more {name} than may run")
        if self.is_used_up(task.n):
            self.broken.append(f"one more of number {task.n} than may start")
        self._running[name] += 1
        self._starts.append((self._now(), task.n))
        await pass_turns(self._random.randrange(6))
        self._running[name] -= 1
        if self._random.random() < 0.2:
            raise ValueError

    def is_used_up(self, number):
        """Whether the rate lets no task with a number start now."""
        most, span = self.rate
        return [n for at, n in self._starts if at > self._now() - span].count(number) >= most

    def may_start(self, task):
        """Whether a task could start now, while no other runs."""
        is_due = task.next_attempt_at is None or task.next_attempt_at <= self._clock.now()
        is_ready = task.status in READY and is_due and not task.held
        return is_ready and self.gates[task.type].is_open and not self.is_used_up(task.payload["n"])

    def set_clock(self, milliseconds):
        """Move the wall clock alone. A rate takes a jump forward for a sleep."""
        self._slept += max(0, milliseconds)
        self._clock.set(self._clock.now() + milliseconds * MILLISECOND)

    def _now(self):
        return round(self._clock.monotonic() * 1000) + self._slept


async def flip(gate, turns):
    """Open or close a gate after some turns of the event loop."""
    await pass_turns(turns)
    (gate.close if gate.is_open else gate.open)()


@pytest.mark.parametrize("seed", [0, 1, 2, 3, 4, 15, 28])
async def test_no_limit_is_exceeded_and_whatever_may_start_does(make_queue, clock, seed):
    """S14.1, S14.2, S14.3, S14.5: at each rest of the queue, and in the end all tasks have run."""
    random = Random(seed)
    model = Model(random, clock)
    queue = make_queue(max_concurrent_tasks=random.choice([1, 3, 20]))
    most, span = model.rate
    queue.add_rate_limit("number", RateLimit(most, per=span * MILLISECOND), key_of=lambda task: task.n)
    for kind in CLASSES:
        queue.add_gate(kind.task_type, model.gates[kind.task_type])
        queue.register(
            kind,
            model.handle,
            max_concurrent=model.most[kind.task_type],
            requires=[kind.task_type],
            retry_policy=tries(3, random.choice([0, 100]) * MILLISECOND),
        )
    await queue.start()
    for _ in range(60):
        flipping = asyncio.create_task(flip(random.choice(list(model.gates.values())), random.randrange(30)))
        match random.randrange(4):
            case 0:
                tasks = [random.choice(CLASSES)(random.randrange(3)) for _ in range(random.randrange(1, 9))]
                delay = random.choice([0, 0, 300]) * MILLISECOND
                await queue.enqueue_all(tasks, priority=random.randrange(2), delay=delay)
            case 1:
                model.set_clock(random.choice([-2000, -1000, 1000, 2000]))
            case _:
                clock.advance(random.choice([1, 100, 200, 700]) * MILLISECOND)
        await flipping
        await queue.drain()
        assert [task for task in await queue.get_tasks() if model.may_start(task)] == []
    for gate in model.gates.values():
        gate.open()
    await advance(queue, clock, 2 * MINUTE)

    assert model.broken == []
    assert [task for task in await queue.get_tasks() if not task.status.is_terminal] == []
