"""Task functions, their outputs and what they spawn behave the same wherever they run."""

from datetime import date, datetime
from zoneinfo import ZoneInfo

import pytest

from durable_queue import TaskFailedError
from tests.core.engine.common import assert_task, tries
from tests.helpers.waiting import until
from tests.processes.every_place import functions
from tests.processes.every_place.conftest import LONG, only_in

pytestmark = pytest.mark.medium


@pytest.fixture
def run(place):
    """Return the final record of a call."""
    for function in functions.ALL:
        handler = functions.as_coroutine(function) if place.name == "coroutine" else function
        place.queue.register(handler, run_in=place.run_in, replace=True)
    return lambda call, **options: place.wait(place.queue.enqueue(call, group="test", **options))


def test_a_tree_three_levels_deep_gives_its_typed_result(place, run):
    """S22.4, S22.9, S22.10, S23.1, S23.2."""
    root = run(functions.tree.bind(2))

    assert place.queue.result(root.id) == functions.Leaf({date(2030, 1, day) for day in (1, 2, 3, 4)})


def test_the_current_context_describes_the_attempt(run):
    """S22.7."""
    task = run(functions.describe.bind())

    assert task.result == [task.id, "describe", "test", "UTC"]


def test_only_the_attempt_that_returns_spawns(place, run):
    """S23.8: a call that is spawned and returned is one task."""
    parent = run(functions.spawning.bind(fails_first=True), retry_policy=tries(2))
    place.queue.wait_group("test", timeout=LONG)

    named = {end: place.queue.get_tasks(name=f"{parent.id} {end}") for end in ("1", "2", "shared")}
    assert {end: [task.status.value for task in tasks] for end, tasks in named.items()} == {
        "1": [],
        "2": ["completed"],
        "shared": ["completed"],
    }
    assert parent.depends_on == (named["shared"][0].id,)


def test_a_long_chain_of_outputs_is_stored(place, run):
    """S23.1."""
    root = place.queue.enqueue(functions.chain.bind(600), group="chain")
    until(lambda: place.queue.get_task(root).status.value not in ("pending", "running"))

    assert place.queue.cancel_group("chain") == 602


def test_an_output_inside_an_object_fails_with_the_hint(run):
    """S22.8."""
    task = run(functions.misplaced.bind())

    assert_task(task, "failed", error_type="PayloadError")
    assert "pass it to a task function that builds this object" in task.last_failure.error


def test_an_attempt_that_has_marked_its_task_returns_no_outputs(place, run):
    """S23.8."""
    task = run(functions.marking.bind(place.file), retry_policy=tries(2))

    assert_task(task, "failed", attempts=1, error_type="TaskStateError", depends_on=())


def test_a_child_is_called_as_it_was_bound(run):
    """S22.13, S22.14, S22.16: the default that it leaves out could not be pickled."""
    leaves = "{10: NamedLeaf(days=set(), name='a'), 9: Leaf(days=set())}"

    assert run(functions.keyword_parent.bind()).result == f"(({leaves},), {{'dry_run': True}})"


@only_in("thread", "process", "dask")
def test_a_method_returns_outputs_of_another(place, run):
    """S22.15."""
    greeter = functions.Greeter("hello")
    for method in greeter.greet, greeter.greet_all:
        place.queue.register(method, run_in=place.run_in, replace=True)

    assert run(greeter.greet_all.bind(["ada"])).result == ["hello ada"]


def test_a_subclass_is_passed_on(place, run):
    """S22.16."""
    root = run(functions.unchanged.bind(functions.named.bind("a").output))

    assert place.queue.result(root.id) == functions.NamedLeaf(set(), "a")


def test_values_keep_their_class_and_state_as_arguments_outputs_and_results(place, run):
    """S22.16."""
    at = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    anything = {(1, 2): at, "leaf": functions.Leaf({at.date()})}

    root = run(functions.showing.bind(3, anything))

    assert repr(place.queue.result(root.id)) == repr(functions.shown(3, (functions.shown(3, anything),)))


def test_the_queue_logs_a_dropped_output(run, caplog):
    assert [run(functions.dropping.bind()).result for _ in range(2)] == [1, 1]
    assert caplog.text.count("'dropping' has a call of tests.processes.every_place.functions.leaf") == 1


def test_a_traceback_has_only_the_frames_of_the_application(place, run):
    """S22.18."""
    with pytest.raises(TaskFailedError) as caught:
        place.queue.result(run(functions.raising.bind()).id)

    lines = str(caught.value.__cause__).splitlines()
    assert {line.split('"')[1] for line in lines if line.startswith("  File")} == {functions.__file__}
    assert lines[-2:] == ['    raise ValueError("bad line")', "ValueError: bad line"]


def test_the_result_of_a_marker_is_checked(place, run):
    """S22.4."""
    wrong, omitted = (run(functions.marking_with.bind(place.file, result)) for result in ("17", None))

    assert_task(wrong, "failed", error_type="PayloadError")
    assert_task(omitted, "failed", error_type="PayloadError")


@only_in("thread", "process", "dask")
def test_the_children_get_a_priority_that_was_changed_during_the_attempt(place, run, tmp_path):
    """S6.13."""
    root = place.queue.enqueue(functions.waiting_parent.bind(str(tmp_path / "go")), group="moved")
    until(lambda: place.queue.progress_of(root))

    place.queue.reschedule(root, priority=5)
    (tmp_path / "go").touch()
    place.wait(root)

    tasks = place.queue.get_tasks(group="moved")
    assert [(task.status.value, task.priority) for task in tasks] == [("completed", 5)] * 3
