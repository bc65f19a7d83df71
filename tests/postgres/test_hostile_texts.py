"""The name of a schema is the only text that is a part of statements; tests/core/engine has the others (S1.10)."""

from enum import Enum

import psycopg
import pytest

from contract_tests import make_task
from durable_queue import DurableQueue, RetryPolicy, Save
from durable_queue.postgres import PostgresEffects, PostgresEnqueuer
from tests.helpers.support import Work


@pytest.mark.parametrize("name", ['x"; DROP TABLE tasks;--', "it's 100%(a)s {0} $$", "Mixed, Case.ü\\"])
async def test_any_name_is_a_schema(open_postgres, postgres, name):
    def work(task, context):
        with psycopg.connect(postgres.dsn) as db:
            return PostgresEffects(db, schema=name).done(context, "paid")

    async with open_postgres(schema=name) as storage:
        queue = DurableQueue(storage)
        queue.register(Work, work)
        async with queue:
            with psycopg.connect(postgres.dsn) as db:
                task_id = PostgresEnqueuer(db, queue).enqueue(Work())
            assert await queue.result(task_id, timeout=60) == "paid"
    assert postgres.execute(
        "SELECT FROM pg_tables WHERE schemaname = %s AND tablename = 'tasks'", [name]
    ) == [()]


async def test_an_enum_of_strings_counts_by_its_value(program):
    """Its `str` is "Name.MAIL"."""
    name, charges = Enum("Name", {"MAIL": "mail"}, type=str).MAIL, []

    async def work(task, context):
        await context.step(name, lambda: charges.append(1))
        return 1 // (context.attempt - 1)

    queue = await program(work)
    await queue.start()
    task_id = await queue.enqueue(Work(), group=name, retry_policy=RetryPolicy.fixed(max_attempts=2, delay=0))

    assert (await queue.result(task_id, timeout=60), charges) == (1, [1])
    assert [one.id for one in await queue.get_tasks(group=name)] == [task_id]


async def test_long_names_that_begin_alike_keep_their_order(open_postgres):
    """An index has only their beginning and a digest."""
    names = ["a", *("👾" * 900 + end for end in "\\ABab"), "👿"]
    names.sort()
    tasks = [make_task(name, group=name) for name in names]
    async with open_postgres() as storage:
        await storage.apply([Save(task) for task in reversed(tasks)])

        for place, after in enumerate(tasks, 1):
            assert await storage.get_by_status(after.status, limit=2, after=after) == tasks[place:][:2]
            assert await storage.get_groups(2, after.group) == names[place:][:2]
