"""Handlers on PostgreSQL, wherever they run."""

import os

import psycopg
import pytest

from durable_queue import BlockingQueue, RetryPolicy, TaskContext, task
from durable_queue.encryption import Keys, new_key
from durable_queue.postgres import PostgresEffects, PostgresEnqueuer
from tests.core.engine.common import assert_task
from tests.dask.servers import Cluster
from tests.helpers.support import Work


@task
def pay(dsn: str, schema: str) -> str:
    """Enqueue and mark in one transaction, and fail after its commit."""
    with psycopg.connect(dsn) as db:
        enqueuer = PostgresEnqueuer(db, schema=schema, encryption=Keys([os.environ["TEST_KEY"]]))
        enqueuer.register(Work)
        enqueuer.enqueue(Work())
        PostgresEffects(db, schema=schema).done(TaskContext.current(), "paid")
    raise ConnectionError


@pytest.mark.parametrize("place", ["thread", "process", pytest.param("dask", marks=pytest.mark.slow)])
@pytest.mark.long_after_first
async def test_marked_effects_happen_once(
    open_postgres, postgres, schema, place, stack, tmp_path, monkeypatch
):
    """S17.1, S27.3."""
    monkeypatch.setenv("TEST_KEY", key := new_key())
    if place == "dask":
        from durable_queue.dask import DaskRunner  # noqa: PLC0415 - slow to load

        cluster = stack.enter_context(Cluster(tmp_path))
        cluster.start(1)
        place = DaskRunner(cluster.address)

    with BlockingQueue(open_postgres(), encryption=Keys([key])) as queue:
        queue.register(Work, lambda work, context: None)
        queue.register(pay, run_in=place, retry_policy=RetryPolicy.fixed(max_attempts=5, delay=0))
        paid = queue.asynchronous.wait(queue.enqueue(pay.bind(postgres.dsn, schema)), timeout=90)

        assert_task(queue.call(paid), "completed", result="paid", skipped=True)
        assert len(queue.get_tasks(type="work")) == 1
