"""What the adapter assumes about aiosqlite's internals. Run this before raising its upper bound."""

import asyncio
import inspect
import logging
import sqlite3
from threading import Event, current_thread

import aiosqlite
import pytest

from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._connection import _renew_thread, run_in_thread

CHANGED = f"aiosqlite {aiosqlite.__version__} has changed; adapt durable_queue_sqlite/_connection.py: "


@pytest.mark.parametrize("name", ["_execute", "_conn", "stop"])
def test_its_names_exist(name):
    assert hasattr(aiosqlite.Connection, name), CHANGED + f"Connection.{name} is gone"


def test_it_takes_a_connector():
    parameters = list(inspect.signature(aiosqlite.Connection).parameters)
    assert parameters[:2] == ["connector", "iter_chunk_size"], CHANGED + "Connection has other parameters"


async def test_a_function_gets_the_connection_in_its_thread():
    async with aiosqlite.connect(":memory:") as connection:
        inner, thread = await run_in_thread(connection, lambda inner: (inner, current_thread()))

    assert isinstance(inner, sqlite3.Connection), CHANGED + "_conn is not what the connector returned"
    assert thread is not current_thread(), CHANGED + "_execute runs the function in the caller's thread"


async def test_calls_run_in_order_even_when_cancelled():
    ran, gate = [], Event()
    async with aiosqlite.connect(":memory:") as connection:
        functions = [lambda _: gate.wait(10), lambda _: ran.append(1), lambda _: ran.append(2)]
        calls = [asyncio.ensure_future(run_in_thread(connection, function)) for function in functions]
        await asyncio.sleep(0)
        calls[1].cancel()
        gate.set()
        await asyncio.wait(calls)

    assert ran == [1, 2], CHANGED + "_execute skips or reorders calls"


async def test_a_connection_runs_in_a_renewed_thread():
    connection = aiosqlite.connect(":memory:")
    assert {"_tx", "_thread"} <= vars(connection).keys(), CHANGED + "Connection has other attributes"
    _renew_thread(connection)

    async with connection:
        thread = await run_in_thread(connection, lambda _: current_thread())

    assert thread.daemon, CHANGED + "Connection does not start its _thread"


async def test_the_thread_of_a_storage_is_a_daemon(storage):
    assert storage._connection._session.thread.daemon, CHANGED + "Connection() no longer creates the thread"


@pytest.mark.parametrize("level", [logging.INFO, logging.DEBUG, logging.NOTSET])
async def test_the_level_of_the_library_decides_about_the_lines_of_its_connections(path, caplog, level):
    """S1.8."""
    caplog.set_level(level, "durable_queue")
    caplog.set_level(logging.DEBUG)

    async with SqliteQueueStorage(path) as storage:
        await storage.get_all()

    assert any(record.name == "aiosqlite" for record in caplog.records) == (level != logging.INFO)
    assert logging.getLogger("aiosqlite").level == logging.NOTSET


async def test_a_connection_of_the_application_keeps_its_lines(storage, caplog):
    """S1.8."""
    caplog.set_level(logging.WARNING, "durable_queue")
    caplog.set_level(logging.DEBUG)

    async with aiosqlite.connect(":memory:") as connection:
        await connection.execute("SELECT 'mine'")

    assert "mine" in caplog.text
