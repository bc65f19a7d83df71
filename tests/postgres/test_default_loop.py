"""PostgreSQL from the event loop that `asyncio.run` makes. On Windows, psycopg cannot work in that loop."""

import asyncio
import os
import secrets

import pytest

from durable_queue import BlockingQueue, DurableQueue, task
from durable_queue.postgres import PostgresQueueStorage

pytestmark = pytest.mark.postgres


@task
async def double(number: int) -> int:
    return 2 * number


@pytest.fixture
def dsn(request):
    """Python under Wine cannot start the server, so `.ci/windows` starts one and passes its address."""
    return os.environ.get("OUTSIDE_POSTGRES") or request.getfixturevalue("postgres").dsn


def test_a_queue_runs_its_own_task_and_that_of_another_connection(dsn):
    schema = f"queue_{secrets.token_hex(4)}"

    def ask_from_elsewhere():
        with BlockingQueue(PostgresQueueStorage(dsn, schema=schema), tasks=[double], start=False) as client:
            return client.result(client.enqueue(double.bind(2)), timeout=60)

    async def serve():
        async with (
            PostgresQueueStorage(dsn, schema=schema) as storage,
            DurableQueue(storage, tasks=[double]) as queue,
        ):
            own = await queue.result(await queue.enqueue(double.bind(1)), timeout=60)
            return own, await asyncio.to_thread(ask_from_elsewhere)

    assert asyncio.run(serve()) == (2, 4)
