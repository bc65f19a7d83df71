-- `write_changes` of schema 3 again, with one addition: it writes `limit_notes`. Each claim of a task with a rate brings
-- notes, and a second function around this one would make those writes slower.

-- Writes all the changes and returns {"write": its number, "news": ...}. Or it writes none, and returns
-- {"conflicts": ids}: those that break a precondition, or none if the caller is wrong about what is stored.
-- A refusal is no error, which would abort the transaction of the application.
CREATE OR REPLACE FUNCTION write_changes(request json, inserts text, updates text) RETURNS json LANGUAGE plpgsql AS $$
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
            INSERT INTO tasks SELECT * FROM unnest(new_rows) ON CONFLICT (key) DO NOTHING RETURNING key, edges_digest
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
    IF given.limit_notes IS NOT NULL THEN
        WITH note AS (SELECT * FROM json_each_text(given.limit_notes)),
        removed AS (DELETE FROM limit_notes WHERE name = ANY (ARRAY(SELECT key FROM note WHERE value IS NULL)))
        INSERT INTO limit_notes SELECT key, value FROM note WHERE value IS NOT NULL
        ON CONFLICT (name) DO UPDATE SET text = excluded.text;
    END IF;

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

-- A function that is replaced loses its settings.
SELECT bind_functions();
