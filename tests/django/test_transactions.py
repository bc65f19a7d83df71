"""Tasks and Django's transactions, with the real queue in each of its places."""

import sqlite3
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from durable_queue import TaskStatus
from tests.helpers.waiting import until

pytestmark = pytest.mark.parametrize("database", ["file", "shared", "postgres"])


def stored(project):
    return [record.payload["args"][0] for record in project.queue.get_tasks()]


def test_a_task_is_stored_with_its_transaction_and_keeps_its_id_and_time(project):
    """S31.1, S31.2."""
    project.shell("""
        from unittest import TestCase
        from django.tasks.exceptions import TaskResultDoesNotExist
        raises = TestCase().assertRaises

        alone = jobs.echo.enqueue("alone")
        assert get_queue().get_task(alone.id)
        with raises(ZeroDivisionError), transaction.atomic():
            transaction.on_commit(lambda: 1 / 0)
            first = jobs.echo.enqueue("first")
            with transaction.atomic():
                dropped = jobs.echo.enqueue("savepoint")
                dropped.refresh()
                transaction.set_rollback(True)
            raises(TaskResultDoesNotExist, dropped.refresh)
            jobs.echo.enqueue("second")
            assert jobs.echo.get_result(first.id) == first
            assert get_queue().get_task(first.id) is None
        assert jobs.echo.get_result(first.id) == first

        with transaction.atomic():
            dropped = jobs.echo.enqueue("transaction")
            transaction.set_rollback(True)
        raises(TaskResultDoesNotExist, dropped.refresh)
    """)

    assert stored(project) == ["alone", "first", "second"]


@pytest.mark.long_after_first
def test_tasks_with_in_order_line_up_as_they_were_enqueued(project):
    project.shell("""
        def append(name):
            enqueue(tasks.count_users.bind(), name=name, group="item", in_order="skip_failed")

        append("first")
        with transaction.atomic():
            append("second")
            with transaction.atomic():
                append("rolled back")
                transaction.set_rollback(True)
            append("third")
    """)

    first, second, third = records = project.queue.get_tasks()
    assert [record.name for record in records if record.in_order] == ["first", "second", "third"]
    assert (second.behind, third.behind) == ({first.id}, {second.id})


def test_a_missing_dependency_is_refused_before_the_commit(project, database):
    """S31.1."""
    done = project.shell(
        """
        with transaction.atomic():
            enqueue(tasks.count_users.bind(), depends_on=["purged"])
            jobs.echo.enqueue("later")
        """,
        status=1,
    )

    assert "no task with id 'purged'" in done.stderr.splitlines()[-1]
    assert stored(project) == []
    assert "is lost" not in done.stderr


def test_outside_a_transaction_a_call_takes_over_a_cancelled_key(project, database):
    """S22.6."""
    project.append("shop/tasks.py", "@durable_queue.task\ndef remind(text: str) -> None: ...")

    project.shell("""
        get_queue().cancel(enqueue(tasks.remind.bind("at 10"), key="meeting"))
        enqueue(tasks.remind.bind("at 11"), key="meeting")
    """)

    assert [(one.status, one.payload) for one in project.queue.get_tasks()] == [
        ("pending", {"text": "at 11"})
    ]


def test_without_autocommit_a_queue_in_the_database_follows_and_another_refuses(project, database):
    done = project.shell(
        """
        transaction.set_autocommit(False)
        jobs.echo.enqueue("rolled back")
        transaction.rollback()
        jobs.echo.enqueue("committed")
        transaction.commit()
        """,
        status=int(database == "file"),
    )

    assert stored(project) == ([] if database == "file" else ["committed"])
    assert ("turn it on" in done.stderr) is (database == "file")


def keep_database_open(project):
    """Keep a race in SQLite away from Django's own file.

    A thread that closes its connection can drop the lock that another thread has just taken. Two processes then write
    at once. SQLite closes no descriptor while its process holds a lock, and in WAL mode an idle connection holds one.
    """
    with closing(sqlite3.connect(project.folder / "db.sqlite3")) as connection:
        connection.execute("PRAGMA journal_mode = WAL")
    project.configure("""
        import sqlite3
        idle_connection = sqlite3.connect(DATABASES["default"]["NAME"], timeout=60)
        idle_connection.execute("SELECT count(*) FROM sqlite_master").fetchall()
    """)


@pytest.mark.skipif(sys.platform != "linux", reason="the server needs Linux")
@pytest.mark.long
def test_each_committed_user_of_a_thousand_gets_one_mail(project, database):
    """S31.1."""
    # A queue that shares the file keeps it open by itself.
    if database == "file":
        keep_database_open(project)
    # The gate runs other tests beside this one, and SQLite does not serve its waiting writers in order.
    project.configure("""
        if "sqlite" in DATABASES["default"]["ENGINE"]:
            DATABASES["default"].setdefault("OPTIONS", {})["timeout"] = 60
    """)

    def sign_up(number):
        fate = {} if number % 10 else {"roll-back": "yes"}
        return server.request("/sign-up", name=f"user{number}", email=f"{number}@example.com", **fate)

    with project.serve("gunicorn") as server, ThreadPoolExecutor(8) as clients:
        until(server.answers)
        assert Counter(clients.map(sign_up, range(1000))) == {201: 1000}
        until(project.queue.counts, lambda counts: counts[TaskStatus.COMPLETED] >= 900)
        server.stop()

    committed = sorted(f"{number}@example.com" for number in range(1000) if number % 10)
    assert sorted(project.lines("mails")) == committed
    assert project.value("sorted(User.objects.values_list('email', flat=True))") == committed
    assert [record.attempts for record in project.queue.get_tasks(type="shop.tasks.welcome")] == [1] * 900
    assert "Traceback" not in project.log()
