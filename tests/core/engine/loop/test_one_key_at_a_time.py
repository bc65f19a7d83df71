"""Two tasks of one deduplication key never run at once, even if no dependency is left between them."""

import asyncio
from collections import defaultdict

import pytest

from durable_queue import DependencyFailurePolicy, ReasonKind, task
from durable_queue.testing import crash
from tests.core.engine.common import atomic_only, statuses
from tests.helpers.settling import settle

pytestmark = atomic_only


class Line:
    """The tasks "a", "b" and "c" have one key. They have failed, and one retry has lined them up."""

    def __init__(self, make_queue):
        self.is_online, self.running, self.may_end, self.ids = False, [], defaultdict(asyncio.Event), {}

        @task
        async def sync(name: str) -> None:
            if not self.is_online:
                raise ConnectionError
            self.running.append(name)
            try:
                await self.may_end[name].wait()
            finally:
                self.running.remove(name)

        @task
        async def report() -> None: ...

        self.sync, self.report = sync, report
        self.make_queue = lambda: make_queue(tasks=[sync, report], max_concurrent_tasks=4)
        self.queue = self.make_queue()

    async def line_up(self):
        await self.queue.start()
        for name in "abc":
            self.ids[name] = await self.queue.enqueue(self.sync.bind(name), deduplication_key="folder")
            await self.queue.drain()
        last = await self.queue.enqueue(self.report.bind(), depends_on=list(self.ids.values()))
        self.is_online = True
        await self.queue.retry(last, causes=True)
        await settle()

    async def end(self, name):
        self.may_end[name].set()
        await settle()


@pytest.fixture
async def line(make_queue):
    """The line, after its middle task was cancelled while the first runs."""
    made = Line(make_queue)
    await made.line_up()
    await made.queue.cancel(made.ids["b"])
    await settle()
    yield made
    await made.queue.stop(grace=0)


async def test_the_last_task_waits_for_the_first(line):
    """S2.22."""
    assert line.running == ["a"]

    await line.end("a")
    assert line.running == ["c"]

    await line.end("c")
    assert await statuses(line.queue, list(line.ids.values())) == ["completed", "cancelled", "completed"]


async def test_the_explanation_names_the_task_ahead(line):
    """S2.22, S15.7."""
    told = await line.queue.explain(line.ids["c"])

    assert [(one.kind, one.name) for one in told.reasons] == [(ReasonKind.DEPENDENCY, "same_key")]
    assert told.cause.task_id == line.ids["a"]
    assert "waits for another task with its deduplication key: task" in told.sentence


async def test_other_keys_go_on_meanwhile(line):
    """S2.22."""
    await line.queue.enqueue(line.sync.bind("other"), deduplication_key="other", priority=-1)
    await settle()

    assert line.running == ["a", "other"]


async def test_a_start_claims_only_one_of_two_ready_tasks(line):
    """S2.22: both are ready in the same transaction."""
    await crash(line.queue)
    line.queue = line.make_queue()
    await line.queue.start()
    await settle()

    assert line.running == ["a"]


async def test_a_new_task_of_the_key_runs_beside_neither(line):
    """S2.17, S2.22."""
    await line.queue.enqueue(line.sync.bind("d"), deduplication_key="folder", replace=True)

    for name in "acd":
        await settle()
        assert line.running == [name]
        await line.end(name)


class Rivals:
    """A holder has failed and is retried. It waits for the input of its cancelled successor, which still runs."""

    def __init__(self, make_queue):
        self.is_online, self.running, self.may_fail = False, [], asyncio.Semaphore(0)

        @task
        async def work(name: str, value: None = None) -> None:
            if not self.is_online:
                self.running.append(name)
                await self.may_fail.acquire()
                self.running.remove(name)
                raise ConnectionError

        self.work, self.queue = work, make_queue(tasks=[work], max_concurrent_tasks=2)

    async def meet(self, shape):
        options = {"deduplication_key": "key", "deduplicate_running": False, "group": "all"}
        await self.queue.start()
        holder = self.work.bind("holder")
        if shape == "holder with input":
            holder = self.work.bind("its user", holder.output)
        self.holder = await self.queue.enqueue(holder, **options)
        await settle()
        first = self.work.bind("input")
        if shape == "with depends_on":
            first = first.options(depends_on=[self.holder], on_dependency_failure=DependencyFailurePolicy.RUN)
        self.successor = await self.queue.enqueue(self.work.bind("successor", first.output), **options)
        await self.fail("holder")
        await self.queue.cancel(self.successor, force=False)
        await self.queue.retry(self.holder)
        await settle()

    async def fail(self, name):
        assert self.running == [name]
        self.may_fail.release()
        await settle()


@pytest.fixture(params=["plain", "with depends_on", "holder with input"])
async def rivals(make_queue, request):
    """The input has once waited for the holder."""
    made = Rivals(make_queue)
    await made.meet(request.param)
    yield made
    await made.queue.stop(grace=0)


async def test_a_retried_holder_and_the_input_of_its_cancelled_successor_form_no_cycle(rivals):
    """S2.15, S23.6."""
    await rivals.queue.cancel(rivals.holder)
    await rivals.fail("input")
    rivals.is_online = True

    assert await rivals.queue.retry_group("all") == len(await rivals.queue.get_tasks())
    await settle()
    assert await statuses(rivals.queue, [rivals.holder, rivals.successor]) == ["completed", "completed"]


async def test_the_retried_input_of_a_successor_waits_for_the_holder_again(rivals):
    """S2.10."""
    await rivals.fail("input")

    await rivals.queue.retry(rivals.successor)
    await settle()

    await rivals.fail("holder")
    assert rivals.running == ["input"]


async def test_a_failure_reads_no_dependency_that_has_had_to_complete(make_queue, flaky, monkeypatch):
    """Otherwise a stage that fails behind a wide parent would take quadratic time."""
    read, get_many = [], flaky.get_many

    async def note_reads(ids):
        read.extend(ids)
        return await get_many(ids)

    @task
    async def work(value: None = None, *, fails: bool = False) -> None:
        if fails:
            monkeypatch.setattr(flaky, "get_many", note_reads)
            raise ConnectionError

    queue = make_queue(storage=flaky, tasks=[work])
    await queue.start()
    first = await queue.enqueue(work.bind())
    last = await queue.enqueue(work.bind(work.bind(fails=True).options(depends_on=[first]).output))
    await queue.drain()

    assert first not in read
    assert await statuses(queue, [last]) == ["cancelled"]
