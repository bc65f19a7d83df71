"""The reading commands, and the rules that hold for all of them."""

import csv
import json
import re
import sqlite3
from datetime import UTC, datetime
from pathlib import Path

import pytest

from durable_queue import TaskFailure
from tests.command.operate.support import (
    PAST,
    THEN,
    execute,
    nightly,
    states,
    store,
    store_earlier_release,
    task,
)

pytestmark = pytest.mark.medium

READS = [
    "list q.db",
    "show q.db failed",
    "why q.db",
    "why q.db failed",
    "watch q.db --once",
    "graph q.db",
    "export q.db",
    "check q.db --deep",
    "backup q.db copy.db --replace",
    "retry q.db failed -n",
    "cancel q.db held -n",
    "release q.db held -n",
    "hold q.db pending -n",
    "purge q.db --older-than 0 -n",
]
"""Lines that change nothing, for tasks called failed, held and pending."""


def test_list_and_show(cli):
    store(
        *nightly(), task("a", held=True), task("b", "waiting", needs="a", name=None, id="0" * 24 + "b16e254f")
    )
    assert cli("list q.db").out.replace(THEN, "T" * 19).splitlines() == [
        "STATUS     TASK              TRY  SINCE                NOTE",
        "completed  dump id-dump      1/1  TTTTTTTTTTTTTTTTTTT",
        "failed     upload id-upload  1/1  TTTTTTTTTTTTTTTTTTT  OSError",
        "cancelled  prune id-prune    0/1  TTTTTTTTTTTTTTTTTTT  because of upload",
        "held       a id-a            0/1  TTTTTTTTTTTTTTTTTTT",
        "waiting    mail b16e254f     0/1  TTTTTTTTTTTTTTTTTTT  needs a",
        "5 tasks: 1 completed, 1 failed, 1 cancelled, 1 pending, 1 waiting. No process works on the file.",
    ]
    assert cli("show q.db upload").lines == [
        f"upload     failed at {THEN}, attempt 1 of 1",
        "id         id-upload",
        "type       mail",
        f"enqueued   {THEN}, priority 0",
        "needs      dump (completed)",
        "needed by  prune (cancelled)",
        f"attempt 1  {THEN}  OSError",
    ]


def test_list_and_show_mark_a_task_that_was_completed_without_running(cli):
    """S29.1: the record does not say whether the cache or an effect marker had the result, so the note names both."""
    store(task("ran", "completed", started_at=PAST), task("hit", "completed", started_at=PAST, skipped=True))

    _, ran, hit, _ = cli("list q.db").lines
    assert ran.endswith("  took 0.0 s")
    assert hit.endswith("  cached or already done")
    assert cli("show q.db hit").lines[0].endswith(", cached or already done")


def test_the_filters_of_list(cli):
    store(
        task("a", "failed"),
        task("b", type="sms"),
        task("c", group="g", held=True),
        task("d", "retryScheduled", created_at=datetime.now(UTC)),
    )
    for options, names in {
        "--status failed --status held": "ac",
        "--status pending --status held": "bc",
        "--status retryScheduled": "d",
        "--type sms": "b",
        "--group g": "c",
        "--since 1h": "d",
        "--limit 2": "cd",
    }.items():
        listed = cli(f"list q.db --json {options}")
        assert "".join(one["name"] for one in listed.objects) == names
        assert bool(listed.err) is ("limit" in options)


def test_how_a_task_is_named(cli):
    whole = "0" * 24 + "b16e254f"
    store(task("x", id=whole, name=None), task("a", name="twin"), task("b", name="twin"))
    for text in (whole, "254f", "'mail b16e254f'"):
        assert cli(f"show q.db {text} --json").objects[0]["id"] == whole
    for text, words in {
        "f": "last 4",
        "00000000": "no task",
        "twin": "id-b",
        "twim": 'mean "twin"',
        "mail": "--type=mail",
    }.items():
        refused = cli(f"show q.db {text}")
        assert (refused.status, refused.out, words in refused.err) == (2, "", True)


@pytest.mark.parametrize("kind", ["own", "shared", "earlier release"])
@pytest.mark.slow
def test_reading_changes_nothing_and_shows_no_secret(cli, kind):
    if kind == "earlier release":
        store_earlier_release()
    else:
        execute("CREATE TABLE tasks (x)" if kind == "shared" else "")
        store(
            task("failed", "failed", deduplication_key="secret"),
            task("held", held=True),
            task("pending"),
            task("done", "completed", result="secret"),
            shared=kind == "shared",
        )
    before = Path("q.db").read_bytes()
    for line in READS:
        text, data = cli(line), cli(f"{line} --json")
        assert (text.err, data.err, data.status) == ("", "", text.status), line
        assert text.out, line
        assert data.objects, line
        assert not re.search("secret|\x1b", text.out + data.out), line
    assert Path("q.db").read_bytes() == before
    assert states("copy.db") == states()


def test_payload_shows_payloads_and_errors(cli):
    store(*nightly())
    for line in (
        "list q.db",
        "show q.db upload",
        "why q.db prune",
        "export q.db",
        "export q.db --format csv",
    ):
        assert "secret host" in cli(f"{line} --payload").out
        assert "secret" not in cli(line).out
    assert "secret trace" in cli("show q.db upload --payload").lines
    assert cli("export q.db --payload").objects[0]["payload"] == {"to": "secret"}


@pytest.mark.parametrize("kind", ["missing", "empty", "text", "foreign"])
def test_no_command_makes_a_queue_of_another_file(cli, folder, kind):
    if kind == "foreign":
        execute("CREATE TABLE orders (x)")
    elif kind != "missing":
        Path("q.db").write_text("" if kind == "empty" else "notes\n" * 100)
    before = {path: path.read_bytes() for path in folder.iterdir()}
    for line in READS:
        refused = cli(line.removesuffix(" -n"))
        assert (refused.status == 2 and "q.db" in refused.err) or refused.out.startswith("NOT WELL"), line
    assert {path: path.read_bytes() for path in folder.iterdir()} == before


def test_the_text_of_users_stays_text(cli):
    text = '=1+1\x1b[2J\x9b\u202e\r\n"]<b>`x`%%'
    failure = TaskFailure(error=text, error_type=text, stack_trace=text, failed_at=PAST, attempt=1)
    fields = {"name": text, "type": text, "group": text, "payload": {text: text}, "last_failure": failure}
    store(
        task("a", "failed", id=f"{text}failed", **fields),
        task("held", held=True, **fields),
        task("pending", **fields),
    )
    for line in [
        *READS,
        "show q.db failed --payload",
        "list q.db --payload",
        "why q.db --payload",
        "retry q.db held",
    ]:
        result = cli(line)
        assert (result.out + result.err).replace("\n", "").isprintable(), line
    assert r"=1+1\x1b[2J\x9b\u202e\r\n" in cli("list q.db").out
    assert cli("export q.db").objects[0]["name"] == text

    row = next(csv.DictReader(cli("export q.db --format csv --payload").lines))
    assert {row[key][:9] for key in ("id", "type", "name", "error_type", "error")} == {r"'=1+1\x1b"}
    assert json.loads(row["payload"]) == {text: text}
    assert re.fullmatch(
        r'  n0\["(\w|#\d+;)+<br>failed"\]:::failed', cli("graph q.db --format mermaid").lines[1]
    )


def test_export_is_in_order_and_from_one_snapshot(cli, monkeypatch):
    tasks = [task(f"t{n}", "pending" if n % 7 else "completed") for n in range(500)]
    store(*tasks)
    printed = []

    def change_meanwhile(line):
        if not printed:
            execute("UPDATE tasks SET name = 'changed'")
        printed.append(json.loads(line)["name"])

    monkeypatch.setattr("durable_queue._command.operate.listing.print", change_meanwhile, raising=False)
    cli("export q.db")
    assert printed == [one.name for one in tasks]


def test_graph_folds_alike_tasks(cli, monkeypatch):
    tests = [f"test-{n}" for n in range(30)]
    store(
        task("compile", "completed"),
        task("lint", "failed"),
        *(task(one, "failed" if one == "test-3" else "completed", needs=["compile"]) for one in tests),
        task("package", "cancelled", needs=["lint", *tests], cause="lint", group="g"),
    )
    assert cli("graph q.db").lines == [
        "compile               completed",
        "  test-0 and 28 more  completed",
        "  test-3              failed",
        "    package           cancelled, also needs lint, test-0 and 28 more",
        "lint                  failed",
    ]
    assert cli("graph q.db --format mermaid").out.count(" --> ") == 5
    monkeypatch.setattr("durable_queue._command.operate.graph.MAX_TASKS", 32)
    assert "33 tasks are too many" in cli("graph q.db").err
    assert [line.split()[0] for line in cli("graph q.db test-7").lines] == ["compile", "test-7", "package"]
    assert cli("graph q.db --group g").lines == ["package  cancelled"]


def test_graph_draws_a_long_chain(cli):
    store(task("0"), *(task(str(n), "waiting", needs=[str(n - 1)]) for n in range(1, 1100)))
    assert cli("graph q.db").lines[-1] == " " * 40 + "1099  waiting, needs 1098"


def test_check_fails_over_a_limit_but_not_on_the_warning(cli, monkeypatch):
    store(*nightly(), task("old"))
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 40, 1))
    for options, status, start in [
        ("--max-failed 1", 0, "OK q.db: 4 tasks"),
        ("--max-failed 0", 1, "NOT WELL q.db: 1 failed task; no process"),
        ("--max-age 10m", 1, "NOT WELL q.db: oldest ready task waits"),
        ("--max-age 5000w", 0, "OK"),
    ]:
        result = cli(f"check q.db {options}")
        [line] = result.lines
        assert (result.status, line[: len(start)], "warning: SQLite" in line) == (status, start, True)


def test_an_unreadable_record_does_not_hide_the_others(cli):
    store(*nightly())
    execute("UPDATE tasks SET details = '{' WHERE id = 'id-dump'")
    for line in ("list q.db --json", "export q.db"):
        result = cli(line)
        assert (result.status, len(result.objects), "id-dump" in result.err) == (1, 2, True)
    assert cli("check q.db --deep").out.startswith("NOT WELL q.db: 1 unreadable record")


def test_check_reports_a_damaged_file(cli):
    store(*nightly())
    whole = Path("q.db").read_bytes()
    Path("q.db").write_bytes(whole[:-8192] + b"\xff" * 8192)
    result = cli("check q.db --deep")
    assert (result.status, result.out[:8]) == (1, "NOT WELL")


def test_backup_overwrites_nothing_by_accident(cli):
    store(*nightly())
    Path("copy.db").write_text("mine")
    for target, words in {"copy.db": "--replace", "q.db --replace": "the original", ".": "a folder"}.items():
        refused = cli(f"backup q.db {target}")
        assert (refused.status, words in refused.err) == (2, True)
    assert Path("copy.db").read_text() == "mine"


@pytest.mark.parametrize("name", [".", "missing.toml", "new.toml"])
@pytest.mark.integration
def test_web_refuses_a_file_as_the_other_commands_do(cli, folder, name):
    (folder / "new.toml").touch()
    refusal = cli(f"list {name}")
    assert (refusal.status, cli(f"web {name}")) == (2, refusal)


def test_an_unreadable_payload_stops_neither_show_nor_export(cli):
    store(*nightly())
    execute("""UPDATE payloads SET text = '{' WHERE "row" = 1""")
    assert cli("show q.db dump").status == 0
    result = cli("export q.db")
    assert (result.status, len(result.objects), "id-dump" in result.err) == (1, 2, True)


def test_the_export_has_valid_json_for_nan(cli):
    store(task("a", "completed", payload={"price": float("nan")}, result=float("inf")))

    [line] = cli("export q.db --payload").objects
    [row] = csv.DictReader(cli("export q.db --format csv --payload").lines)

    assert json.loads(row["payload"]) == line["payload"] == {"price": {"$float": "NaN"}}
    assert json.loads(row["result"]) == line["result"] == {"$float": "Infinity"}
