"""A storage, queues and connections of the application on a new schema."""

from contextlib import AsyncExitStack

import psycopg
import pytest

from durable_queue import DurableQueue
from durable_queue.postgres import PostgresQueueStorage
from tests.helpers.support import Work
from tests.postgres.pooler import Pooler
from tests.postgres.relay import Relay


@pytest.fixture
async def stack():
    async with AsyncExitStack() as stack:
        yield stack


@pytest.fixture
def program(postgres, schema, stack):
    """A function that returns a queue with a storage of its own; `work` handles `Work`, `via` is a relay."""

    async def make(work=None, *, via=None, dsn=None, **options):
        dsn = dsn or postgres.dsn_of(port=via and via.port)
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


@pytest.fixture(scope="module")
def pooler(postgres):
    with Pooler(postgres) as pooler:
        yield pooler


@pytest.fixture(scope="module")
def group_login(postgres):
    """The address of a login that has no rights of its own, and acts as a group role."""
    postgres.execute("CREATE ROLE queue_group; GRANT CREATE ON DATABASE postgres TO queue_group")
    dsn = postgres.add_role("queue_login", "NOINHERIT IN ROLE queue_group")
    postgres.execute("ALTER ROLE queue_login SET role = queue_group")
    yield dsn
    postgres.execute("DROP OWNED BY queue_group CASCADE; DROP ROLE queue_login, queue_group")


@pytest.fixture
def login(postgres, schema):
    """The address of a role that is named like the schema, and owns it. Ask for it before `program`."""
    dsn = postgres.add_role(schema)
    postgres.execute(f"CREATE SCHEMA AUTHORIZATION {schema}")
    yield dsn
    postgres.execute(f"DROP OWNED BY {schema} CASCADE; DROP ROLE {schema}")


@pytest.fixture
def slow_down(postgres, schema):
    """A function that makes each insert of a task take some seconds."""
    return lambda seconds: postgres.execute(f"""
        CREATE FUNCTION {schema}.slow() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN PERFORM pg_sleep({seconds}); RETURN new; END';
        CREATE TRIGGER slow BEFORE INSERT ON {schema}.tasks FOR EACH ROW EXECUTE FUNCTION {schema}.slow()
    """)


@pytest.fixture
def relay(postgres):
    """Ask for it before `program`, so that it outlives the storages."""
    with Relay(postgres.port) as relay:
        yield relay
