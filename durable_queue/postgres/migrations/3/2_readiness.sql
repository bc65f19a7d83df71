-- The queries that a consumer makes for each claim. They are functions because the server keeps the plans of those,
-- and a prepared statement would stay behind on a pooled connection.
--
-- Each is written for one index. A subquery that ends in OFFSET 0 or LIMIT is planned by itself, so a condition outside
-- cannot lead to another index. A task of the stage 'ready' is still tested for being due: the clock may have gone back.

CREATE FUNCTION is_due(due timestamptz, instant timestamptz) RETURNS boolean IMMUTABLE
RETURN coalesce(due <= instant, true);

-- The eligible tasks that are not promoted yet.
CREATE FUNCTION overdue(instant timestamptz) RETURNS SETOF tasks LANGUAGE sql STABLE AS $$
    SELECT * FROM tasks WHERE stage = 'scheduled' AND next_attempt_at <= instant ORDER BY next_attempt_at OFFSET 0
$$;

-- When the next task is due after an instant, or null.
CREATE FUNCTION next_due(instant timestamptz) RETURNS timestamptz LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN least(
        (SELECT next_attempt_at FROM tasks WHERE stage = 'scheduled' AND next_attempt_at > instant ORDER BY 1 LIMIT 1),
        (SELECT next_attempt_at FROM tasks WHERE stage = 'ready' AND next_attempt_at > instant ORDER BY 1 LIMIT 1)
    );
END $$;

CREATE FUNCTION first_ready(instant timestamptz, at_most bigint) RETURNS TABLE (
    key text, fields text, payload text, result text, metadata text,
    priority integer, created_at timestamptz, sequence bigint, id text
) LANGUAGE sql STABLE AS $$
    (
        SELECT key, fields, payload, result, metadata, priority, created_at, sequence, id
        FROM tasks WHERE stage = 'ready' AND is_due(next_attempt_at, instant)
        ORDER BY priority DESC, created_at, sequence, id LIMIT at_most
    )
    UNION ALL
    SELECT key, fields, payload, result, metadata, priority, created_at, sequence, id FROM overdue(instant)
    ORDER BY priority DESC, created_at, sequence, id LIMIT at_most
$$;

CREATE FUNCTION get_ready(instant timestamptz, at_most bigint) RETURNS SETOF task_texts LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY
    SELECT id, fields, payload, result, metadata FROM first_ready(instant, at_most) AS task
    ORDER BY priority DESC, created_at, sequence, task.id COLLATE "C";
END $$;

CREATE TYPE task_ahead AS (
    id text, fields text, payload text, result text, metadata text,
    has_dependents boolean, ready_count bigint, next_due timestamptz
);

-- Stops after so many bytes of payload. Returns one row without a task if none is ready.
CREATE FUNCTION read_ahead(instant timestamptz, at_most bigint, bytes bigint)
RETURNS SETOF task_ahead LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY
    SELECT id, fields, payload, result, metadata,
        EXISTS (SELECT FROM edges WHERE dependency = task.key OFFSET 0), ready_count, next.due
    FROM next_due(instant) AS next (due)
    LEFT JOIN (
        SELECT *, count(*) OVER () AS ready_count,
            sum(octet_length(payload)) OVER (ORDER BY priority DESC, created_at, sequence, id COLLATE "C")
                - octet_length(payload) AS before
        FROM first_ready(instant, at_most)
    ) AS task ON coalesce(task.before, 0) < bytes
    ORDER BY priority DESC, created_at, sequence, task.id COLLATE "C";
END $$;

CREATE FUNCTION get_ready_of_types(instant timestamptz, types json, at_most bigint)
RETURNS SETOF task_texts LANGUAGE plpgsql STABLE AS $$
DECLARE
    keys text[] := keys_of(types);
BEGIN
    RETURN QUERY
    SELECT id, fields, payload, result, metadata FROM (
        SELECT head.* FROM unnest(keys) AS wanted (key), (VALUES (false), (true)) AS part (is_keyless), LATERAL (
            SELECT * FROM tasks
            WHERE ready_type = wanted.key AND (lane IS NULL) = part.is_keyless AND is_due(next_attempt_at, instant)
            ORDER BY priority DESC, created_at, sequence, id LIMIT at_most
        ) AS head
        UNION ALL SELECT * FROM overdue(instant) WHERE type_key = ANY (keys)
    ) AS task
    ORDER BY priority DESC, created_at, sequence, id LIMIT at_most;
END $$;

-- One jump in the index for each type, however many tasks it has.
CREATE FUNCTION get_ready_types(instant timestamptz) RETURNS SETOF text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY
    WITH RECURSIVE seen (key, type) AS (
        VALUES ('' COLLATE "C", NULL::text COLLATE "C")
        UNION ALL
        SELECT next.* FROM seen, LATERAL (
            SELECT ready_type, type FROM tasks WHERE ready_type > seen.key ORDER BY ready_type LIMIT 1
        ) AS next
    )
    SELECT type FROM seen WHERE type IS NOT NULL UNION SELECT type FROM overdue(instant);
END $$;

CREATE FUNCTION get_ready_of_keys(instant timestamptz, of_type text, limit_keys json, at_most bigint)
RETURNS SETOF task_texts LANGUAGE plpgsql STABLE AS $$
DECLARE
    keys text[] := keys_of(limit_keys);
BEGIN
    RETURN QUERY
    SELECT id, fields, payload, result, metadata FROM (
        SELECT *, row_number() OVER (PARTITION BY limit_key ORDER BY priority DESC, created_at, sequence, id) AS place
        FROM (
            SELECT head.* FROM unnest(keys) AS wanted (key), LATERAL (
                SELECT * FROM tasks
                WHERE lane_type = shortened(of_type) AND lane = wanted.key AND is_due(next_attempt_at, instant)
                ORDER BY priority DESC, created_at, sequence, id LIMIT at_most
            ) AS head
            UNION ALL
            SELECT * FROM overdue(instant) WHERE type = of_type AND shortened(limit_key) IN (SELECT unnest(keys))
        ) AS candidate
    ) AS task
    WHERE place <= at_most
    ORDER BY priority DESC, created_at, sequence, id;
END $$;

CREATE TYPE key_head AS (limit_key text, priority integer, created_at timestamptz, sequence bigint, id text);

-- Where the eligible tasks of each limit key of a type begin. With a mark, it returns only the tasks that were written
-- from that transaction on or have become due since an instant.
CREATE FUNCTION get_key_heads(instant timestamptz, of_type text, mark xid8, since timestamptz)
RETURNS SETOF key_head LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF mark IS NULL THEN
        -- One jump in the index for each key.
        RETURN QUERY
        WITH RECURSIVE head AS (
            (
                SELECT lane, limit_key, priority, created_at, sequence, id FROM tasks
                WHERE lane_type = shortened(of_type) AND is_due(next_attempt_at, instant)
                ORDER BY lane, priority DESC, created_at, sequence, id LIMIT 1
            )
            UNION ALL
            SELECT next.* FROM head, LATERAL (
                SELECT lane, limit_key, priority, created_at, sequence, id FROM tasks
                WHERE lane_type = shortened(of_type) AND lane > head.lane AND is_due(next_attempt_at, instant)
                ORDER BY lane, priority DESC, created_at, sequence, id LIMIT 1
            ) AS next
        )
        SELECT limit_key, priority, created_at, sequence, id FROM head;
    ELSE
        RETURN QUERY
        SELECT limit_key, priority, created_at, sequence, id FROM (
            (
                -- A restored row has a transaction id of another server, which may lie in the future of this one.
                SELECT * FROM tasks
                WHERE lane IS NOT NULL AND written_by >= mark AND written_by < pg_snapshot_xmax(pg_current_snapshot())
                ORDER BY written_by OFFSET 0
            )
            UNION ALL
            (SELECT * FROM tasks WHERE stage = 'ready' AND next_attempt_at > since ORDER BY next_attempt_at OFFSET 0)
        ) AS new
        WHERE type = of_type AND is_due(next_attempt_at, instant);
    END IF;
    RETURN QUERY
    SELECT limit_key, priority, created_at, sequence, id FROM tasks
    WHERE ready_type = shortened(of_type) AND (lane IS NULL) > false AND is_due(next_attempt_at, instant)
    UNION ALL
    SELECT limit_key, priority, created_at, sequence, id FROM overdue(instant) WHERE type = of_type;
END $$;

-- The waiting dependents of some tasks that can be decided now.
CREATE FUNCTION get_judgeable(ids json) RETURNS SETOF task_texts LANGUAGE plpgsql STABLE AS $$
DECLARE
    keys text[] := keys_of(ids);
BEGIN
    RETURN QUERY
    WITH ended AS MATERIALIZED (
        SELECT dependency AS key,
            coalesce((SELECT status IN ('failed', 'cancelled') FROM tasks WHERE key = dependency), true) AS blocks
        FROM unnest(keys) AS dependency
    ), dependent AS MATERIALIZED (
        SELECT edge.task AS key, bool_or(ended.blocks) AS is_blocked
        FROM ended, LATERAL (SELECT task FROM edges WHERE dependency = ended.key OFFSET 0) AS edge
        GROUP BY edge.task
    )
    SELECT id, fields, payload, result, metadata
    FROM dependent, LATERAL (SELECT * FROM tasks WHERE key = dependent.key OFFSET 0) AS task
    WHERE task.status = 'waiting' AND (dependent.is_blocked AND task.may_be_blocked OR NOT EXISTS (
        SELECT FROM edges
        WHERE blocked_task = task.key AND dependency NOT IN (SELECT key FROM ended)
            AND (SELECT is_active FROM tasks WHERE key = edges.dependency)
        OFFSET 0
    ))
    ORDER BY created_at, sequence, id;
END $$;
