"""Addresses that are refused before any connection. Those that reach a server are in tests/postgres."""

import subprocess
import sys
from pathlib import Path

import pytest

from durable_queue._command.address import Address
from tests.command.operate.support import store, task

pytestmark = pytest.mark.medium

ADDRESS = "postgresql://ann:hunter2@db.invalid/shop"


def assert_refused(result, words):
    assert (result.status, result.out) == (2, "")
    assert words in result.err
    assert "hunter2" not in result.err.lower()


@pytest.mark.parametrize(
    ("given", "shown"),
    [
        ("postgres://ann:p%40ss@h:5/shop", "postgresql://ann@h:5/shop"),
        ("postgresql+psycopg://ann:a?b:c#@[::1]:5,h/shop", "postgresql://ann@[::1]:5,h/shop"),
        ("postgresql://:secret@h", "postgresql://h"),
        ("postgresql:///shop?password=a@b", "postgresql:///shop"),
        (
            "postgresql://h/shop?sslpassword=a&sslmode=require&%70assword=b&user=a@b",
            "postgresql://h/shop?sslmode=require&user=a@b",
        ),
    ],
)
def test_only_the_secrets_are_dropped(given, shown):
    assert Address(given).without_password() == shown


@pytest.mark.parametrize("command", ["list", "check --json"])
@pytest.mark.parametrize(
    "address",
    [
        "postgre://ann:hunter2@db.invalid/shop",
        "postgresql:/ann:hunter2@db.invalid/shop",
        "postgresql//ann:hunter2@db.invalid/shop",
        "POSTGRESQL://db.invalid/shop?PASSWORD=hunter2",
        "jdbc:postgresql://db.invalid/shop?password=hunter2",
        "ann:hunter2@db.invalid/shop",
        "postgresql%3A%2F%2Fann%3Ahunter2%40db.invalid",
        "'host=db.invalid password = hunter2'",
        "'host=db.invalid dbname=shop'",
    ],
)
def test_what_is_neither_a_file_nor_an_address_is_not_repeated(cli, command, address):
    assert_refused(cli(f"{command} {address}"), "an address has the form postgresql://user@host")


@pytest.mark.parametrize(
    "address",
    [
        "postgresql://ann:a@hunter2@db.invalid/shop",
        "postgresql://ann:1/hunter2@db.invalid/shop",
        "postgresql://ann%3Ahunter2@db.invalid/shop",
        "postgresql://db.invalid/shop&password=hunter2",
        "postgresql://db.invalid/shop?sslmode=require?password=hunter2",
        "postgresql://db.invalid?password=hunter2@x.invalid",
        "postgresql://db.invalid:5?password=x@hunter2.invalid",
    ],
)
def test_an_address_is_refused_if_libpq_would_take_its_password_for_a_name(address):
    with pytest.raises(ValueError, match="the address cannot be read") as refusal:
        Address(address).without_password()
    assert "hunter2" not in str(refusal.value)


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("{} list", "invalid choice"),
        ("list q.db {}", "unrecognized arguments: postgresql://ann:***"),
        ("list -- q.db {}", "unrecognized arguments"),
        ("list q.db --dsn={}", "unrecognized arguments: --dsn=postgresql://ann:***"),
        ("list q.db --json={}", "--json"),
        ("list q.db --status {}", "invalid choice"),
        ("list q.db --limit {}", "must be a whole number"),
        ("list q.db --schema {}", "the address goes in place of FILE"),
        ("list q.db --key-file {}", "must be a file"),
        ("list q.db --password hunter2", "unrecognized arguments: --password ***"),
        ("list host=db.invalid password=hunter2", "unrecognized arguments: password=***"),
        ("list host=db.invalid password = hunter2", "unrecognized arguments"),
        ("list postgresql://ann:my hunter2@db.invalid", "unrecognized arguments: ***"),
        ("show q.db {}", 'has no task "postgresql://ann:***"'),
        ("hold q.db --group {}", 'in the group "postgresql://ann:***"'),
        ("backup q.db {}", "must be a file"),
        ("run {}", "only in SQLite"),
        ("run n.toml --db {}", "only in SQLite"),
        ("run n.toml {}", 'has no job "postgresql://ann:***"'),
        ("work {}", "the address belongs in its storage"),
        ("work app:queue --log-level {}", "invalid choice"),
        ("completion {}", "invalid choice"),
    ],
)
def test_an_address_in_the_wrong_place_is_not_repeated(cli, line, words):
    store(task("a"))
    Path("n.toml").write_text('[[job]]\nname = "a"\nrun = "exit 0"\n')
    assert_refused(cli(line.format(ADDRESS)), words)


def test_files_and_tasks_may_look_like_addresses(cli):
    store(task("a", name=ADDRESS), path="password=1.db")
    assert "id-a" in cli(f"show password=1.db {ADDRESS}").out
    assert 'has no task "mail:ann@example.org"' in cli("show password=1.db mail:ann@example.org").err


def test_a_file_has_no_schema(cli):
    store(task("a"))
    assert_refused(cli("list q.db --schema shop"), "--schema is for a postgresql:// address")


def test_the_traceback_of_an_application_has_no_password(cli, monkeypatch):
    monkeypatch.setattr(sys, "path", sys.path.copy())
    Path("with_address.py").write_text(f"queue = int({ADDRESS!r})\n")
    assert_refused(cli("work with_address:queue"), "queue = int('postgresql://ann:***\n")


def test_only_an_address_needs_psycopg():
    store(task("a"))
    program = f"""
import sys
from durable_queue._command.main import main
print(main(["check", "q.db"]), "psycopg" in sys.modules)
sys.modules["psycopg"] = None
print(main(["check", {ADDRESS!r}]))
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)

    assert done.stdout.splitlines()[1:] == ["0 False", "2"]
    assert done.stderr.endswith('pip install "durable-queue[postgres]"\n')
