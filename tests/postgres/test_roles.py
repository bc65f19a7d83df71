"""Logins that act as a group role, passwords that rotate, and the settings of a role (S28.2, S28.3)."""

import asyncio

import pytest

from contract_tests import make_task
from durable_queue import StorageError
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.postgres import PostgresQueueStorage, _link
from tests.core.engine.common import assert_task
from tests.helpers.support import Work
from tests.helpers.waiting import eventually
from tests.postgres.held import Held, running
from tests.postgres.times import quick


@quick
async def test_a_slow_statement_of_a_group_role_is_waited_for(group_login, schema, slow_down):
    async with PostgresQueueStorage(group_login, schema=schema) as storage:
        slow_down(1.5)
        await storage.save(make_task())

        assert await storage.get("task") == make_task()


@pytest.mark.parametrize("first_is_revoked", [False, True])
@quick
async def test_a_slow_statement_outlasts_a_rotation_of_the_login(
    group_login, login, postgres, schema, slow_down, first_is_revoked
):
    postgres.execute(f"GRANT queue_group TO {schema}; ALTER ROLE {schema} SET role = queue_group")
    postgres.execute(f"ALTER SCHEMA {schema} OWNER TO queue_group")
    addresses = [login]
    async with PostgresQueueStorage(lambda: addresses[-1], schema=schema) as storage:
        addresses.append(group_login)
        if first_is_revoked:
            postgres.execute(f"ALTER ROLE {schema} NOLOGIN")
        slow_down(1.5)
        await storage.save(make_task())

        assert await storage.get("task") == make_task()


@pytest.mark.parametrize(
    "case", ["no other login", "another login", "another login, and the session has ended"]
)
@quick
async def test_a_call_on_a_dead_connection_ends_after_a_rotation(
    relay, group_login, login, postgres, schema, monkeypatch, case
):
    """S28.4."""
    has_ended = case.endswith("has ended")
    monkeypatch.setattr(_link, "MAX_DOUBTS", 1000 if has_ended else 2)
    addresses = [postgres.dsn_of(schema, port=relay.port)]
    async with PostgresQueueStorage(lambda: addresses[-1], schema=schema) as storage:
        postgres.execute(f"ALTER ROLE {schema} NOLOGIN")
        if case != "no other login":
            addresses.append(group_login)
        relay.silence(new_ones=False)
        if has_ended:
            postgres.execute(
                "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = %s", [schema]
            )

        with pytest.raises(StorageError, match="does not answer"):
            await asyncio.wait_for(storage.get("task"), 30)


async def test_a_consumer_in_a_group_role_ends_its_own_stale_session(relay, group_login, program, postgres):
    queue = await program(held := Held(), dsn=postgres.dsn_of("queue_login", port=relay.port))
    task_id = await running(queue, held)

    relay.cut_clients()
    held.go_on.set()

    assert_task(await queue.wait(task_id, timeout=60), "completed", attempts=1, interruptions=0)


async def test_the_defaults_of_a_role_change_nothing(login, program, postgres, schema):
    for setting in (
        "default_transaction_isolation = serializable",
        "search_path = ''",
        "bytea_output = escape",
    ):
        postgres.execute(f"ALTER ROLE {schema} SET {setting}")
    queue = await program(lambda work, context: work.n, dsn=login)
    others = [await program(dsn=login) for _ in range(4)]
    await queue.start()

    ids = await asyncio.gather(*(one.enqueue(Work(7), key="same") for one in others))

    assert [await queue.result(task_id, timeout=60) for task_id in set(ids)] == [7]


@pytest.mark.parametrize(
    "setting",
    [
        "default_transaction_isolation = 'repeatable read'",
        "statement_timeout = '1min'",
        "transaction_timeout = '1min'",
    ],
)
async def test_a_write_keeps_its_settings_when_a_default_changes(open_postgres, postgres, schema, setting):
    """A reload of the server's configuration changes the defaults of sessions that are open."""
    if not postgres.execute("SELECT FROM pg_settings WHERE name = %s", [setting.split()[0]]):
        pytest.skip("this server has no such setting")
    async with open_postgres() as storage:
        connection = storage._client().connection
        if connection.is_pooled:
            pytest.skip("the setting would reach other clients of the pool")
        postgres.execute(f"""
            CREATE FUNCTION {schema}.check_settings() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                ASSERT current_setting('transaction_isolation') = 'read committed';
                ASSERT current_setting('statement_timeout') = '0';
                ASSERT coalesce(current_setting('transaction_timeout', true), '0') = '0';
                RETURN new;
            END $$;
            CREATE TRIGGER settings BEFORE INSERT ON {schema}.tasks
                FOR EACH ROW EXECUTE FUNCTION {schema}.check_settings()
        """)
        await storage.save(make_task("before"))

        await connection.run("test", lambda: connection.use(lambda link: link.run_script(f"SET {setting}")))
        await storage.save(make_task("first"))
        await storage.save(make_task("second"))

        assert {task.id for task in await storage.get_all()} == {"before", "first", "second"}


async def test_the_timeout_of_a_role_does_not_cut_a_slow_upload(relay, login, postgres, schema):
    postgres.execute(f"ALTER ROLE {schema} SET statement_timeout = '1s'")
    task = make_task(payload={"text": "x" * 200_000 + "middle" * 10 + "x" * 200_000})
    async with PostgresQueueStorage(postgres.dsn_of(schema, port=relay.port), schema=schema) as storage:
        is_halfway = relay.silence_before(b"middle")
        saving = asyncio.create_task(storage.save(task))
        assert await asyncio.to_thread(is_halfway.wait, 60)
        # Longer than the role's timeout.
        await asyncio.sleep(1.3)
        relay.heal()
        await saving

        assert await storage.get(task.id) == task


async def test_a_function_gives_the_password_for_each_connection(login, program, postgres, schema):
    addresses = [login]
    queue = await program(held := Held(), dsn=lambda: addresses[-1])
    task_id = await running(queue, held)

    postgres.execute(f"ALTER ROLE {schema} PASSWORD 'rotated'")
    addresses.append(postgres.dsn_of(schema, "rotated"))
    postgres.execute(
        "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = %s", [schema]
    )
    held.go_on.set()

    assert_task(await queue.wait(task_id, timeout=60), "completed", interruptions=0)
    assert "rotated" not in repr(engine_of(queue).storage.inner)


async def test_a_standby_says_that_its_password_is_refused(login, program, postgres, schema, caplog):
    consumer, standby = await program(dsn=login), await program(dsn=login, standby=True)
    await consumer.start()
    await standby.start()

    postgres.execute(f"ALTER ROLE {schema} PASSWORD 'rotated'")
    await consumer.close()

    health = await eventually(standby.health, lambda health: health.storage_fault)
    assert (health.storage_fault, "password" in health.warning) == ("login_refused", True)
    await eventually(lambda: "refuses the user or the password" in caplog.text)


@pytest.mark.parametrize(
    ("change", "kind"), [("NOLOGIN", "login_refused"), ("CONNECTION LIMIT 0", "too_many_connections")]
)
async def test_a_refused_role_has_its_kind(login, postgres, schema, change, kind):
    postgres.execute(f"ALTER ROLE {schema} {change}")

    with pytest.raises(StorageError) as caught:
        await PostgresQueueStorage(login, schema=schema).__aenter__()

    assert caught.value.kind == kind
