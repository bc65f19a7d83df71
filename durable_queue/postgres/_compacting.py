"""`compact`: the tables written anew, without the rows that were deleted or replaced."""

# ruff: noqa: S608 - all statements are made of constants

import asyncio
from functools import partial
from typing import Final

from durable_queue.errors import StorageError
from durable_queue.postgres._address import Address
from durable_queue.postgres._connection import Connection

PATIENCE = 15.0
"""Seconds that it waits for older transactions. A replica reports its own every ten."""

_INDEXES: Final = {"tasks": "tasks_by_sequence"} | {
    table: f"{table}_pkey"
    for table in ("edges", "key_locks", "steps", "markers", "requests", "entries", "limit_notes")
}
"""By table, the index in whose order it is written."""

_EACH_TABLE: Final = f"pg_class WHERE oid = ANY ('{{{','.join(_INDEXES)}}}'::regclass[])"

_OWNS_TABLES: Final = f"SELECT bool_and(pg_has_role(relowner, 'USAGE')) FROM {_EACH_TABLE}"
_SIZE: Final = f"SELECT sum(pg_total_relation_size(oid))::bigint FROM {_EACH_TABLE}"
_OLDER_READERS: Final = """
SELECT FROM pg_stat_activity
WHERE (datname = current_database() OR datname IS NULL) AND age(backend_xmin) >= age(%(began)s::xid)
UNION ALL SELECT FROM pg_replication_slots WHERE age(xmin) >= age(%(began)s::xid)
"""
"""An older writer, in any database, shows in the snapshot of this very query."""

_KEPT: Final = f"SELECT FROM {_EACH_TABLE} AND age(relfrozenxid) >= age(%(began)s::xid)"
"""A rewrite copies the dead rows that a transaction may still see, and notes the oldest such one here."""


async def compact(address: Address, connection: Connection) -> int:
    """Return the number of bytes saved; StorageError if an earlier row may have been kept."""
    query, loop = partial(connection.query, "compact"), asyncio.get_running_loop()
    if await query(_OWNS_TABLES) != [(True,)]:
        raise StorageError(f"{address}: compact needs the role that owns the tables", kind="denied")
    [(began,)] = await query("SELECT pg_current_xact_id()::xid::text")
    deadline = loop.time() + PATIENCE
    while await query(_OLDER_READERS, began=began) and loop.time() < deadline:  # noqa: ASYNC110 - there is no event
        await asyncio.sleep(0.05)
    [(before,)] = await query(_SIZE)
    # Not VACUUM FULL, which does the same but cannot run in a transaction, and so would lack our timeouts.
    for table, index in _INDEXES.items():
        await query(f"CLUSTER {table} USING {index}")
        await query(f"ANALYZE {table}")
    if await query(_KEPT, began=began):
        raise StorageError(
            f"{address}: compact has kept the earlier rows that an open transaction may still read, on this server "
            "or a replica; call it again once that has ended",
            kind="locked",
        )
    [(after,)] = await query(_SIZE)
    return max(0, int(before - after))
