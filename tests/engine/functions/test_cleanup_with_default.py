"""A task that takes `output_or` of a failed job waits for the other parts of that job."""

import asyncio
import math

import pytest

from durable_queue import ReasonKind, task
from durable_queue.testing import advance
from tests.engine.common import HOUR, RUN, atomic_only, tries
from tests.helpers.settling import settle

pytestmark = atomic_only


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
        async def clean_up(result: list[None] | None = None) -> None:
            self.log.append("cleanup")

        self.job, self.clean_up = job, clean_up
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


async def test_it_waits_for_the_retry_of_a_part(program, clock):
    """S4.10."""
    program.slow_fails = True
    program.may_end.set()
    await program.begin(attempts=2)
    assert program.log == []

    program.slow_fails = False
    await advance(program.queue, clock, HOUR)

    assert program.log == ["slow", "cleanup"]


@pytest.mark.parametrize("delay", [0, 3600])
async def test_it_does_not_wait_for_a_part_that_retries_without_end(program, delay):
    """S4.10: not even if that part is at work all the time."""
    await program.begin(attempts=None, delay=delay)

    program.slow_fails = True
    program.may_end.set()

    assert (await program.queue.wait(program.cleanup)).status == "completed"


async def test_a_dependent_with_the_policy_run_waits_for_such_a_part(program):
    """S4.10."""
    program.slow_fails = True
    program.may_end.set()
    await program.queue.start()
    job = await program.queue.enqueue(program.job.bind(None, 3600))

    await program.queue.enqueue(program.clean_up.bind(), depends_on=[job], on_dependency_failure=RUN)
    await program.queue.drain()

    assert program.log == []
