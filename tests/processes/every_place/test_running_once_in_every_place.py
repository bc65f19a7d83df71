"""A queue with ``rerun_interrupted=False`` repeats no payment, wherever its handlers run."""

import pytest

from tests.core.engine.common import NOW, assert_task, tries
from tests.processes.every_place import cases
from tests.processes.every_place.conftest import only_in

QUEUE_OPTIONS = {"rerun_interrupted": False}
KEEPS_RELAY_OFF = True

both_forms = pytest.mark.parametrize("form", ["function", "class"])


@pytest.fixture
def ledger(tmp_path):
    return tmp_path / "ledger"


def pay(place, form, ledger, then, **options):
    return place.submit(form, cases.pay, ledger, then, retry_policy=tries(3), **options)


@only_in("coroutine", "thread", "process")
@both_forms
def test_a_stop_fails_the_task_whatever_its_retries(place, form, ledger):
    """S7.11."""
    task_id = place.begun(pay(place, form, ledger, "wait"))

    assert place.queue.stop(grace=NOW) == [task_id]

    assert_task(place.queue.get_task(task_id), "failed", attempts=1, error_type="TaskInterruptedError")


@only_in("coroutine", "thread", "process")
@both_forms
def test_a_type_may_ask_to_be_run_again(place, form, ledger):
    """S7.10, S7.11."""
    task_id = place.begun(pay(place, form, ledger, "wait", rerun_interrupted=True))

    place.queue.stop(grace=NOW)
    place.queue.start()

    assert_task(place.wait(task_id), "completed", attempts=1, result="paid again")


@only_in("coroutine", "thread")
@both_forms
def test_a_handler_that_sees_a_stop_and_returns_a_value_fails(place, form):
    """S7.11, S5.10: it may have done a part of its work or all of it."""
    task_id = place.begun(place.submit(form, cases.import_some, "flag", retry_policy=tries(3)))

    place.queue.stop(grace=NOW)

    assert_task(place.queue.get_task(task_id), "failed", attempts=1, error_type="TaskInterruptedError")


@only_in("thread")
@both_forms
@pytest.mark.parametrize(
    ("then", "status"), [("raise", "pending"), ("", "failed")], ids=["raises", "returns None"]
)
def test_a_handler_that_sees_a_stop_is_requeued_only_if_it_raises(place, form, then, status):
    """S7.11."""
    task_id = place.begun(place.submit(form, cases.until_asked, then))

    place.queue.stop(grace=NOW)

    assert_task(place.queue.get_task(task_id), status)


@pytest.mark.medium
@only_in("process")
@both_forms
@pytest.mark.parametrize(("reruns", "status", "payments"), [(None, "failed", 1), (True, "completed", 2)])
def test_the_death_of_its_process_is_final(place, form, ledger, reruns, status, payments):
    """S7.2."""
    task = place.wait(pay(place, form, ledger, "die", rerun_interrupted=reruns))

    assert_task(task, status, attempts=payments)
    assert ledger.read_text() == "paid\n" * payments


@only_in("coroutine", "thread", "process")
@both_forms
def test_an_error_of_the_handler_is_still_retried(place, form, ledger):
    """S7.2: also if it has the class by which the queue tells the death of a process."""
    assert_task(place.wait(pay(place, form, ledger, "raise")), "completed", attempts=2)
