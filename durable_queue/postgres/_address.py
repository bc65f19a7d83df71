"""Where a queue is: a database and a schema. Only `Address.options` has the password."""

from __future__ import annotations

import re
from typing import Any, Final

import psycopg
from psycopg.conninfo import conninfo_to_dict

DEFAULT_SCHEMA: Final = "durable_queue"

_MAX_NAME_BYTES: Final = 63
_URL: Final = re.compile(r"postgres(?:ql)?(?:\+\w+)?://")
"""Also with SQLAlchemy's name of a driver."""

_DEFAULTS: Final = {
    "connect_timeout": 5,
    "fallback_application_name": "durable_queue",
    "keepalives_idle": 5,
    "keepalives_interval": 5,
    "keepalives_count": 3,
}


class Address:
    """The arguments of a storage, checked.

    Attributes:
        options: for `psycopg.connect`.
        schema: the name of the schema.

    Raises:
        TypeError: an argument is no string.
        ValueError: one is malformed; the message does not repeat the address.
    """

    def __init__(self, dsn: str, schema: str) -> None:
        self.options: dict[str, Any] = {**_DEFAULTS, **_parse(dsn), "client_encoding": "UTF8"}
        self.schema = check_schema(schema)

    def __str__(self) -> str:
        user, host, port, database = map(self.options.get, ("user", "host", "port", "dbname"))
        place = f"{f'{user}@' if user else ''}{host or ''}{f':{port}' if port else ''}/{database or ''}"
        return f"postgresql://{place}" + (
            "" if self.schema == DEFAULT_SCHEMA else f", schema {self.schema!r}"
        )


def check_schema(schema: str) -> str:
    """Return the name of a schema, or raise TypeError or ValueError."""
    if not isinstance(schema, str):
        raise TypeError(f"schema must be a string, not {type(schema).__name__}")
    # The server would cut a longer one short, and two queues would share it.
    if not schema or not schema.isprintable() or len(schema.encode()) > _MAX_NAME_BYTES:
        raise ValueError(f"schema must be a printable name of 1 to {_MAX_NAME_BYTES} bytes, not {schema!r}")
    if schema.startswith("pg_") or schema == "$user":
        raise ValueError(f"PostgreSQL reserves the name {schema!r}; give another schema")
    return schema


def _parse(dsn: str) -> dict[str, Any]:
    if not isinstance(dsn, str):
        raise TypeError(
            f"dsn must be a string such as 'postgresql://user@host/database', not {type(dsn).__name__}; "
            "of SQLAlchemy's URL, pass url.render_as_string(hide_password=False)"
        )
    dsn = dsn.strip()
    if scheme := _URL.match(dsn):
        rest = dsn[scheme.end() :]
        authority, _, path = rest.partition("/")
        # libpq would take the end of such a password for a host or a database, and name it in its errors.
        if authority.partition("@")[2].partition("?")[0].count("@") or "@" in path.partition("?")[0]:
            raise ValueError("the address has a misplaced @; in a password, write @ as %40 and / as %2F")
        dsn = f"postgresql://{rest}"
    try:
        options = conninfo_to_dict(dsn)
    except (psycopg.Error, UnicodeError):
        # Its message quotes the address.
        options = None
    if options is None or "\0" in dsn or _is_misread(options):
        raise ValueError(
            "the address cannot be read; write postgresql://user:password@host:port/database, with only libpq's "
            "parameters after a ?, and with special characters percent-encoded, such as % as %25"
        )
    return options


def _is_misread(options: dict[str, Any]) -> bool:
    """Whether a password may have landed in a part that errors name."""
    user, host, port, database = (str(options.get(name, "")) for name in ("user", "host", "port", "dbname"))
    return (
        ":" in user
        or "password=" in (user + host + database).lower()
        or any(re.search(r":.*@", part) for part in (host, database))
        or not re.fullmatch(r"[\d,]*", port)
    )
