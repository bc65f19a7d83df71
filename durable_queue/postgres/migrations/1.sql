-- Version 1: the tables, and the functions through which they are written.
--
-- It runs with the queue's schema as the search path. Each write is one call of a function, so it takes one round trip
-- and never holds a lock while it waits for the client.


-- TABLES --------------------------------------------------------------------------------------------------------------

-- What an index holds of a name. An entry has room for 2,700 bytes, and a name may have 4,000.
CREATE FUNCTION shortened(name text) RETURNS text IMMUTABLE PARALLEL SAFE
RETURN CASE
    WHEN length(name) <= 200 THEN name
    ELSE left(name, 200) || encode(sha256(replace(name, E'\\', E'\\\\')::bytea), 'hex')
END;

-- The last four columns are the record. The others repeat what queries need of it.
CREATE TYPE task_row AS (
    id text COLLATE "C",
    type text COLLATE "C",
    status text COLLATE "C",
    priority integer,
    created_at timestamptz,
    sequence bigint,
    name text COLLATE "C",
    group_name text COLLATE "C",
    deduplication_key text COLLATE "C",
    idempotency_key text COLLATE "C",
    limit_key text COLLATE "C",
    is_active boolean,
    -- Null unless it can be claimed. 'scheduled' turns into 'ready' some time after it is due; queries do not rely on it.
    stage text COLLATE "C",
    next_attempt_at timestamptz,
    ready_since timestamptz,
    -- Null unless it can still expire.
    expires_at timestamptz,
    -- Null unless it is active and held; then the type of its last error, or ''.
    held_after text COLLATE "C",
    is_handed_off boolean,
    -- Whether the failure of one dependency may end it while others are active.
    may_be_blocked boolean,
    edges_digest text,
    -- Text, because jsonb would rewrite numbers.
    fields text,
    payload text,
    result text,
    metadata text
);

-- The statistics of a queue are always out of date. So an index has a column to itself, which is null in the rows that
-- it leaves out, and a query that names this column leaves the planner no choice.
CREATE TABLE tasks (
    LIKE task_row,
    key text COLLATE "C" PRIMARY KEY,
    type_key text COLLATE "C",
    group_key text COLLATE "C",
    active_key text COLLATE "C",
    ready_type text COLLATE "C",
    -- A lane is the ready tasks of one type and limit key.
    lane_type text COLLATE "C",
    lane text COLLATE "C",
    written_by xid8 NOT NULL
);
CREATE INDEX tasks_by_status ON tasks (status, created_at, sequence);
CREATE INDEX tasks_by_type ON tasks (type_key, status, created_at, sequence);
CREATE INDEX tasks_by_group ON tasks (group_key, status, created_at, sequence) WHERE group_key IS NOT NULL;
CREATE INDEX tasks_by_name ON tasks (name, status, created_at, sequence) WHERE name IS NOT NULL;
CREATE INDEX tasks_by_sequence ON tasks (sequence);
CREATE INDEX tasks_by_active_key ON tasks (active_key) WHERE active_key IS NOT NULL;
CREATE INDEX tasks_held ON tasks (status, created_at, sequence) WHERE held_after IS NOT NULL;
CREATE INDEX tasks_ready ON tasks (priority DESC, created_at, sequence) WHERE stage = 'ready';
CREATE INDEX tasks_ready_by_type ON tasks (ready_type, (lane IS NULL), priority DESC, created_at, sequence)
    WHERE ready_type IS NOT NULL;
CREATE INDEX tasks_ready_by_lane ON tasks (lane_type, lane, priority DESC, created_at, sequence)
    WHERE lane_type IS NOT NULL;
CREATE INDEX tasks_ready_by_write ON tasks (written_by) WHERE lane IS NOT NULL;
CREATE INDEX tasks_ready_by_time ON tasks (next_attempt_at) WHERE stage = 'ready' AND next_attempt_at IS NOT NULL;
CREATE INDEX tasks_scheduled ON tasks (next_attempt_at) WHERE stage = 'scheduled';
CREATE INDEX tasks_by_expiry ON tasks (expires_at) WHERE expires_at IS NOT NULL;

-- `task` and `dependency` are keys of tasks.
CREATE TABLE edges (
    task text COLLATE "C",
    place integer,
    dependency text COLLATE "C" NOT NULL,
    is_awaited boolean NOT NULL,
    is_tolerated boolean NOT NULL,
    -- `task`, until the dependency ends. Only a hint that keeps a wide join cheap: the dependency may have ended while
    -- the transaction that inserted the edge was open.
    blocked_task text COLLATE "C",
    PRIMARY KEY (task, place)
);
CREATE INDEX edges_by_dependency ON edges (dependency);
CREATE INDEX edges_blocking ON edges (blocked_task) WHERE blocked_task IS NOT NULL;

-- A row to lock for each deduplication key. Advisory locks would run out in a large enqueue, and would not tell a
-- REPEATABLE READ transaction that its snapshot lacks a holder.
CREATE TABLE key_locks (key text COLLATE "C" PRIMARY KEY);

CREATE TABLE steps (
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    task_id text NOT NULL,
    created_at timestamptz NOT NULL,
    name text NOT NULL,
    result text NOT NULL,
    task text COLLATE "C" GENERATED ALWAYS AS (shortened(task_id)) STORED,
    name_key text COLLATE "C" GENERATED ALWAYS AS (shortened(name)) STORED,
    UNIQUE (task, created_at, name_key)
);

CREATE TABLE markers (
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    type text COLLATE "C" NOT NULL,
    idempotency_key text COLLATE "C" NOT NULL,
    task_id text NOT NULL,
    made_at timestamptz NOT NULL,
    result text,
    type_key text COLLATE "C" GENERATED ALWAYS AS (shortened(type)) STORED,
    key text COLLATE "C" GENERATED ALWAYS AS (shortened(idempotency_key)) STORED,
    UNIQUE (type_key, key)
);

CREATE TABLE requests (
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    id text COLLATE "C" NOT NULL UNIQUE,
    verb text NOT NULL,
    body text NOT NULL,
    is_taken boolean NOT NULL DEFAULT false,
    is_answered boolean NOT NULL DEFAULT false,
    -- By the clock of the server, the only one that all machines share.
    written_at timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX requests_open ON requests (number) WHERE NOT is_answered;

-- A row for each write of another program, until the consumer has seen it. "All tasks after the last one seen" would
-- miss some, because transactions do not commit in the order of their numbers.
CREATE TABLE arrivals (number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, summary text NOT NULL);

CREATE TABLE store (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), keys_in_use text);
INSERT INTO store DEFAULT VALUES;

-- Who has taken the consumer lock last. `locker` is the backend that holds it, `writer` the one that may write under it.
CREATE TABLE consumer (id boolean PRIMARY KEY DEFAULT true, tenure text, locker integer, writer integer, holder text);
INSERT INTO consumer DEFAULT VALUES;

-- A claim steps over dead index entries until a vacuum, which by default waits for a fifth of the table.
ALTER TABLE tasks SET (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000, vacuum_index_cleanup = on);
ALTER TABLE edges SET (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000, vacuum_index_cleanup = on);

-- Samples of these would outlive a purge or an encryption in pg_statistic.
ALTER TABLE tasks ALTER fields SET STATISTICS 0, ALTER payload SET STATISTICS 0,
    ALTER result SET STATISTICS 0, ALTER metadata SET STATISTICS 0;
ALTER TABLE steps ALTER result SET STATISTICS 0;
ALTER TABLE markers ALTER result SET STATISTICS 0;
ALTER TABLE requests ALTER body SET STATISTICS 0;


-- LOCKS AND NOTIFICATIONS ---------------------------------------------------------------------------------------------

-- Advisory locks and channels belong to the database, so those of a schema are named after its tables:
--   consumer  the consumer lock
--   store     shared by whoever relies on the keys in use
--   requests  shared by whoever waits for commits of the consumer, which are then notified on this channel
--   arrivals  the channel of the consumer
CREATE FUNCTION lock_of(name regclass) RETURNS bigint IMMUTABLE RETURN (1683060069::bigint << 32) | name::oid::bigint;
CREATE FUNCTION channel_of(name regclass) RETURNS text IMMUTABLE RETURN 'durable_queue_' || name::oid::text;

-- The backend that holds the consumer lock, or null.
CREATE FUNCTION locker() RETURNS integer LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        SELECT pid FROM pg_locks
        WHERE locktype = 'advisory' AND mode = 'ExclusiveLock' AND granted AND objsubid = 1
            AND (classid::bigint << 32) | objid::bigint = lock_of('consumer')
            AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
    );
END $$;

-- Who holds it, as JSON; no row if it is free.
CREATE FUNCTION get_consumer() RETURNS SETOF text LANGUAGE plpgsql AS $$
BEGIN
    RETURN QUERY
    SELECT CASE WHEN locker = backend THEN holder ELSE '{}' END FROM consumer, locker() AS backend WHERE backend IS NOT NULL;
END $$;

CREATE FUNCTION try_consumer_lock(listens boolean) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF listens THEN
        EXECUTE format('LISTEN %I', channel_of('arrivals'));
    END IF;
    RETURN pg_try_advisory_lock(lock_of('consumer'));
END $$;

CREATE FUNCTION watch_commits() RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE format('LISTEN %I', channel_of('requests'));
    PERFORM pg_advisory_lock_shared(lock_of('requests'));
    RETURN true;
END $$;

-- Raises unless the caller has the consumer lock under this tenure; null is for a caller that does not claim to.
-- With `holds`, the next consumer waits for the caller's commit.
CREATE FUNCTION fence(given text, holds boolean DEFAULT true) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF given IS NULL THEN
        RETURN true;
    ELSIF holds THEN
        PERFORM FROM consumer WHERE tenure = given AND writer = pg_backend_pid() FOR SHARE;
    ELSE
        PERFORM FROM consumer WHERE tenure = given AND writer = pg_backend_pid();
    END IF;
    IF NOT FOUND THEN
        RAISE 'another queue has taken the consumer lock' USING ERRCODE = 'DQ001';
    ELSIF pg_try_advisory_xact_lock_shared(lock_of('consumer')) THEN
        RAISE 'the session that held the consumer lock has ended' USING ERRCODE = 'DQ002';
    END IF;
    RETURN true;
END $$;

-- Returns the keys in use, which then do not change before the commit.
CREATE FUNCTION hold_keys() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock_shared(lock_of('store'));
    IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
        -- Fails if they have changed since the snapshot.
        PERFORM FROM store FOR SHARE;
    END IF;
    RETURN (SELECT keys_in_use FROM store);
END $$;

CREATE FUNCTION set_keys(new text, expected text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(lock_of('store'));
    UPDATE store SET keys_in_use = new WHERE keys_in_use IS NOT DISTINCT FROM expected;
    RETURN (SELECT keys_in_use IS NOT DISTINCT FROM new FROM store);
END $$;


-- THE READS OF AN ENQUEUE ---------------------------------------------------------------------------------------------
-- Functions, so that they are planned in the same way on a connection of the application.

CREATE TYPE task_texts AS (id text, fields text, payload text, result text, metadata text);

CREATE FUNCTION keys_of(ids json) RETURNS text[] LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN ARRAY(SELECT shortened(id) FROM json_array_elements_text(ids) AS id);
END $$;

CREATE FUNCTION get_store(OUT version integer, OUT identity text, OUT keys text, OUT max_sequence bigint)
LANGUAGE plpgsql AS $$
BEGIN
    SELECT max(migration.version) INTO version FROM durable_queue_migrations AS migration;
    -- With the number of a table, because a restored copy has the same id.
    SELECT concat_ws(' ', 'postgres', id, 'store'::regclass::oid, current_database()), keys_in_use
    INTO identity, keys FROM store;
    SELECT coalesce(max(sequence), 0) INTO max_sequence FROM tasks;
END $$;

CREATE FUNCTION get_tasks(ids json) RETURNS SETOF task_texts LANGUAGE plpgsql AS $$
DECLARE
    keys text[] := keys_of(ids);
BEGIN
    RETURN QUERY SELECT id COLLATE "default", fields, payload, result, metadata FROM tasks WHERE key = ANY (keys);
END $$;

CREATE FUNCTION get_holders(wanted text) RETURNS SETOF task_texts LANGUAGE plpgsql AS $$
BEGIN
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


-- WRITING TASKS -------------------------------------------------------------------------------------------------------

-- Whole rows, from the JSON of a `task_row` on each line. Generated columns would be planned again for each write.
CREATE FUNCTION read_rows(lines text) RETURNS tasks[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT ROW(
            given.*, shortened(id), shortened(type), shortened(group_name),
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
CREATE TYPE expected_status AS (id text, statuses text[], may_be_missing boolean, allows_any_status boolean);
CREATE TYPE expected_dependents AS (ids text[], known text[], only_waiting boolean);
CREATE TYPE task_edges AS (id text, dependencies text[], awaited boolean[], tolerated boolean[]);
CREATE TYPE answer AS (id text, body text, is_answered boolean);

-- Each part may be missing.
CREATE TYPE changes AS (
    tenure text,
    lock_timeout text,
    -- See `news`.
    seen bigint[],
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

-- Makes the preconditions stay as they are until the commit. An update of a dependency does not wait for that.
CREATE FUNCTION lock_preconditions(given changes) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO key_locks SELECT DISTINCT shortened(key) COLLATE "C" FROM unnest(given.holders) ORDER BY 1
    ON CONFLICT (key) DO UPDATE SET key = excluded.key;
    PERFORM FROM tasks
    WHERE key = ANY (ARRAY(SELECT shortened(id) FROM unnest(given.statuses) WHERE allows_any_status)) FOR KEY SHARE;
    PERFORM FROM tasks
    WHERE key = ANY (ARRAY(SELECT shortened(id) FROM unnest(given.statuses) WHERE NOT allows_any_status)) FOR SHARE;
    -- Waits for the transactions that are adding a dependent.
    PERFORM FROM tasks WHERE key = ANY (ARRAY(SELECT shortened(id) FROM unnest(given.deletes) AS id)) FOR UPDATE;
END $$;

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
                SELECT task FROM edges WHERE dependency = ANY (ARRAY(SELECT shortened(id) FROM unnest(expected.ids) AS id))
            ))
            EXCEPT SELECT unnest(expected.known)
        ) AS other
        EXCEPT SELECT unnest(given.unreadable)
    );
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
        next_attempt_at = excluded.next_attempt_at, ready_since = excluded.ready_since, expires_at = excluded.expires_at,
        held_after = excluded.held_after, is_handed_off = excluded.is_handed_off,
        may_be_blocked = excluded.may_be_blocked, edges_digest = excluded.edges_digest, fields = excluded.fields,
        result = excluded.result, metadata = excluded.metadata, type_key = excluded.type_key,
        group_key = excluded.group_key, active_key = excluded.active_key, ready_type = excluded.ready_type,
        lane_type = excluded.lane_type, lane = excluded.lane, written_by = excluded.written_by,
        -- A large payload that stays is not written again.
        payload = CASE WHEN old.payload = excluded.payload THEN old.payload ELSE excluded.payload END;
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
        CASE WHEN is_awaited AND (SELECT is_active FROM tasks WHERE key = shortened(dependency)) THEN shortened(new.id) END
    FROM (SELECT * FROM unnest(given) WHERE (shortened(id) IN (SELECT unnest(keys))) IS TRUE OFFSET 0) AS new,
        unnest(new.dependencies, new.awaited, new.tolerated) WITH ORDINALITY AS edge (dependency, is_awaited, is_tolerated, place);
END $$;

-- What a storage has to know after each write and poll. The consumer passes the numbers of the arrivals that it has got,
-- and gets the others. They are deleted only then, because an answer can be lost.
CREATE FUNCTION news(seen bigint[]) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    IF cardinality(seen) > 0 THEN
        DELETE FROM arrivals WHERE number = ANY (seen);
    END IF;
    RETURN json_build_object(
        'arrivals', (SELECT json_object_agg(number, summary) FROM arrivals WHERE seen IS NOT NULL),
        'hasRequests', EXISTS (SELECT FROM requests WHERE NOT is_answered),
        'hasMarkers', EXISTS (SELECT FROM markers),
        'hasSteps', EXISTS (SELECT FROM steps)
    );
END $$;

-- Writes all the changes and returns `news`. Or it writes none, and returns {"conflicts": ids}: those that break a
-- precondition, or none if the caller is wrong about which ids are stored or which keys are in use.
-- A refusal is no error, which would abort the transaction of the application.
CREATE FUNCTION write_changes(request json, inserts text, updates text) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    given changes := json_populate_record(NULL::changes, request);
    has_preconditions boolean := num_nonnulls(given.holders, given.statuses, given.dependents) > 0;
    conflicts text[];
    new_rows tasks[];
    changed_rows tasks[];
    is_any_missing boolean;
    inserted text[];
    deleted text[];
    relinked text[];
    opened text[];
    closed text[];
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
        PERFORM lock_preconditions(given);
        conflicts := find_conflicts(given);
        IF cardinality(conflicts) > 0 THEN
            RETURN json_build_object('conflicts', conflicts);
        END IF;
    END IF;

    IF updates <> '' THEN
        changed_rows := read_rows(updates);
        SELECT bool_or(old.key IS NULL),
            array_agg(old.key) FILTER (WHERE new.edges_digest IS DISTINCT FROM old.edges_digest),
            array_agg(old.key) FILTER (WHERE new.is_active AND NOT old.is_active),
            array_agg(old.key) FILTER (WHERE old.is_active AND NOT new.is_active)
        INTO is_any_missing, relinked, opened, closed
        FROM unnest(changed_rows) AS new
        LEFT JOIN LATERAL (SELECT * FROM tasks WHERE key = new.key OFFSET 0) AS old ON true;
        IF is_any_missing THEN
            RETURN '{"conflicts": []}';
        END IF;
    END IF;
    IF inserts <> '' THEN
        new_rows := read_rows(inserts);
        WITH new AS (INSERT INTO tasks SELECT * FROM unnest(new_rows) ON CONFLICT DO NOTHING RETURNING key, edges_digest)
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
    -- Only if somebody waits, because the transactions that notify commit one at a time.
    IF given.tenure IS NOT NULL AND NOT pg_try_advisory_xact_lock(lock_of('requests')) THEN
        PERFORM pg_notify(channel_of('requests'), '');
    END IF;
    RETURN news(given.seen);
END $$;


-- STEPS AND MARKERS ---------------------------------------------------------------------------------------------------

-- Returns whether the step is new; null if the task is not stored.
CREATE FUNCTION add_step(id text, at timestamptz, step_name text, step_result text) RETURNS boolean LANGUAGE plpgsql AS $$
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
    IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
        BEGIN
            -- Fails if the task has changed since the snapshot. Rolled back, or the consumer would wait for the lock.
            PERFORM FROM tasks WHERE key = shortened(id) FOR SHARE;
            RAISE SQLSTATE 'DQ000';
        EXCEPTION WHEN SQLSTATE 'DQ000' THEN
        END;
    END IF;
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

CREATE FUNCTION purge_markers(not_after timestamptz) RETURNS bigint LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    deleted bigint;
BEGIN
    DELETE FROM markers WHERE made_at <= not_after AND NOT EXISTS (
        SELECT FROM tasks
        WHERE status <> 'completed' AND tasks.type = markers.type AND coalesce(tasks.idempotency_key, id) = markers.idempotency_key
    );
    GET DIAGNOSTICS deleted = ROW_COUNT;
    RETURN deleted;
END $$;


-- What a connection of the application calls brings along the settings that those of the storage have.
DO $$
DECLARE
    name regproc;
BEGIN
    FOREACH name IN ARRAY '{
        add_marker, add_step, get_consumer, get_dependents, get_holders, get_step_names, get_store, get_tasks,
        hold_keys, set_keys, write_changes
    }'::regproc[] LOOP
        EXECUTE format(
            'ALTER FUNCTION %s SET search_path FROM CURRENT SET enable_seqscan = off SET enable_bitmapscan = off '
            'SET jit = off SET plan_cache_mode = force_generic_plan',
            name
        );
    END LOOP;
END $$;
