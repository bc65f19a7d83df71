-- The search path has the name of the schema, so a storage calls this again when that has been renamed.
CREATE OR REPLACE FUNCTION bind_functions() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    name regproc;
BEGIN
    FOREACH name IN ARRAY '{
        add_marker, add_step, get_consumer, get_dependents, get_holders, get_step_names, get_store, get_tasks,
        hold_keys, set_keys, write_changes
    }'::regproc[] LOOP
        EXECUTE format(
            'ALTER FUNCTION %s SET search_path FROM CURRENT SET enable_seqscan = off SET enable_bitmapscan = off '
            'SET enable_sort = off SET jit = off SET plan_cache_mode = force_generic_plan',
            name
        );
    END LOOP;
    ALTER FUNCTION purge_markers SET search_path FROM CURRENT;
    ALTER FUNCTION advance_sequences SET search_path FROM CURRENT;
END $$;

SELECT bind_functions();

-- What has been added since schema 1 gets the rights and the owner of what was there. So every role goes on working,
-- whichever has migrated, and also where functions cannot be executed by PUBLIC.
DO $$
DECLARE
    model pg_proc;
    added regproc;
    added_type regtype;
    grantee oid;
BEGIN
    SELECT * INTO model FROM pg_proc WHERE oid = 'write_changes'::regproc;
    FOR added IN
        SELECT oid FROM pg_proc WHERE pg_has_role(proowner, 'USAGE') AND oid = ANY ('{
            write_with_entries, schema_version, advance_sequences, is_due, overdue, next_due, first_ready, get_ready,
            read_ahead, get_ready_of_types, get_ready_types, get_ready_of_keys, get_key_heads, get_judgeable
        }'::regproc[]::oid[])
    LOOP
        EXECUTE format('ALTER FUNCTION %s OWNER TO %s', added, model.proowner::regrole);
        EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', added);
        FOR grantee IN
            SELECT granted.grantee FROM aclexplode(coalesce(model.proacl, acldefault('f', model.proowner))) AS granted
        LOOP
            EXECUTE format(
                'GRANT EXECUTE ON FUNCTION %s TO %s',
                added,
                CASE WHEN grantee = 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
            );
        END LOOP;
    END LOOP;
    FOREACH added_type IN ARRAY '{task_ahead, key_head}'::regtype[] LOOP
        EXECUTE format('ALTER TYPE %s OWNER TO %s', added_type, model.proowner::regrole);
    END LOOP;
END $$;
