"""Each invariant of the sweep reports the fault that it is there for, and nothing else."""

from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import Any

import pytest

from durable_queue import Save, StoredTask, TaskFailure, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from tests.sqlite.support import execute
from tests.stress.torture import invariants
from tests.stress.torture.history import History
from tests.stress.torture.journal import Line
from tests.stress.torture.look import look

pytestmark = pytest.mark.slow

NOW = datetime(2030, 1, 1, tzinfo=UTC)
PENDING, WAITING, RUNNING = TaskStatus.PENDING, TaskStatus.WAITING, TaskStatus.RUNNING
COMPLETED, FAILED, CANCELLED = TaskStatus.COMPLETED, TaskStatus.FAILED, TaskStatus.CANCELLED


def job(name: str, status: TaskStatus = PENDING, **fields: Any) -> StoredTask:
    """Make the record of a job whose id is its name."""
    fields.setdefault("type", "job")
    return StoredTask(
        id=name, payload={"name": name}, status=status, created_at=NOW, updated_at=NOW, **fields
    )


def call(verb: str, answer: Any = None, task_id: str | None = "a", **options: Any) -> list[Line]:
    """Make the lines of a call that was answered."""
    ask = {"kind": "ask", "call": 1, "verb": verb, "task_id": task_id, "options": options}
    return [ask, {"kind": "answer", "call": 1, "answer": answer}]


def enqueue(*names: str) -> Line:
    """Make the line of an enqueue."""
    nodes = [{"name": name, "needs": [], "key": None} for name in names]
    return {"kind": "ask", "call": 1, "verb": "enqueue_all", "nodes": nodes}


def line(kind: str, **facts: Any) -> Line:
    """Make a line about a task."""
    return {"kind": kind, "task_id": "a", "attempt": 1, **facts}


def failure(kind: str) -> TaskFailure:
    """Make a failure of a type."""
    return TaskFailure(error="", error_type=kind, failed_at=NOW, attempt=1)


SUCCESSOR = job("b", WAITING, depends_on=["a", "c"], behind=frozenset("c"), tolerated=frozenset("c"))
DONE = job("a", COMPLETED, attempts=1, result="a in attempt 1")
FELL = failure("DependencyFailedError")

Case = tuple[Callable[..., Iterator[str]], list[Line], list[StoredTask], list[StoredTask]]
CASES: dict[str, Case] = {
    "an acknowledged task is lost": (
        invariants.enqueued_tasks_are_there,
        [enqueue("a", "b"), {"kind": "answer", "call": 1, "answer": ["a", "b"]}],
        [job("a")],
        [job("a"), job("b")],
    ),
    "half of a call is stored": (
        invariants.enqueued_tasks_are_there,
        [enqueue("a", "b")],
        [job("a")],
        [],
    ),
    "a task waits for nothing": (
        invariants.no_verdict_is_due,
        [],
        [DONE, job("b", WAITING, depends_on=["a"])],
        [job("a"), job("b", WAITING, depends_on=["a"])],
    ),
    "a successor waits for a holder that has ended": (
        invariants.no_verdict_is_due,
        [],
        [DONE, job("c", CANCELLED), SUCCESSOR],
        [job("a"), job("c", CANCELLED), SUCCESSOR],
    ),
    "a successor ignores the failure of a dependency": (
        invariants.statuses_follow_from_dependencies,
        [],
        [job("a", FAILED), job("c", CANCELLED), SUCCESSOR],
        [job("a"), job("c", CANCELLED), SUCCESSOR],
    ),
    "a task ignores the failure of a dependency with its key": (
        invariants.statuses_follow_from_dependencies,
        [],
        [job("a", FAILED), job("b", depends_on=["a"], behind=frozenset("a"))],
        [job("a", FAILED), job("b", CANCELLED, depends_on=["a"], behind=frozenset("a"), last_failure=FELL)],
    ),
    "a task is released too early": (
        invariants.statuses_follow_from_dependencies,
        [],
        [job("a"), job("b", depends_on=["a"])],
        [DONE, job("b", depends_on=["a"])],
    ),
    "a task has fallen with nobody": (
        invariants.statuses_follow_from_dependencies,
        [],
        [DONE, job("b", CANCELLED, depends_on=["a"], last_failure=FELL)],
        [job("a", FAILED), job("b", CANCELLED, depends_on=["a"], last_failure=FELL)],
    ),
    "an end is announced and not stored": (
        invariants.announced_ends_are_stored,
        [line("TaskCompleted")],
        [job("a", RUNNING, attempts=1)],
        [DONE],
    ),
    "a start is not counted": (
        invariants.attempts_are_counted,
        [line("start")],
        [job("a")],
        [job("a", RUNNING, attempts=1)],
    ),
    "an attempt begins twice": (
        invariants.attempts_are_counted,
        [{"kind": "process run"}, line("start"), {"kind": "process run"}, line("start")],
        [DONE],
        [job("b")],
    ),
    "a task that runs once is begun again": (
        invariants.nothing_interrupted_runs_again,
        [line("start"), {"kind": "process run"}, line("start", attempt=2)],
        [job("a", type="once")],
        [job("a")],
    ),
    "a dependent goes on after a cancel": (
        invariants.statuses_follow_from_dependencies,
        [line("TaskEnqueued", task_id="b"), line("return")],
        [job("a", COMPLETED, cancel_requested=True), job("b", depends_on=["a"])],
        [
            job("a", COMPLETED, cancel_requested=True),
            job("b", CANCELLED, depends_on=["a"], last_failure=FELL),
        ],
    ),
    "a key has two holders": (
        invariants.a_key_has_one_holder,
        [],
        [job("a", deduplication_key="k"), job("b", deduplication_key="k")],
        [job("a", deduplication_key="k"), job("b", CANCELLED, deduplication_key="k")],
    ),
    "a cancellation is lost": (
        invariants.cancellations_are_kept,
        call("cancel"),
        [job("a", RUNNING, attempts=1)],
        [job("a", RUNNING, attempts=1, cancel_requested=True)],
    ),
    "the cancellation of a group is lost": (
        invariants.cancellations_are_kept,
        [line("TaskEnqueued"), *call("cancel_group", 1, None, group="g")],
        [job("a", group="g")],
        [job("a", CANCELLED, group="g")],
    ),
    "a retry is lost": (
        invariants.retries_are_kept,
        call("retry", "a"),
        [job("a", FAILED, attempts=1)],
        [job("a")],
    ),
    "the retry of a cancelled task is lost": (
        invariants.retries_are_kept,
        [line("TaskRetryScheduled"), line("TaskCancelled"), *call("retry", "a")],
        [job("a", CANCELLED, attempts=1)],
        [job("a", CANCELLED)],
    ),
    "a scheduled retry is not brought forward": (
        invariants.retries_are_kept,
        [line("TaskRetryScheduled"), *call("retry", "a")],
        [job("a", TaskStatus.RETRY_SCHEDULED, attempts=1, next_attempt_at=NOW.replace(hour=1))],
        [job("a", CANCELLED, attempts=1)],
    ),
    "a deletion is lost": (invariants.deletions_are_kept, call("delete"), [DONE], []),
    "a report is lost": (
        invariants.reports_are_kept,
        call("complete_hand_off", True, reference="r", result="x"),
        [job("a", RUNNING, attempts=1, hand_off_reference="r")],
        [job("a", COMPLETED, attempts=1, hand_off_reference="r", result="x")],
    ),
    "the answer of a wait is wrong": (
        invariants.awaited_ends_are_stored,
        call("wait", "failed"),
        [DONE],
        [job("a", FAILED, attempts=1)],
    ),
    "a result is not the handler's": (
        invariants.ends_have_a_reason,
        [line("return", result="a in attempt 1")],
        [job("a", COMPLETED, attempts=1)],
        [DONE],
    ),
    "a cancellation is nobody's": (
        invariants.ends_have_a_reason,
        call("cancel"),
        [job("b", CANCELLED)],
        [job("a", CANCELLED)],
    ),
    "a handler runs before its dependency": (
        invariants.handlers_see_their_dependencies,
        [line("saw", ids=["b"])],
        [job("a", RUNNING, depends_on=["b", "c"]), job("b", COMPLETED), job("c")],
        [job("a", RUNNING, depends_on=["b"]), job("b", COMPLETED)],
    ),
    "a successor runs before its dependency": (
        invariants.handlers_see_their_dependencies,
        [line("saw", ids=[])],
        [job("a", RUNNING, depends_on=["b", "c"], behind=frozenset("c")), job("b"), job("c", CANCELLED)],
        [job("a", RUNNING, depends_on=["c"], behind=frozenset("c")), job("c", CANCELLED)],
    ),
    "an ended task is left behind": (
        lambda _, stored: invariants.everything_has_ended(stored),
        [],
        [job("a", WAITING, depends_on=["b"])],
        [DONE],
    ),
}


@pytest.mark.parametrize("fault", CASES)
def test_an_invariant_reports_its_fault(fault):
    """S7.2: what the sweep would find after a kill: one complaint for the wrong records, none for the right ones."""
    invariant, lines, wrong, right = CASES[fault]
    complaints = [
        list(invariant(History(lines, stored), stored))
        for stored in ({task.id: task for task in tasks} for tasks in (wrong, right))
    ]

    assert list(map(len, complaints)) == [1, 0], complaints


@pytest.mark.parametrize(
    ("before", "wrong", "right"),
    [
        (DONE, job("a", FAILED), DONE),
        (
            job("a", RUNNING, attempts=1),
            job("a", FAILED, attempts=1),
            job("a", FAILED, attempts=1, interruptions=1),
        ),
        (
            job("a", RUNNING, attempts=1, hand_off_reference="r"),
            job("a", FAILED, attempts=1, interruptions=1),
            job("a", RUNNING, attempts=1, hand_off_reference="r"),
        ),
        (
            job("a", RUNNING, attempts=1, cancel_requested=True),
            job("a", FAILED, attempts=1, interruptions=1),
            job("a", CANCELLED, attempts=1, interruptions=1),
        ),
    ],
    ids=["ended", "interrupted", "handed off", "asked to stop"],
)
def test_the_invariant_of_recovery_reports_its_faults(before, wrong, right):
    """S7.2: the same for what a recovery has done with a task."""
    history = History([], {})

    assert len(list(invariants.only_what_ran_changes(history, {"a": before}, {"a": wrong}))) == 1
    assert list(invariants.only_what_ran_changes(history, {"a": before}, {"a": right})) == []


@pytest.mark.parametrize(
    "damage",
    [
        "UPDATE edges SET open = 0",
        "DELETE FROM edges",
        'DELETE FROM payloads WHERE "row" = 4',
        "INSERT INTO results VALUES (9, '1')",
        "UPDATE tasks SET stage = NULL WHERE id = 'b'",
    ],
)
async def test_a_look_at_the_file_finds_what_does_not_fit(tmp_path, damage):
    """C9.7: a list of changes that was done by half shows in the edges, payloads, results or indexes."""
    file = tmp_path / "queue.db"
    async with SqliteQueueStorage(file) as storage:
        tasks = (DONE, job("b"), job("c", WAITING, depends_on=["a", "b"]), job("d"))
        await storage.apply([Save(task) for task in tasks])
    assert look(file, tmp_path / "before").faults == []
    execute(file, damage)

    assert len(look(file, tmp_path / "after").faults) == 1


@pytest.mark.parametrize("interruptions", [0, 1])
def test_a_handler_that_a_stop_has_left_is_no_interruption(interruptions):
    stopped = TaskFailure(error="stopped", error_type="TaskStoppedError", failed_at=NOW, attempt=1)
    before = {"a": job("a", RUNNING, attempts=1, last_failure=stopped)}
    after = {"a": job("a", FAILED, attempts=1, interruptions=interruptions)}

    assert len(list(invariants.only_what_ran_changes(History([], after), before, after))) == interruptions
