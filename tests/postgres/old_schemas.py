"""A schema as an earlier version of the migrations has made it."""

import psycopg

from durable_queue.postgres import _rows, _schema


def make_old_schema(dsn, schema, version, *tasks):
    """Run the migrations up to a version, and store some tasks without dependencies."""
    with psycopg.connect(dsn) as db:
        if not db.execute("SELECT to_regnamespace(%s)", [schema]).fetchone()[0]:
            db.execute(f"CREATE SCHEMA {schema}")
        db.execute(f"SET search_path = {schema}, pg_temp; {_schema._MAKE_TABLE}")
        for number in range(1, version + 1):
            db.execute(_schema.read_migration(number))
            db.execute("INSERT INTO durable_queue_migrations VALUES (%s)", [number])
        for task in tasks:
            db.execute("SELECT write_changes('{}', %s, '')", [_rows.to_json(_rows.task_row(task, None))])
