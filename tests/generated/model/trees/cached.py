"""The task function of the cached calls of a program."""

from typing import Any

from durable_queue import task
from tests.helpers.unseen import unseen


def cached_function(handlers, *, has_cache_by):
    # The state of `Handlers` differs at each start of a queue, so no result would outlast a stop or a kill.
    get_handlers = unseen(handlers)
    options = (
        {"cache_by": lambda name, making, inputs: [name, making, inputs]} if has_cache_by else {"cache": True}
    )

    @task(**options)
    async def cached_work(name: str, making: str, inputs: list[Any]) -> Any:
        return await get_handlers().work(name, making, inputs)

    return cached_work
