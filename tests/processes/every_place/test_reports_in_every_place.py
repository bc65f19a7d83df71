"""Sentry and OpenTelemetry learn the same about an attempt wherever its handler runs."""

from contextlib import ExitStack
from datetime import timedelta
from functools import cache

import pytest

from tests.core.engine.common import assert_task
from tests.helpers.waiting import until
from tests.processes.every_place import cases
from tests.processes.every_place.conftest import Place, only_in

pytestmark = pytest.mark.integration
# `make test` collects this folder without them.
sentry_sdk = pytest.importorskip("sentry_sdk")
pytest.importorskip("opentelemetry.sdk")

from sentry_sdk.envelope import Envelope  # noqa: E402

from tests.processes.every_place import reporting  # noqa: E402
from tests.telemetry.recording import Recording  # noqa: E402

KEEPS_RELAY_OFF = True


@pytest.fixture(scope="module")
def place_named(tmp_path_factory):
    with ExitStack() as stack:

        @cache
        def make(name):
            place = Place(name, tmp_path_factory.mktemp(name), stack, middleware=[reporting.with_sentry])
            place.recording = Recording()
            place.recording.follow(place.queue)
            return place

        yield make


@pytest.fixture
def recording(place):
    place.recording.exporter.clear()
    return place.recording


@pytest.fixture
def events(tmp_path):
    """Return the events that Sentry has got, also from the queue's own process."""
    reporting.start_sentry(tmp_path)
    yield lambda: [
        Envelope.deserialize(file.read_bytes()).get_event() for file in tmp_path.glob("*.envelope")
    ]
    reporting.stop_sentry()


def test_sentry_gets_one_event_for_a_failed_attempt(place, events, tmp_path):
    """S25.1, S25.2: and none for a completion or a cancellation."""
    metadata = {"envelopes": str(tmp_path), "request_id": "7f3a"}

    assert_task(place.run(cases.give, "a", metadata=metadata), "completed")
    assert_task(place.run(cases.throw, "cancel", metadata=metadata), "cancelled")
    task = place.run(cases.throw, "refused", metadata=metadata)

    [event] = events()
    [error] = event["exception"]["values"]
    assert event["tags"] == {"request_id": "7f3a", "task_id": task.id, "task_type": "case"}
    assert (error["type"], error["stacktrace"]["frames"][-1]["function"]) == ("RefusedError", "throw")


def test_a_handlers_own_span_is_a_child_of_its_attempt(place, recording):
    """S26.2."""
    is_coroutine = place.name == "coroutine"
    place.register(
        reporting.parent_of_own_span_in_coroutine if is_coroutine else reporting.parent_of_own_span
    )

    task = place.run(cases.give)

    send, attempt = recording.spans("send") + recording.spans("process")
    assert task.result == [str(send.context.trace_id), str(attempt.context.span_id)]
    assert recording.outcomes() == ["completed"]


def test_a_timeout_is_the_error_of_its_span(place, recording):
    """S26.2, S26.3: also where the process is killed."""
    place.register(timeout=timedelta(milliseconds=20))

    place.run(cases.until_asked, "raise")

    assert recording.outcomes() == ["failed TaskTimeoutError"]


@only_in("dask")
def test_a_call_that_outlives_a_stop_is_counted_once(place, recording):
    """S26.2, S26.3."""
    place.cluster.kill_worker()
    before = recording.counted()
    task_id = place.enqueue(cases.throw, "refused")
    until(place.queue.hand_offs)

    place.queue.stop()
    place.cluster.start(1)
    place.queue.start()
    place.wait(task_id)

    assert recording.outcomes() == ["handed_off"]
    assert sum(recording.counted().values()) == sum(before.values()) + 1
