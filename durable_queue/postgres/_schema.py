"""The numbered migrations. One that has been released is never edited.

A program of the release before may still have the schema open, so a migration only adds, or replaces a function by one
that takes the same calls. A new column of `tasks` needs a new `read_rows`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from importlib import resources
from typing import Final

from psycopg import sql

from durable_queue.errors import SchemaTooNewError, StorageError
from durable_queue.postgres._address import Address
from durable_queue.postgres._link import Row

VERSION = 2

_OLDEST_SERVER: Final = 15

_LOOK: Final = """
SELECT current_setting('server_version_num')::integer / 10000, current_setting('server_encoding'),
    (SELECT has_schema_privilege(oid, 'USAGE') FROM pg_namespace WHERE nspname = %(schema)s),
    EXISTS (SELECT FROM pg_tables WHERE schemaname = %(schema)s AND tablename = 'durable_queue_migrations')
"""
_GET_VERSION: Final = "SELECT max(version) FROM durable_queue_migrations"
_IS_BOUND: Final = """
SELECT 'search_path=' || current_setting('search_path') = ANY (proconfig) FROM pg_proc WHERE oid = 'get_store'::regproc
"""
_BEGIN: Final = "BEGIN; SET LOCAL lock_timeout = '1min'"
_TAKE_TURN: Final = "SELECT pg_advisory_xact_lock(1683060069, hashtext(%(schema)s))"
_MAKE_TABLE: Final = "CREATE TABLE durable_queue_migrations (version integer PRIMARY KEY)"
_ADD_VERSION: Final = "INSERT INTO durable_queue_migrations VALUES (%(version)s)"

Fetch = Callable[..., Awaitable[list[Row]]]


def check_version(place: object, version: int) -> None:
    """Raise StorageError unless a schema has the version of this release."""
    if version > VERSION:
        raise SchemaTooNewError(str(place), version, VERSION)
    if version == 0:
        raise StorageError(
            f"{place}: there is no queue in this schema; check the database and the schema, or open a "
            "PostgresQueueStorage there once to make one",
            kind="missing",
        )
    if version < VERSION:
        raise StorageError(
            f"{place}: an older release has made this schema; open a PostgresQueueStorage there once to migrate it"
        )


def read_migration(version: int) -> str:
    """Return the statements that lead to a version: the files of its folder, in the order of their names."""
    files = resources.files(__package__).joinpath("migrations", str(version)).iterdir()
    scripts = sorted((file for file in files if file.name.endswith(".sql")), key=lambda file: file.name)
    return "\n".join(script.read_text("utf-8") for script in scripts)


async def prepare(fetch: Fetch, address: Address, *, may_migrate: bool) -> None:
    """Check the schema, or bring it to this version in one transaction; after an error, close the session."""
    _, version = await _look(fetch, address)
    if version < VERSION and may_migrate:
        await fetch(_BEGIN)
        await fetch(_TAKE_TURN, {"schema": address.schema})
        # Again: another program may have had its turn first.
        exists, version = await _look(fetch, address)
        if not exists:
            await fetch(sql.SQL("CREATE SCHEMA {}").format(sql.Identifier(address.schema)))
        if version == 0:
            await fetch(_MAKE_TABLE)
        while version < VERSION:
            version += 1
            await fetch(read_migration(version))
            await fetch(_ADD_VERSION, {"version": version})
        await fetch("COMMIT")
    check_version(address, version)
    if may_migrate and await fetch(_IS_BOUND) != [(True,)]:
        await fetch(_BEGIN)
        await fetch(_TAKE_TURN, {"schema": address.schema})
        await fetch("SELECT bind_functions(); COMMIT")


async def _look(fetch: Fetch, address: Address) -> tuple[bool, int]:
    """Return whether the schema exists, and its version."""
    [(server, encoding, may_use, has_queue)] = await fetch(_LOOK, {"schema": address.schema})
    if server < _OLDEST_SERVER:
        raise StorageError(
            f"{address}: this is PostgreSQL {server}; the queue needs {_OLDEST_SERVER} or newer"
        )
    if encoding != "UTF8":
        raise StorageError(f"{address}: the encoding is {encoding}; use a database with the encoding UTF8")
    if may_use is False:
        raise StorageError(
            f"{address}: permission denied for schema {address.schema}; grant the role USAGE on it, and SELECT, "
            "INSERT, UPDATE and DELETE on its tables",
            kind="denied",
        )
    return may_use is not None, (await fetch(_GET_VERSION))[0][0] if has_queue else 0
