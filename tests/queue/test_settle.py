"""`settle`, on which every test relies that says that something has not happened."""

import asyncio
import time

from tests.queue.common import pass_turns, settle, sqlite_only
from tests.sqlite.support import on_connection


@sqlite_only
async def test_settle_outlasts_slow_calls_of_sqlite_and_what_follows_them(storage):
    async def work():
        for _ in range(2):
            await on_connection(storage, lambda _: time.sleep(0.02))
            await pass_turns(50)

    working = asyncio.create_task(work())
    await settle()

    assert working.done()
