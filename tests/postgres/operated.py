"""Fixtures for the commands and the dashboard: a queue with tasks, a role that only reads, and a server that goes."""

import asyncio
import socket
from contextlib import ExitStack, contextmanager

import pytest

from durable_queue import Save


@pytest.fixture
def store(open_postgres):
    """A function that makes the queue and saves records in it."""

    def save(*tasks, **options):
        async def run():
            async with open_postgres(**options) as storage:
                await storage.apply([Save(one) for one in tasks])

        asyncio.run(run())

    return save


@pytest.fixture
def role(postgres, schema):
    """A function that returns the address of a new role, with SELECT on the queue or without any right."""
    with ExitStack() as stack:

        def create(*, may_read=True):
            name = f"{schema}_reader"
            postgres.execute(f"CREATE ROLE {name} LOGIN PASSWORD '{postgres.password}'")
            stack.callback(postgres.execute, f"DROP OWNED BY {name}; DROP ROLE {name}")
            if may_read:
                postgres.execute(f"GRANT USAGE ON SCHEMA {schema} TO {name}")
                postgres.execute(f"GRANT SELECT ON ALL TABLES IN SCHEMA {schema} TO {name}")
            return postgres.dsn_of(name)

        yield create


@pytest.fixture
def closed_port():
    """A port that refuses connections, and that nothing else can take."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound.getsockname()[1]


@contextmanager
def stopped(server):
    """Shut the server down for a block."""
    server.stop()
    try:
        yield
    finally:
        server.start()
