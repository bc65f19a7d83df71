"""A task that takes `output_or` of a failed job waits for the other parts of that job."""

import asyncio
import math

import pytest

from durable_queue import ReasonKind, task
from durable_queue.testing import advance
from tests.core.engine.common import HOUR, RUN, atomic_only, counted_calls, memory_only, tries
from tests.helpers.settling import settle


class Program:
    """A job whose part "broken" fails at once. Its part "slow" ends when the test lets it."""

    def __init__(self, make_queue):
        self.log, self.may_end, self.slow_fails = [], asyncio.Event(), False

        @task
        async def part(name: str) -> None:
            if name == "slow":
                await self.may_end.wait()
            if name == "broken" or self.slow_fails:
                raise OSError
            self.log.append(name)

        @task
        async def job(attempts: int | None, delay: int) -> list[None]:
            policy = tries(attempts or math.inf, delay)
            return [part.bind("broken").output, part.bind("slow").options(retry_policy=policy).output]

        @task
        async def clean_up(result: list[None] | int | None = None) -> None:
            self.log.append("cleanup")

        self.part, self.job, self.clean_up = part, job, clean_up
        self.queue = make_queue(tasks=[part, job, clean_up], max_concurrent_tasks=4)

    async def begin(self, attempts=1, delay=3600):
        await self.queue.start()
        self.cleanup = await self.queue.enqueue(
            self.clean_up.bind(self.job.bind(attempts, delay).output_or(None))
        )
        await settle()


@pytest.fixture
async def program(make_queue):
    made = Program(make_queue)
    yield made
    await made.queue.stop(grace=0)


@atomic_only
@pytest.mark.parametrize("attempts", [1, None], ids=["once", "without end"])
async def test_it_waits_for_a_part_that_runs(program, attempts):
    """S4.10."""
    await program.begin(attempts)
    assert program.log == []
    [reason] = (await program.queue.explain(program.cleanup)).reasons
    assert (reason.kind, reason.name) == (ReasonKind.DEPENDENCY, "failed_work")

    program.may_end.set()
    await program.queue.wait(program.cleanup)

    assert program.log == ["slow", "cleanup"]


@atomic_only
async def test_it_waits_for_the_retry_of_a_part(program, clock):
    """S4.10."""
    program.slow_fails = True
    program.may_end.set()
    await program.begin(attempts=2)
    assert program.log == []

    program.slow_fails = False
    await advance(program.queue, clock, HOUR)

    assert program.log == ["slow", "cleanup"]


@atomic_only
@pytest.mark.parametrize("delay", [0, 3600])
async def test_it_does_not_wait_for_a_part_that_retries_without_end(program, delay):
    """S4.10: not even if that part is at work all the time."""
    await program.begin(attempts=None, delay=delay)

    program.slow_fails = True
    program.may_end.set()

    assert (await program.queue.wait(program.cleanup)).status == "completed"


@atomic_only
async def test_a_dependent_with_the_policy_run_waits_for_such_a_part(program):
    """S4.10."""
    program.slow_fails = True
    program.may_end.set()
    await program.queue.start()
    job = await program.queue.enqueue(program.job.bind(None, 3600))

    await program.queue.enqueue(program.clean_up.bind(), depends_on=[job], on_dependency_failure=RUN)
    await program.queue.drain()

    assert program.log == []


@atomic_only
async def test_the_default_for_an_expired_call_comes_at_once(program, clock):
    """S4.10: its input is still running."""
    await program.queue.start()
    late = program.clean_up.bind([program.part.bind("slow").output]).options(expires_in=HOUR)
    answer = await program.queue.enqueue(program.clean_up.bind(late.output_or(None)))
    await settle()

    clock.advance(HOUR)

    assert (await program.queue.wait(answer)).status == "completed"


@task
async def step(number: int, before: object = None) -> int:
    if number % 5 == 0:
        raise OSError
    return number


def pages_of_one_index(size):
    index = step.bind(1, [step.bind(min(number, 1)).output for number in range(size)])
    return [step.bind(1, index.output_or(None)).options(priority=1) for _ in range(size)]


def steps_in_a_row(size):
    last = step.bind(1)
    for number in range(size):
        last = step.bind(number, last.output_or(0))
    return [last]


@memory_only
@pytest.mark.slow
@pytest.mark.parametrize("shape", [pages_of_one_index, steps_in_a_row])
async def test_many_defaults_take_linear_work(make_queue, shape):
    """S4.10: the tree of a failure is not walked again for each task that takes a default."""
    queue, calls = make_queue(tasks=[step]), []
    await queue.start()
    for size in (150, 600):
        await queue.pause()
        ids = await queue.enqueue_all(shape(size))
        with counted_calls() as count:
            await queue.resume()
            await queue.drain()
            calls.append(count())
        assert (await queue.get_task(ids[-1])).status == "completed"

    assert calls[1] < 5.5 * calls[0]


@atomic_only
async def test_a_retry_below_a_large_failed_job_is_seen(program):
    """S4.10: the queue has remembered that nothing of the job was left."""
    queue = program.queue
    queue.register(step)
    parts = [program.part.bind("broken"), program.part.bind("slow"), *(step.bind(1) for _ in range(60))]
    job = step.bind(1, [one.output for one in parts])
    program.slow_fails = True
    program.may_end.set()
    await queue.start()
    first, second = await queue.enqueue_all(
        [program.clean_up.bind(job.output_or(None)).options(delay=delay) for delay in (0, 3600)]
    )
    await queue.wait(first)
    program.may_end.clear()
    [slow] = [one for one in await queue.get_tasks(type=program.part) if one.payload["name"] == "slow"]
    await queue.retry(slow.id)

    await queue.reschedule(second, delay=0)
    await settle()

    assert program.log == ["cleanup"]
