-- Advisory locks and notifications.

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
    SELECT CASE WHEN locker = backend THEN holder ELSE '{}' END
    FROM consumer, locker() AS backend WHERE backend IS NOT NULL;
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

CREATE FUNCTION has_snapshot() RETURNS boolean STABLE
RETURN current_setting('transaction_isolation') IN ('repeatable read', 'serializable');

-- Returns the keys in use, which then do not change before the commit.
CREATE FUNCTION hold_keys() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock_shared(lock_of('store'));
    IF has_snapshot() THEN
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

-- Under a snapshot, raises a serialization failure if one of these tasks has changed since.
CREATE FUNCTION check_snapshot(keys text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF has_snapshot() THEN
        PERFORM FROM tasks WHERE key = ANY (keys) FOR SHARE;
        -- Gives the locks back, or the consumer would wait for them.
        RAISE SQLSTATE 'DQ000';
    END IF;
EXCEPTION WHEN SQLSTATE 'DQ000' THEN
END $$;

-- Whoever takes a deduplication key or starts its holder waits for the caller's commit. The argument is shortened.
CREATE FUNCTION lock_keys(keys text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO key_locks SELECT DISTINCT given COLLATE "C" FROM unnest(keys) AS given
    WHERE given IS NOT NULL ORDER BY 1
    ON CONFLICT (key) DO UPDATE SET key = excluded.key;
END $$;
