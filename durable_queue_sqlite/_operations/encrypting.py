"""The keys in use, and the rewriting of the texts that are no part of a task's record."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from durable_queue.capabilities import Request
from durable_queue.serialization import JsonText
from durable_queue.storage import KeysInUse, Rewrite, StoredMarker, StoredStep
from durable_queue.tasks import from_micros
from durable_queue_sqlite._session import Session
from durable_queue_sqlite._sql import statements as sql
from durable_queue_sqlite._sql.row_format import Row

BATCH: Final = 250


class _Table(NamedTuple):
    """How to walk a table. Its rows begin with a key of the length of `first`; `read` gives an item and its text."""

    select: str
    update: str
    first: Sequence[Any]
    read: Callable[..., tuple[StoredStep | StoredMarker | Request, str] | None]


_TABLES: Final = (
    _Table(
        sql.NEXT_STEPS,
        sql.SET_STEP_RESULT,
        [0],
        lambda _, task_id, at, name, text: (StoredStep(task_id, from_micros(at), name, JsonText(text)), text),
    ),
    _Table(
        sql.NEXT_MARKERS,
        sql.SET_MARKER_RESULT,
        ["", ""],
        lambda task_type, key, text: (
            None if text is None else (StoredMarker(task_type, key, JsonText(text)), text)
        ),
    ),
    _Table(
        sql.NEXT_REQUESTS,
        sql.SET_REQUEST_BODY,
        [0],
        lambda _, id_, verb, body, state: (Request(id_, verb, body, state > 0, state > 1), body),
    ),
)


def set_keys(session: Session, keys: KeysInUse, expected: KeysInUse) -> bool:
    """Replace the keys in use in the open transaction, if they are as expected; return whether they are `keys`."""
    if (found := session.read_keys()) != expected:
        return found == keys
    session.database.execute(sql.DELETE_KEYS)
    for key_id in keys.current | keys.retired:
        session.database.execute(sql.ADD_KEY, (key_id, key_id in keys.retired))
    session.keys_in_use = keys
    return True


def rewrite_results(session: Session, rewrite: Rewrite, after: str | None) -> str | None:
    """Rewrite the next rows in one transaction; return the number of a table and a key in it, or None at the end."""
    number, *key = json.loads(after) if after else (0, *_TABLES[0].first)
    table = _TABLES[number]

    def write() -> list[Row]:
        rows = session.fetch(table.select, (*key, BATCH))
        for row in rows:
            if (found := table.read(*row)) is not None and (text := rewrite(found[0])) != found[1]:
                session.database.execute(table.update, (text, *row[: len(key)]))
        return rows

    if len(rows := session.write(write, as_consumer=True)) == BATCH:
        return json.dumps([number, *rows[-1][: len(key)]])
    return json.dumps([number + 1, *_TABLES[number + 1].first]) if number + 1 < len(_TABLES) else None
