"""The PostgreSQL storage keeps the storage contract, with no part left out."""

from contextlib import asynccontextmanager
from functools import partial

import pytest

from contract_tests import QueueStorageContract
from durable_queue.postgres import PostgresQueueStorage
from durable_queue.tasks import effect_key
from tests.postgres.times import no_come_back


class TestPostgresQueueStorage(QueueStorageContract):
    durable = True
    answers_expiry = True
    claims_whole_store = True
    walk_examples = 8  # each step makes a hundred queries

    @pytest.fixture
    def open_storage(self, request, open_postgres, schema):
        if "outage" in request.fixturenames:
            return partial(PostgresQueueStorage, request.getfixturevalue("login"), schema=schema)
        return open_postgres

    @pytest.fixture
    def open_in_process(self, open_storage):
        return open_storage

    @pytest.fixture
    def outage(self, postgres, schema):
        """End the sessions of the role `login`, and refuse new ones. Other tests need the server to stay up."""

        @asynccontextmanager
        async def outage(storage):
            postgres.execute(f"ALTER ROLE {schema} NOLOGIN")
            ending = "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = %s"
            assert postgres.execute(ending, [schema])
            yield
            postgres.execute(f"ALTER ROLE {schema} LOGIN")

        return outage

    @pytest.fixture
    def damage(self, postgres, schema):
        async def damage(task_id):
            postgres.execute(f"UPDATE {schema}.tasks SET fields = 'no record' WHERE id = %s", [task_id])

        return damage

    @pytest.fixture(params=["locker", "locker, writer"])
    def lose_claim(self, request, postgres, schema):
        """End the session that holds the lock, or that and the one that writes."""

        async def lose_claim(storage):
            postgres.execute(
                f"SELECT pg_terminate_backend(pid, 5000) FROM {schema}.consumer, unnest(ARRAY[{request.param}]) AS pid"
            )

        with no_come_back:
            yield lose_claim

    @pytest.fixture
    def write_marker(self, postgres, schema):
        async def write_marker(storage, task, result_text):
            postgres.execute(
                f"SELECT {schema}.add_marker(%s, %s, %s, now())", [task.id, effect_key(task), result_text]
            )

        return write_marker
