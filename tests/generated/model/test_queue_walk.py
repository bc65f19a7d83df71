"""Random walks of whole queues, compared with each other and with the clauses after every step."""

from datetime import timedelta
from functools import partial
from unittest.mock import patch

import attrs
import pytest

from durable_queue import DurableQueue
from durable_queue.storage import WriteConflictError
from tests.generated.model import cases
from tests.generated.model.changes import Call, Move, story_of_changes, story_of_one_key, story_of_retries
from tests.generated.model.oracle import Oracle
from tests.generated.model.pauses import story_of_pauses
from tests.generated.model.plans import Node, Use
from tests.generated.model.sides import ELSEWHERE, Fault
from tests.generated.model.stories import Event, Growth
from tests.generated.model.walk import HOUR, QueueWalk, go, tell_stories

pytestmark = pytest.mark.slow


@pytest.mark.usefixtures("unfrozen_heap")
def test_three_queues_and_the_clauses_agree_after_every_step():
    """S3, S4, S6, S7.2, S7.11, S10.1, S14, S18, S19.1, S19.3, S20, S22, S23, S25.5, S27.3, S27.5, S27.7.

    In any order, on each storage.
    """
    go(walks=13, steps=30)


def test_trees_live_as_the_clauses_say():
    """S14.10, S16.10, S22.6, S22.9, S22.10, S22.11, S23: whatever handlers return and operators do."""
    tell_stories(range(1, 31))


def test_the_latest_call_wins_and_tasks_move_as_the_clauses_say():
    """S2.16, S2.17, S2.20, S6.12, S6.13, S6.14: in each case that `cases` lists."""
    reached = tell_stories(range(1, 21), draw=story_of_changes)

    assert [case for case in cases.ALL if not reached[case]] == []


def test_no_task_starts_during_a_pause_of_its_type_or_key():
    """S14.16, S14.17."""
    tell_stories(range(1, 13), draw=story_of_pauses)


def test_retries_of_one_key_skip_outdated_calls_and_keep_trees_apart():
    """S6.16, S23.6."""
    tell_stories(range(1, 9), draw=story_of_retries)


@pytest.mark.parametrize("rule", ["outdated._outdated_of", "overlap._line_up"])
@pytest.mark.long_after_first
def test_those_stories_notice_a_queue_that_lacks_either_rule(rule):
    with patch(f"durable_queue._core.{rule}", return_value=()), pytest.raises(AssertionError):
        tell_stories(range(1, 9), draw=story_of_retries)


def test_the_functions_of_one_key_never_overlap():
    """S2.10, S2.22: also when a second queue makes the calls, or takes over."""
    tell_stories(range(1, 9), draw=story_of_one_key)


def test_a_call_is_not_refused_for_a_ring_that_a_retry_has_left_through_a_failed_task():
    """S2.10, S23.5: a failed task waits for nothing, and only a call that closes a ring is refused."""
    tell_stories([180859], draw=story_of_one_key)


def test_a_storage_without_preconditions_shows_a_call_only_the_older_line_of_a_key():
    """S2.22: the call becomes the successor of the older task, and the functions still do not overlap."""
    tell_stories([180995], draw=story_of_one_key)


def test_the_input_of_a_new_holder_waits_for_a_stopping_task_that_the_call_names():
    """S2.15."""
    options = {"name": "call", "type": "function", "deduplication_key": "d1", "deduplicate_running": False}
    with_input = [Node(inputs=(Use("other", False),), **options), Node(name="other", type="function")]
    events = [Event("enqueue", growth=Growth([Node(**options)], ("call",))), Event("cancel leaf", which=2)]
    events += [Event("interrupt leaf", which=1)]
    events += [
        Event("enqueue", growth=Growth(with_input, ("call",), behind=3)),
        Event("cancel leaf", which=1),
    ]
    events += [Event("enqueue", growth=Growth(with_input, ("call",), behind=0))]

    tell_stories([294805], draw=lambda number, length: events)


def test_the_calls_alone_show_a_queue_that_starts_two_tasks_of_one_key():
    lacks_rule = patch("durable_queue._core.precedence.Precedence._running_with_key_of", return_value=None)
    node = Node(name="call", type="function", deduplication_key="d1")
    events = [Event("enqueue", growth=Growth([node], ("call",))), Event("raise")] * 3
    events += [Event("enqueue", growth=Growth([Node(name="report")], ("report",), behind=(2, 1, 0)))]
    events += [Event("retry causes"), Event("cancel leaf", which=2, way=ELSEWHERE)]

    # This number gives the queue three slots, and the walk all three storages.
    tell_stories([5], draw=lambda number, length: events)
    with lacks_rule, pytest.raises(AssertionError, match="two functions of one key overlap"):
        tell_stories([5], draw=lambda number, length: events)


def test_a_failed_dependency_with_the_same_key_blocks_a_task_that_has_outlasted_its_tree():
    """S2.10, S23.4."""
    tell_stories([838455], draw=story_of_retries)


def test_a_task_does_not_outlast_one_that_fell_in_the_same_cascade():
    """S23.4: it would go on waiting for that task after a retry."""
    tell_stories([3781])


def test_a_waiting_cleanup_does_not_hide_the_next_task_of_its_key():
    """S4.10, S14.12."""
    tell_stories([640405])


def test_the_input_of_a_child_with_a_key_spawns_no_successor():
    """S2.10: that input has a parent, but is not in the tree of the parent."""
    tell_stories([640509])


def test_a_replacing_call_that_is_decided_twice_reports_a_lost_answer():
    """S2.16, S10.3: its first write overlooks a holder of the key, and so ends in a conflict."""
    with patch("durable_queue.memory.WriteConflictError", wraps=WriteConflictError) as conflict:
        tell_stories([488367], draw=story_of_changes)

    conflict.assert_called()


def test_the_model_knows_that_a_task_of_a_turn_may_have_the_key_of_the_input():
    """S5.8: the input then reads the result of that task."""
    tell_stories([455895], draw=story_of_changes)


def test_a_refused_replacing_call_takes_no_time_of_creation():
    """S1.9: this shows when the clock is then set back."""
    tell_stories([494456], draw=story_of_changes)


def test_the_law_alone_finds_a_call_that_is_dropped(monkeypatch):
    enqueue = DurableQueue.enqueue
    monkeypatch.setattr(
        DurableQueue,
        "enqueue",
        lambda self, task, **options: enqueue(self, task, **options | {"replace": False}),
    )
    call = Event("change", change=Call(Node(name="call", deduplication_key="d1")))
    with pytest.raises(AssertionError, match="t0 has run, and is said to have new arguments"):
        tell_stories([1], draw=lambda number, length: [call, call])


@pytest.mark.usefixtures("unfrozen_heap")
def test_the_first_walk_that_goes_wrong_is_printed(monkeypatch, capsys):
    monkeypatch.setattr(Oracle, "rest", lambda self, noticed, **how: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        go(walks=1, steps=1)
    assert capsys.readouterr().out.count("This walk went wrong:\nstate.open(") == 1


@pytest.mark.parametrize(("slots", "types"), [(2, ["free", "single"]), (3, ["free", "limited", "single"])])
def test_a_run_that_has_waited_for_a_retry_may_start_after_a_later_task(slots, types):
    """S18.3: its schedule has another type by now, so it can run beside the retry."""
    walk = QueueWalk()
    plain = attrs.asdict(Node(name="run"))
    schedule = partial(walk.schedule, every=HOUR, holds=False, way=None)
    steps = [
        partial(walk.open, slots=slots, retention=None, encrypted=["never"] * 3, hooks=False),
        partial(walk.fail_a_run, name="s1", wanted=plain | {"type": "single"}),
        partial(schedule, name="s1", wanted=plain | {"type": "limited"}),
        partial(schedule, name="s2", wanted=plain | {"type": "free"}),
        partial(walk.let_time_pass, delta=HOUR, fault=None),
    ]
    try:
        for step in steps:
            step()
            walk.everything_is_as_it_must_be()

        oracle = walk.sides["memory"].oracle
        assert sorted(oracle.items[one].node.type for one in oracle.running) == types
    finally:
        walk.teardown()


@pytest.mark.parametrize("has_just_started", [True, False])
@pytest.mark.parametrize("stops", [True, False])
def test_a_missed_time_runs_after_an_expired_one(has_just_started, stops):
    """S18.3."""
    walk = QueueWalk()
    wanted = attrs.asdict(Node(name="run", expires_in=2 * HOUR))
    wait = partial(walk.let_time_pass, delta=HOUR / 4, fault=None)
    steps = [
        partial(walk.open, slots=1, retention=None, encrypted=["never"] * 3, hooks=False),
        *([] if has_just_started else [wait]),
        partial(walk.schedule, name="s1", every=HOUR, wanted=wanted, holds=False, way=None),
        partial(walk.set_the_clock, delta=5 * HOUR, sign=1),
        partial(walk.stop_and_start, handing_off=False, fault=None) if stops else wait,
    ]
    try:
        for step in steps:
            step()
            walk.everything_is_as_it_must_be()

        assert [task.status for task in walk.sides["memory"].records] == ["cancelled", "running", "pending"]
    finally:
        walk.teardown()


def test_a_schedule_that_is_repeated_with_the_default_priority_writes_nothing():
    """S18.2: so the call does not meet the fault that waits for the next write."""
    walk = QueueWalk()
    plain = attrs.asdict(Node(name="run"))
    schedule = partial(walk.schedule, name="s1", every=HOUR, holds=False)
    try:
        walk.open(slots=1, retention=None, encrypted=["never"] * 3, hooks=False)
        schedule(wanted=plain | {"priority": 0}, way=None)
        walk.everything_is_as_it_must_be()
        [before] = walk.sides["memory"].records

        schedule(wanted=plain | {"priority": None}, way=Fault(times=1, after_commit=True))
        walk.everything_is_as_it_must_be()

        [after] = walk.sides["memory"].records
        assert after == before
    finally:
        walk.teardown()


def test_a_child_whose_write_is_repeated_may_start_before_a_task_of_another_queue():
    """S3.1, S10.5: both are of one instant. The child is numbered again, and its claim keeps the slot."""
    call = Growth([Node(name="n0", type="function")], asked=("n0",))
    two_calls = Growth([Node(name=name, type="function") for name in ("n0", "n1")], asked=("n0", "n1"))
    children = two_calls._replace(asked=(), returned=(Use("n0"), Use("n1")))
    events = [
        Event("enqueue", growth=call),
        Event("enqueue", growth=two_calls, way=ELSEWHERE),
        Event("raise"),
        Event("return", growth=children, way=Fault(times=1, after_commit=False)),
    ]

    # This number gives the queue one slot. The walk compares every step with the oracle.
    tell_stories([0], draw=lambda number, length: events)


def test_an_overdue_task_whose_key_another_queue_has_taken_expires_only_when_it_is_evaluated():
    """S8.2, S8.3: on the adapter of thirteen methods, which cannot tell when a task expires."""

    def enqueue(behind=None, way=None, **options):
        return Event("enqueue", growth=Growth([Node(name="n0", **options)], ("n0",), behind=behind), way=way)

    events = [
        enqueue(),
        enqueue(behind=0, deduplication_key="d1", expires_in=HOUR),
        Event("wait"),
        enqueue(way=ELSEWHERE, deduplication_key="d1"),
        enqueue(deduplication_key="d1"),
        Event("return"),
    ]

    # This number gives the walk all three storages.
    tell_stories([0], draw=lambda number, length: events)


def test_the_input_of_a_successor_waits_for_a_holder_that_the_call_names():
    """S2.10: `depends_on` is given by ``.options(...)``, which otherwise delays no input."""
    holder = Node(name="n0", type="function", deduplication_key="d1")
    successor = attrs.evolve(holder, inputs=(Use("n1"),), deduplicate_running=False)
    events = [
        Event("enqueue", growth=Growth([holder], ("n0",))),
        Event("enqueue", growth=Growth([successor, Node(name="n1", type="function")], ("n0",), behind=0)),
        Event("raise"),
    ]

    # This number gives the queue two slots.
    tell_stories([10], draw=lambda number, length: events)


@pytest.mark.parametrize(
    ("between", "extra_runs"),
    [([], [1, 1, 1]), (["encrypt"], [0, 0, 1]), (["encrypt", "rotate"], [1, 1, 1])],
    ids=["plain", "encrypted later", "reencrypted"],
)
def test_a_program_without_a_key_adds_no_plain_extra_run_to_an_encrypted_storage(between, extra_runs):
    """S6.14, S27.4: the adapter of thirteen methods does not know the keys in use, and so takes that run."""
    walk = QueueWalk()
    run_now = Event("change while stopped", change=Move("planned", timedelta(0)))
    try:
        walk.open(slots=1, retention=None, encrypted=["later"] * 3, hooks=False)
        walk.run_tree(events=[Event("schedule"), *map(Event, between), run_now])

        assert [len(side.records) - 1 for side in walk.sides.values()] == extra_runs
    finally:
        walk.teardown()


@pytest.mark.parametrize("depth", [1, 2])
def test_an_input_that_was_stored_for_a_spawned_task_is_replayed_after_a_newer_call(depth):
    """S6.16: a child takes its output too, but it has no `parent_id` that would lead to the outdated call."""
    call = Event("change", change=Call(Node(name="call", type="function", deduplication_key="d1")))
    nodes = [
        Node(name="spawned", type="function", inputs=(Use("shared"),)),
        Node(name="returned", type="function", inputs=(Use("shared"),)),
        Node(name="shared", type="function", inputs=(Use("below"),) if depth > 1 else ()),
        Node(name="below", type="function"),
    ]
    events = [
        call,
        Event("return", growth=Growth(nodes, asked=("spawned",), returned=(Use("returned"),))),
        Event("raise"),
        call,
        # This number replays the tasks that have used up their attempts, without their dependents.
        Event("replay", which=1),
    ]

    tell_stories([0], draw=lambda number, length: events)


def test_a_task_outlasts_a_handler_that_the_same_cancel_stops_by_force():
    """S6.1, S23.4: the cancel decides the task at once, and the handler ends only afterwards."""
    inputs = [Node(name=name, type="function") for name in ("parent", "sibling")]
    call = Node(name="call", type="function", deduplication_key="d1", inputs=(Use("parent"), Use("sibling")))
    child = Growth([Node(name="child", type="function")], asked=(), returned=(Use("child"),))
    events = [
        Event("enqueue", growth=Growth([call, *inputs], ("call",))),
        Event("return", growth=child),
        Event("force"),
        # The retry brings the child back, so the call still waits for it when the sibling has ended.
        Event("retry"),
        Event("return"),
    ]

    # This number gives the queue two slots, and the walk all three storages.
    tell_stories([10], draw=lambda number, length: events)
