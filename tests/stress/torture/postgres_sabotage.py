"""Faults to put into the database of `postgres`, to see that its checks can fail: ``--sabotage NAME``."""


def _replace(function, body):
    return f"CREATE OR REPLACE FUNCTION {function} LANGUAGE plpgsql AS $$ BEGIN {body}; END $$"


SABOTAGE = {
    "fence": _replace("fence(given text, holds boolean DEFAULT true) RETURNS boolean", "RETURN true"),
    "keys": _replace("hold_preconditions(given changes) RETURNS text[]", "RETURN find_conflicts(given)"),
    "markers": _replace(
        "add_marker(given_id text, given_key text, given_result text, at timestamptz) "
        "RETURNS TABLE (is_new boolean, marked_by text, marked_result text)",
        "RETURN QUERY SELECT true, given_id, given_result",
    ),
    "steps": _replace(
        "add_step(id text, at timestamptz, step_name text, step_result text) RETURNS boolean", "RETURN true"
    ),
    "edges": _replace("put_edges(keys text[], given task_edges[]) RETURNS void", "RETURN"),
    "commits": "ALTER DATABASE postgres SET synchronous_commit = off",
    "take-over": _replace(
        "try_consumer_lock(listens boolean) RETURNS boolean",
        "PERFORM pg_sleep(2); RETURN pg_try_advisory_lock(lock_of('consumer'))",
    ),
}
