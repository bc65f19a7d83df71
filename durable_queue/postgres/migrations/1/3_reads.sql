-- The reads of an enqueue. They are functions so that a connection of the application plans them in the same way.

CREATE TYPE task_texts AS (id text, fields text, payload text, result text, metadata text);

CREATE FUNCTION keys_of(ids json) RETURNS text[] LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN ARRAY(SELECT shortened(id) FROM json_array_elements_text(ids) AS id);
END $$;

-- `called_in` is the schema by which the caller has named this function.
CREATE FUNCTION get_store(
    called_in text DEFAULT NULL, OUT version integer, OUT store_id text, OUT keys text, OUT max_sequence bigint
) LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('search_path') <> quote_ident(called_in) || ', pg_temp' THEN
        RAISE 'the schema has been renamed' USING ERRCODE = 'DQ003';
    END IF;
    SELECT max(migration.version) INTO version FROM durable_queue_migrations AS migration;
    SELECT id, keys_in_use INTO store_id, keys FROM store;
    IF current_setting('transaction_isolation') = 'serializable' THEN
        -- The read would make any two enqueues conflict. The time in microseconds grows too, and is larger.
        max_sequence := extract(epoch FROM clock_timestamp()) * 1e6;
    ELSE
        SELECT coalesce(max(sequence), 0) INTO max_sequence FROM tasks;
    END IF;
END $$;

CREATE FUNCTION get_tasks(ids json) RETURNS SETOF task_texts LANGUAGE plpgsql AS $$
DECLARE
    keys text[] := keys_of(ids);
BEGIN
    RETURN QUERY SELECT id COLLATE "default", fields, payload, result, metadata FROM tasks WHERE key = ANY (keys);
END $$;

CREATE FUNCTION get_holders(wanted text) RETURNS SETOF task_texts LANGUAGE plpgsql AS $$
BEGIN
    IF has_snapshot() THEN
        -- A holder that has ended since would swallow the new task.
        PERFORM check_snapshot(ARRAY(SELECT key FROM tasks WHERE active_key = shortened(wanted)));
    END IF;
    RETURN QUERY
    SELECT id COLLATE "default", fields, payload, result, metadata
    FROM (SELECT * FROM tasks WHERE active_key = shortened(wanted) OFFSET 0) AS task
    ORDER BY created_at, sequence, task.id;
END $$;

CREATE FUNCTION get_dependents(ids json, only_waiting boolean, only_blocked boolean)
RETURNS SETOF task_texts LANGUAGE plpgsql AS $$
DECLARE
    keys text[] := keys_of(ids);
BEGIN
    RETURN QUERY
    SELECT id COLLATE "default", fields, payload, result, metadata
    FROM (
        SELECT * FROM tasks WHERE key = ANY (ARRAY(
            SELECT task FROM edges WHERE dependency = ANY (keys) AND NOT (only_blocked AND is_tolerated)
        )) OFFSET 0
    ) AS dependent
    WHERE status = 'waiting' OR NOT only_waiting
    ORDER BY created_at, sequence, dependent.id;
END $$;

CREATE FUNCTION get_step_names(id text, at timestamptz) RETURNS SETOF text LANGUAGE plpgsql AS $$
BEGIN
    RETURN QUERY
    SELECT name FROM (SELECT * FROM steps WHERE task = shortened(id) AND created_at = at OFFSET 0) AS step
    ORDER BY number;
END $$;
