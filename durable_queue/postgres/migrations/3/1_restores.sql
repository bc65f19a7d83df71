-- What a copy of the schema needs when it was made by a dump or by logical replication.

-- A dump without rows leaves `durable_queue_migrations` empty. Each later migration replaces this function.
CREATE FUNCTION schema_version() RETURNS integer IMMUTABLE RETURN 3;

-- Logical replication copies the rows and leaves the sequences at their start. This moves each past its stored rows.
-- It runs with the rights of the owner, because the roles that use the queue have none on the sequences.
CREATE FUNCTION advance_sequences() RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    name text;
    counter regclass;
    highest bigint;
BEGIN
    IF current_setting('transaction_read_only')::boolean THEN
        RETURN;
    END IF;
    FOREACH name IN ARRAY '{arrivals, markers, requests, steps, writes}'::text[] LOOP
        counter := pg_get_serial_sequence(name, 'number');
        EXECUTE format('SELECT max(number) FROM %I', name) INTO highest;
        IF highest > coalesce(pg_sequence_last_value(counter), 0) THEN
            PERFORM setval(counter, highest);
        END IF;
    END LOOP;
END $$;

-- Each ON CONFLICT names the key that it means. Without one, a clash of numbers would pass for "stored already".
DO $$
DECLARE
    name regproc;
    columns text;
BEGIN
    FOR name, columns IN VALUES
        ('add_step', 'task, created_at, name_key'), ('add_marker', 'type_key, key'), ('write_changes', 'key')
    LOOP
        EXECUTE replace(pg_get_functiondef(name), 'ON CONFLICT DO', format('ON CONFLICT (%s) DO', columns));
    END LOOP;
END $$;
