"""`settle`, on which every test relies that says that something has not happened."""

import asyncio
import socket
import time

import pytest

from durable_queue.storage import CallsUnderWay
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import pass_turns, sqlite_only
from tests.helpers.settling import settle
from tests.sqlite.support import on_connection, task


async def ends_in_settle(coroutine):
    """Return whether a coroutine that begins now has ended when `settle` returns."""
    working = asyncio.create_task(coroutine)
    await settle()
    has_ended = working.done()
    await working
    return has_ended


async def test_settle_outlasts_a_long_chain_of_callbacks():
    loop, left = asyncio.get_running_loop(), iter(range(10_000))

    def go_on():
        if next(left, None) is not None:
            loop.call_soon(go_on)

    go_on()
    await settle()

    assert list(left) == []


async def test_settle_outlasts_input_that_has_arrived():
    loop = asyncio.get_running_loop()
    sender, receiver = socket.socketpair()
    with sender, receiver:
        receiver.setblocking(False)

        async def work():
            loop.call_soon(sender.send, b"!")
            await loop.sock_recv(receiver, 1)
            await pass_turns(50)

        assert await ends_in_settle(work())


async def test_settle_outlasts_what_follows_an_earlier_settle():
    async def work():
        await settle()
        await pass_turns(50)

    working = asyncio.create_task(work())
    await pass_turns(1)
    await settle()

    assert working.done()


async def test_settle_does_not_wait_for_a_timer():
    sleeping = asyncio.create_task(asyncio.sleep(3600))
    await settle()

    assert sleeping.cancel()


@sqlite_only
async def test_settle_outlasts_slow_calls_of_sqlite_and_what_follows_them(storage):
    async def work():
        for _ in range(2):
            await on_connection(storage, lambda _: time.sleep(0.02))
            await pass_turns(50)

    assert await ends_in_settle(work())


async def test_settle_outlasts_each_kind_of_call(storage):
    async def work():
        for number in range(5):
            await storage.acquire_consumer()
            await storage.save(task(str(number)))
            await storage.count_by_status()
            await storage.release_consumer()

    assert await ends_in_settle(work())


@pytest.mark.parametrize("kind", ["sqlite", pytest.param("postgres", marks=pytest.mark.postgres)])
async def test_settle_outlasts_opening_compacting_and_closing(kind, request, tmp_path):
    is_file = kind == "sqlite"
    storage = SqliteQueueStorage(tmp_path / "q.db") if is_file else request.getfixturevalue("open_postgres")()

    async def work():
        for _ in range(3):
            async with storage:
                await storage.acquire_consumer()
                await storage.compact()

    assert await ends_in_settle(work())


async def test_settle_outlasts_a_call_of_postgres_whose_caller_was_cancelled(postgres, schema, open_postgres):
    async with open_postgres() as storage:
        postgres.execute(
            f"CREATE FUNCTION {schema}.dawdle() RETURNS trigger LANGUAGE plpgsql"
            " AS 'BEGIN PERFORM pg_sleep(0.2); RETURN NEW; END';"
            f"CREATE TRIGGER dawdle BEFORE INSERT ON {schema}.tasks FOR EACH ROW EXECUTE FUNCTION {schema}.dawdle()"
        )
        saving = asyncio.create_task(storage.save(task("a")))
        await pass_turns(1)
        saving.cancel()
        await settle()

        assert postgres.execute(f"SELECT count(*) FROM {schema}.tasks") == [(1,)]


async def test_the_calls_of_another_event_loop_are_counted_apart():
    async def count():
        return CallsUnderWay.of_running_loop().count

    with CallsUnderWay.of_running_loop():
        assert (await count(), await asyncio.to_thread(asyncio.run, count())) == (1, 0)
    assert await count() == 0
