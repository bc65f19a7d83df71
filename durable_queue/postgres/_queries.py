"""The queries of a storage. Each is written for one index; see `_link._SET_UP`.

A subquery that ends in ``OFFSET 0`` or ``LIMIT`` is planned by itself, so a condition outside cannot lead to another
index. The indexes end before the id, which may be too long for them; an incremental sort breaks the rare tie.
"""

# ruff: noqa: S608 - all statements are made of constants

from __future__ import annotations

from typing import Final

from durable_queue.storage import TaskFilter

_TEXTS: Final = "task.id, task.fields, task.payload, task.result, task.metadata"
_ORDER: Final = "created_at, sequence, id"
_READY_ORDER: Final = f"priority DESC, {_ORDER}"
_PLACE: Final = "limit_key, priority, created_at, sequence, id"

_IS_DUE: Final = "coalesce(next_attempt_at <= %(now)s, true)"
"""For the stage 'ready', since the clock may have gone back."""

_OVERDUE: Final = """(
    SELECT * FROM tasks WHERE stage = 'scheduled' AND next_attempt_at <= %(now)s ORDER BY next_attempt_at OFFSET 0
) AS overdue"""
"""The eligible tasks that are not promoted yet."""

_NEXT_DUE: Final = """least(
    (SELECT next_attempt_at FROM tasks WHERE stage = 'scheduled' AND next_attempt_at > %(now)s ORDER BY 1 LIMIT 1),
    (SELECT next_attempt_at FROM tasks WHERE stage = 'ready' AND next_attempt_at > %(now)s ORDER BY 1 LIMIT 1)
)"""

NEXT_WAKE: Final = "SELECT " + _NEXT_DUE.replace("%(now)s", "'-infinity'")

PROMOTE: Final = """
WITH promoted AS (
    UPDATE tasks SET stage = 'ready', ready_type = type_key, lane = shortened(limit_key),
        lane_type = CASE WHEN limit_key IS NOT NULL THEN type_key END
    WHERE key = ANY (ARRAY(
        SELECT key FROM tasks WHERE stage = 'scheduled' AND next_attempt_at <= %(now)s
        ORDER BY next_attempt_at LIMIT %(limit)s FOR NO KEY UPDATE SKIP LOCKED
    )) AND (SELECT fence(%(tenure)s))
    RETURNING 1
)
SELECT count(*) FROM promoted
"""

_HEAD: Final = f"key, fields, payload, result, metadata, priority, {_ORDER}"
_READY: Final = f"""
(SELECT {_HEAD} FROM tasks WHERE stage = 'ready' AND {_IS_DUE} ORDER BY {_READY_ORDER} LIMIT %(limit)s)
UNION ALL SELECT {_HEAD} FROM {_OVERDUE}
ORDER BY {_READY_ORDER} LIMIT %(limit)s
"""

GET_READY: Final = f"SELECT {_TEXTS} FROM ({_READY}) AS task ORDER BY {_READY_ORDER}"

READ_AHEAD: Final = f"""
SELECT {_TEXTS}, EXISTS (SELECT FROM edges WHERE dependency = task.key OFFSET 0), task.found, next.due
FROM (SELECT {_NEXT_DUE} OFFSET 0) AS next (due)
LEFT JOIN (
    SELECT *, count(*) OVER () AS found,
        sum(octet_length(payload)) OVER (ORDER BY {_READY_ORDER}) - octet_length(payload) AS before
    FROM ({_READY}) AS head
) AS task ON coalesce(task.before, 0) < %(bytes)s
ORDER BY {_READY_ORDER}
"""
"""One row without a task if none is ready."""

GET_READY_OF_TYPES: Final = f"""
SELECT {_TEXTS} FROM (
    SELECT head.*
    FROM unnest(keys_of(%(types)s)) AS wanted (key), (VALUES (false), (true)) AS part (is_keyless), LATERAL (
        SELECT * FROM tasks WHERE ready_type = wanted.key AND (lane IS NULL) = part.is_keyless AND {_IS_DUE}
        ORDER BY {_READY_ORDER} LIMIT %(limit)s
    ) AS head
    UNION ALL SELECT * FROM {_OVERDUE} WHERE type_key = ANY ((SELECT keys_of(%(types)s))::text[])
) AS task
ORDER BY {_READY_ORDER} LIMIT %(limit)s
"""

READY_TYPES: Final = f"""
WITH RECURSIVE found (key, type) AS (
    VALUES ('' COLLATE "C", NULL::text COLLATE "C")
    UNION ALL
    SELECT next.* FROM found, LATERAL (
        SELECT ready_type, type FROM tasks WHERE ready_type > found.key ORDER BY ready_type LIMIT 1
    ) AS next
)
SELECT type FROM found WHERE type IS NOT NULL UNION SELECT type FROM {_OVERDUE}
"""
"""One jump in the index for each type, however many tasks it has."""

GET_READY_OF_KEYS: Final = f"""
SELECT {_TEXTS} FROM (
    SELECT *, row_number() OVER (PARTITION BY limit_key ORDER BY {_READY_ORDER}) AS place FROM (
        SELECT head.* FROM unnest(keys_of(%(keys)s)) AS wanted (key), LATERAL (
            SELECT * FROM tasks WHERE lane_type = shortened(%(type)s) AND lane = wanted.key AND {_IS_DUE}
            ORDER BY {_READY_ORDER} LIMIT %(limit)s
        ) AS head
        UNION ALL
        SELECT * FROM {_OVERDUE} WHERE type = %(type)s AND shortened(limit_key) IN (SELECT unnest(keys_of(%(keys)s)))
    ) AS candidate
) AS task
WHERE place <= %(limit)s
ORDER BY {_READY_ORDER}
"""


def _key_heads(of_lanes: str) -> str:
    return f"""
    SELECT head.*, mark, due
    FROM (SELECT pg_snapshot_xmin(pg_current_snapshot())::text, {_NEXT_DUE} OFFSET 0) AS next (mark, due)
    LEFT JOIN (
        ({of_lanes})
        UNION ALL
        SELECT {_PLACE} FROM tasks WHERE ready_type = shortened(%(type)s) AND (lane IS NULL) > false AND {_IS_DUE}
        UNION ALL
        SELECT {_PLACE} FROM {_OVERDUE} WHERE type = %(type)s
    ) AS head ON true
    """


KEY_HEADS: Final = _key_heads(f"""
    WITH RECURSIVE found AS (
        (
            SELECT lane, {_PLACE} FROM tasks WHERE lane_type = shortened(%(type)s) AND {_IS_DUE}
            ORDER BY lane, {_READY_ORDER} LIMIT 1
        )
        UNION ALL
        SELECT next.* FROM found, LATERAL (
            SELECT lane, {_PLACE} FROM tasks WHERE lane_type = shortened(%(type)s) AND lane > found.lane AND {_IS_DUE}
            ORDER BY lane, {_READY_ORDER} LIMIT 1
        ) AS next
    )
    SELECT {_PLACE} FROM found
""")
"""One jump for each key. The mark is the oldest transaction that is open, so that a late commit is not missed."""

KEY_HEADS_SINCE: Final = _key_heads(f"""
    SELECT {_PLACE} FROM (
        (SELECT * FROM tasks WHERE lane IS NOT NULL AND written_by >= %(mark)s::xid8 ORDER BY written_by OFFSET 0)
        UNION ALL
        (SELECT * FROM tasks WHERE stage = 'ready' AND next_attempt_at > %(since)s ORDER BY next_attempt_at OFFSET 0)
    ) AS new
    WHERE type = %(type)s AND {_IS_DUE}
""")

GET_EXPIRED: Final = f"""
SELECT {_TEXTS} FROM tasks AS task WHERE expires_at <= %(now)s ORDER BY expires_at, id LIMIT %(limit)s
"""
NEXT_EXPIRY: Final = "SELECT min(expires_at) FROM tasks"


def matching(wanted: TaskFilter, *, newest_first: bool, has_after: bool) -> str:
    """Return the query for a filter: the first records of each status, from the index that has the filter's parts."""
    order = "created_at DESC, sequence DESC, id DESC" if newest_first else _ORDER
    follows = "<" if newest_first else ">"
    has_only_statuses = wanted == TaskFilter(wanted.statuses)
    conditions = {
        "status_key = wanted.status": has_only_statuses,
        "status = wanted.status": not has_only_statuses,
        "type_key = shortened(%(type)s)": wanted.type is not None,
        "group_key = shortened(%(group)s)": wanted.group is not None,
        "name = %(name)s": wanted.name is not None,
        "held_after IS NOT NULL": wanted.only_held,
        f"({_ORDER}) {follows} (%(created_at)s, %(sequence)s, %(id)s)": has_after,
    }
    return f"""
    SELECT {_TEXTS} FROM json_array_elements_text(%(statuses)s) AS wanted (status), LATERAL (
        SELECT * FROM tasks WHERE {" AND ".join(text for text, applies in conditions.items() if applies)}
        ORDER BY {order} LIMIT %(limit)s
    ) AS task
    ORDER BY {order} LIMIT %(limit)s
    """


_IS_ACTIVE: Final = "(SELECT is_active FROM tasks WHERE key = edges.dependency)"
_BLOCKS: Final = (
    "coalesce((SELECT status IN ('failed', 'cancelled') FROM tasks WHERE key = dependency), true)"
)

GET_JUDGEABLE: Final = f"""
WITH ended AS MATERIALIZED (
    SELECT dependency AS key, {_BLOCKS} AS blocks FROM unnest(keys_of(%(ids)s)) AS dependency
), dependent AS MATERIALIZED (
    SELECT edge.task AS key, bool_or(ended.blocks) AS is_blocked
    FROM ended, LATERAL (SELECT task FROM edges WHERE dependency = ended.key OFFSET 0) AS edge
    GROUP BY edge.task
)
SELECT {_TEXTS} FROM dependent, LATERAL (SELECT * FROM tasks WHERE key = dependent.key OFFSET 0) AS task
WHERE task.status = 'waiting' AND (dependent.is_blocked AND task.may_be_blocked OR NOT EXISTS (
    SELECT FROM edges WHERE blocked_task = task.key AND dependency NOT IN (SELECT key FROM ended) AND {_IS_ACTIVE}
    OFFSET 0
))
ORDER BY {_ORDER}
"""

STRANDED: Final = f"""
SELECT id FROM tasks AS waiting
WHERE status_key = 'waiting' AND (
    NOT EXISTS (SELECT FROM edges WHERE blocked_task = waiting.key AND {_IS_ACTIVE} OFFSET 0)
    OR may_be_blocked AND EXISTS (SELECT FROM edges WHERE task = waiting.key AND {_BLOCKS} OFFSET 0)
)
ORDER BY {_ORDER}
"""
"""The waiting tasks that can be evaluated now. There are some only if they were inserted while nobody consumed."""

GET_DEPENDENT_IDS: Final = """
SELECT id FROM tasks WHERE key = ANY (ARRAY(SELECT task FROM edges WHERE dependency = ANY (keys_of(%(ids)s))))
"""

HELD_IDS: Final = "SELECT id FROM tasks WHERE held_after = %(error_type)s"

IDS_ENDING: Final = "SELECT id FROM tasks WHERE right(id, length(%(suffix)s)) = %(suffix)s LIMIT %(limit)s"

COUNT_BY_STATUS: Final = "SELECT status_key, count(*) FROM tasks GROUP BY status_key"
COUNT_GROUP: Final = (
    "SELECT status, count(*) FROM tasks WHERE group_key = shortened(%(group)s) GROUP BY status"
)

GROUPS: Final = """
WITH RECURSIVE found (key, name, count) AS (
    (SELECT group_key, group_name, 0 FROM tasks WHERE group_key >= left(%(after)s, 200) ORDER BY group_key LIMIT 1)
    UNION ALL
    SELECT next.*, count + (found.name > %(after)s)::integer FROM found, LATERAL (
        SELECT group_key, group_name FROM tasks WHERE group_key > found.key ORDER BY group_key LIMIT 1
    ) AS next
    WHERE count < %(limit)s OR found.key <> found.name
)
SELECT name FROM found WHERE name > %(after)s ORDER BY name LIMIT %(limit)s
"""
"""One jump in the index for each group. It goes on among shortened names, whose keys are not in their order."""

SURVEY: Final = f"""
SELECT
    count(*) FILTER (WHERE stage IS NOT NULL AND {_IS_DUE}),
    count(*) FILTER (WHERE stage IS NOT NULL AND NOT {_IS_DUE}),
    count(*) FILTER (WHERE status = 'waiting'),
    count(*) FILTER (WHERE status = 'running' AND NOT is_handed_off),
    count(*) FILTER (WHERE status = 'running' AND is_handed_off),
    count(held_after),
    min(ready_since) FILTER (WHERE {_IS_DUE})
FROM tasks WHERE status_key IN ('pending', 'waiting', 'running', 'retryScheduled')
"""

GET_MARKERS: Final = """
SELECT wanted ->> 0, marker.result FROM json_array_elements(%(wanted)s) AS wanted, LATERAL (
    SELECT result FROM markers WHERE type_key = shortened(wanted ->> 1) AND key = shortened(wanted ->> 2) OFFSET 0
) AS marker
"""

GET_STEP: Final = """
SELECT result FROM steps
WHERE task = shortened(%(id)s) AND created_at = %(created_at)s AND name_key = shortened(%(name)s)
"""

SAVE_STEPS: Final = """
SELECT CASE WHEN %(tenure)s::text IS NOT NULL THEN count_write(%(last_write)s) END,
    count(add_step(step ->> 0, (step ->> 1)::timestamptz, step ->> 2, step ->> 3))
FROM json_array_elements(%(steps)s) AS step
WHERE (SELECT fence(%(tenure)s) FROM set_config('lock_timeout', %(lock_timeout)s, true))
"""

GET_ENTRIES: Final = """
SELECT name, text, stored_at FROM entries WHERE name = ANY (ARRAY(SELECT json_array_elements_text(%(names)s)))
"""
PURGE_ENTRIES: Final = """
WITH deleted AS (
    DELETE FROM entries
    WHERE (SELECT fence(%(tenure)s)) AND name = ANY (ARRAY(
        SELECT name FROM entries WHERE stored_at <= %(not_after)s ORDER BY stored_at LIMIT %(limit)s
    ))
    RETURNING name
)
SELECT count(*) FROM deleted
"""

POLL: Final = "SELECT news(%(seen)s::uuid[]) WHERE fence(%(tenure)s, holds => false)"
FORGET_ARRIVALS: Final = "DELETE FROM arrivals WHERE (SELECT fence(%(tenure)s))"

WHICH_COPY: Final = "SELECT concat_ws(' ', current_database(), 'store'::regclass::oid)"
"""A restored copy has the id of its original."""
