"""A wrapper that counts the calls to a storage: ``python counting_storage.py``."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable

from durable_queue import DurableQueue, QueueStorage, task
from durable_queue.storage import ForwardingStorage
from durable_queue_sqlite import SqliteQueueStorage


class CountingStorage(ForwardingStorage):
    """Passes each call on to another storage, and counts it by the method's name."""

    def __init__(self, inner: QueueStorage) -> None:
        super().__init__(inner)
        self.calls: Counter[str] = Counter()

    async def forward[**P, T](
        self, name: str, method: Callable[P, Awaitable[T]], /, *args: P.args, **options: P.kwargs
    ) -> T:
        """Count one call, and pass it on."""
        self.calls[name] += 1
        return await method(*args, **options)


@task
async def greet(name: str) -> None:
    """Stand for any task."""
    print("Hello,", name)


async def main() -> None:
    """Run one task, and print the calls that the queue has made."""
    async with (
        CountingStorage(SqliteQueueStorage("queue.db")) as storage,
        DurableQueue(storage, tasks=[greet]) as queue,
    ):
        await queue.wait(await queue.enqueue(greet.bind("Ada")))
    for name, count in storage.calls.most_common():
        print(name, count)


if __name__ == "__main__":
    asyncio.run(main())
