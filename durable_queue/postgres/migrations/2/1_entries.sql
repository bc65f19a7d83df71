-- The cache of results. An entry belongs to no task. `stored_at` is in microseconds since 1970.
CREATE TABLE entries (name text COLLATE "C" PRIMARY KEY, stored_at bigint NOT NULL, text text NOT NULL);
CREATE INDEX entries_by_age ON entries (stored_at);
-- The statistics would keep samples of results after they are deleted.
ALTER TABLE entries ALTER text SET STATISTICS 0;

-- The table gets the rights and the owner of the others, so that every role goes on working, whichever has migrated.
DO $$
DECLARE
    model pg_class;
    granted record;
BEGIN
    SELECT * INTO model FROM pg_class WHERE oid = 'steps'::regclass;
    FOR granted IN SELECT * FROM aclexplode(coalesce(model.relacl, acldefault('r', model.relowner))) LOOP
        EXECUTE format(
            'GRANT %s ON entries TO %s',
            granted.privilege_type,
            CASE WHEN granted.grantee = 0 THEN 'PUBLIC' ELSE granted.grantee::regrole::text END
        );
    END LOOP;
    BEGIN
        EXECUTE format('ALTER TABLE entries OWNER TO %s', model.relowner::regrole);
    EXCEPTION WHEN insufficient_privilege THEN
        -- The rights are enough for all but `compact`.
        NULL;
    END;
END $$;

-- Does what `write_changes` does, and stores entries in the same transaction. Each is [name, stored_at, text].
-- `checked_keys` are the keys in use that the entries were checked against.
CREATE FUNCTION write_with_entries(request json, inserts text, updates text, given json, checked_keys json)
RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    reply json;
BEGIN
    -- In the order of `write_changes`, so that the two take their locks alike.
    IF request ->> 'lock_timeout' IS NOT NULL THEN
        PERFORM set_config('lock_timeout', request ->> 'lock_timeout', true);
    END IF;
    PERFORM fence(request ->> 'tenure');
    IF hold_keys() IS DISTINCT FROM checked_keys #>> '{}' THEN
        RETURN '{"conflicts": []}';
    END IF;
    reply := write_changes(request, inserts, updates);
    IF reply -> 'conflicts' IS NULL THEN
        INSERT INTO entries SELECT entry ->> 0, (entry ->> 1)::bigint, entry ->> 2 FROM json_array_elements(given) AS entry
        ON CONFLICT (name) DO UPDATE SET stored_at = excluded.stored_at, text = excluded.text;
    END IF;
    RETURN reply;
END $$;
