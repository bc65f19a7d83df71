"""The operator commands and `work` on PostgreSQL. No output of any test here may have the password."""

# ruff: noqa: F811 - imported fixtures

import asyncio
import logging
import os
import platform
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from durable_queue import BlockingQueue, TaskStatus
from durable_queue._command.operate.queue_database import QueueDatabase
from durable_queue.encryption import new_key
from durable_queue.storage import CacheEntry, SaveEntry
from tests.command.operate.conftest import cli as plain_cli  # noqa: F401
from tests.command.operate.conftest import folder, split  # noqa: F401
from tests.command.operate.support import PAST, Mail, nightly, task
from tests.postgres.operated import closed_port, role, stopped, store  # noqa: F401

READING = ["list", "show upload --payload", "why", "why prune", "graph", "watch --once", "export", "check"]


@pytest.fixture
def cli(plain_cli, postgres, schema, caplog):
    """Run ``COMMAND ARGUMENTS`` on the test's queue; with ``on=None`` the line has its own address."""
    caplog.set_level(logging.DEBUG)

    def call(line, on=postgres.dsn):
        command, _, rest = line.partition(" ")
        result = plain_cli(line if on is None else f"{command} '{on}' --schema {schema} {rest}")
        assert postgres.password not in result.out + result.err + caplog.text
        return result

    return call


@pytest.fixture
def address(postgres):
    return f"postgresql://tester@127.0.0.1:{postgres.port}/postgres"


@pytest.fixture
def service(open_postgres):
    with closing(BlockingQueue(open_postgres())) as queue:
        queue.register(Mail, lambda task, context: None)
        yield queue


def statuses(cli):
    return {one["name"]: one["status"] for one in cli("export").objects}


def test_a_role_with_select_reads_everything(cli, store, role, schema):
    store(*nightly())
    reader = role()
    results = {line: cli(line, reader) for line in [*READING, "check --deep", "retry upload --dry-run"]}

    assert {line for line, one in results.items() if one.status} == {"why", "why prune", "watch --once"}
    assert {one.err for one in results.values()} == {""}
    assert not any("file" in one.out for one in results.values())
    assert results["list"].lines[-1] == (
        "3 tasks: 1 completed, 1 failed, 1 cancelled. No process works on the queue."
    )
    assert "secret host" in results["show upload --payload"].out
    assert [line.split()[0] for line in results["graph"].lines] == ["dump", "upload", "prune"]
    assert [one["name"] for one in results["export"].objects] == ["dump", "upload", "prune"]
    assert f"/postgres, schema '{schema}': 3 tasks" in results["check"].out
    assert "pg_amcheck" in results["check --deep"].out
    assert "is not a shell job" in cli("log upload", reader).err

    refused = cli("retry upload", reader)
    assert refused.status == 2
    assert "permission denied" in refused.err
    assert "INSERT, UPDATE and DELETE" in refused.err


@pytest.mark.parametrize("scheme", ["postgres", "postgresql+psycopg"])
def test_a_suggested_command_works_with_pgpassword(
    cli, store, postgres, schema, address, scheme, monkeypatch
):
    store(*nightly())
    given = f"{address.replace('postgresql', scheme)}?password={postgres.password}&sslmode=disable"
    advice = cli("why prune", given).advice
    assert split(advice) == ["retry", f"{address}?sslmode=disable", "upload", f"--schema={schema}"]
    assert cli("check --json", given).objects[0]["file"] == f"{address}?sslmode=disable, schema '{schema}'"

    monkeypatch.setenv("PGPASSWORD", postgres.password)
    assert cli(advice, None).lines[-1].endswith("no process works on the queue")
    assert statuses(cli) == {"dump": "completed", "upload": "pending", "prune": "waiting"}


def test_changes_without_a_consumer(cli, store):
    store(task("a"), task("b"), task("old", "completed"))
    assert cli("hold a b").lines[-1] == "held 2 tasks"
    assert cli("release a").lines[-1].startswith("released 1 task")
    assert cli("cancel b").lines[-1] == "cancelled 1 task"
    assert cli("cancel old").status == 1
    assert cli("purge --older-than 1d --compact").lines[0].startswith("deleted 1 completed task; freed ")
    assert statuses(cli) == {"a": "pending", "b": "cancelled"}


def test_purge_says_if_it_deletes_cached_results(cli, open_postgres, role):
    """S29.8."""

    async def save():
        async with open_postgres() as storage:
            await storage.apply([SaveEntry(CacheEntry("old", "1", PAST))])

    asyncio.run(save())

    assert "cache_by" not in cli("purge --older-than 36000d").out
    assert "cache_by" in cli("purge --older-than 1d --dry-run", role()).out
    assert "also those of cache_by" in cli("purge --older-than 1d --cache").out
    assert "cache_by" not in cli("purge --older-than 1d").out


def test_a_consumer_answers_and_carries_out_changes(cli, store, service, role):
    store(*nightly(), task("next"))
    service.start(paused=True)
    assert f"In use by process {os.getpid()} on {platform.node()}." in cli("list").out
    asked, unasked = cli("why next"), cli("why next", role())
    assert (asked.status, "Only the program can resume it." in asked.out) == (1, True)
    assert (unasked.status, "This role may only read" in unasked.out) == (0, True)

    service.resume()
    assert "follow with: durable-queue watch" in cli("retry upload").out
    assert "4 of 4" in cli("watch --every 10ms").lines[-1]


def test_reschedule_without_and_with_a_consumer(cli, store, service, role):
    """S13.16."""
    store(task("a"))
    reader = role()
    assert "No process works on the queue." in cli("reschedule a --delay 1h --priority -1").out
    assert cli("reschedule a --delay 0 --dry-run", reader).lines[-1] == "would reschedule 1 task"
    assert cli("reschedule a --delay 0", reader).status == 2

    service.start()
    assert cli("reschedule a --delay 0").status == 0
    assert (service.wait("id-a").status, service.get_task("id-a").priority) == (TaskStatus.COMPLETED, -1)


def test_export_has_each_task_once_while_statuses_change(cli, store, postgres, schema, monkeypatch):
    store(task("a"), task("b"), task("c"))
    page = QueueDatabase.page

    async def page_then_change(self, *arguments, **options):
        tasks = await page(self, *arguments, **options, limit=1)
        if [one.name for one in tasks] == ["b"]:
            await self.change(lambda queue: queue.cancel("id-c"))
        return tasks

    monkeypatch.setattr(QueueDatabase, "page", page_then_change)
    assert [(one["name"], one["status"]) for one in cli("export").objects] == [
        ("a", "pending"),
        ("b", "pending"),
        ("c", "cancelled"),
    ]


def test_reencrypt(cli, store, monkeypatch, postgres):
    store(task("a"))
    Path("key").write_text(new_key())
    Path("other").write_text(new_key())
    assert "the queue is not encrypted" in cli("reencrypt").err
    advice = cli("reencrypt --key-file key").advice
    monkeypatch.setenv("PGPASSWORD", postgres.password)

    assert cli(advice, None).status == 0
    assert "secret" not in cli("show a --payload").out
    assert "secret" in cli("show a --payload --key-file key").out
    assert "the queue is encrypted with the key" in cli("show a --key-file other").err


def test_backup_names_a_pg_dump_that_works(cli, store, postgres):
    store(task("a"), schema="Odd.name*")
    try:
        refused = cli(f"backup {postgres.dsn} copy.dump --schema Odd.name*", None)
        assert (refused.status, Path("copy.dump").exists()) == (2, False)
        program, *arguments = split(refused.err.splitlines()[-1])
        environment = {**os.environ, "PGPASSWORD": postgres.password}
        subprocess.run([postgres.programs / program, *arguments], env=environment, check=True)
        postgres.execute('DROP SCHEMA "Odd.name*" CASCADE')
        subprocess.run([postgres.programs / "pg_restore", "-d", postgres.dsn, "copy.dump"], check=True)

        assert cli(f"show {postgres.dsn} a --schema Odd.name*", None).status == 0
    finally:
        postgres.execute('DROP SCHEMA IF EXISTS "Odd.name*" CASCADE')


@pytest.mark.parametrize("line", ["list", "check --json", "hold a", "web"])
def test_each_wrong_address_has_its_error(cli, store, postgres, schema, role, closed_port, line):
    def error(address=postgres.dsn):
        result = cli(line, address)
        assert (result.status, result.out, result.err.count("\n")) == (2, "", 1)
        return result.err

    assert "there is no queue in this schema" in error()
    assert postgres.execute("SELECT FROM pg_namespace WHERE nspname = %s", [schema]) == []
    store(task("a"))
    assert "cannot connect" in error(postgres.dsn_of(port=closed_port))
    assert "password authentication failed" in error(postgres.dsn_of(password=f"{postgres.password}x"))
    assert 'database "shop" does not exist' in error(postgres.dsn_of(database="shop"))
    assert "the parameter 'colour'" in error(f"{postgres.dsn}?colour=red")
    assert "the role needs USAGE" in error(role(may_read=False))
    postgres.execute(f"INSERT INTO {schema}.durable_queue_migrations VALUES (99)")
    assert "schema version 99 is newer" in error()


def test_watch_outlasts_a_restart_of_the_server(cli, store, postgres, open_postgres, monkeypatch):
    def cancel():
        with closing(BlockingQueue(open_postgres())) as queue:
            queue.cancel("id-a")

    store(task("a"))
    with ExitStack() as outage:
        steps = [
            lambda: outage.enter_context(stopped(postgres)),
            lambda: None,
            lambda: (outage.close(), cancel()),
        ]

        async def pause(_):
            await asyncio.to_thread(steps.pop(0))

        monkeypatch.setattr("durable_queue._command.operate.watch.asyncio", SimpleNamespace(sleep=pause))
        watched = cli("watch")

    assert watched.status == 0
    assert [line.split("   ")[1] for line in watched.lines] == ["0 of 1", "1 of 1"]
    assert watched.err.count("Trying again until Ctrl+C.") == 1


APP = """
import signal
from durable_queue import BlockingQueue, DurableQueue, task
from durable_queue.postgres import PostgresQueueStorage

@task
async def stop() -> None:
    signal.raise_signal(signal.SIGINT)

def make(kind):
    return kind(PostgresQueueStorage({dsn!r}, schema={schema!r}), tasks=[stop])

def plain():
    return make(DurableQueue)

def blocking():
    return make(BlockingQueue)
"""


@pytest.fixture
def app(schema, monkeypatch):
    """A function that writes the module of an application for an address."""
    monkeypatch.setattr(sys, "path", [str(Path.cwd()), *sys.path])
    monkeypatch.setattr(logging.getLogger("durable_queue"), "level", logging.DEBUG)
    yield lambda dsn: Path("shop_app.py").write_text(APP.format(dsn=dsn, schema=schema))
    sys.modules.pop("shop_app", None)


@pytest.mark.parametrize("factory", ["plain", "blocking"])
def test_work_runs_tasks_unless_another_process_does(cli, app, postgres, factory):
    app(postgres.dsn)
    module = __import__("shop_app")
    with closing(module.blocking()) as other:
        other.start(paused=True)
        task_id = other.enqueue(module.stop.bind())
        refused = cli(f"work shop_app:{factory}", None)
        assert (refused.status, "consumes it" in refused.err) == (3, True)
        other.stop()

        assert cli(f"work shop_app:{factory}", None).status == 0
        assert other.get_task(task_id).status is TaskStatus.COMPLETED


@pytest.mark.parametrize("factory", ["plain", "blocking"])
def test_work_names_a_server_that_is_out_of_reach(cli, app, postgres, closed_port, factory):
    app(postgres.dsn_of(port=closed_port))
    result = cli(f"work shop_app:{factory}", None)
    assert (result.status, result.err.count("\n")) == (2, 1)
    assert f"could not start: postgresql://tester@127.0.0.1:{closed_port}/postgres" in result.err


def test_work_hides_a_malformed_address_in_the_traceback(cli, app, postgres):
    app(f"{postgres.dsn}?colour=red")
    result = cli("work shop_app:plain", None)
    assert (result.status, "ValueError: the address has the parameter" in result.err) == (2, True)
