"""Why a task does not run, in words: every state that a task can be in (S15.7 to S15.9)."""

from datetime import timedelta

import attrs
import pytest

from durable_queue import ExplanationReason, ReasonKind, RetryPolicy, RunState, TaskFailure, TaskStatus
from durable_queue._core.rules.explaining import MAX_DEPTH, Situation, explain, explain_group, unanswered
from tests.core.rules.world import EARLIER, FAIL, NOW, World, record

MINUTE = timedelta(minutes=1)
RETRY = RetryPolicy.fixed(max_attempts=3, delay=MINUTE)
CLEAR = Situation(
    now=NOW,
    run_state=RunState.RUNNING,
    slots=4,
    free_slots=4,
    running=(),
    storage=None,
    has_handler=lambda _: True,
    parked_failure=lambda _: None,
    obstacles=lambda _: [],
)


AGAIN = " It does not run again by itself; queue.retry('t') reopens it."


def failure(error_type="ValueError", **fields):
    """A failure whose text must not appear in a sentence."""
    return TaskFailure(error="SECRET", error_type=error_type, failed_at=EARLIER, **fields)


def failing(fault):
    return ExplanationReason(kind=ReasonKind.STORAGE, count=3, storage_fault=fault)


def sentence_of(task, *others, **situation):
    """The sentence about a task, without its name."""
    explained = World(task, *others).decide(explain, task.id, attrs.evolve(CLEAR, **situation))
    assert explained.sentence.startswith("Task 't' (work) ")
    assert str(explained) == explained.sentence
    return explained.sentence.removeprefix("Task 't' (work) ")


SCHEDULED = {"next_attempt_at": NOW + MINUTE}
RUNNING = {"status": TaskStatus.RUNNING, "attempts": 1, "retry_policy": RETRY}


@pytest.mark.parametrize(
    ("fields", "situation", "sentence"),
    [
        ({}, {}, "is ready and about to start."),
        (
            {},
            {"run_state": RunState.IDLE},
            "is ready. This queue is not started; a program that runs these tasks can say more.",
        ),
        ({}, {"run_state": RunState.PAUSED}, "is ready. The queue is paused."),
        ({}, {"run_state": RunState.STOPPING}, "is ready. The queue is stopping."),
        ({}, {"run_state": RunState.STANDBY}, "is ready. This standby has not taken over yet."),
        ({}, {"storage": failing("full")}, "is ready. The storage is failing: its disk is full."),
        ({}, {"storage": failing(None)}, "is ready. The storage is failing."),
        ({}, {"storage": failing("of a later release")}, "is ready. The storage is failing."),
        ({}, {"free_slots": 0}, "is ready and waits for a slot: all 4 are taken, and it is the next."),
        (
            {},
            {"obstacles": lambda _: [ExplanationReason(kind=ReasonKind.LIMIT, count=2, is_for_key=True)]},
            "is ready and waits for others of its type and its key, of which 2 may run at once.",
        ),
        ({"held": True}, {"free_slots": 0}, "is held until it is released."),
        (SCHEDULED, {"free_slots": 0}, "is scheduled for 2030-01-01 12:01:00 UTC."),
        (
            {**SCHEDULED, "held": True},
            {"run_state": RunState.PAUSED},
            "is held until it is released. Besides, it is scheduled for 2030-01-01 12:01:00 UTC. The queue is paused.",
        ),
        (
            {"expires_at": NOW + MINUTE},
            {"run_state": RunState.PAUSED},
            "is ready. The queue is paused. It will be cancelled unless it starts by 2030-01-01 12:01:00 UTC.",
        ),
        (
            {"expires_at": NOW, "held": True},
            {"run_state": RunState.IDLE},
            "has not started by 2030-01-01 12:00:00 UTC and is about to be cancelled.",
        ),
        (
            {
                **SCHEDULED,
                "status": TaskStatus.RETRY_SCHEDULED,
                "attempts": 1,
                "retry_policy": RETRY,
                "last_failure": failure(),
            },
            {},
            "waits until 2030-01-01 12:01:00 UTC for attempt 2 of 3, after ValueError on attempt 1.",
        ),
        (
            {},
            {"has_handler": lambda _: False},
            "cannot run here, because no handler is registered for its type.",
        ),
        (
            {"held": True, "last_failure": failure("TaskParkedError")},
            {"parked_failure": lambda _: attrs.evolve(failure(), error="its payload has version 3")},
            "is parked: its payload has version 3.",
        ),
        (
            {"held": True},
            {"parked_failure": lambda _: attrs.evolve(failure(), error="its payload has version 3")},
            "is held until it is released. Besides, it is parked: its payload has version 3.",
        ),
        (RUNNING, {"running": {"t"}}, "is running attempt 1 of 3, which began at 2030-01-01 11:00:00 UTC."),
        (
            {**RUNNING, "cancel_requested": True},
            {"running": {"t"}},
            "is running attempt 1 of 3, and has been asked to stop.",
        ),
        (
            RUNNING,
            {"run_state": RunState.IDLE},
            "is running in another process, or was interrupted and is recovered at the next start.",
        ),
        (
            {**RUNNING, "hand_off_reference": "SECRET"},
            {},
            "was handed off at 2030-01-01 11:00:00 UTC and has not been reported on yet.",
        ),
        (
            {**RUNNING, "hand_off_reference": "SECRET", "hand_off_deadline": NOW + MINUTE},
            {},
            "was handed off at 2030-01-01 11:00:00 UTC and must be reported on by 2030-01-01 12:01:00 UTC.",
        ),
        ({"status": TaskStatus.COMPLETED, "attempts": 1}, {}, "completed at 2030-01-01 11:00:00 UTC."),
        (
            {"status": TaskStatus.COMPLETED, "attempts": 2, "last_failure": failure()},
            {},
            "completed at 2030-01-01 11:00:00 UTC on attempt 2.",
        ),
        (
            {"status": TaskStatus.COMPLETED, "skipped": True},
            {},
            (
                "was completed at 2030-01-01 11:00:00 UTC without running, "
                "because its result was already known."
            ),
        ),
        (
            {"status": TaskStatus.FAILED, "attempts": 3, "retry_policy": RETRY, "last_failure": failure()},
            {},
            "failed at 2030-01-01 11:00:00 UTC with ValueError on attempt 3 of 3." + AGAIN,
        ),
        (
            {"status": TaskStatus.CANCELLED, "last_failure": failure("TaskCancelledError")},
            {},
            "was cancelled at 2030-01-01 11:00:00 UTC." + AGAIN,
        ),
        (
            {
                "status": TaskStatus.CANCELLED,
                "expires_at": EARLIER,
                "last_failure": failure("TaskExpiredError"),
            },
            {},
            "was cancelled at 2030-01-01 11:00:00 UTC, because it had not started in time." + AGAIN,
        ),
    ],
)
def test_each_state_has_its_sentence(fields, situation, sentence):
    """S15.7, S15.8: what holds a task back, or what became of it, and nothing of the texts in it."""
    assert (
        sentence_of(record("t", group="SECRET", deduplication_key="SECRET", **fields), **situation)
        == sentence
    )


@pytest.mark.parametrize(
    ("reason", "sentence"),
    [
        (
            ExplanationReason(kind=ReasonKind.GATE, name="network"),
            "is ready and waits for the gate 'network' to open.",
        ),
        (
            ExplanationReason(kind=ReasonKind.LIMIT, count=2),
            "is ready and waits for others of its type, of which 2 may run at once.",
        ),
        (
            ExplanationReason(kind=ReasonKind.RATE, name="api", until=NOW + MINUTE),
            "is ready and waits for the rate limit 'api', until 2030-01-01 12:01:00 UTC at the earliest.",
        ),
    ],
)
def test_limits_gates_and_rates_are_named(reason, sentence):
    """S15.7: what a ready task waits for; one that is not ready does not wait for it."""
    assert sentence_of(record("t"), obstacles=lambda _: [reason]) == sentence
    assert sentence_of(record("t", held=True), obstacles=lambda _: [reason]).startswith(
        "is held until it is released. Besides, it waits for "
    )


def test_the_place_among_the_ready():
    """S15.7: how many ready tasks come before one that waits for a slot."""
    others = [record("a", priority=1), record("b", priority=2), record("c", priority=-1)]
    assert sentence_of(record("t"), *others, free_slots=0, slots=1) == (
        "is ready and waits for a slot: the only one is taken, and 2 ready tasks come before it."
    )
    many = [record(f"o{number}", priority=1) for number in range(64)]
    assert sentence_of(record("t"), *many, free_slots=0) == "is ready and waits for a slot: all 4 are taken."


def test_the_way_to_the_cause_is_followed():
    """S15.7: of several dependencies the one that holds up longest, down to the task at the bottom."""
    held = record("a", held=True)
    assert (
        sentence_of(record("t", "a"), held)
        == "waits for task 'a' (work), which is held until it is released."
    )

    chain = [held, record("b", "a"), record("c", "b"), record("quick")]
    assert sentence_of(record("t", "b"), *chain) == (
        "waits for task 'b', and through it for task 'a' (work), which is held until it is released."
    )
    task = record("t", "quick", "c", "done")
    done = record("done", status=TaskStatus.COMPLETED)
    explained = World(task, done, *chain).decide(explain, "t", CLEAR)
    assert explained.sentence == (
        "Task 't' (work) waits for 2 tasks, among them task 'c', and through it and 1 other for task 'a' (work), "
        "which is held until it is released."
    )
    assert explained.reasons == (
        ExplanationReason(kind=ReasonKind.DEPENDENCY, count=2, task_ids=("c", "b", "a")),
    )
    assert (explained.cause.task_id, explained.cause.reasons) == (
        "a",
        (ExplanationReason(kind=ReasonKind.HELD),),
    )
    assert explained.can_run


def test_a_long_way_is_followed_for_a_while():
    """S15.7: a chain of thousands costs no more than its first hundred links."""
    chain = [record("0")] + [record(str(n), str(n - 1)) for n in range(1, 3_000)]
    explained = World(*chain).decide(explain, "2999", CLEAR)

    assert len(explained.reasons[0].task_ids) == MAX_DEPTH
    assert explained.cause.task_id == "2899"
    assert explained.sentence.endswith("for task '2899' (work), which waits for other tasks.")


def test_a_task_that_only_waits_for_its_verdict():
    """S15.7: for example one that another process has inserted a moment ago."""
    done = record("a", status=TaskStatus.COMPLETED)
    assert (
        sentence_of(record("t", "a"), done)
        == "is about to be evaluated, because all its dependencies have ended."
    )


def test_a_dependency_that_only_waits_for_its_verdict():
    """S15.7: the way ends there, at a task that can be read."""
    done = record("a", status=TaskStatus.COMPLETED)
    sentence = sentence_of(record("t", "b"), record("b", "a"), done)
    assert sentence == "waits for task 'b' (work), which waits for other tasks."


def test_a_dependency_that_cannot_be_read_is_named():
    """S15.7, S7.3: it may never end, and only its id is known."""
    world = World(record("t", "a"))
    world.unreadable.add("a")
    assert (
        world.decide(explain, "t", CLEAR).sentence
        == "Task 't' (work) waits for task 'a', whose record cannot be read."
    )


def test_the_root_of_a_cascade_is_named_with_its_error():
    """S15.7: the cause, though others stand between; its error's text is in the data and not in the sentence."""
    root = record("a", status=TaskStatus.FAILED, attempts=1, last_failure=failure("ConnectionError"))
    by_root = failure("DependencyFailedError", cause_task_id="a")
    between = record("b", "a", status=TaskStatus.CANCELLED, last_failure=by_root)
    ended = record("t", "b", status=TaskStatus.CANCELLED, last_failure=by_root)
    explained = World(root, between, ended).decide(explain, "t", CLEAR)

    assert explained.sentence == (
        "Task 't' (work) was cancelled at 2030-01-01 11:00:00 UTC because of task 'a' (work), which failed at "
        "2030-01-01 11:00:00 UTC with ConnectionError on attempt 1 of 1. "
        "Neither runs again by itself; queue.retry('a') reopens both."
    )
    assert explained.cause.failure.error == "SECRET"
    assert not explained.can_run

    failed = record("t", "b", status=TaskStatus.FAILED, on_dependency_failure=FAIL, last_failure=by_root)
    assert sentence_of(failed) == (
        "failed at 2030-01-01 11:00:00 UTC because of task 'a', whose record is gone. "
        "It does not run by itself any more."
    )
    assert sentence_of(failed, record("a", held=True)) == (
        "failed at 2030-01-01 11:00:00 UTC because of task 'a' (work), which has been retried since and is held until "
        "it is released. It does not run by itself any more."
    )


def test_a_group_in_numbers_and_its_first_unfinished_members():
    """S15.9: the members by status, the unfinished ones by what they wait for, and at most ten of them in full."""
    members = [
        record("done", status=TaskStatus.COMPLETED, group="SECRET"),
        record("failed", status=TaskStatus.FAILED, group="SECRET"),
        record("w", "other", group="SECRET", created_at=EARLIER - MINUTE),
        *(record(f"h{n:02}", held=True, group="SECRET") for n in range(12)),
    ]
    world = World(record("other", held=True), *members)
    explained = world.decide(explain_group, "SECRET", CLEAR)

    assert explained.sentence == (
        "15 tasks: 1 completed, 1 failed, 13 unfinished (12 held, 1 waiting for other tasks). The first of these: "
        "Task 'w' (work) waits for task 'other' (work), which is held until it is released."
    )
    assert explained.statuses == {
        **dict.fromkeys(TaskStatus, 0),
        TaskStatus.COMPLETED: 1,
        TaskStatus.FAILED: 1,
        TaskStatus.WAITING: 1,
        TaskStatus.PENDING: 12,
    }
    assert explained.reasons == {ReasonKind.HELD: 12, ReasonKind.DEPENDENCY: 1}
    assert [member.task_id for member in explained.members] == ["w", *(f"h{n:02}" for n in range(9))]
    assert str(World().decide(explain_group, "g", CLEAR)) == "No task of this group is stored."


@pytest.mark.parametrize("status", [TaskStatus.PENDING, TaskStatus.COMPLETED])
def test_a_missing_answer_is_mentioned_once_in_place_of_the_idle_queue(status):
    """S19.7: for a task, and for a group with or without unfinished members."""
    world, idle = World(record("t", group="g", status=status)), attrs.evolve(CLEAR, run_state=RunState.IDLE)
    for found in world.decide(explain, "t", idle), world.decide(explain_group, "g", idle):
        sentence = unanswered(found, "the consumer, process 7, did not answer").sentence

        assert sentence.endswith(". This is the stored state only: the consumer, process 7, did not answer.")
        assert sentence.count("stored state") == 1
        assert "not started" not in sentence
