"""A storage on a slow machine."""

import asyncio

from durable_queue import ForwardingStorage


class SlowReads(ForwardingStorage):
    """Takes real time to read tasks by their ids."""

    async def forward(self, name, method, /, *args, **options):
        if name in ("get", "get_many"):
            await asyncio.sleep(0.01)
        return await super().forward(name, method, *args, **options)
