"""Middleware and metadata behave the same wherever a handler runs."""

import os
import threading
from datetime import timedelta

import pytest

from durable_queue import DurableQueue, MemoryQueueStorage
from tests.core.engine.common import assert_task, tries
from tests.helpers.waiting import until
from tests.processes.every_place import cases, functions, middleware
from tests.processes.every_place.conftest import LONG, only_in

KEEPS_RELAY_OFF = True
QUEUE_OPTIONS = {
    "middleware": [middleware.outer, middleware.inner],
    "capture": lambda: {"tenant": cases.tenant.get() or "nobody"},
}
ENTERED = ["outer in", "inner in"]


@pytest.fixture
def run(place, tmp_path):
    """Return the final record of a case, and what its middleware has noted."""
    notes = tmp_path / "notes"

    def run(case, *arguments, attempts=1, **wishes):
        task = place.run(
            case, *arguments, retry_policy=tries(attempts), metadata={"notes": str(notes), **wishes}
        )
        return task, notes.read_text().splitlines()

    return run


def test_middleware_is_entered_in_order_where_the_handler_runs(place, run):
    """S25.1, S25.4."""
    place.register(middleware.look_around if place.name == "coroutine" else middleware.look_around_plainly)

    task, notes = run(cases.give, tenant="Zoë")

    assert notes == [*ENTERED, "handler", "inner out", "outer out"]
    assert task.result["set"] == ["Zoë", *task.result["where"], True]
    assert (task.result["where"][0] == os.getpid()) == (place.name in ("coroutine", "thread"))
    assert task.result["metadata"] == task.metadata == {"notes": task.metadata["notes"], "tenant": "Zoë"}


def test_middleware_sees_the_error_of_each_attempt(run):
    """S25.1, S25.2."""
    task, notes = run(cases.throw, "refused", attempts=2)

    assert_task(task, "failed", attempts=2, error_type="RefusedError")
    assert notes == [*ENTERED, "inner sees RefusedError", "outer sees RefusedError"] * 2


@pytest.mark.parametrize("name", ["inner", "outer"])
@pytest.mark.parametrize(("what", "error"), [("refused", "RefusedError"), ("Abort", "Abort")])
def test_middleware_cannot_suppress_an_error(run, name, what, error):
    """S25.2."""
    task, notes = run(cases.throw, what, **{name: "suppress"})

    assert_task(task, "failed", error_type=error)
    assert notes == [*ENTERED, f"inner sees {error}", f"outer sees {error}"]


@pytest.mark.parametrize(("wish", "noted"), [("fail first", []), ("fail last", ["inner out"])])
def test_an_error_of_middleware_fails_the_attempt(run, wish, noted):
    """S25.2."""
    task, notes = run(cases.give, "a", attempts=2, inner=wish)

    assert_task(task, "failed", attempts=2, error_type="PermissionError", result=None)
    assert notes == [*ENTERED, *noted, "outer sees PermissionError"] * 2
    assert "_noting" in task.last_failure.stack_trace


@only_in("thread", "process")
def test_middleware_sees_that_a_plain_function_has_given_up(place, tmp_path):
    """S25.2: or a session would commit half of the work."""
    task_id = place.begin(cases.until_asked, "", metadata={"notes": str(tmp_path / "notes")})

    place.queue.cancel(task_id, force=False)

    assert_task(place.wait(task_id), "cancelled")
    assert (tmp_path / "notes").read_text().splitlines()[-1] == "outer sees TaskCancelledError"


@only_in("coroutine", "thread", "dask")
def test_middleware_sees_a_timeout_as_one(place, tmp_path):
    """S25.2."""
    place.register(timeout=timedelta(milliseconds=20))
    notes = tmp_path / "notes"
    notes.touch()

    task = place.run(cases.until_asked, "raise", metadata={"notes": str(notes)})

    assert_task(task, "failed", error_type="TaskTimeoutError")
    until(notes.read_text, lambda text: "outer sees" in text)
    assert notes.read_text().splitlines()[-1] == "outer sees TaskTimeoutError"


@only_in("thread", "process", "dask")
def test_middleware_encloses_the_coroutine_that_a_plain_wrapper_returns(place, run):
    """S25.1."""
    place.register(middleware.wrapped)

    task, notes = run(cases.give, tenant="ann")

    assert (task.result, notes) == ("ann", [*ENTERED, "handler", "inner out", "outer out"])


@only_in("thread")
def test_a_timeout_still_cancels_the_coroutine_that_a_plain_wrapper_returns(place, run):
    """S25.1."""
    place.register(middleware.wrapped_and_endless, timeout=timedelta(milliseconds=20))

    task, notes = run(cases.give)

    assert_task(task, "failed", error_type="TaskTimeoutError")
    assert notes[-1] == "outer sees TaskTimeoutError"


def test_children_and_spawned_tasks_inherit_what_was_captured(place):
    """S25.5, S25.6."""
    for function in functions.ALL:
        handler = functions.as_coroutine(function) if place.name == "coroutine" else function
        place.queue.register(handler, run_in=place.run_in, replace=True)
    token = cases.tenant.set("ann")
    place.queue.enqueue_all(
        [functions.tree.bind(1), functions.spawning.bind(fails_first=False)], group="family"
    )
    cases.tenant.reset(token)

    place.queue.wait_group("family", timeout=LONG)

    assert [task.metadata for task in place.queue.get_tasks(group="family")] == [{"tenant": "ann"}] * 10


@only_in("process", "dask")
def test_middleware_that_cannot_get_there_is_refused(place):
    """S25.3."""
    lock = threading.Lock()
    queue = DurableQueue(MemoryQueueStorage(), middleware=[lambda context: lock])

    with pytest.raises(TypeError, match=r"the middleware .*<lambda> of 'case'"):
        queue.register(cases.Case, cases.as_function, run_in=place.run_in)
