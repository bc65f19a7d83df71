"""The task function of the cached calls of a program.

It has a module to itself, because the cache compares the objects of a function's own module by value. The state of
`Handlers` differs at each start of a queue, so no entry would outlast a stop or a kill.
"""

from typing import Any

from durable_queue import task


def cached_function(handlers):
    @task(cache=True)
    async def cached_work(name: str, making: str, inputs: list[Any]) -> Any:
        return await handlers.work(name, making, inputs)

    return cached_work
