CREATE OR REPLACE FUNCTION schema_version() RETURNS integer IMMUTABLE RETURN 5;

-- The consumer's notes about rates and pauses. They belong to no task.
CREATE TABLE limit_notes (name text COLLATE "C" PRIMARY KEY, text text NOT NULL);

-- An object with the text of each note to store, and null for each note to delete.
ALTER TYPE changes ADD ATTRIBUTE limit_notes json;

-- The table gets the rights and the owner of the others, so that every role goes on working, whichever has migrated.
DO $$
DECLARE
    model pg_class;
    granted record;
BEGIN
    SELECT * INTO model FROM pg_class WHERE oid = 'steps'::regclass;
    FOR granted IN SELECT * FROM aclexplode(coalesce(model.relacl, acldefault('r', model.relowner))) LOOP
        EXECUTE format(
            'GRANT %s ON limit_notes TO %s',
            granted.privilege_type,
            CASE WHEN granted.grantee = 0 THEN 'PUBLIC' ELSE granted.grantee::regrole::text END
        );
    END LOOP;
    BEGIN
        EXECUTE format('ALTER TABLE limit_notes OWNER TO %s', model.relowner::regrole);
    EXCEPTION WHEN insufficient_privilege THEN
        -- The rights are enough for all but `compact`.
        NULL;
    END;
END $$;
