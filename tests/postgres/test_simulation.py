"""`simulate` on PostgreSQL."""

import psycopg

from durable_queue import task
from durable_queue.postgres import PostgresEnqueuer, PostgresQueueStorage
from durable_queue.testing import simulate
from tests.testing.simulation import workflow
from tests.testing.simulation.shop import HOUR, add, make_queue


def test_a_seed_has_the_history_that_it_has_in_memory(postgres, schema):
    """S33.5."""
    history = workflow.history(1, lambda: PostgresQueueStorage(postgres.dsn, schema=schema))

    assert workflow.digest_of(history) in workflow.digests(1, runs=1)


def test_a_task_from_a_transaction_of_another_task_is_seen_before_time_passes(postgres, schema):
    @task
    def sign_up() -> str:
        with psycopg.connect(postgres.dsn) as connection:
            connection.execute("SELECT")
            return PostgresEnqueuer(connection, queue).enqueue(add.bind(1))

    storage = PostgresQueueStorage(postgres.dsn, schema=schema)
    with simulate(seed=1) as clock, make_queue(sign_up, store=storage) as queue:
        first = queue.enqueue(sign_up.bind())
        queue.wait(queue.enqueue(add.bind(0), delay=HOUR))
        added = queue.get_task(queue.result(first))

        assert (added.result, (clock.now() - added.updated_at).total_seconds()) == (2, HOUR)
