"""Ready tasks that let another go first: cleanups, scheduled runs, and last runs after interruptions."""

import asyncio
from collections import defaultdict
from datetime import timedelta

import pytest

from durable_queue import ManualGate, ReasonKind, TaskContext, TaskStatus, task
from durable_queue.testing import FAKE_START, advance, crash
from tests.core.engine.common import (
    DAY,
    HOUR,
    MINUTE,
    RUN,
    SECOND,
    atomic_only,
    counted_calls,
    memory_only,
    statuses,
    tries,
)
from tests.core.engine.handlers import fail
from tests.helpers.settling import settle
from tests.helpers.support import Anything, Work


class Program:
    """A job whose part "broken" fails at once. Every other part runs until its gate is set."""

    def __init__(self, make_queue, **options):
        self.log, self.gates, self.failing = [], defaultdict(asyncio.Event), {"broken"}
        self.network = ManualGate()

        @task(requires=["network"])
        async def part(name: str) -> str:
            self.log.append(name)
            if name == "postponing":
                TaskContext.current().postpone(delay=HOUR)
            elif name in self.failing:
                raise OSError
            else:
                await self.gates[name].wait()
            return name

        @task
        async def job(parts: list[str]) -> None: ...

        @task
        async def clean_up() -> None:
            self.log.append("cleanup")

        self.part, self.job, self.clean_up = part, job, clean_up
        self.queue = make_queue(
            tasks=[part, job, clean_up],
            gates={"network": self.network},
            **{"max_concurrent_tasks": 4} | options,
        )

    async def begin(self, *parts, steps=0):
        """Store the job, some steps behind it and a cleanup behind those; let the queue do what it can."""
        outputs = [one.output for one in (self.part.bind("broken"), *parts)]
        self.job_id = last = await self.queue.enqueue(self.job.bind(outputs))
        for _ in range(steps):
            last = await self.queue.enqueue(self.job.bind([]), depends_on=[last])
        self.cleanup_id = await self.queue.enqueue(
            self.clean_up.bind(), depends_on=[last], on_dependency_failure=RUN, priority=1
        )
        await self.queue.start()
        await settle()

    async def end(self, name):
        self.gates[name].set()
        await settle()

    async def id_of(self, name):
        parts = await self.queue.get_tasks(type=self.part)
        return next(one.id for one in parts if one.payload["name"] == name)


@pytest.fixture
async def program(make_queue):
    made = Program(make_queue)
    yield made
    await made.queue.stop(grace=0)


@pytest.mark.parametrize("steps", [0, 2])
async def test_a_cleanup_waits_for_the_parts_that_run(program, steps):
    """S4.10: also through the steps of a chain that have fallen with the job."""
    await program.begin(program.part.bind("a"), program.part.bind("b"), steps=steps)
    await program.end("b")

    assert program.log == ["broken", "a", "b"]
    told = await program.queue.explain(program.cleanup_id)
    assert ([one.kind for one in told.reasons], told.cause.task_id) == (
        [ReasonKind.DEPENDENCY],
        await program.id_of("a"),
    )
    assert "waits for the rest of the work that has failed or was cancelled: task" in told.sentence

    await program.end("a")
    assert program.log[-1] == "cleanup"


async def test_the_wait_of_a_cleanup_counts_as_ready_age(program, clock):
    """S15.4, S4.10."""
    await program.begin(program.part.bind("a"))
    clock.advance(MINUTE)

    assert (await program.queue.health()).oldest_ready_age == MINUTE
    assert program.log == ["broken", "a"]


@pytest.mark.parametrize("kind", ["key", "deduplication_key"])
async def test_a_cleanup_waits_for_a_part_with_a_key(program, kind):
    """S4.10."""
    await program.begin(program.part.bind("a").options(**{kind: "a"}))
    assert program.log == ["broken", "a"]

    await program.end("a")
    assert program.log[-1] == "cleanup"


@memory_only
async def test_many_waiting_cleanups_do_not_hide_a_part_of_their_own_type(program, monkeypatch):
    """S4.10, S14.4."""
    monkeypatch.setattr("durable_queue._core.rules.claims.MAX_SKIPPED", 2)
    await program.begin(program.part.bind("a"))
    program.gates["undo"].set()
    for _ in range(5):
        options = {"depends_on": [program.job_id], "on_dependency_failure": RUN, "priority": 1}
        await program.queue.enqueue(program.part.bind("undo"), **options)

    await program.queue.enqueue(program.part.bind("other"))
    await settle()

    assert program.log == ["broken", "a", "other"]


async def test_a_cleanup_does_not_pass_ready_parts_whatever_its_priority(make_queue):
    """S4.10."""
    program = Program(make_queue, max_concurrent_tasks=1)
    for name in "ab":
        program.gates[name].set()

    await program.begin(program.part.bind("a"), program.part.bind("b"))

    assert program.log == ["broken", "a", "b", "cleanup"]


async def test_a_cleanup_waits_for_a_cancelled_part_that_is_still_stopping(program):
    """S4.10."""
    program.failing.clear()
    await program.begin()

    await program.queue.cancel(program.job_id, force=False)
    await settle()
    assert program.log == ["broken"]

    await program.end("broken")
    assert program.log == ["broken", "cleanup"]


@pytest.mark.parametrize("how", ["retried", "held", "gate closed", "cancelled"])
async def test_a_cleanup_waits_for_a_retry_as_long_as_that_can_come(program, clock, how):
    """S4.10."""
    program.failing.add("flaky")
    await program.begin(program.part.bind("flaky").options(retry_policy=tries(2, HOUR)))
    assert program.log == ["broken", "flaky"]

    if how == "retried":
        clock.advance(HOUR)
    elif how == "gate closed":
        program.network.close()
    else:
        await (program.queue.hold if how == "held" else program.queue.cancel)(program.job_id)
    await settle()

    assert program.log[2:] == (["flaky", "cleanup"] if how == "retried" else ["cleanup"])


async def test_a_delay_or_a_postponement_does_not_keep_a_cleanup_back(program):
    """S4.10."""
    await program.begin(program.part.bind("late").options(delay=HOUR), program.part.bind("postponing"))

    assert program.log == ["broken", "postponing", "cleanup"]


async def test_a_cleanup_that_has_not_started_waits_for_the_retry_of_its_job(program):
    """S4.10."""
    await program.begin(program.part.bind("a"))
    program.failing.clear()
    await program.queue.retry(program.job_id)
    await program.end("a")
    assert program.log == ["broken", "a", "broken"]

    await program.end("broken")

    assert program.log[-1] == "cleanup"
    assert await statuses(program.queue, [program.job_id]) == ["completed"]


async def test_a_cleanup_waits_after_a_crash_too(make_queue):
    """S4.10."""
    first, second = Program(make_queue), Program(make_queue)
    await first.begin(first.part.bind("a"))
    await crash(first.queue)

    await second.queue.start()
    await settle()
    assert second.log == ["a"]

    await second.end("a")
    assert second.log == ["a", "cleanup"]


@atomic_only
async def test_a_cached_cleanup_waits_too(program):
    """S4.10, S29.1."""
    program.queue.register(program.clean_up, cache="arguments", replace=True)
    await program.queue.start()
    await program.queue.wait(await program.queue.enqueue(program.clean_up.bind()))
    await program.queue.stop()

    await program.begin(program.part.bind("a"))
    assert await statuses(program.queue, [program.cleanup_id]) == ["pending"]

    await program.end("a")
    assert (await program.queue.wait(program.cleanup_id)).skipped


@task
async def page(left: int) -> str:
    return page.bind(left - 1).output if left else "a"


@memory_only
@pytest.mark.parametrize("shape", ["wide", "chain", "nested"])
async def test_the_wait_of_a_cleanup_costs_in_proportion_to_the_parts(make_queue, shape):
    """S4.9, S4.10: the tree is not walked again for each part that ends."""

    async def cost_of(size):
        program = Program(make_queue, max_concurrent_tasks=2)
        program.queue.register(page)
        program.gates["a"].set()
        parts = [program.part.bind(page.bind(size if shape == "nested" else 0).output)]
        for _ in range(0 if shape == "nested" else size):
            parts.append(program.part.bind(parts.pop().output if shape == "chain" else "a"))
        with counted_calls() as calls:
            await program.begin(*parts)
            await program.queue.wait(program.cleanup_id)
        await program.queue.stop()
        assert program.log[-1] == "cleanup"
        return calls()

    assert await cost_of(80) < 5 * await cost_of(20)


@memory_only
@pytest.mark.parametrize(
    ("wait", "postpones", "warnings"), [(HOUR, False, 1), (90 * SECOND, False, 0), (HOUR, True, 0)]
)
async def test_a_long_wait_of_a_schedule_for_a_retry_gets_one_warning(
    make_queue, clock, caplog, wait, postpones, warnings
):
    """S18.10."""

    async def ping(task, context):
        return context.postpone(delay=wait) if postpones else await fail(task, context)

    queue = make_queue()
    queue.register(Work, ping, retry_policy=tries(2, wait))
    await queue.start()
    await queue.schedule("heartbeat", Work(), every=MINUTE)

    await advance(queue, clock, 3.25 * MINUTE)

    assert sum("the schedule 'heartbeat' starts no run" in line for line in caplog.messages) == warnings


async def test_a_held_run_does_not_stop_its_schedule(make_queue, clock):
    """S18.10."""
    queue = make_queue()
    queue.register(Work, fail, retry_policy=tries(2, DAY))
    await queue.start()
    first = await queue.schedule("hourly", Work(), every=HOUR)
    await advance(queue, clock, 2 * HOUR)
    assert len(await queue.get_tasks(status=TaskStatus.RETRY_SCHEDULED)) == 1

    await queue.hold(first.task_id)
    await queue.drain()

    assert len(await queue.get_tasks(status=TaskStatus.RETRY_SCHEDULED)) == 2


async def test_the_wait_of_a_run_for_an_earlier_one_counts_as_ready_age(make_queue, clock):
    """S15.4, S18.10."""
    queue = make_queue()
    queue.register(Work, fail, retry_policy=tries(2, DAY))
    await queue.start()
    await queue.schedule("hourly", Work(), every=HOUR)

    await advance(queue, clock, 2 * HOUR + 5 * MINUTE)

    assert (await queue.health()).oldest_ready_age == 5 * MINUTE


async def test_the_next_run_waits_for_the_retry_of_an_earlier_one(make_queue, clock):
    """S18.10: only the runs of that schedule wait."""
    log = defaultdict(list)

    @task(retry_policy=tries(2, 3.5 * HOUR))
    async def publish(name: str, hour: float) -> None:
        log[name].append(hour)
        if name == "prices" and len(log[name]) == 1:
            raise ConnectionError

    async with make_queue(tasks=[publish], max_concurrent_tasks=4) as queue:
        for name in "prices", "prices@home":
            await queue.schedule(
                name, lambda at, name=name: publish.bind(name, (at - FAKE_START) / HOUR), every=HOUR
            )
        for _ in range(6):
            await advance(queue, clock, timedelta(minutes=30))
        planned = next(one for one in await queue.schedules() if one.name == "prices")
        assert "waits for an earlier run of its schedule" in str(await queue.explain(planned.task_id))
        for _ in range(4):
            await advance(queue, clock, timedelta(minutes=30))

    assert log == {"prices": [1, 1, 2, 3, 4, 5], "prices@home": [1, 2, 3, 4, 5]}


@pytest.mark.parametrize("uses_attempts", [False, True])
async def test_two_tasks_on_their_last_run_after_crashes_do_not_run_at_once(make_queue, uses_attempts):
    """S7.18: no other task waits, and no earlier run does."""
    running, may_end = set(), defaultdict(asyncio.Event)

    async def work(task, context):
        name = task.value
        running.add(name)
        try:
            await may_end[name].wait()
        finally:
            running.remove(name)

    async def start():
        queue = make_queue(max_concurrent_tasks=3, max_interruptions=None if uses_attempts else 2)
        options = {"retry_policy": tries(3)} if uses_attempts else {"rerun_interrupted": True}
        queue.register(Anything, work, **options)
        await queue.start()
        return queue

    queue = await start()
    hungry, healthy = await queue.enqueue_all([Anything("hungry"), Anything("healthy")])
    for _ in range(2):
        await settle()
        assert running == {"hungry", "healthy"}
        await crash(queue)
        await settle()
        queue = await start()
    await queue.enqueue(Anything("new"))
    await settle()
    assert running == {"hungry", "new"}
    assert "another task that has its last run after interruptions" in str(await queue.explain(healthy))

    await crash(queue)
    await settle()
    queue = await start()
    may_end["healthy"].set()
    may_end["new"].set()
    await queue.drain()

    assert await statuses(queue, [hungry, healthy]) == ["failed", "completed"]
