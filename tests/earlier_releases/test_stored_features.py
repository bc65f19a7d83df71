"""What each feature stores, written by every release that has it, and taken up by this one."""

import shutil

import pytest

from durable_queue.encryption import new_key
from tests.earlier_releases.releases import run_program, since
from tests.helpers.platforms import needs_posix

pytestmark = pytest.mark.slow


@pytest.fixture(params=["plain", pytest.param("encrypted", marks=pytest.mark.long)])
def keys(request):
    return [new_key()] if request.param == "encrypted" else []


@pytest.fixture
def call(source_of, new_store, keys):
    """A function that runs commands of a program with a release, all on one store, and returns the last answer."""
    address = new_store()

    def call(release, program, *commands):
        return run_program(f"{program}_program.py", source_of(release), address, keys, *commands)[
            commands[-1]
        ]

    return call


@pytest.mark.parametrize("release", since("0.9.0"))
def test_try_until_ends_the_retries(call, release):
    """S8.2, S8.3, S8.4."""
    call(release, "limited", "add", "work")

    assert call("this", "limited", "later", "work", "tasks") == [["cancelled", 1, ["the line is down"]]]


@pytest.mark.parametrize("declares_first", [True, False])
def test_schedules_of_0_9_0_go_on_at_their_times_and_make_up_only_what_is_missed_later(call, declares_first):
    """S18.3, S18.5."""
    planned = call("0.9.0", "scheduled", "declare", "next_times")
    first = ("declare", "work") if declares_first else ("work",)
    assert call("this", "scheduled", "next_times") == planned

    assert call("this", "scheduled", "three_days_later", *first) == [
        f"{what} at 04 12:00" for what in ("inbox", "log of 1", "noon")
    ]
    next_times = call("this", "scheduled", "three_days_later", "declare", "next_times")
    assert next_times == {"logs": "05 02:00 UTC", "tokyo": "05 03:00 Asia/Tokyo", "inbox": "05 04:00 UTC"}
    assert call("this", "scheduled", "three_days_later", "three_days_later", "declare", "work") == [
        f"{what} at 08 00:00" for what in ("inbox", "log of 5", "log of 6", "log of 7", "noon")
    ]


def test_an_expired_run_of_0_9_0_gives_its_place_to_the_latest_missed_time(call):
    """S18.3."""
    call("0.9.0", "scheduled", "declare_with_limit")

    assert call("this", "scheduled", "three_days_later", "declare_with_limit", "work") == [
        "log of 4 at 04 12:00"
    ]


@pytest.mark.parametrize("release", since("0.9.0"))
def test_a_failure_still_stops_a_strict_order(call, release):
    """S32.10, S32.11, C21.4."""
    assert call(release, "strict", "append", "work") == ["refused"]

    assert call("this", "strict", "append_more", "purge", "work") == ["plain"]
    assert call("this", "strict", "cancel") == [True]
    assert call("this", "strict", "work") == ["next", "later"]


@pytest.mark.parametrize("finishing_release", ["this", pytest.param("0.9.0", marks=pytest.mark.long)])
def test_tasks_of_0_9_0_end_as_they_would_have_under_its_defaults(call, finishing_release):
    """S2.3, S2.10, S2.13, S19.4, S22.6, S32.1, S32.10: in 0.9.0, ``in_order=True`` went on after a failure."""
    ids = call("0.9.0", "keyed", "store")
    call("0.9.0", "keyed", "die_in_requests")

    calls = call(finishing_release, "keyed", "click_again", "enqueue_with_keys", "work")
    later_calls = call(finishing_release, "keyed", "cancel_holder", "work")

    completed = ["behind True", "holder", "keyed", "first node", "second node"]
    failed = ["bad front of True", "bad front of strict"]
    cancelled = ["handed off", "keyed and cancelled", "unwanted", "dependent of unwanted", "member"]
    assert (sorted(calls), later_calls) == (sorted(completed + failed), ["successor"])
    assert call(finishing_release, "keyed", "enqueue_with_keys") == ids
    assert call(finishing_release, "keyed", "statuses") == {
        **dict.fromkeys([*completed, "successor"], "completed"),
        **dict.fromkeys(failed, "failed"),
        **dict.fromkeys(cancelled, "cancelled"),
        "behind strict": "waiting",
    }


@pytest.mark.parametrize("release", since("0.7.0"))
def test_an_order_goes_on_from_a_front_in_any_state(call, release):
    """S32.1, C21.1."""
    assert call(release, "ordered", "leave_work") == ["waiting", "running", "pending"]
    call(release, "ordered", "append")

    calls = call("this", "ordered", "work")

    for group, numbers in {"parent": "12", "running": "12", "pending": "12", "waiting": "0123"}.items():
        assert [text[-1] for text in calls if text.startswith(group)] == list(numbers)


@pytest.mark.parametrize("release", since("0.7.0"))
def test_successors_and_their_inputs_keep_their_verdicts(call, release):
    """S2.10, S23.13: a successor runs however its holder ends, and a task without the key needs the holder."""
    call(release, "forms", "fail", "link")

    assert call("this", "forms", "work") == []
    statuses = call("this", "forms", "cancel_holders", "work", "statuses")

    for name in "unnamed", "input of unnamed", "named":
        assert statuses[name] == "completed"
    assert statuses["keyless"] == statuses["input of keyless"] == "cancelled"
    if release == "0.7.0":
        # That release has not marked the edges to a holder that `depends_on` names, so the input needs the holder.
        assert statuses["taking"] == statuses["input of taking"] == "cancelled"


@pytest.mark.parametrize("release", since("0.7.0"))
def test_outdated_calls_stay_outdated(call, release):
    """S6.16, S32.1."""
    call(release, "forms", "fail")
    call(release, "forms", "store")

    assert call("this", "forms", "work") == ["new note", "passing", "first", "second"]
    answers = call("this", "forms", "ask")
    assert answers == dict.fromkeys(answers, True)


@pytest.mark.parametrize("release", since("0.6.0"))
def test_a_replacing_call_finds_the_stored_one_and_keeps_its_latest_start(call, release):
    """S19.3."""
    task_id = call(release, "replacing", "first")

    assert call("this", "replacing", "replace") == [task_id, {"text": "new"}, True]


@pytest.mark.parametrize("release", since("0.9.0"))
def test_a_step_is_not_done_again(call, release):
    """S10.10."""
    assert call(release, "interrupted", "die_between_steps") == ["charge"]

    assert call("this", "interrupted", "finish") == {"calls": ["ship"], "results": [["charge", "ship"]]}


@pytest.mark.parametrize("release", since("0.9.0"))
def test_a_request_that_was_taken_is_carried_out(call, release):
    """S19.4."""
    call(release, "interrupted", "die_in_request")

    assert call("this", "interrupted", "answer_requests") == ["cancelled"]


@pytest.mark.parametrize("release", since("0.9.0"))
def test_a_failure_keeps_the_class_that_it_had_in_the_library(call, release):
    """S10.10."""
    expected = call(release, "interrupted", "fail", "errors")
    assert [name.rpartition(".")[2] for name, _ in expected] == [
        "TaskTimeoutError",
        "RetryAfter",
        "TaskFailedError",
    ]

    assert call("this", "interrupted", "fail", "errors") == 2 * [[name, True] for name, _ in expected]


@pytest.mark.parametrize("release", since("0.9.0"))
@pytest.mark.parametrize("function", ["run", "run_each"])
def test_an_unfinished_script_goes_on(call, release, function):
    """S29.20."""
    assert call(release, "interrupted", f"die_in_{function}") == [0, 1]

    assert call("this", "interrupted", function) == {"results": [0, 1, 4, 9], "calls": [2, 3]}


@pytest.mark.parametrize("release", since("0.9.0"))
def test_a_cached_call_is_a_hit_and_a_forgotten_one_runs_again(call, release):
    """S29.24."""
    assert call(release, "forgetting", "call") == [True, True]
    assert call(release, "forgetting", "call_others", "forget") == 2

    assert call("this", "forgetting", "call") == [True, True]
    assert call("this", "forgetting", "call_others") == [False, False]


@pytest.mark.parametrize("release", since("0.8.0"))
def test_stored_items_share_a_call_and_their_entries_give_hits(call, release):
    """S35.1, S35.10."""
    call(release, "batching", "store_items", "work")
    call(release, "batching", "store_more_items")

    assert call("this", "batching", "work") == [
        *(f"{text} in a call of 3" for text in "abcc"),
        *(f"{text} in a call of 2" for text in "de"),
    ]


@needs_posix
@pytest.mark.parametrize("release", since("0.8.0"))
def test_the_program_of_a_task_has_the_same_lock(source_of, tmp_path, monkeypatch, release):
    """S34.3: with another name, a new release would run a task beside the program that the old one has left."""

    def call(release, name, command):
        return run_program("batching_program.py", source_of(release), tmp_path / name, [], command)[command]

    (temporary := tmp_path / "temporary").mkdir()
    monkeypatch.setenv("TMPDIR", str(temporary))
    call(release, "old.db", "store_program")
    shutil.copy(tmp_path / "old.db", tmp_path / "new.db")

    [[lock]] = call(release, "old.db", "work")

    assert call("this", "new.db", "work") == [[lock]]
