"""Each kind of damage is found by `check --deep`, and keeps `backup` from replacing a copy."""

import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from durable_queue_sqlite._operations import maintenance
from durable_queue_sqlite._sql.schema import with_prefix
from tests.command.operate.support import FUTURE, nightly, store, store_earlier_release, task
from tests.helpers.platforms import not_on_windows

pytestmark = [pytest.mark.medium, pytest.mark.slow]

TABLES = (
    "tasks payloads results edges completion_markers consumer_requests remembered_steps remembered_calls "
    "limit_notes"
)
DAMAGE = {
    **{f"DROP TABLE {table}": table for table in TABLES.split()},
    "DROP INDEX by_expiry": "by_expiry is missing",
    "ALTER TABLE tasks RENAME COLUMN writer TO other": "lost a column",
    "UPDATE tasks SET status = 9 WHERE name = 'dump'": "unknown status",
    "UPDATE tasks SET status = 0 WHERE name = 'prune'": "ready order",
    "UPDATE tasks SET status = 4 WHERE name = 'later'": "ready order",
    "DELETE FROM payloads": "lost its payload",
    "DELETE FROM tasks WHERE name = 'later'": "lost its task",
    "INSERT INTO results VALUES (99, '1')": "lost its task",
    "DELETE FROM sqlite_sequence": "row counter",
    "DELETE FROM edges": "dependencies",
    "UPDATE edges SET open = 1": "dependencies",
}


@pytest.fixture(params=[False, True], ids=["own", "shared"])
def sql(request):
    """Store a sound queue, and return a function that executes a statement on its tables."""

    def execute(statement):
        with closing(sqlite3.connect("q.db", isolation_level=None)) as database:
            return (with_prefix(database) if request.param else database).execute(statement).fetchall()

    store(
        *nightly(),
        task("ready"),
        task("held", held=True),
        task("later", next_attempt_at=FUTURE),
        task("join", "waiting", needs=["dump", "ready", "purged"]),
        shared=request.param,
    )
    return execute


def assert_found(cli, words):
    Path("copy.db").write_text("the last good copy")
    checked, copied = cli("check q.db --deep"), cli("backup q.db copy.db --replace")
    assert (checked.status, checked.out[:8], copied.status) == (1, "NOT WELL", 2), checked
    assert words in checked.out
    assert words in copied.err
    assert Path("copy.db").read_text() == "the last good copy"


def assert_sound(cli):
    Path("copy.db").touch()
    for line in ("check q.db --deep", "backup q.db copy.db --replace", "check copy.db --deep"):
        assert (result := cli(line)).status == 0, result


@pytest.mark.parametrize(("statement", "words"), DAMAGE.items())
def test_damaged_tables(cli, sql, statement, words):
    sql(statement)
    assert_found(cli, words)


@pytest.mark.parametrize(
    ("index", "change"),
    [
        ("by_readiness", "held = 0, stage = 1 WHERE name = 'held'"),
        ("by_readiness", "held = 1, stage = NULL WHERE name = 'ready'"),
        ("by_hold", "held = 0, stage = 1 WHERE name = 'held'"),
        ("by_time", "held = 1, stage = NULL WHERE name = 'later'"),
        ("by_status", "status = 5 WHERE name = 'prune'"),
    ],
)
def test_a_lost_write_to_an_index(cli, sql, index, change):
    file = Path("q.db")
    [(page, size)] = sql(
        f"SELECT rootpage, page_size FROM sqlite_master, pragma_page_size WHERE name = '{index}'"
    )
    place, before = slice((page - 1) * size, page * size), file.read_bytes()
    sql(f"UPDATE tasks SET {change}")
    after = bytearray(file.read_bytes())
    after[place] = before[place]
    file.write_bytes(after)
    assert_found(cli, "index")


def test_tables_of_an_application_are_no_damage(cli, sql):
    sql("CREATE TABLE orders (name TEXT UNIQUE)")
    assert_sound(cli)


@not_on_windows("Windows cannot sync a folder")
def test_a_backup_asks_macos_for_a_full_fsync(cli, monkeypatch):
    """Of the copy before it is renamed, and of its folder afterwards."""
    synced, connect = [], sqlite3.connect

    class Source(sqlite3.Connection):
        def backup(self, target, **options):
            synced.append(("copy", *target.execute("PRAGMA fullfsync").fetchone()))
            super().backup(target, **options)

    def fcntl(descriptor, command):
        synced.append((command, Path("copy.db").exists()))

    store(*nightly())
    monkeypatch.setattr(sqlite3, "connect", partial(connect, factory=Source))
    monkeypatch.setattr(maintenance, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(maintenance, "fcntl", SimpleNamespace(F_FULLFSYNC="folder", fcntl=fcntl))
    cli("backup q.db copy.db")
    assert synced == [("copy", True), ("folder", True)]


def test_an_older_format_is_no_damage(cli):
    store_earlier_release()
    assert_sound(cli)
