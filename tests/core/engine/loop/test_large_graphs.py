"""A large graph is linked in steps, between which the event loop gets a turn."""

import asyncio
from collections import Counter

from durable_queue import DurableQueue, MemoryQueueStorage
from durable_queue._core.rules import admission
from durable_queue._core.rules.transaction import CHECKPOINT_EVERY
from tests.helpers.support import Work


async def test_the_loop_gets_turns_while_a_long_chain_is_linked(clock, monkeypatch):
    turn, links_by_turn, link = 0, Counter(), admission._linked

    async def count_turns():
        nonlocal turn
        while True:
            turn += 1
            await asyncio.sleep(0)

    def counted_link(*args):
        links_by_turn[turn] += 1
        return link(*args)

    monkeypatch.setattr(admission, "_linked", counted_link)
    queue = DurableQueue(MemoryQueueStorage(), clock=clock)
    queue.register(Work)
    counting = asyncio.create_task(count_turns())

    await queue.enqueue_chain([Work()] * 3 * CHECKPOINT_EVERY)
    counting.cancel()

    assert max(links_by_turn.values()) == CHECKPOINT_EVERY
