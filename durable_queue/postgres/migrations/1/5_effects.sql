-- Steps and markers.

-- Returns whether the step is new; null if the task is not stored.
CREATE FUNCTION add_step(id text, at timestamptz, step_name text, step_result text)
RETURNS boolean LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    added bigint;
    may_run boolean;
BEGIN
    PERFORM hold_keys();
    INSERT INTO steps (task_id, created_at, name, result) VALUES (id, at, step_name, step_result)
    ON CONFLICT DO NOTHING RETURNING number INTO added;
    -- After the insert, which may have waited for the write that completes the task and deletes this same step.
    SELECT created_at = at AND status <> 'completed' INTO may_run FROM tasks WHERE key = shortened(id);
    PERFORM check_snapshot(ARRAY[shortened(id)]);
    IF may_run IS NOT TRUE THEN
        DELETE FROM steps WHERE number = added;
        RETURN may_run;
    END IF;
    RETURN added IS NOT NULL;
END $$;

-- Returns the marker that counts, and whether it is the new one; no row if the task is not stored.
CREATE FUNCTION add_marker(given_id text, given_key text, given_result text, at timestamptz)
RETURNS TABLE (is_new boolean, marked_by text, marked_result text) LANGUAGE plpgsql AS $$
DECLARE
    task_type text := (SELECT type FROM tasks WHERE key = shortened(given_id));
BEGIN
    -- Again if a purge deletes the marker between the two statements.
    WHILE task_type IS NOT NULL AND NOT FOUND LOOP
        INSERT INTO markers (type, idempotency_key, task_id, made_at, result)
        VALUES (task_type, given_key, given_id, at, given_result) ON CONFLICT DO NOTHING;
        is_new := FOUND;
        RETURN QUERY
        SELECT is_new, task_id, result FROM markers
        WHERE type_key = shortened(task_type) COLLATE "C" AND key = shortened(given_key);
    END LOOP;
END $$;

CREATE FUNCTION purge_markers(not_after timestamptz) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    deleted bigint;
BEGIN
    DELETE FROM markers WHERE made_at <= not_after AND NOT EXISTS (
        SELECT FROM tasks
        WHERE status <> 'completed' AND tasks.type = markers.type
            AND coalesce(tasks.idempotency_key, id) = markers.idempotency_key
    );
    GET DIAGNOSTICS deleted = ROW_COUNT;
    RETURN deleted;
END $$;
