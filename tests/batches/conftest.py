"""A program with one batched function, which records its calls, and fails or stalls as a test wishes."""

import asyncio

import pytest

from durable_queue import batched, task
from tests.core.engine.conftest import clock as clock
from tests.core.engine.conftest import flaky as flaky
from tests.core.engine.conftest import make_queue as make_queue
from tests.core.engine.conftest import notes as notes
from tests.core.engine.conftest import programs as programs
from tests.core.engine.conftest import queue as queue
from tests.core.engine.conftest import storage as storage
from tests.helpers.settling import settle
from tests.helpers.waiting import eventually


class Shop:
    """Its function `price` gives ten times each number.

    Attributes:
        calls: the list of each call.
        errors: by number, what a call with that number raises.
        bad: the numbers that get an exception in the place of their result.
        may_return: calls wait while this is not set.
        cancelled: how many calls were cancelled.
    """

    def __init__(self, make_queue, size, *, queue=None, wait=0, split_on=(), **options):
        self.calls, self.errors, self.bad, self.cancelled = [], {}, set(), 0
        self.may_return = asyncio.Event()
        self.may_return.set()

        @task(**options)
        @batched(size, wait=wait, split_on=split_on)
        async def price(numbers: list[int], currency: str = "EUR") -> list[int | ValueError]:
            self.calls.append(list(numbers))
            try:
                await self.may_return.wait()
            except asyncio.CancelledError:
                self.cancelled += 1
                raise
            for number in self.errors.keys() & numbers:
                raise self.errors[number]
            return [ValueError(number) if number in self.bad else 10 * number for number in numbers]

        @task
        async def other(number: int) -> int:
            self.calls.append("other")
            await self.other_may_return.wait()
            return number

        self.other_may_return = asyncio.Event()
        self.other_may_return.set()
        self.price, self.other = price, other
        self.make_queue = lambda: make_queue(tasks=[price, other], **queue or {})
        self.queue = self.make_queue()

    async def add(self, numbers, *arguments, **options):
        return await self.queue.enqueue_all([self.price.bind(one, *arguments) for one in numbers], **options)

    async def run(self):
        """Run all that is ready, and return the calls so far."""
        if self.queue.run_state.value == "idle":
            await self.queue.start()
        await self.queue.drain()
        return self.calls

    async def stall(self, calls=1):
        """Start the queue if it is idle, and return when so many calls wait."""
        self.may_return.clear()
        if self.queue.run_state.value == "idle":
            await self.queue.start()
        await eventually(lambda: len(self.calls) >= calls)
        await settle()

    async def results(self, ids):
        return [await self.queue.result(one) for one in ids]

    async def attempts(self, ids):
        return [(await self.queue.get_task(one)).attempts for one in ids]


@pytest.fixture
def new_shop(make_queue):
    shops = []

    def make(size, **options):
        shops.append(Shop(make_queue, size, **options))
        return shops[-1]

    yield make
    for shop in shops:
        shop.may_return.set()
        shop.other_may_return.set()
