"""The changing commands, on idle files and through a consumer."""

import asyncio
import threading
from datetime import UTC, datetime
from pathlib import Path

import pytest

from durable_queue import StorageError, TaskStatus
from tests.command.operate.support import (
    DEADLINE,
    Mail,
    cancelled_mail,
    execute,
    nightly,
    states,
    store,
    store_earlier_release,
    task,
)

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("shared", [False, True])
def test_retry_brings_dependents_back(cli, shared):
    store(*nightly(), shared=shared)
    rows = ["upload  failed     -> ready", "prune   cancelled  -> waits for upload"]
    assert cli("retry q.db --failed --dry-run").lines == [*rows, "would retry 2 tasks"]
    assert cli("retry q.db --failed").lines[:2] == rows
    assert states() == {"dump": "completed", "upload": "pending", "prune": "waiting"}
    assert cli("retry q.db --failed") == (0, "nothing to retry\n", "")


@pytest.mark.parametrize(
    ("words", "prune"),
    [
        ("upload --alone", "cancelled"),
        ("prune --alone upload", "waiting"),
        ("upload prune upload", "waiting"),
    ],
)
def test_retry_takes_names_in_any_order(cli, words, prune):
    store(*nightly())
    assert cli(f"retry q.db {words}").status == 0
    assert states() == {"dump": "completed", "upload": "pending", "prune": prune}


@pytest.mark.parametrize(("words", "is_ready"), [("mail", True), ("--group g", False)])
def test_only_the_retry_of_a_named_task_ends_its_delay(cli, words, is_ready):
    """S6.7."""
    store(cancelled_mail())
    [foreseen, _] = cli(f"retry q.db {words} --dry-run").lines
    cli(f"retry q.db {words}")

    assert foreseen.endswith("-> ready") == is_ready
    assert ("is scheduled for" in " ".join(cli("why q.db mail").lines)) != is_ready


def test_retry_with_causes(cli):
    store(
        *nightly(), task("sign", "failed"), task("tell", "cancelled", needs=["prune", "sign"], cause="sign")
    )
    before = states()
    assert cli("retry q.db tell --causes --dry-run").lines[-1] == "would retry 4 tasks"
    assert "leave out --alone" in cli("retry q.db tell --causes --alone").err
    assert states() == before
    assert cli("retry q.db tell --causes").status == 0
    assert states() == before | {
        "upload": "pending",
        "sign": "pending",
        "prune": "waiting",
        "tell": "waiting",
    }


def test_a_refusal_changes_nothing(cli):
    store(*nightly())
    before = states()
    for line, words in {
        "retry q.db upload dump": "dump is completed",
        "retry q.db upload typo": "no task",
        "retry q.db prune": "retry upload first",
        "retry q.db": "--failed",
        "retry q.db upload --failed": "either",
        "retry q.db upload --type sms": "--type needs",
        "cancel q.db": "--group",
        "hold q.db --group typo": "no task in the group",
        "purge q.db": "--older-than",
        "purge q.db --older-than 30": "unit",
        "purge q.db --older-than 99999999w": "100 years",
        "cancel q.db ''": "TASK",
    }.items():
        refused = cli(line)
        assert (refused.status, words in refused.err) == (2, True), line
    assert states() == before


def test_retry_of_all_goes_on_after_a_refusal(cli):
    store(task("a", "failed", deduplication_key="k"), task("b", deduplication_key="k"), task("c", "failed"))
    result = cli("retry q.db --failed")
    assert (result.status, "a cannot be retried" in result.err) == (1, True)
    assert states() == {"a": "failed", "b": "pending", "c": "pending"}


@pytest.mark.parametrize("chosen", ["a b", "--group g"])
def test_hold_release_cancel_and_retry(cli, chosen):
    store(task("a", group="g"), task("b", group="g"), task("c"))
    for verb, state in {
        "hold": "held",
        "release": "pending",
        "cancel": "cancelled",
        "retry": "pending",
    }.items():
        result = cli(f"{verb} q.db {chosen}")
        assert (result.status, "2 tasks" in result.lines[-1]) == (0, True)
        assert states() == {"a": state, "b": state, "c": "pending"}


def test_a_task_that_has_ended_is_reported(cli):
    store(*nightly())
    for verb in ("cancel", "hold", "release"):
        assert cli(f"{verb} q.db dump")[::2] == (1, "durable-queue: dump has ended already\n")


@pytest.mark.parametrize("is_consumed", [False, True])
def test_the_cancel_of_a_task_that_a_failure_has_ended_lasts(cli, service, is_consumed):
    """S6.11."""
    store(*nightly())
    if is_consumed:
        service.start(paused=True)

    assert cli("cancel q.db prune").lines == ["prune  cancelled  -> cancelled", "cancelled 1 task"]
    cli("retry q.db upload")

    assert states() == {"dump": "completed", "upload": "pending", "prune": "cancelled"}


@pytest.mark.parametrize("choice", ["b a", "--group g"])
@pytest.mark.parametrize(
    ("option", "rerun_interrupted", "status"),
    [
        ("", None, "cancelled"),
        ("--no-force", None, "completed"),
        ("", False, "completed"),
        ("--force", False, "cancelled"),
    ],
)
def test_cancel_ends_a_coroutine_unless_it_only_asks(cli, service, choice, option, rerun_interrupted, status):
    """S6.1, S6.9."""
    started, may_return = threading.Event(), threading.Event()

    async def send(mail, context):
        started.set()
        await asyncio.to_thread(may_return.wait, 60)

    store(task("a", group="g"), task("b", group="g"))
    service.register(Mail, send, rerun_interrupted=rerun_interrupted)
    service.start()
    assert started.wait(60)

    said = cli(f"cancel q.db {choice} {option}")
    may_return.set()

    assert said.lines[-1] == "cancelled 1 task; 1 is running and was asked to stop"
    service.wait("id-a", timeout=DEADLINE)
    assert states() == {"a": status, "b": "cancelled"}


def test_purge_deletes_old_completed_tasks_and_shrinks_the_file(cli):
    store(
        task("old", "completed", payload={"to": "x" * 2_000_000}),
        task("new", "completed", updated_at=datetime.now(UTC)),
        task("bad", "failed"),
    )
    assert cli("purge q.db --older-than 30d -n").lines[0] == "would delete 1 completed task"
    assert cli("purge q.db --older-than 30d --compact").lines == [
        "deleted 1 completed task; 2.0 MB -> 0.0 MB",
        "kept 1 failed task (--status failed deletes it)",
    ]
    cli("purge q.db --older-than 30d --status failed")
    assert states() == {"new": "completed"}


def test_a_file_is_not_migrated_under_an_older_consumer(cli):
    from filelock import FileLock  # noqa: PLC0415 - the import warns where the Windows check hides fcntl

    store_earlier_release()
    execute("PRAGMA journal_mode = WAL")
    before = Path("q.db").read_bytes()
    # The claim of release 0.1 is this lock, without a note.
    with FileLock("q.db.lock"):
        for line in (
            "retry q.db failed",
            "cancel q.db held",
            "hold q.db pending",
            "purge q.db --older-than 0 --compact",
        ):
            refused = cli(line)
            assert (refused.status, "stop that program" in refused.err) == (3, True)
        assert all("cannot be asked" in cli(line).out for line in ("why q.db", "why q.db pending"))
        assert "In use by another process" in cli("list q.db").out
    assert Path("q.db").read_bytes() == before
    assert "now has the format" in cli("retry q.db failed").err
    assert states()["failed"] == "pending"


def test_a_failed_compaction_tells_that_the_tasks_are_deleted(cli, monkeypatch):
    async def compact(storage):
        raise StorageError("the disk is full")

    monkeypatch.setattr("durable_queue_sqlite.SqliteQueueStorage.compact", compact)
    store(task("old", "completed"))
    told = cli("purge q.db --older-than 1d --compact")
    assert (told.status, "deleted 1 task" in told.err, states()) == (2, True, {})


def test_retry_names_the_holds_that_remain(cli):
    store(
        task("a", "failed", held=True), task("b", held=True), task("it", "cancelled", needs="ab", cause="a")
    )
    assert "It also needs the release of b." in cli("why q.db it").out
    told = cli("retry q.db a")
    assert ("will run" in told.out, told.advice) == (False, "release q.db a b")
    cli(told.advice)
    assert states() == {"a": "pending", "b": "pending", "it": "waiting"}


@pytest.mark.parametrize(
    ("chosen", "advice"), [("--all", "watch q.db"), ("--group g", "watch q.db --group=g")]
)
def test_a_change_to_many_is_followed_as_a_whole(cli, service, chosen, advice):
    store(task("a", held=True, group="g"), task("b", held=True, group="g"))
    service.register(Mail, lambda mail, context: None)
    service.start()
    assert cli("watch q.db --once").out.endswith("0 of 2   2 held\n")
    assert cli(f"release q.db {chosen}").advice == advice


def test_cancel_does_not_call_an_interrupted_task_running(cli, service):
    store(task("a", "running"))
    assert (
        cli("cancel q.db a").lines[-1]
        == "cancelled 0 tasks; 1 was interrupted and will end at the next start"
    )
    service.register(Mail, lambda mail, context: None)
    service.start()
    assert service.wait("id-a", timeout=DEADLINE).status is TaskStatus.CANCELLED


@pytest.mark.parametrize("chosen", ["a", "--group g"])
def test_a_task_that_failed_while_held_can_be_released(cli, chosen):
    store(task("a", "failed", held=True, group="g"))
    told = cli(f"release q.db {chosen}")
    assert (told.status, "can run" in told.out, states()) == (0, False, {"a": "failed"})
