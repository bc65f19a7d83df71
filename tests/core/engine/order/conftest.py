"""A program with an outbox, whose changes fail or stall as a test wishes."""

import asyncio
from collections import defaultdict

import pytest

from durable_queue import task
from tests.helpers.settling import settle


class Outbox:
    """Its `calls` are the texts that `send` has got. Those in `failing` raise, and those in `stalled` wait."""

    def __init__(self, make_queue):
        self.calls, self.failing, self.stalled = [], set(), {}
        self.began = defaultdict(asyncio.Event)
        self.in_order = "skip_failed"

        @task
        async def send(text: str) -> str:
            self.calls.append(text)
            self.began[text].set()
            if text in self.stalled:
                await self.stalled[text].wait()
            if text in self.failing:
                raise OSError(text)
            return text

        @task
        async def send_all(texts: list[str], has_keys: bool = False) -> list[str]:
            return [send.bind(text).options(key=text if has_keys else None).output for text in texts]

        @task
        async def try_all(texts: list[str], depth: int) -> list[str]:
            return try_all.bind(texts, depth - 1).output if depth else send_all.bind(texts).output_or([])

        self.send, self.send_all, self.try_all = send, send_all, try_all
        self.make_queue = lambda **options: make_queue(
            tasks=[send, send_all, try_all], max_concurrent_tasks=4, **options
        )
        self.queue = self.make_queue()

    async def add(self, change, **options):
        """Enqueue a text or a call at the end of the group "item"."""
        call = self.send.bind(change) if isinstance(change, str) else change
        return await self.queue.enqueue(call, **{"group": "item", "in_order": self.in_order} | options)

    async def run(self, *changes, failing=""):
        """Enqueue some changes and run all that is ready; return their ids. Some texts fail meanwhile."""
        self.failing = set(failing)
        ids = [await self.add(change) for change in changes]
        await self.queue.drain()
        self.failing = set()
        return ids

    async def sent(self):
        """Run all that is ready, and return the calls so far as one text."""
        await self.queue.drain()
        return "".join(self.calls)

    async def sent_so_far(self):
        """Return the calls as one text while one is stalled, after all that is ready has had its turn."""
        await self.queue.wait(await self.add("", group="other"))
        await settle()
        return "".join(self.calls)

    def stall(self, text):
        """Return the event that lets the call with a text go on."""
        return self.stalled.setdefault(text, asyncio.Event())


@pytest.fixture
def idle_outbox(make_queue):
    outbox = Outbox(make_queue)
    yield outbox
    for event in outbox.stalled.values():
        event.set()


@pytest.fixture
async def outbox(idle_outbox):
    await idle_outbox.queue.start()
    return idle_outbox
