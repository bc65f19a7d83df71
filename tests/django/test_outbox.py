"""A site on SQLite stores each task of a committed transaction once, wherever its process dies."""

import sqlite3
import sys
from contextlib import closing
from textwrap import dedent

import pytest

from durable_queue import TaskStatus
from durable_queue.encryption import new_key
from tests.helpers.waiting import until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the servers and their signals need Linux")

KILLS = """
import os, signal
from django.db import connection, transaction

def kill():
    os.kill(os.getpid(), signal.SIGKILL)

def kill_at_the_commit():
    connection.run_on_commit.insert(0, (set(), kill, False))
"""
FATAL_VIEW = """
from django.contrib.auth.models import User
from shop import jobs

@csrf_exempt
@transaction.atomic
def sign_up_and_die(request):
    number = int(request.POST["number"])
    User.objects.create(username=number)
    for part in range(3):
        jobs.echo.enqueue(number, part)
    transaction.on_commit(kill) if number % 3 == 2 else kill_at_the_commit()

urlpatterns.append(path("die", sign_up_and_die))
"""
SWEEP = "from durable_queue.django._site import current_site; current_site().outbox.sweep()"


def commit_and_die(project, statement):
    code = f"with transaction.atomic():\n    {statement}\n    kill_at_the_commit()"
    return project.shell(KILLS + code, status=-9)


def count(project, file, table):
    with closing(sqlite3.connect(project.folder / file, timeout=60)) as connection:
        return connection.execute(f"SELECT count(*) FROM {table}").fetchone()[0]


def rows(project):
    return count(project, "db.sqlite3", "durable_queue_outbox")


@pytest.mark.parametrize("kills", [3, 50])
@pytest.mark.long_after_first
def test_a_server_that_is_killed_after_each_commit_loses_no_task_and_doubles_none(project, kills):
    """S31.1."""
    project.append("mysite/urls.py", KILLS + FATAL_VIEW)
    with project.serve("gunicorn --preload") as server:
        until(server.answers)
        for number in range(kills):
            with pytest.raises(ConnectionError):
                server.request("/die", number=number)
        until(lambda: rows(project) == 0)

    stored = sorted(record.payload["args"] for record in project.queue.get_tasks(type="shop.jobs.echo"))
    assert count(project, "db.sqlite3", "auth_user") == kills
    assert stored == [[number, part] for number in range(kills) for part in range(3)]


def test_after_a_crash_a_call_has_its_id_its_inputs_and_its_options(project):
    """S31.1, S31.2."""
    project.append("shop/tasks.py", "@durable_queue.task\ndef double(number: int) -> int: return 2 * number")
    call = "tasks.double.bind(tasks.double.bind(3).output)"
    now, later = commit_and_die(
        project, f"print(enqueue({call}, priority=5), enqueue({call}, delay=3600, group='later'))"
    ).stdout.split()

    with project.serve("run_tasks"):
        until(lambda: project.queue.get_task(now))
        record = project.outcome(now)

    assert (record.result, record.priority) == (12, 5)
    user = project.queue.get_task(later)
    assert project.queue.get_task(user.depends_on[0]).next_attempt_at == user.next_attempt_at


def test_a_sweep_repeats_neither_a_deleted_task_nor_a_deduplicated_call(project):
    """S31.1."""
    project.shell("""
        with transaction.atomic():
            for _click in range(2):
                enqueue(tasks.count_users.bind(), deduplication_key="users")
        [task] = get_queue().get_tasks()
        with transaction.atomic():
            User.objects.create(username="ada")
            get_queue().cancel(task.id)
        get_queue().delete(task.id)
    """)
    assert rows(project) == 2

    project.shell(SWEEP)

    assert (project.queue.get_tasks(), rows(project)) == ([], 0)


@pytest.mark.parametrize("dies", [False, True])
def test_a_call_takes_over_the_key_of_a_task_that_its_view_has_cancelled(project, dies):
    """S31.1, S22.6."""
    project.append("shop/tasks.py", "@durable_queue.task\ndef remind(text: str) -> None: ...")
    project.shell(
        KILLS
        + dedent(f"""
        first = enqueue(tasks.remind.bind("at 10"), key="meeting")
        with transaction.atomic():
            get_queue().cancel(first)
            enqueue(tasks.remind.bind("at 11"), key="meeting")
            enqueue(tasks.remind.bind("later"))
            {"kill_at_the_commit()" if dies else ""}
        """),
        status=-9 if dies else 0,
    )

    project.shell(SWEEP)

    stored = [(record.status, record.payload["text"]) for record in project.queue.get_tasks()]
    assert (stored, rows(project)) == ([("pending", "at 11"), ("pending", "later")], 0)


def test_a_damaged_row_holds_up_no_other(project):
    """S31.1."""
    commit_and_die(project, "jobs.echo.enqueue(1); jobs.echo.enqueue(2)")
    with closing(sqlite3.connect(project.folder / "db.sqlite3")) as db, db:
        db.execute("UPDATE durable_queue_outbox SET submission = '[{' WHERE number = 1")

    assert "cannot be read" in project.shell(SWEEP).stderr
    assert [record.payload["args"] for record in project.queue.get_tasks()] == [[2]]


@pytest.mark.parametrize("block", ["with transaction.atomic(): ", ""])
def test_a_dependency_that_is_still_in_the_outbox_is_stored_first(project, block):
    """S31.1."""
    first = commit_and_die(project, "print(jobs.echo.enqueue().id)").stdout.strip()

    project.shell(f"{block}enqueue(tasks.count_users.bind(), depends_on=[{first!r}])")

    assert [record.depends_on for record in project.queue.get_tasks()] == [(), (first,)]


def test_a_slow_process_does_not_repeat_what_a_sweep_has_stored(project):
    """S31.1."""
    project.shell(f"""
        from django.db import connection

        def sweep_first():
            {SWEEP}
            get_queue().cancel(result.id)
            get_queue().delete(result.id)

        with transaction.atomic():
            result = jobs.echo.enqueue()
            connection.run_on_commit.insert(0, (set(), sweep_first, False))
    """)

    assert project.queue.get_tasks() == []


def test_a_sweep_deletes_only_old_receipts_without_a_row(project):
    def enqueue_and_age():
        project.shell("with transaction.atomic(): jobs.echo.enqueue()")
        with closing(sqlite3.connect(project.folder / "queue.sqlite3")) as connection, connection:
            connection.execute("UPDATE django_receipts SET seen_at = 0")

    for _ in range(2):
        enqueue_and_age()
        project.shell(SWEEP)

    assert count(project, "queue.sqlite3", "django_receipts") == 1


def test_if_the_queue_cannot_be_written_the_request_succeeds_and_the_worker_stores_its_task(project):
    """S31.1."""
    (project.folder / "queue.sqlite3").mkdir()
    done = project.shell("with transaction.atomic(): print(jobs.echo.enqueue().id)")
    (project.folder / "queue.sqlite3").rmdir()

    with project.serve("run_tasks"):
        task_id = until(lambda: project.queue.get_task(done.stdout.strip())).id
        assert project.outcome(task_id).status is TaskStatus.COMPLETED
    assert "are late" in done.stderr


def test_a_call_that_is_refused_after_a_crash_holds_up_no_other(project):
    """S31.1."""
    first = project.value("jobs.echo.enqueue().id")
    commit_and_die(project, f"enqueue(tasks.count_users.bind(), depends_on=[{first!r}]); jobs.echo.enqueue()")
    project.shell(f"get_queue().cancel({first!r}); get_queue().delete({first!r})")

    assert "of type 'count_users' is lost" in project.shell(SWEEP).stderr
    assert ([record.type for record in project.queue.get_tasks()], rows(project)) == (["shop.jobs.echo"], 0)


@pytest.mark.parametrize("block", ["with transaction.atomic(): ", ""])
def test_a_task_with_in_order_does_not_overtake_that_of_a_dead_process(project, block):
    """S31.1."""
    append = "enqueue(tasks.count_users.bind(), group='item', in_order=True)"
    commit_and_die(project, append)
    project.shell(block + append)

    first, second = project.queue.get_tasks()
    assert second.behind == {first.id}


def test_the_rows_of_a_queue_with_keys_are_encrypted_and_wait_for_those_keys(project):
    keys = f"from durable_queue.encryption import Keys; OPTIONS['encryption'] = Keys([{new_key()!r}])"
    project.configure(keys)
    commit_and_die(project, "jobs.echo.enqueue('confidential')")
    assert b"confidential" not in (project.folder / "db.sqlite3").read_bytes()

    project.configure("del OPTIONS['encryption']")
    assert "has no keys" in project.shell(SWEEP, status=1).stderr

    project.configure(keys)
    project.shell(SWEEP)
    assert project.value("[one.payload['args'] for one in get_queue().get_tasks()]") == [["confidential"]]


def test_a_stored_row_keeps_its_meaning(project):
    """The row is a stored format. A new field of a draft needs a default, so never edit this text."""
    text = dedent(r"""
        [{"name": "#1", "deduplicate_running": true, "is_keyed": false, "is_input": false, "outputs": [],
        "turn": [null, [], []], "record": [
            "{\"id\":\"a\",\"type\":\"shop.jobs.echo\",\"status\":\"pending\",\"createdAt\":\"2027-01-01T00:00:00Z\"}",
            "{\"args\":[7],\"kwargs\":{}}", null, null
        ]}]
    """).strip()
    project.manage("migrate")
    with closing(sqlite3.connect(project.folder / "db.sqlite3")) as connection, connection:
        connection.execute("INSERT INTO durable_queue_outbox VALUES (1, 'token', ?)", [text])

    project.shell(SWEEP)

    record = project.queue.get_task("a")
    assert (record.payload["args"], record.created_at.date().isoformat()) == ([7], "2027-01-01")
