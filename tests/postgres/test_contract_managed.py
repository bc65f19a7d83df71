"""The PostgreSQL storage keeps the contract on a managed server too: in a group role, and behind busy pools."""

from functools import partial

import pytest

from durable_queue.postgres import PostgresQueueStorage
from tests.contract.variants import without_kills, without_queries
from tests.postgres import test_contract


class _Managed(test_contract.TestPostgresQueueStorage):
    walk_examples = 1  # the base class takes the long walks through the same statements
    max_text_bytes, max_changes = 2**20, 100  # and the full sizes

    @pytest.fixture
    def outage(self):
        """These classes log in with other roles."""


@without_kills
@without_queries
@pytest.mark.long
class TestAsLoginOfGroupRole(_Managed):
    @pytest.fixture
    def open_storage(self, group_login, schema):
        return partial(PostgresQueueStorage, group_login, schema=schema)


@pytest.fixture(scope="class")
def busy_pool(request, pooler):
    with pooler.busy(request.cls.pool) as dsn:
        yield dsn


@without_kills
@without_queries
@pytest.mark.long
class TestBehindBusyPoolOfSessions(_Managed):
    """This pool never resets a session, so the lock of a killed client would stay."""

    pool = "session"

    @pytest.fixture
    def open_storage(self, busy_pool, schema):
        return partial(PostgresQueueStorage, busy_pool, schema=schema)


class _WithoutLock(PostgresQueueStorage):
    async def acquire_consumer(self):
        pytest.skip("a pool in transaction mode cannot keep the consumer lock")

    borrow_consumer = acquire_consumer


@without_kills
@pytest.mark.long
class TestBehindBusyPoolOfTransactions(_Managed):
    pool = "transaction"

    @pytest.fixture
    def open_storage(self, busy_pool, schema):
        return partial(_WithoutLock, busy_pool, schema=schema)
