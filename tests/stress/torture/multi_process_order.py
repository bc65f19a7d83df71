"""The part of `multi_process` in which all processes append to the same groups, and cancel and retry their calls."""

import asyncio
import time

from durable_queue import DurableQueueError
from tests.stress.torture.outbox import FATES

GROUP_EVERY = 3
"""Seconds on the monotonic clock, which all processes share, after which they go on to a new group."""


async def keep_appending(member):
    """Call until the member ends."""
    chance, outbox, queue = member.chance, member.outbox, member.queue
    while member.is_calling:
        await asyncio.sleep(chance.uniform(0, 0.8))
        group = f"item-{int(time.monotonic() / GROUP_EVERY)}"
        texts = [f"{member.name}-{next(member.numbers)}" for _ in range(chance.choice([1, 1, 2]))]
        fates = dict(zip(texts, chance.choices(FATES, [4, 3, 2, 1, 1], k=len(texts)), strict=True))
        try:
            await outbox.append(queue, group, fates, priority=chance.randrange(3))
            for steer in chance.choice([*[()] * 4, (outbox.cancel,), (outbox.cancel, outbox.retry)]):
                await asyncio.sleep(chance.uniform(0, 0.4))
                await steer(queue, group, texts[0])
        except DurableQueueError as error:
            if member.outcome_of(error) not in ("abandoned", "QueueClosedError", "QueueInUseError"):
                raise
    member.journal.note("finished")
