-- What a connection of the application calls brings along the settings that those of the storage have.

-- The search path has the name of the schema, so a storage calls this again when that has been renamed.
CREATE FUNCTION bind_functions() RETURNS void LANGUAGE plpgsql AS $$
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
    ALTER FUNCTION purge_markers SET search_path FROM CURRENT;
END $$;

SELECT bind_functions();
