"""Explanations between this code and release 4901caf, which lacks some of their fields."""

import os
import shutil
import subprocess
import sys

import attrs
import pytest

from durable_queue import Explanation, ExplanationReason, ReasonKind, TaskStatus
from durable_queue._core.sentences import Style
from durable_queue._operator.explained import describe_explanation
from durable_queue_sqlite._sql.schema import MIGRATIONS
from tests.command.operate.support import ROOT, task

pytestmark = pytest.mark.medium

CONSUMER = """
import sys, attrs
from datetime import timedelta
from durable_queue import BlockingQueue, RetryPolicy
from durable_queue_sqlite import SqliteQueueStorage

@attrs.frozen
class Mail:
    task_type = "mail"

def handle(mail, context):
    print("begun", flush=True)
    sys.stdin.readline()

queue = BlockingQueue(SqliteQueueStorage("q.db"))
queue.register(Mail, handle)
first = queue.enqueue(Mail(), name="first", retry_policy=RetryPolicy.fixed(max_attempts=7, delay=timedelta(0)))
queue.enqueue(Mail(), name="second", depends_on=[first])
queue.start()
queue.wait(first)
queue.close()
"""

# The caller waits longer for the answer than a second, which a loaded machine may take.
WHY = """
import sys
from durable_queue import mailbox
if hasattr(mailbox, "QUERY_TIMEOUT"):
    mailbox.QUERY_TIMEOUT = 60
else:
    try:
        from durable_queue._engine.methods import dispatch
    except ImportError:
        from durable_queue._engine import dispatch
    dispatch.QUERY_SECONDS = dispatch.QUESTION_SECONDS = 60
from durable_queue.__main__ import main
sys.exit(main(["why", "q.db", "second"]))
"""


@pytest.fixture
def earlier(folder):
    """The packages of 4901caf from the repository's history, with today's schema, without which none is asked."""
    archive = folder / "4901caf.zip"
    command = ["git", "archive", "-o", archive, "4901caf", "durable_queue", "durable_queue_sqlite"]
    if not shutil.which("git") or subprocess.call(command, cwd=ROOT):
        pytest.skip("needs git and a clone with the commit 4901caf")
    shutil.unpack_archive(archive, packages := folder / "earlier")
    schema = packages / "durable_queue_sqlite/_schema.py"
    schema.write_text(schema.read_text("utf-8").replace(", _STEPS)", f", *{MIGRATIONS[4:]!r})"), "utf-8")
    return packages


def start(packages, program):
    environment = {**os.environ, "PYTHONPATH": str(packages)}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    return subprocess.Popen([sys.executable, "-c", program], env=environment, text=True, **pipes)


@pytest.mark.slow
@pytest.mark.parametrize("is_consumer_earlier", [True, False])
def test_why_has_the_whole_answer_of_the_other_release(earlier, is_consumer_earlier):
    consumer, caller = (earlier, ROOT) if is_consumer_earlier else (ROOT, earlier)
    with start(consumer, CONSUMER) as running:
        assert running.stdout.readline() == "begun\n"
        with start(caller, WHY) as asking:
            answer = asking.stdout.read()

    assert answer.startswith("second waits for first, which is running attempt 1 of 7, which began at ")
    assert "UTC" not in answer
    assert asking.returncode == 0


RUNNING = task("a", "running")


@pytest.mark.parametrize(
    ("tasks", "expected"),
    [
        ({"id-a": RUNNING}, f"a is running attempt 1 of {RUNNING.retry_policy.max_attempts}."),
        ({"id-a": attrs.evolve(RUNNING, status=TaskStatus.COMPLETED)}, "Its own sentence."),
        ({}, "Its own sentence."),
    ],
    ids=["as stored", "changed since", "deleted"],
)
def test_missing_fields_come_from_a_record_that_agrees(tasks, expected):
    answer = Explanation(
        task_id="id-a",
        task_type="mail",
        status=TaskStatus.RUNNING,
        can_run=True,
        reasons=(ExplanationReason(kind=ReasonKind.RUNNING),),
        failure=None,
        cause=None,
        sentence="Its own sentence.",
    )

    assert describe_explanation(answer, tasks, Style(names={"id-a": "a"})) == expected
