"""A handler behaves the same wherever it runs, but for the differences in section S21 of the promises."""

from datetime import timedelta
from functools import partial, wraps

import pytest

from durable_queue import DeadReason, RateLimit, ReasonKind, TaskCompleted, TaskProgress, TaskStarted
from tests.core.engine.common import CANCEL, FAIL, HOUR, NOW, RUN, assert_task, tries
from tests.helpers.waiting import until
from tests.processes.every_place import cases
from tests.processes.every_place.conftest import LONG, PLACES, only_in

plain = only_in("thread", "process", "dask")
elsewhere = only_in("process", "dask")


def test_the_context_describes_the_attempt(place):
    task = place.run(cases.describe, idempotency_key="k", deduplication_key="d", retry_policy=tries(3))

    assert task.result == [task.id, 1, 3, "d", "dc41971ca2e9ea9966aa17d5f0245f10"]


@pytest.mark.parametrize(
    ("what", "result"),
    [
        ("tuple", ["2030-01-02", "YQ=="]),
        ("instance", {"name": "a", "arguments": []}),
    ],
)
def test_a_result_comes_back_as_json(place, what, result):
    """S5.1."""
    assert_task(place.run(cases.give, what), "completed", result=result)


@pytest.mark.parametrize("what", ["object", "lock", "unpicklable"])
def test_a_result_that_is_not_json_fails_once(place, what):
    """S5.1, S16.9."""
    task = place.run(cases.give, what, retry_policy=tries(3))

    assert_task(task, "failed", attempts=1, error_type="PayloadError")
    assert task in [letter.task for letter in place.queue.dead_letters(reason=DeadReason.PAYLOAD)]


def seen_by_retry_if(place, what):
    errors = []
    place.register(retry_if=lambda error: errors.append(error) or True, retry_policy=tries(2))
    assert_task(place.run(cases.throw, what), "failed", attempts=2)
    [error] = errors
    return error


@pytest.mark.parametrize("what", ["wrapped", "group"])
def test_retry_if_sees_the_causes_of_an_error(place, what):
    """S5.2, S21.4."""
    error = seen_by_retry_if(place, what)

    cause = (error.exceptions[0] if what == "group" else error).__cause__
    assert (type(cause), cause.status, cause.__cause__) == (cases.RefusedError, 503, None)
    assert repr(cause.__context__) == "KeyError('host')"


def test_an_error_may_be_its_own_cause(place):
    error = seen_by_retry_if(place, "circle")

    assert error.__cause__ is error


def test_retry_delay_sees_the_error(place):
    """S5.2."""
    place.register(
        retry_delay=lambda error: NOW if error.status == 503 else None, retry_policy=tries(2, HOUR)
    )

    assert_task(place.run(cases.throw, "refused"), "failed", attempts=2)


def test_retry_after_pauses_the_calls_of_its_key(place):
    """S14.16, S14.17: no other test has this key, so the pause does not concern them."""
    place.register(max_concurrent=1, limit_by=lambda case: case.name, retries=1, retry_if=lambda _: False)
    throttled, waiting = (place.enqueue(cases.throw, "pause") for _ in range(2))
    until(lambda: place.queue.get_task(throttled).last_failure)

    assert_task(place.run(cases.swap_tenant), "completed")
    record, [reason] = place.queue.get_task(throttled), place.queue.explain(waiting).reasons
    assert_task(record, "retryScheduled", attempts=1, error_type="RetryAfter")
    assert (reason.is_pause, reason.until) == (True, record.next_attempt_at)
    assert record.next_attempt_at - record.last_failure.failed_at == timedelta(days=365)


@only_in(*PLACES, relay=False)
def test_a_task_that_is_throttled_again_keeps_its_retries_for_thirty_refusals(place):
    """S14.18: no other test has this key, so the count does not concern them."""
    place.register(limit_by=lambda case: "always throttled", retries=1)
    with place.queue.subscribe(TaskStarted) as starts:
        record = place.run(cases.throw, "no pause")
        assert [next(starts).attempt for _ in range(31)] == [1] + [2] * 30

    assert_task(record, "failed", attempts=2, error_type="RetryAfter")
    assert record.last_failure.refusals == 31


def test_a_call_is_stored_as_a_start_of_its_rate(place):
    """S14.21: the rate is registered anew, and the queue then knows only what it has stored."""
    options = {"limit_by": lambda case: "rated", "rate_limit": RateLimit(1, per=HOUR)}
    place.register(**options)
    assert_task(place.run(cases.swap_tenant), "completed")
    place.register()
    place.queue.stop()
    place.queue.start()
    place.register(**options)

    reasons = place.queue.explain(place.enqueue(cases.swap_tenant)).reasons

    # After a start, the gate of a cluster is closed until its scheduler has answered.
    assert [one.kind for one in reasons if one.kind is not ReasonKind.GATE] == [ReasonKind.RATE]


def test_a_failure_keeps_the_traceback_with_its_causes(place):
    """S5.5."""
    task = place.run(cases.throw, "wrapped")

    assert_task(task, "failed", error_type="RuntimeError", error="the shop failed")
    assert ", in throw\n" in task.last_failure.stack_trace
    assert "RefusedError: status 503" in task.last_failure.stack_trace


def test_the_log_names_the_line_in_the_handlers_file(place, caplog):
    task = place.run(cases.parse)

    [line] = [line for line in caplog.messages if task.id in line]
    assert "decoder.py:" in line
    assert f"called from {cases.__file__}:{cases.parse.__code__.co_firstlineno + 1}" in line


@only_in("thread")
def test_the_log_finds_the_handler_behind_the_error_of_its_decorator(place, caplog):
    @wraps(cases.as_function)
    def retrying(task, context):
        try:
            return cases.as_function(task, context)
        except ValueError as error:
            raise RuntimeError from error

    place.register(retrying)
    place.run(cases.parse)

    assert f"caused at {cases.__file__}:{cases.parse.__code__.co_firstlineno + 1}" in caplog.text


@pytest.mark.medium
@elsewhere
def test_a_retry_if_that_misses_an_attribute_is_logged(place, caplog):
    place.register(retry_if=lambda error: not error.lock.locked(), retry_policy=tries(2))

    assert_task(place.run(cases.throw, "refused"), "failed", attempts=1)
    assert "retry_if of type 'case' raised AttributeError" in caplog.text


def test_a_handler_cancels_its_task(place):
    """S5.4."""
    assert_task(place.run(cases.throw, "cancel", retry_policy=tries(2)), "cancelled", attempts=1)


@pytest.mark.parametrize("name", ["CancelledError", "Abort"])
def test_a_base_exception_fails_the_attempt(place, name):
    """S5.4."""
    assert_task(place.run(cases.throw, name, retry_policy=tries(2)), "failed", attempts=2, error_type=name)


def test_defer_on_closes_its_gate_and_costs_no_attempt(place):
    """S14.6."""
    place.register(defer_on={ConnectionError: "shop"})
    task_id = place.enqueue(cases.throw, "refused")
    until(lambda: place.queue.get_task(task_id).last_failure)

    assert_task(place.queue.get_task(task_id), "pending", attempts=0, error_type="RefusedError")
    assert not place.gate.is_open


@pytest.mark.parametrize(
    ("options", "remarks"),
    [
        ({"retries": 1, "retry_if": lambda _: False}, ["retry_if has refused a retry"]),
        ({"defer_on": {KeyError: "shop"}}, ["defer_on has not matched this error"]),
        ({"retries": 0, "retry_if": lambda _: False}, []),
    ],
)
def test_the_log_names_the_option_that_has_let_a_task_fail(place, caplog, options, remarks):
    """S5.2, S14.6."""
    place.gate.open()
    place.register(**options)
    task = place.run(cases.throw, "refused")

    [line] = until(lambda: [line for line in caplog.messages if task.id in line])
    assert line.split("; ")[1:] == remarks


def test_each_attempt_has_its_own_context_variables(place):
    """S5.13."""
    for _ in range(4):
        assert_task(place.run(cases.swap_tenant), "completed", result=None)


@pytest.mark.parametrize("method", ["dependencies", "dependency_results"])
@pytest.mark.parametrize("policy", [CANCEL, FAIL, RUN])
@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_result_that_is_gone_is_an_error_unless_the_task_runs_anyway(place, method, policy, is_deleted):
    """S5.8."""
    first, second = (place.run(cases.give, text).id for text in "ab")
    place.queue.pause()
    join = place.enqueue(cases.read, method, depends_on=[second, first], on_dependency_failure=policy)
    if is_deleted:
        place.queue.delete(first)
    place.queue.resume()

    task = place.wait(join)

    if is_deleted and policy is not RUN:
        assert_task(task, "failed", error_type="TaskNotFoundError")
        assert first in task.last_failure.error
    else:
        assert_task(task, "completed", result=["b"] if is_deleted else ["b", "a"])


@plain
def test_the_context_works_in_the_handlers_own_event_loop(place):
    """S21.4."""
    task = place.run(cases.read_in_own_loop, depends_on=[place.enqueue(cases.give, "a")])

    assert_task(task, "completed", result=["a", "a"])


def test_the_coroutines_of_a_handler_share_an_event_loop(place):
    """S21.4."""
    assert_task(place.run(cases.share_a_future), "completed", result="shared")


@elsewhere
def test_call_does_not_take_a_copy_for_the_queue(place):
    """S21.4: what it enqueued there would be lost."""
    assert "cannot reach the queue" in place.run(cases.use_a_copy_of_a_queue).last_failure.error


def test_the_last_progress_comes_before_the_end(place):
    """S15.3."""
    with place.queue.subscribe(TaskProgress, TaskCompleted) as events:
        task = place.run(cases.report)
        *_, last, end = (event for event in events.take() if event.task_id == task.id)

    assert (last.fraction, last.message, type(end)) == (1, "part 100", TaskCompleted)


def test_progress_in_percent_fails_nothing(place):
    """S15.1."""
    assert_task(place.run(cases.report_percent), "completed")


def test_wrong_progress_raises_in_the_handler(place):
    assert_task(place.run(cases.report_wrongly), "failed", error_type="ValueError")


@pytest.mark.parametrize("then", ["raise", "", "result"])
def test_a_handler_sees_a_cancellation(place, tmp_path, then):
    """S6.1, S5.10, S21.7."""
    task_id = place.begin(cases.until_asked, then, tmp_path / "asked")

    place.queue.cancel(task_id, force=False)

    assert_task(place.wait(task_id), "cancelled")
    until((tmp_path / "asked").exists)


def test_a_forced_cancellation_ends_the_task(place):
    """S6.9."""
    task_id = place.begin(cases.until_asked, "", retry_policy=tries(2))

    place.queue.cancel(task_id, force=True)

    assert_task(place.wait(task_id), "cancelled", attempts=1)


def test_a_timeout_fails_the_attempt(place):
    """S5.7, S5.10."""
    place.register(timeout=timedelta(milliseconds=20))

    assert_task(place.run(cases.until_asked, ""), "failed", error_type="TaskTimeoutError")


def test_a_stop_costs_no_attempt(place):
    """S7.11, S21.5."""
    task_id = place.begin(cases.until_asked, "")

    place.queue.stop(grace=NOW)
    place.queue.start()

    until(lambda: place.queue.progress_of(task_id))
    assert_task(place.queue.get_task(task_id), "running", attempts=1, interruptions=0)


@pytest.mark.parametrize("method", ["wait", "wait_all", "result"])
def test_a_handler_cannot_wait_for_a_task_of_its_own_file(place, method):
    """S7.7."""
    task = place.run(cases.wait_through, place.file, method, place.enqueue(cases.give, "a", delay=HOUR))

    assert_task(task, "failed", error_type="QueueStateError")
    assert "inside a handler" in task.last_failure.error


def test_a_handler_reads_a_result_through_another_queue(place):
    task = place.run(cases.wait_through, place.file, "result", place.run(cases.give, "a").id)

    assert_task(task, "completed", result="a")


def test_a_handler_waits_for_a_task_of_another_file(place, tmp_path):
    assert_task(place.run(cases.wait_through, tmp_path / "other.db", "result"), "completed", result="child")


def test_a_marked_effect_is_not_repeated(place):
    """S17.2."""
    task = place.run(cases.mark, place.file, "raise", retry_policy=tries(2))

    assert_task(task, "completed", result="paid", skipped=True, attempts=2)


def test_the_second_to_mark_an_effect_is_skipped(place, tmp_path):
    """S17.4."""
    late = place.begin(cases.mark_late, place.file, tmp_path / "go", idempotency_key="race")
    assert_task(
        place.run(cases.mark, place.file, "return", idempotency_key="race"), "completed", skipped=False
    )

    (tmp_path / "go").touch()

    assert_task(place.wait(late), "completed", result="paid", skipped=True)


@elsewhere
def test_a_process_that_dies_after_its_marker_has_done_the_work(place):
    """S17.2."""
    task_id = place.enqueue(cases.mark, place.file, "die")
    if place.name == "dask":
        place.cluster.workers[0].wait(LONG.seconds)
        place.cluster.kill_worker()
        place.cluster.start(1)

    assert_task(place.wait(task_id), "completed", result="paid", skipped=True, attempts=1)


@elsewhere
def test_a_function_that_is_cut_off_after_its_marker_has_done_the_work(place):
    """S17.2."""
    task_id = place.begin(cases.mark, place.file, "hang")
    if place.name == "dask":
        place.queue.stop()
        place.cluster.kill_all()
        place.cluster.start(1)
        place.queue.start()
    else:
        place.queue.cancel(task_id, force=True)

    assert_task(place.wait(task_id), "completed", result="paid", skipped=True, attempts=1)


@pytest.mark.parametrize(
    ("feature", "status"), [("step", "completed"), ("postpone", "retryScheduled"), ("hand_off", "running")]
)
def test_long_work_needs_the_process_of_the_queue(place, feature, status):
    """S21.4."""
    task_id = place.enqueue(cases.use, feature)

    if place.run_in == "thread":
        place.queue.drain()
        assert_task(place.queue.get_task(task_id), status)
    else:
        assert f"context.{feature} needs the process of the queue" in place.wait(task_id).last_failure.error


HANDLERS = {
    "injected": cases.injected,
    "injected by name": cases.injected_by_name,
    "wrapped coroutine": cases.wrapped_coroutine,
    "decorated after its registration": cases.decorated_later.__wrapped__,
    "object": cases.Service(),
    "method": cases.Service().handle,
    "partial": partial(cases.Service(), result="done"),
}


@plain
@pytest.mark.parametrize("kind", HANDLERS)
def test_a_decorated_handler_runs(place, kind):
    place.register(HANDLERS[kind])

    assert_task(place.run(cases.give), "completed", result="done")


@plain
def test_a_handler_that_is_wrapped_at_its_registration_runs_or_is_refused(place):
    """S21.1."""
    if place.name == "process":
        with pytest.raises(TypeError, match="write the decorator with @"):
            place.register(cases.timed(cases.as_function))
    else:
        place.register(cases.timed(cases.as_function))
        assert_task(place.run(cases.give, "done"), "completed", result="done")


@plain
def test_a_handler_is_registered_before_its_module_has_it(place, monkeypatch):
    """As under `@queue.handler`; its module has a global that cannot be pickled."""
    handler = cases.locked
    with monkeypatch.context() as patch:
        patch.delattr(cases, "locked")
        place.register(handler)

    assert_task(place.run(cases.give), "completed", result="done")


@plain
@pytest.mark.parametrize(
    "function", [lambda task: None, cases.timed(lambda task: None), cases.injected.__wrapped__.__wrapped__]
)
def test_a_handler_that_cannot_take_task_and_context_is_refused(place, function):
    with pytest.raises(TypeError, match="two arguments"):
        place.register(function)


@only_in("thread")
def test_the_decorator_needs_the_task_class(place):
    for queue in place.queue, place.queue.asynchronous:
        with pytest.raises(TypeError, match=r"@queue.handler\(TaskClass\)"):
            queue.handler(cases.as_function)


@only_in("coroutine", "thread", "process")
def test_a_higher_number_of_slots_runs_more_tasks_at_once(place, tmp_path, request):
    """S3.9: none of the three ends before all have begun."""
    request.addfinalizer(partial(place.queue.set_max_concurrent_tasks, 2))
    ids = [place.begin(cases.meet, tmp_path, 3) for _ in range(2)] + [place.enqueue(cases.meet, tmp_path, 3)]
    assert "all 2 are taken" in str(place.queue.explain(ids[2]))

    place.queue.set_max_concurrent_tasks(3)

    assert [place.wait(task_id).result for task_id in ids] == ["met"] * 3


def test_a_lower_number_of_slots_interrupts_nothing(place, tmp_path, request):
    """S3.9."""
    request.addfinalizer(partial(place.queue.set_max_concurrent_tasks, 2))
    ids = [place.begin(cases.meet, tmp_path, 3) for _ in range(2)]

    place.queue.set_max_concurrent_tasks(1)
    (tmp_path / "third").touch()

    for task_id in ids:
        assert_task(place.wait(task_id), "completed", result="met", attempts=1)
