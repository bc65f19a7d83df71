"""Behind PgBouncer (S28.1, S28.5)."""

import shutil
import socket
import subprocess
from contextlib import suppress

import psycopg
import pytest
from sqlalchemy import NullPool, create_engine

from durable_queue import DurableQueue, StorageError
from durable_queue.postgres import PostgresEnqueuer, PostgresQueueStorage
from tests.postgres.server import USER
from tests.support import Work
from tests.waiting import until


@pytest.fixture(scope="module")
def pooled(postgres):
    """A function that returns the address of the pool with a mode."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    server = f"host=127.0.0.1 port={postgres.port} dbname=postgres"
    files = {
        "users": f'"{USER}" "{postgres.password}"\n',
        "pgbouncer.ini": (
            f"[databases]\nsession = {server} pool_mode=session\ntransaction = {server} pool_mode=transaction\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_file = users\n"
        ),
    }
    for name, content in files.items():
        (postgres.folder / name).write_text(content)
        (postgres.folder / name).chmod(0o644)

    def is_up():
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return True

    program = shutil.which("pgbouncer") or "/usr/sbin/pgbouncer"
    with subprocess.Popen([program, "--quiet", "pgbouncer.ini"], **postgres.as_owner) as process:
        try:
            until(is_up)
            yield lambda mode: postgres.dsn_of(port=port, database=mode)
        finally:
            process.kill()


async def test_a_storage_takes_a_pool_of_sessions_and_an_enqueuer_any(pooled, schema):
    """S28.5."""
    async with PostgresQueueStorage(pooled("session"), schema=schema) as storage:
        queue = DurableQueue(storage)
        queue.register(Work, lambda work, context: work.n)
        async with queue:
            for number in range(8):
                with psycopg.connect(pooled("transaction")) as db:
                    task_id = PostgresEnqueuer(db, queue).enqueue(Work(number), deduplication_key="k")
                assert await queue.result(task_id, timeout=60) == number


async def test_sqlalchemy_leaves_no_prepared_statement_in_a_pool(pooled, program):
    queue = await program()
    engine = create_engine(
        pooled("transaction").replace("postgresql:", "postgresql+psycopg:"), poolclass=NullPool
    )

    for _ in range(2):
        with engine.begin() as db:
            for _ in range(8):
                PostgresEnqueuer(db, queue).enqueue(Work())

    assert len(await queue.get_tasks()) == 16


async def test_a_storage_refuses_a_pool_of_transactions_and_leaves_no_setting(pooled, schema):
    with pytest.raises(StorageError, match="pooler in transaction mode"):
        await PostgresQueueStorage(pooled("transaction"), schema=schema).__aenter__()

    with psycopg.connect(pooled("transaction")) as db:
        assert db.execute("SHOW enable_seqscan").fetchall() == [("on",)]
