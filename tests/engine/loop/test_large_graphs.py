"""A large graph is stored in steps, between which the event loop gets a turn."""

import asyncio
from collections import Counter

import pytest

from durable_queue import DurableQueue, MemoryQueueStorage
from durable_queue._core import admission
from durable_queue._core.transaction import CHECKPOINT_EVERY, Transaction
from durable_queue._engine.loop.writer import LARGE_WRITE
from tests.helpers.support import Work


@pytest.mark.medium
async def test_the_loop_gets_turns_while_a_long_chain_is_linked_and_before_it_is_written(clock, monkeypatch):
    turn, turns_of = 0, {}

    async def count_turns():
        nonlocal turn
        while True:
            turn += 1
            await asyncio.sleep(0)

    def watch(owner, name):
        function, turns = getattr(owner, name), turns_of.setdefault(name, [])

        def watched(*args):
            turns.append(turn)
            return function(*args)

        monkeypatch.setattr(owner, name, watched)

    watch(admission, "_linked")
    watch(Transaction, "changes")
    watch(MemoryQueueStorage, "_replace")
    queue = DurableQueue(MemoryQueueStorage(), clock=clock)
    queue.register(Work)
    counting = asyncio.create_task(count_turns())

    await queue.enqueue_chain([Work()] * (LARGE_WRITE + 1))
    counting.cancel()

    assert max(Counter(turns_of["_linked"]).values()) == CHECKPOINT_EVERY
    assert turns_of["changes"][0] < turns_of["_replace"][0]
