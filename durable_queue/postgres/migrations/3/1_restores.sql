-- What a copy of the schema needs when it was made by a dump or by logical replication.

-- A dump without rows leaves `durable_queue_migrations` empty. Each later migration replaces this function.
CREATE FUNCTION schema_version() RETURNS integer IMMUTABLE RETURN 3;

-- Logical replication copies the rows and leaves the sequences at their start. This moves each past its stored rows.
-- Only the holder of the consumer lock calls it, so two calls do not race.
-- It runs with the rights of the owner, because the roles that use the queue have none on the sequences.
CREATE FUNCTION advance_sequences() RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    name text;
    counter regclass;
    highest bigint;
BEGIN
    FOREACH name IN ARRAY '{arrivals, markers, requests, steps, writes}'::text[] LOOP
        counter := pg_get_serial_sequence(name, 'number');
        EXECUTE format('SELECT max(number) FROM %I', name) INTO highest;
        IF highest > coalesce(pg_sequence_last_value(counter), 0) THEN
            PERFORM setval(counter, highest);
        END IF;
    END LOOP;
END $$;
