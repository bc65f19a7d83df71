"""A dependency with the task's own deduplication key is needed if it had failed, and otherwise only comes first."""

import asyncio

import attrs
import pytest

from durable_queue import Update, task
from tests.core.engine.common import atomic_only
from tests.helpers.settling import settle

WAYS = pytest.mark.parametrize("way", ["value", "output", "output with options"])


class Program:
    """The call `append("first")` fails once the test lets it."""

    def __init__(self, make_queue):
        self.may_fail, self.appended = asyncio.Event(), []

        @task
        async def read() -> str:
            return "second"

        @task
        async def append(text: str) -> None:
            if text == "first":
                await self.may_fail.wait()
                raise ValueError
            self.appended.append(text)

        self._read, self._append = read, append
        self.queue = make_queue(tasks=[read, append], max_concurrent_tasks=2)

    async def begin(self):
        await self.queue.start()
        self.first = await self.queue.enqueue(self._append.bind("first"), deduplication_key="file")
        await settle()

    async def add_second(self, way):
        call = self._append.bind("second" if way == "value" else self._read.bind().output)
        options = {"deduplication_key": "file", "deduplicate_running": False, "depends_on": [self.first]}
        if way == "output with options":
            return await self.queue.enqueue(call.options(**options))
        return await self.queue.enqueue(call, **options)


@pytest.fixture
async def program(make_queue):
    made = Program(make_queue)
    await made.begin()
    return made


@WAYS
async def test_a_task_needs_one_of_its_key_that_had_failed(program, way):
    """S2.10, S4.3."""
    program.may_fail.set()
    await program.queue.drain()

    second = await program.queue.wait(await program.add_second(way))

    assert (second.status, second.last_failure.cause_task_id) == ("cancelled", program.first)
    assert program.first not in second.added_dependencies
    assert program.appended == []


@atomic_only
@WAYS
async def test_it_still_needs_that_task_after_a_retry_of_both(program, way):
    """S2.10."""
    program.may_fail.set()
    await program.queue.drain()
    second = await program.add_second(way)
    await program.queue.drain()

    await program.queue.retry(second, causes=True)

    assert (await program.queue.wait(second)).status == "cancelled"


@atomic_only
@WAYS
async def test_a_task_only_comes_after_the_active_holder_that_it_names(program, way):
    """S2.10."""
    second = await program.add_second(way)
    await settle()
    assert (await program.queue.counts())["completed"] == 0

    program.may_fail.set()

    assert (await program.queue.wait(second)).status == "completed"


@atomic_only
async def test_an_edge_without_a_mark_only_orders_the_two_tasks(program, storage):
    """S2.10: that is how earlier releases have stored it."""
    second = await program.add_second("value")
    await program.queue.stop(grace=0)
    unmarked = attrs.evolve(await storage.get(second), behind=frozenset(), tolerated=frozenset())
    await storage.apply([Update(unmarked)])

    program.may_fail.set()
    await program.queue.start()

    assert (await program.queue.wait(second)).status == "completed"
