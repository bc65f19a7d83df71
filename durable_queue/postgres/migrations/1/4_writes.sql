-- Writing tasks. A write is one call of `write_changes`, so it takes one round trip, and holds no lock while it waits
-- for the client.

-- Whole rows, from the JSON of a `task_row` on each line. Generated columns would be planned again for each write.
CREATE FUNCTION read_rows(lines text) RETURNS tasks[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT ROW(
            given.*, shortened(id), status, shortened(type), shortened(group_name),
            CASE WHEN is_active THEN shortened(deduplication_key) END,
            CASE WHEN stage = 'ready' THEN shortened(type) END,
            CASE WHEN stage = 'ready' AND limit_key IS NOT NULL THEN shortened(type) END,
            CASE WHEN stage = 'ready' THEN shortened(limit_key) END,
            pg_current_xact_id()
        )::tasks
        FROM string_to_table(lines, E'\n') AS line, jsonb_populate_record(NULL::task_row, line::jsonb) AS given
    );
END $$;

CREATE TYPE expected_holders AS (key text, ids text[]);
-- `forbids` is what has to wait for the commit: the task's 'deletion', its 'start' too, or any 'change'.
CREATE TYPE expected_status AS (id text, statuses text[], may_be_missing boolean, forbids text);
CREATE TYPE expected_dependents AS (ids text[], known text[], only_waiting boolean);
CREATE TYPE task_edges AS (id text, dependencies text[], awaited boolean[], tolerated boolean[]);
CREATE TYPE answer AS (id text, body text, is_answered boolean);

-- Each part may be missing.
CREATE TYPE changes AS (
    tenure text,
    last_write bigint,
    lock_timeout text,
    -- An enqueuer does not: under SERIALIZABLE each read is one more way to conflict.
    wants_news boolean,
    seen uuid[],
    -- For the consumer, unless the caller is that.
    arrival text,
    -- What the new records were checked against.
    keys_in_use text,
    holders expected_holders[],
    statuses expected_status[],
    dependents expected_dependents[],
    -- The ids that break no precondition.
    unreadable text[],
    edges task_edges[],
    deletes text[],
    without_steps text[],
    answers answer[]
);

CREATE FUNCTION find_conflicts(given changes) RETURNS text[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT holder.id
        FROM unnest(given.holders) AS expected,
            LATERAL (SELECT id FROM tasks WHERE active_key = shortened(expected.key) OFFSET 0) AS holder
        WHERE holder.id <> ALL (expected.ids)
        UNION ALL
        SELECT expected.id FROM unnest(given.statuses) AS expected
        WHERE NOT coalesce(
            (SELECT status = ANY (expected.statuses) FROM tasks WHERE key = shortened(expected.id)), may_be_missing
        )
        UNION ALL
        SELECT other.id FROM unnest(given.dependents) AS expected, LATERAL (
            SELECT id FROM tasks
            WHERE (status = 'waiting' OR NOT expected.only_waiting) AND key = ANY (ARRAY(
                SELECT task FROM edges
                WHERE dependency = ANY (ARRAY(SELECT shortened(id) FROM unnest(expected.ids) AS id))
            ))
            EXCEPT SELECT unnest(expected.known)
        ) AS other
        EXCEPT SELECT unnest(given.unreadable)
    );
END $$;

-- Returns the ids that break a precondition. If there are none, it stays so until the commit.
CREATE FUNCTION hold_preconditions(given changes) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    conflicts text[];
BEGIN
    PERFORM lock_keys(ARRAY(
        SELECT shortened(key) FROM unnest(given.holders)
        UNION ALL
        SELECT (SELECT active_key FROM tasks WHERE key = shortened(expected.id)) COLLATE "default"
        FROM unnest(given.statuses) AS expected WHERE forbids = 'start'
    ));
    PERFORM FROM tasks
    WHERE key = ANY (ARRAY(SELECT shortened(id) FROM unnest(given.statuses) WHERE forbids <> 'change')) FOR KEY SHARE;
    PERFORM FROM tasks WHERE key = ANY (ARRAY(SELECT shortened(id) FROM unnest(given.deletes) AS id)) FOR UPDATE;
    BEGIN
        PERFORM FROM tasks
        WHERE key = ANY (ARRAY(SELECT shortened(id) FROM unnest(given.statuses) WHERE forbids = 'change')) FOR SHARE;
        conflicts := find_conflicts(given);
        IF cardinality(conflicts) > 0 THEN
            -- Gives the last locks back: such a task may be running now, and its outcome must not wait.
            RAISE SQLSTATE 'DQ000';
        END IF;
    EXCEPTION WHEN SQLSTATE 'DQ000' THEN
    END;
    RETURN conflicts;
END $$;

CREATE FUNCTION update_tasks(updates tasks[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- All are stored. Unlike an UPDATE with a join, this has only one plan.
    INSERT INTO tasks AS old SELECT * FROM unnest(updates)
    ON CONFLICT (key) DO UPDATE SET
        type = excluded.type, status = excluded.status, priority = excluded.priority, created_at = excluded.created_at,
        sequence = excluded.sequence, name = excluded.name, group_name = excluded.group_name,
        deduplication_key = excluded.deduplication_key, idempotency_key = excluded.idempotency_key,
        limit_key = excluded.limit_key, is_active = excluded.is_active, stage = excluded.stage,
        next_attempt_at = excluded.next_attempt_at, ready_since = excluded.ready_since,
        expires_at = excluded.expires_at, held_after = excluded.held_after, is_handed_off = excluded.is_handed_off,
        may_be_blocked = excluded.may_be_blocked, edges_digest = excluded.edges_digest, fields = excluded.fields,
        result = excluded.result, metadata = excluded.metadata, status_key = excluded.status_key,
        type_key = excluded.type_key, group_key = excluded.group_key, active_key = excluded.active_key,
        ready_type = excluded.ready_type, lane_type = excluded.lane_type, lane = excluded.lane,
        written_by = excluded.written_by,
        payload_digest = excluded.payload_digest, payload = coalesce(excluded.payload, old.payload);
END $$;

CREATE FUNCTION delete_tasks(keys text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    freed text[];
BEGIN
    WITH deleted AS (DELETE FROM tasks WHERE key = ANY (keys) RETURNING deduplication_key)
    SELECT array_agg(shortened(deduplication_key)) INTO freed FROM deleted WHERE deduplication_key IS NOT NULL;
    DELETE FROM edges WHERE task = ANY (keys);
    -- In two statements: the second sees the holders that were committed before the first had the locks.
    freed := ARRAY(SELECT key FROM key_locks WHERE key = ANY (freed) FOR UPDATE SKIP LOCKED);
    DELETE FROM key_locks
    WHERE key = ANY (freed) AND NOT EXISTS (SELECT FROM tasks WHERE active_key = key_locks.key OFFSET 0);
END $$;

-- Replaces the edges of the tasks with these keys.
CREATE FUNCTION put_edges(keys text[], given task_edges[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM edges WHERE task = ANY (keys);
    INSERT INTO edges
    SELECT shortened(new.id), place, shortened(dependency), is_awaited, is_tolerated,
        CASE WHEN is_awaited AND (SELECT is_active FROM tasks WHERE key = shortened(dependency))
            THEN shortened(new.id)
        END
    FROM (SELECT * FROM unnest(given) WHERE (shortened(id) IN (SELECT unnest(keys))) IS TRUE OFFSET 0) AS new,
        unnest(new.dependencies, new.awaited, new.tolerated)
            WITH ORDINALITY AS edge (dependency, is_awaited, is_tolerated, place);
END $$;

-- What a storage has to know after each write and poll. The consumer passes the ids of the arrivals that it has
-- got, and gets the others. They are deleted only then, because an answer can be lost.
CREATE FUNCTION news(seen uuid[]) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    IF cardinality(seen) > 0 THEN
        DELETE FROM arrivals WHERE id = ANY (seen);
    END IF;
    RETURN json_build_object(
        'arrivals', (SELECT json_object_agg(id, summary ORDER BY number) FROM arrivals WHERE seen IS NOT NULL),
        'hasRequests', EXISTS (SELECT FROM requests WHERE NOT is_answered),
        'hasMarkers', EXISTS (SELECT FROM markers),
        'hasSteps', EXISTS (SELECT FROM steps)
    );
END $$;

-- Returns the number of a write of the consumer, given that of its last.
CREATE FUNCTION count_write(last_write bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    this_write bigint;
BEGIN
    DELETE FROM writes WHERE number >= last_write;
    INSERT INTO writes DEFAULT VALUES RETURNING number INTO this_write;
    RETURN this_write;
END $$;

-- Writes all the changes and returns {"write": its number, "news": ...}. Or it writes none, and returns
-- {"conflicts": ids}: those that break a precondition, or none if the caller is wrong about what is stored.
-- A refusal is no error, which would abort the transaction of the application.
CREATE FUNCTION write_changes(request json, inserts text, updates text) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    given changes := json_populate_record(NULL::changes, request);
    has_preconditions boolean := num_nonnulls(given.holders, given.statuses, given.dependents) > 0;
    conflicts text[];
    new_rows tasks[];
    changed_rows tasks[];
    is_outdated boolean;
    inserted text[];
    deleted text[];
    relinked text[];
    opened text[];
    closed text[];
    starting text[];
    this_write bigint;
BEGIN
    IF given.lock_timeout IS NOT NULL THEN
        PERFORM set_config('lock_timeout', given.lock_timeout, true);
    END IF;
    IF given.tenure IS NOT NULL THEN
        PERFORM fence(given.tenure);
    END IF;
    IF inserts <> '' AND hold_keys() IS DISTINCT FROM given.keys_in_use THEN
        RETURN '{"conflicts": []}';
    END IF;
    IF has_preconditions THEN
        conflicts := hold_preconditions(given);
        IF cardinality(conflicts) > 0 THEN
            RETURN json_build_object('conflicts', conflicts);
        END IF;
    END IF;

    IF updates <> '' THEN
        changed_rows := read_rows(updates);
        SELECT bool_or(
                old.key IS NULL OR new.payload IS NULL AND new.payload_digest IS DISTINCT FROM old.payload_digest
            ),
            array_agg(old.key) FILTER (WHERE new.edges_digest IS DISTINCT FROM old.edges_digest),
            array_agg(old.key) FILTER (WHERE new.is_active AND NOT old.is_active),
            array_agg(old.key) FILTER (WHERE old.is_active AND NOT new.is_active),
            array_agg(new.active_key)
                FILTER (WHERE new.status = 'running' AND old.status <> 'running' AND new.active_key IS NOT NULL)
        INTO is_outdated, relinked, opened, closed, starting
        FROM unnest(changed_rows) AS new
        LEFT JOIN LATERAL (SELECT * FROM tasks WHERE key = new.key OFFSET 0) AS old ON true;
        IF is_outdated THEN
            RETURN '{"conflicts": []}';
        ELSIF starting IS NOT NULL THEN
            PERFORM lock_keys(starting);
        END IF;
    END IF;
    IF inserts <> '' THEN
        new_rows := read_rows(inserts);
        WITH new AS (
            INSERT INTO tasks SELECT * FROM unnest(new_rows) ON CONFLICT DO NOTHING RETURNING key, edges_digest
        )
        SELECT array_agg(key), relinked || array_agg(key) FILTER (WHERE edges_digest IS NOT NULL)
        INTO inserted, relinked FROM new;
        IF cardinality(inserted) IS DISTINCT FROM cardinality(new_rows) THEN
            -- An id is taken, perhaps by a transaction that has committed since the check.
            DELETE FROM tasks WHERE key = ANY (inserted);
            RETURN json_build_object('conflicts', find_conflicts(given));
        END IF;
    END IF;
    IF updates <> '' THEN
        PERFORM update_tasks(changed_rows);
    END IF;
    IF given.deletes IS NOT NULL THEN
        deleted := ARRAY(SELECT shortened(id) FROM unnest(given.deletes) AS id);
        PERFORM delete_tasks(deleted);
        closed := closed || deleted;
    END IF;

    IF relinked IS NOT NULL THEN
        PERFORM put_edges(relinked, given.edges);
    END IF;
    IF opened IS NOT NULL THEN
        UPDATE edges SET blocked_task = task WHERE dependency = ANY (opened) AND is_awaited;
    END IF;
    IF closed IS NOT NULL THEN
        UPDATE edges SET blocked_task = NULL WHERE dependency = ANY (closed);
    END IF;
    IF given.without_steps IS NOT NULL THEN
        DELETE FROM steps WHERE task = ANY (ARRAY(SELECT shortened(id) FROM unnest(given.without_steps) AS id));
    END IF;
    FOR place IN 1 .. coalesce(cardinality(given.answers), 0) LOOP
        UPDATE requests
        SET body = given.answers[place].body, is_answered = given.answers[place].is_answered, written_at = now()
        WHERE id = given.answers[place].id;
    END LOOP;

    IF given.arrival IS NOT NULL THEN
        INSERT INTO arrivals (summary) VALUES (given.arrival);
        PERFORM pg_notify(channel_of('arrivals'), '');
    END IF;
    IF given.tenure IS NOT NULL THEN
        this_write := count_write(given.last_write);
        -- Only if somebody waits, because the transactions that notify commit one at a time.
        IF NOT pg_try_advisory_xact_lock(lock_of('requests')) THEN
            PERFORM pg_notify(channel_of('requests'), '');
        END IF;
    END IF;
    RETURN json_build_object('write', this_write, 'news', CASE WHEN given.wants_news THEN news(given.seen) END);
END $$;
