"""A marked secret in every feature, from two processes and `SqliteEnqueuer`."""

import logging
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from durable_queue_sqlite import SqliteEnqueuer
from tests.core.engine.common import HOUR, tries
from tests.docs.pages import ROOT
from tests.encryption import service, support
from tests.encryption.support import SECRET, files_with_secret
from tests.helpers.waiting import until

pytestmark = pytest.mark.slow


def use_everything(queue, path, backup):
    with closing(sqlite3.connect(path, timeout=60)) as database, database:
        ids = [SqliteEnqueuer(database, queue).enqueue(support.fan_out.bind(SECRET), retry_policy=tries(2))]
    ids += queue.enqueue_all(
        [
            support.stepwise.bind(SECRET, fails=True),
            support.mark.bind(path, SECRET),
            service.elsewhere.bind(path, SECRET),
            service.limited.bind(SECRET),
            service.marked_step.bind(path, SECRET),
            service.unstorable.bind(SECRET),
        ],
        group="all",
    )
    queue.enqueue(service.postponing.bind(SECRET))
    handed = queue.enqueue_all([support.hand_off.bind(SECRET)] * 2)
    reporting = queue.enqueue(service.reporting.bind(SECRET))
    queue.cancel(queue.schedule("hourly", support.echo.bind(SECRET), every=HOUR).task_id)
    until(lambda: len(queue.hand_offs()) == 2)
    queue.complete_hand_off(handed[0], reference="reference", result=SECRET)
    queue.fail_hand_off(handed[1], ValueError(SECRET), reference="reference")
    until(lambda: reporting in queue.progress() and queue.progress()[reporting].message == SECRET)
    ended = queue.wait_all([*ids, *handed], timeout=60)
    assert [task.status.value[0] for task in ended] == list("cfcccffcf")
    assert ended[0].result == [SECRET, SECRET * 3]
    assert queue.explain(handed[1]).failure.error == SECRET
    queue.explain_group("all")
    queue.wait(queue.retry(ids[1]), timeout=60)
    queue.call(queue._storage.backup(backup))


@pytest.mark.parametrize(
    ("mode", "files"),
    [("encrypted", []), ("plain", ["backup.db", "queue.db", "queue.db-wal", "queue.db.log"])],
)
def test_the_secret_is_in_no_file_and_no_log(tmp_path, caplog, mode, files):
    """S27.3, S27.6, S27.8. The plain run shows that the search finds it."""
    caplog.set_level(logging.DEBUG)
    path = str(tmp_path / "queue.db")
    program = f"from tests.encryption.service import main; main({path!r}, {mode!r})"
    with subprocess.Popen(
        [sys.executable, "-c", program], cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as consumer:
        try:
            assert consumer.stdout.readline() == "started\n"
            with (
                closing(sqlite3.connect(path)) as reader,
                closing(service.make_queue(path, mode == "encrypted")) as queue,
            ):
                # Its snapshot keeps in the log all that is ever written, deleted requests too.
                reader.execute("BEGIN")
                reader.execute("SELECT count(*) FROM tasks").fetchall()
                use_everything(queue, path, tmp_path / "backup.db")
                found = files_with_secret(tmp_path)
        finally:
            consumer.stdin.close()

    assert consumer.returncode == 0
    assert sorted({*found, *files_with_secret(tmp_path)}) == files
    assert SECRET not in caplog.text
