"""`KnownRows`: lets a write of claims and outcomes send only the columns that these change.

The consumer remembers the rows that it has read ahead or written. What it remembers may be out of date: the answer to a
write may have been lost, or another queue may have had the lock. So nothing relies on it. The statement compares each
stored row with the remembered one, and fails if any differs. The write is then sent again with whole rows.
"""

import asyncio
from collections.abc import Collection, Iterable
from operator import attrgetter
from typing import Any, Final, NamedTuple

import psycopg

from durable_queue.postgres._connection import Connection
from durable_queue.postgres._rows import ROWS_PER_TURN, payload_digest
from durable_queue.postgres._wire import Row, encode_array, encode_value
from durable_queue.storage import indexed_key
from durable_queue.tasks import ACTIVE_STATUSES, StoredTask, TaskStatus

MAX_KNOWN = 4096
"""How many rows are remembered. The row of a task that has ended is forgotten at once."""

MAX_TEXT = 2**20
"""The characters of fields and results beyond which whole rows are sent, because the other columns no longer count."""

_OUTDATED: Final = "durable_queue sends this write again, because tasks have changed since it has read them: "

# `= ANY` allows no hash join or merge join, which would read the whole table. SQL has no RAISE, but a cast can fail.
_UPDATE_STATES: Final = f"""
WITH updated AS (
    UPDATE tasks AS old SET
        status = new.status, status_key = new.status, fields = new.fields, result = new.result,
        is_active = new.status = 'running', active_key = CASE WHEN new.status = 'running' THEN old.active_key END,
        stage = NULL, next_attempt_at = NULL, ready_since = NULL, ready_type = NULL, lane_type = NULL, lane = NULL,
        expires_at = NULL, held_after = NULL, is_handed_off = false, written_by = pg_current_xact_id()
    FROM unnest($5::text[], $6::text[], $7::text[], $8::text[], $9::text[], $10::text[], $11::text[])
        AS new (id, status, fields, result, old_fields, payload, metadata)
    WHERE old.key = ANY (ARRAY[shortened(new.id)]) AND old.fields = new.old_fields
        AND coalesce(old.payload_digest, old.payload) = new.payload AND old.metadata IS NOT DISTINCT FROM new.metadata
        AND (
            SELECT CASE WHEN fence($2) THEN
                $4::text[] IS NULL OR lock_keys(ARRAY(SELECT shortened(key) FROM unnest($4) AS key)) IS NOT NULL
            END
            FROM set_config('lock_timeout', $3, true)
        )
    RETURNING old.key, old.is_active
), unblocked AS (
    UPDATE edges SET blocked_task = NULL WHERE dependency = ANY (ARRAY(SELECT key FROM updated WHERE NOT is_active))
)
SELECT write_changes($1, '', '') FROM (SELECT cardinality($5) - count(*) AS missed FROM updated) AS done
WHERE CASE WHEN missed = 0 THEN true ELSE ('{_OUTDATED}' || missed)::boolean END
""".encode()  # noqa: S608 - it is made of constants
"""Does for active tasks that start or end what `write_changes` does for updates, and then calls that for the rest.

A migration that changes what an update writes has to be followed here."""

_NEW_STATUSES: Final = frozenset(TaskStatus) - ACTIVE_STATUSES | {TaskStatus.RUNNING}

_indexed_fields: Final = attrgetter(
    "type",
    "priority",
    "created_at",
    "sequence",
    "name",
    "group",
    "idempotency_key",
    "limit_key",
    "depends_on",
)


class _Known(NamedTuple):
    fields: str
    is_running: bool
    constants: tuple[object, ...]


def _constants_of(task: StoredTask) -> tuple[object, ...]:
    """Return what decides the columns that the statement leaves alone."""
    # A hash keeps no large text alive. It need not be exact, because the server compares these texts.
    return _indexed_fields(task), indexed_key(task), hash((task.payload_text, task.metadata_text))


class KnownRows:
    """The rows of some active tasks without dependencies, as they were last read or written.

    Args:
        connection: the one that writes.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._rows: dict[str, _Known] = {}

    def note(self, stored: Iterable[tuple[StoredTask, str]]) -> None:
        """Remember records, each with the text that its column `fields` has."""
        for task, fields in stored:
            if task.status not in ACTIVE_STATUSES or task.depends_on:
                self._rows.pop(task.id, None)
                continue
            if len(self._rows) >= MAX_KNOWN:
                self._rows.clear()
            self._rows[task.id] = _Known(fields, task.status is TaskStatus.RUNNING, _constants_of(task))

    async def update(
        self, tasks: Collection[StoredTask], request: str, tenure: str, lock_timeout: str
    ) -> dict[str, Any] | None:
        """Store records together with a request of `write_changes`; only within an operation of the connection.

        Returns:
            The answer of that function. None if nothing was written, because whole rows are needed.
        """
        rows: list[Row] = []
        starting_keys = []
        size = 0
        for number, task in enumerate(tasks, 1):
            old = self._rows.get(task.id)
            if old is None or not _is_plain(task) or old.constants != _constants_of(task):
                return None
            fields, payload, result, metadata = task.to_texts()
            payload_or_digest = payload_digest(payload) or payload
            rows.append((task.id, task.status.value, fields, result, old.fields, payload_or_digest, metadata))
            if task.status is TaskStatus.RUNNING and not old.is_running and (key := indexed_key(task)):
                starting_keys.append(key)
            if (size := size + len(fields) + len(result or "")) > MAX_TEXT:
                return None
            if number % ROWS_PER_TURN == 0:
                await asyncio.sleep(0)
        values = [
            *map(encode_value, (request, tenure, lock_timeout)),
            *map(encode_array, (starting_keys, *zip(*rows, strict=True))),
        ]
        try:
            [(answer,)] = await self._connection.use(lambda link: link.fetch_prepared(_UPDATE_STATES, values))
        except psycopg.errors.InvalidTextRepresentation:
            return None
        self.note((task, row[2]) for task, row in zip(tasks, rows, strict=True))
        return dict(answer)


def _is_plain(task: StoredTask) -> bool:
    """Return whether the row of a record has the values that the statement sets by itself."""
    return task.status in _NEW_STATUSES and not task.held and task.hand_off_reference is None
