"""How SQLite carries the statements out: by an index, all of them but the few that are named here."""

import asyncio
import re
import sqlite3
from contextlib import closing

import pytest

from durable_queue import Save, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._sql import queries, schema, statements
from durable_queue_sqlite._sql.schema import with_prefix
from tests.sqlite.support import T0, other_connection, task

STATEMENTS = {
    name: value if isinstance(value, str) else value[max(value)]
    for name, value in (vars(statements) | vars(queries)).items()
    if name.isupper()
    and not name.startswith("_")
    and isinstance(value, (str, dict))
    and not str(value).startswith(("PRAGMA", "VACUUM"))
}
SCANS = {
    **{
        name: {"consumer_requests USING INDEX consumer_requests_open"}
        for name in ("EXTERNAL_CHANGES", "OPEN_REQUESTS", "TAKE_REQUESTS")
    },
    "SWEEP_REQUESTS": {"consumer_requests"},
    "VOID_REQUESTS": {"consumer_requests"},
    "IDS_LIKE": {"tasks USING INDEX sqlite_autoindex_tasks_1"},
    "COUNT_ALL": {"tasks USING INDEX by_sequence"},
    "GET_ALL": {"task"},
    "READY_IDS": {"tasks USING INDEX by_readiness"},
    "SURVEY": {"tasks USING INDEX by_readiness"},
    "COUNT_SHADOWS": {"temp.sqlite_master"},
    "WHAT_IS_USED": {
        "completion_markers USING INDEX completion_markers_by_age",
        "remembered_steps",
        "encryption_keys",
    },
    "HAS_EDGES": {"edges USING INDEX by_dependent"},
    "GET_LIMIT_NOTES": {"limit_notes"},
    "GET_KEYS": {"encryption_keys"},
    "TAKE_WRITE_LOCK": {"completion_markers"},
}
"""Walks over everything: all of it is asked for, or it is counted by an index alone; or that end at their limit."""

SMALL = re.compile(
    r"(new|json_each|given|wanted|found|code|allowed|ended|dependent|best|link|\(subquery-\d+\)"
    r"|CONSTANT ROW|\d+ CONSTANT ROWS|\d+-ROW VALUES CLAUSE)\b"
)
"""What comes from the parameters, or has been found by an index one line before."""

SORTED_IN_MEMORY = {
    "COUNT_BY_MINUTE",
    "GET_ALL",
    "GET_BLOCKED_BY",
    "GET_BY_GROUP",
    "GET_DEPENDENTS",
    "GET_JUDGEABLE",
    "GET_READY_OF_TYPES",
    "GET_WAITING_DEPENDENTS",
    "READ_AHEAD_AMONG",
}
"""Statements that sort what they found, because all of it is the answer or it is a few per type."""


@pytest.fixture(name="file", scope="module")
def _file(tmp_path_factory):
    path = tmp_path_factory.mktemp("plans") / "queue.db"

    async def fill():
        async with SqliteQueueStorage(path) as storage:
            await storage.apply(
                [
                    Save(
                        task(
                            f"t{number}",
                            type=f"type{number % 5}",
                            sequence=number,
                            priority=number % 7,
                            status=list(TaskStatus)[number % 7],
                            group=f"g{number % 11}",
                            deduplication_key=f"k{number}",
                            depends_on=[f"t{number - 1}"] if number else [],
                            next_attempt_at=T0 if number % 3 else None,
                            expires_at=T0 if number % 4 else None,
                            held=number % 13 == 0,
                            result=number,
                            limit_key=f"l{number % 17}" if number % 2 else None,
                        )
                    )
                    for number in range(500)
                ]
            )

    asyncio.run(fill())
    return path


@pytest.fixture(name="database")
def _database(file):
    # Nothing that a test does here is committed.
    with other_connection(file) as database:
        database.execute("BEGIN")
        yield database


@pytest.fixture(name="shared", scope="module")
def _shared():
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as database:
        schema.migrate(with_prefix(database), ":memory:")
        yield with_prefix(database)


def plan(database, statement):
    """Return the lines of a statement's plan; bound values play no part in it."""
    rows = database.execute("EXPLAIN QUERY PLAN " + statement, [None] * statement.count("?")).fetchall()
    return [row[3] for row in rows]


@pytest.mark.parametrize("name", STATEMENTS)
def test_a_statement_uses_indexes(database, shared, name):
    """S3.5: an index finds and orders the rows, with or without statistics, and in a shared database too."""
    lines = plan(database, STATEMENTS[name])
    assert [line.replace("durable_queue_", "") for line in plan(shared, STATEMENTS[name])] == lines
    assert name in SORTED_IN_MEMORY or not any("TEMP B-TREE FOR ORDER BY" in line for line in lines)

    database.execute("ANALYZE")
    # The added space bypasses the statement cache, which holds the plan without statistics.
    for each in (lines, plan(database, STATEMENTS[name] + " ")):
        # Versions of SQLite differ in which indexes they call covering.
        scans = {line[5:].replace(" COVERING", "") for line in each if line.startswith("SCAN ")}
        assert {scan for scan in scans if not SMALL.match(scan)} == SCANS.get(name, set())
        assert not any("AUTOMATIC" in line for line in each)


def test_the_scan_of_a_table_is_noticed(database):
    """S3.5: the check above can fail."""
    assert plan(database, "SELECT id FROM tasks WHERE attempts = 3") == ["SCAN tasks"]
    assert not SMALL.match("tasks")
