"""The databases that a walk can take: each gives a way to open one new store, again and again."""

import secrets
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from durable_queue_sqlite import SqliteQueueStorage
from tests.generated.model.sides import OpenStorage

Database = Callable[[], AbstractContextManager[OpenStorage]]


@contextmanager
def sqlite_file() -> Iterator[OpenStorage]:
    with TemporaryDirectory() as folder:
        yield partial(SqliteQueueStorage, Path(folder) / "queue.db", synchronous="NORMAL")


@contextmanager
def postgres_schema(server) -> Iterator[OpenStorage]:
    from durable_queue.postgres import PostgresQueueStorage  # noqa: PLC0415 - the extra `test` lacks psycopg

    schema = f"walk_{secrets.token_hex(4)}"
    try:
        yield partial(PostgresQueueStorage, server.dsn, schema=schema)
    finally:
        server.execute(f"DROP SCHEMA IF EXISTS {schema} CASCADE")
