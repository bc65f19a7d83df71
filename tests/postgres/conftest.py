"""A storage, queues and connections of the application on a new schema."""

from contextlib import AsyncExitStack

import psycopg
import pytest

from durable_queue import DurableQueue
from durable_queue.postgres import PostgresQueueStorage
from tests.postgres.relay import Relay
from tests.support import Work


@pytest.fixture
async def stack():
    async with AsyncExitStack() as stack:
        yield stack


@pytest.fixture
def program(postgres, schema, stack):
    """A function that returns a queue with a storage of its own; `work` handles `Work`, `via` is a relay."""

    async def make(work=None, *, via=None, **options):
        dsn = postgres.dsn_of(port=via and via.port)
        storage = await stack.enter_async_context(PostgresQueueStorage(dsn, schema=schema))
        queue = DurableQueue(storage, **{"storage_retry_delay": 0.02, **options})
        stack.push_async_callback(queue.close, grace=0)
        queue.register(Work, work)
        return queue

    return make


@pytest.fixture
def connect(postgres, schema, stack):
    """A function that returns a connection of the application, on which a transaction has begun."""

    async def make(isolation="READ COMMITTED"):
        connection = await psycopg.AsyncConnection.connect(postgres.dsn)
        stack.push_async_callback(connection.close)
        await connection.set_isolation_level(psycopg.IsolationLevel[isolation.replace(" ", "_")])
        await connection.execute("SELECT")
        return connection

    return make


@pytest.fixture
def sessions(postgres):
    """A function that counts the sessions which storages have opened in this test."""
    [(began,)] = postgres.execute("SELECT extract(epoch FROM now())")
    query = """
        SELECT FROM pg_stat_activity WHERE application_name = 'durable_queue' AND extract(epoch FROM backend_start) > %s
    """
    return lambda: len(postgres.execute(query, [began]))


@pytest.fixture
def relay(postgres):
    """Ask for it before `program`, so that it outlives the storages."""
    with Relay(postgres.port) as relay:
        yield relay
