"""The list says why nothing runs although a process has the file."""

import sqlite3
import threading
from contextlib import closing
from datetime import timedelta

from durable_queue import BlockingQueue
from durable_queue_sqlite import SqliteQueueStorage
from tests.command.operate.support import store, task
from tests.helpers.support import Other
from tests.helpers.waiting import until

REFRESH = {"X-Refresh": "1"}


def test_an_outage_and_a_stopped_queue_are_shown(queue, file, mount, web, request):
    began, released = threading.Event(), threading.Event()
    request.addfinalizer(released.set)
    store(task("a", "running", hand_off_reference=f"dask:{'0' * 16}:"), path=file)
    queue.register(Other, lambda task, context: (began.set(), released.wait()))
    queue.start()
    outside = web(str(file), "--read-only")
    assert "no DaskRunner" in mount(queue).get(headers=REFRESH).text
    until(lambda: "no DaskRunner" in outside.get(headers=REFRESH).text)

    queue.enqueue(Other())
    began.wait()
    queue.stop(grace=timedelta(0))
    until(lambda: "keeps the lock" in outside.get(headers=REFRESH).text)


def test_a_locked_file_is_named_in_place_of_a_silent_consumer(queue, file, mount):
    queue.start()
    with (
        closing(BlockingQueue(SqliteQueueStorage(file))) as other,
        closing(sqlite3.connect(file, isolation_level=None)) as forgotten,
    ):
        other.counts()
        forgotten.execute("BEGIN IMMEDIATE")
        page = mount(other).get("tasks", headers=REFRESH).text

    assert page.count("another connection holds its lock") == 1
    assert "does not answer" not in page


def test_a_missing_consumer_is_named_only_while_a_task_is_unfinished(queue, file, mount):
    store(task("a", "completed"), task("b", "failed"), path=file)
    client = mount(queue)
    pages = ("", "tasks", "tasks?group=other")
    assert not any("No program" in client.get(page).text for page in pages)

    store(task("interrupted", "running"), path=file)
    assert all("No program" in client.get(page).text for page in pages)
