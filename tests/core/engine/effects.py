"""The effects class that goes with a storage."""

import sqlite3
from contextlib import closing, contextmanager

from durable_queue import MemoryQueueStorage
from durable_queue.testing import MemoryEffects
from durable_queue_sqlite import SqliteEffects, SqliteQueueStorage


@contextmanager
def effects_of(storage, clock=None):
    """Give the markers of a storage, in a transaction where it has them."""
    if isinstance(storage, MemoryQueueStorage):
        yield MemoryEffects(storage, clock=clock)
    elif isinstance(storage, SqliteQueueStorage):
        with closing(sqlite3.connect(storage.path)) as database, database:
            yield SqliteEffects(database, clock=clock)
    else:
        import psycopg  # noqa: PLC0415 - the extra `test` lacks it

        from durable_queue.postgres import PostgresEffects  # noqa: PLC0415 - as above

        with psycopg.connect(**storage._address.ask()) as database:
            yield PostgresEffects(database, schema=storage.schema, clock=clock)
