"""Spans, and the outcomes that they share with the counter of attempts."""

import asyncio
import pickle
import sqlite3
import sys
from collections import Counter
from contextlib import closing
from unittest.mock import Mock

import httpx
import pytest
from fastapi import FastAPI
from opentelemetry import baggage, trace
from opentelemetry.context import attach, detach
from opentelemetry.sdk.trace import Span

from durable_queue import (
    DurableQueue,
    EncryptionError,
    ManualGate,
    MemoryQueueStorage,
    QueueStateError,
    TaskCancelledError,
    TaskContext,
    task,
)
from durable_queue._processes.current_span import CurrentSpan
from durable_queue.encryption import Keys, new_key
from durable_queue.telemetry import instrument
from durable_queue.testing import advance, crash
from durable_queue_sqlite import SqliteEnqueuer, SqliteQueueStorage
from tests.core.engine.common import HOUR, Changed, assert_task, outcome, run_all, submit, task_in, tries
from tests.core.engine.handlers import succeed
from tests.helpers.support import Other, ThirteenMethodStorage, Work
from tests.telemetry.recording import outcome_in

SECRET = "s3cret"


@task(retry_policy=tries(2, HOUR))
async def resize(size: int) -> int:
    if size == 2 and TaskContext.current().attempt == 1:
        raise ConnectionError
    return size


@task
async def publish() -> list[int]:
    return [resize.bind(size).output for size in (1, 2)]


@pytest.mark.parametrize("encryption", [None, Keys([new_key()])], ids=["plain", "encrypted"])
async def test_one_trace_spans_a_request_a_fan_out_a_retry_and_a_restart(
    recording, make_queue, clock, tmp_path, encryption
):
    """S26.1, S26.2."""
    app = FastAPI()

    @app.middleware("http")
    async def traced(request, call_next):
        with recording.tracer.start_as_current_span("POST /photos", kind=trace.SpanKind.SERVER):
            return await call_next(request)

    @app.post("/photos")
    async def upload():
        return await queue.enqueue(publish.bind())

    async with SqliteQueueStorage(tmp_path / "queue.db") as storage:
        queue = make_queue(storage, tasks=[publish, resize], encryption=encryption)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop") as client:
            task_id = (await client.post("/photos")).json()
        await run_all(queue)
        await queue.close()
    clock.advance(HOUR)
    async with (
        SqliteQueueStorage(tmp_path / "queue.db") as storage,
        make_queue(storage, tasks=[publish, resize], encryption=encryption) as queue,
    ):
        assert await queue.result(task_id) == [1, 2]

    send, request, *attempts = recording.spans()
    assert {span.context.trace_id for span in recording.spans()} == {request.context.trace_id}
    assert (send.name, send.kind, send.parent) == ("send publish", trace.SpanKind.PRODUCER, request.context)
    assert {(span.kind, span.parent.span_id) for span in attempts} == {
        (trace.SpanKind.CONSUMER, send.context.span_id)
    }
    assert [(span.name, span.attributes["durable_queue.attempt"], outcome_in(span)) for span in attempts] == [
        ("process publish", 1, "completed"),
        ("process resize", 1, "completed"),
        ("process resize", 1, "retried ConnectionError"),
        ("process resize", 2, "completed"),
    ]
    assert [span.status.is_ok for span in attempts] == [True, True, False, True]
    assert (
        send.attributes["messaging.message.id"] == attempts[0].attributes["messaging.message.id"] == task_id
    )
    assert recording.counted() == {"completed": 3, "retried ConnectionError": 1}


async def test_each_call_that_has_tasks_is_one_span(recording, queue):
    """S26.1."""
    queue.register(Work, succeed)
    queue.register(Other, succeed)

    await queue.enqueue_all([])
    await queue.enqueue_all([Work(), Work()])
    await queue.enqueue_chain([Work(), Other(), Work()])
    with pytest.raises(LookupError):
        await queue.enqueue(Work(), depends_on=["missing"])

    keys = ("messaging.batch.message_count", "messaging.destination.name", "error.type")
    assert [
        (span.name, *map(span.attributes.get, keys), span.status.is_ok) for span in recording.spans()
    ] == [
        ("send work", 2, "work", None, True),
        ("send", 3, None, None, True),
        ("send work", None, "work", "TaskNotFoundError", False),
    ]


async def test_a_task_of_the_applications_transaction_joins_the_trace(recording, make_queue, tmp_path):
    """S26.1."""
    async with SqliteQueueStorage(tmp_path / "queue.db") as storage:
        queue = make_queue(storage, tasks=[resize])
        with closing(sqlite3.connect(tmp_path / "queue.db")) as db, db:
            SqliteEnqueuer(db, queue).enqueue(resize.bind(1))
        await run_all(queue)
        await queue.close()

    send, attempt = recording.spans()
    assert attempt.parent.span_id == send.context.span_id


@pytest.mark.parametrize(("members", "keys"), [(1, {"traceparent", "tracestate"}), (32, {"traceparent"})])
async def test_a_clients_tracestate_cannot_use_up_the_metadata(queue, members, keys):
    """S26.1."""
    queue.register(Work, succeed)
    state = trace.TraceState([(f"vendor{n}", "x" * 256) for n in range(members)])
    client = trace.SpanContext(1, 1, is_remote=True, trace_flags=trace.TraceFlags(1), trace_state=state)

    with trace.use_span(trace.NonRecordingSpan(client)):
        task_id = await queue.enqueue(Work())

    assert (await queue.get_task(task_id)).metadata.keys() == keys


async def test_the_trace_context_counts_towards_the_limit_of_metadata(queue):
    """S26.1."""
    queue.register(Work, succeed)
    room = 8192 - 72 - len('{"a":""}')

    await queue.enqueue(Work(), metadata={"a": "x" * room})
    with pytest.raises(ValueError, match="8193 bytes"):
        await queue.enqueue(Work(), metadata={"a": "x" * (room + 1)})


async def test_a_task_without_a_context_begins_a_trace(recording, queue, clock):
    """S26.2: not that of whoever has started the queue or made the schedule."""
    queue.register(Work, succeed)

    with recording.tracer.start_as_current_span("start"):
        await queue.start()
        await queue.schedule("hourly", Work(), every=HOUR)
        await queue.enqueue(Work(), metadata={"traceparent": "nonsense"})
        await advance(queue, clock, HOUR)

    assert [span.parent for span in recording.spans("process")] == [None, None]


def test_a_worker_without_opentelemetry_runs_the_handler(recording, monkeypatch):
    """S26.2."""
    data = pickle.dumps(CurrentSpan(recording.tracer.start_span("attempt")))
    for name in [name for name in sys.modules if name.startswith("opentelemetry")]:
        monkeypatch.setitem(sys.modules, name, None)
    monkeypatch.delattr(CurrentSpan.__module__)
    monkeypatch.delitem(sys.modules, CurrentSpan.__module__)

    with pickle.loads(data)(None) as span:
        assert span is None


@pytest.mark.parametrize(
    ("act", "expected"),
    [
        (lambda context: context.postpone(delay=HOUR), "postponed"),
        (lambda context: context.hand_off(), "handed_off"),
        (lambda context: TaskCancelledError(), "cancelled"),
        (lambda context: ConnectionError(), "requeued"),
        (lambda context: EncryptionError("no key", context.task_id), "requeued"),
        (lambda context: EncryptionError("of another queue"), "failed EncryptionError"),
        (lambda context: KeyError(), "failed KeyError"),
    ],
)
async def test_the_outcome_is_what_has_become_of_the_task(recording, queue, act, expected):
    """S26.3."""

    async def handler(task, context):
        if isinstance(error := act(context), Exception):
            raise error

    queue.add_gate("network", ManualGate())
    task_id = await submit(queue, handler, requires=["network"], defer_on={ConnectionError: "network"})
    await queue.drain()
    if expected == "handed_off":
        await queue.complete_hand_off(task_id, reference=f"{task_id}:1")
    elif expected in ("postponed", "requeued"):
        await queue.cancel(task_id)

    assert (recording.outcomes(), recording.counted()) == ([expected], {expected: 1})


async def test_a_payload_that_cannot_be_decoded_has_a_span(recording, queue):
    """S26.2, S26.3: and its dependents, which had no attempt, have none."""
    queue.register(Work, succeed)
    await queue.enqueue_chain([Work(), Work()])
    queue.register(Changed, succeed, replace=True)

    await run_all(queue)

    assert (recording.outcomes(), recording.counted()) == (
        ["failed PayloadError"],
        {"failed PayloadError": 1},
    )


async def test_the_next_consumer_counts_what_a_crash_has_interrupted(recording, queue, make_queue, clock):
    """S26.3."""
    await queue.start()
    await task_in("running", queue, clock)

    await crash(queue)
    assert (recording.outcomes(), recording.counted()) == (["interrupted"], {})
    await make_queue().start()

    assert recording.counted() == {"interrupted TaskInterruptedError": 1}


async def test_a_started_queue_can_be_instrumented(recording):
    """S26.3: an attempt that runs already has no span, but is counted."""
    began, go_on = asyncio.Event(), asyncio.Event()

    async def handler(task, context):
        began.set()
        await go_on.wait()

    async with DurableQueue(MemoryQueueStorage()) as queue:
        queue.register(Work, handler)
        await queue.enqueue_all([Work(), Work()])
        await began.wait()
        recording.follow(queue)
        go_on.set()
        await queue.drain()

    assert (recording.outcomes(), recording.counted()) == (["completed"], {"completed": 2})


async def test_no_data_of_the_application_is_exported(recording, queue):
    """S26.4."""

    @task
    async def echo(text: str) -> str:
        if TaskContext.current().attempt == 1:
            raise ValueError(text)
        return text

    queue.register(echo, retry_policy=tries(2))
    options = dict.fromkeys(("key", "idempotency_key", "group", "name"), SECRET)
    await queue.enqueue(echo.bind(SECRET), metadata={SECRET: SECRET}, **options)
    with pytest.raises(LookupError, match=SECRET):
        await queue.enqueue(echo.bind(SECRET), depends_on=[SECRET])
    await run_all(queue)

    assert Counter(span.name for span in recording.spans()) == {"send echo": 2, "process echo": 2}
    assert SECRET not in "".join(span.to_json() for span in recording.spans()) + repr(recording.points())


@pytest.mark.parametrize("method", ["start", "end"])
async def test_an_error_of_the_sdk_does_not_hurt_the_queue(recording, queue, caplog, monkeypatch, method):
    """S26.5: early releases of it let the errors of a span processor out of these methods."""
    monkeypatch.setattr(Span, method, Mock(side_effect=OSError(SECRET)))

    assert_task(await outcome(queue, succeed), "completed")
    assert recording.counted() == {"completed": 1}
    assert caplog.messages == [
        "OpenTelemetry raised OSError, so spans or metrics are missing; this is logged once"
    ]


def test_what_cannot_be_instrumented_is_refused(recording):
    """S26.5."""
    queue = DurableQueue(MemoryQueueStorage())

    with pytest.raises(TypeError, match="a DurableQueue or a BlockingQueue, not MemoryQueueStorage"):
        instrument(MemoryQueueStorage())
    with pytest.raises(TypeError, match="tracer_provider must be a TracerProvider"):
        instrument(queue, tracer_provider=recording.tracer)
    with pytest.raises(NotImplementedError, match=r"Capability\.METADATA"):
        instrument(DurableQueue(ThirteenMethodStorage()))
    instrument(queue)
    with pytest.raises(QueueStateError, match="instrumented already"):
        recording.follow(queue)


def test_without_opentelemetry_the_error_names_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "opentelemetry.metrics", None)
    monkeypatch.delitem(sys.modules, "durable_queue.telemetry")

    with pytest.raises(ImportError, match=r"\[telemetry\]"):
        __import__("durable_queue.telemetry")


async def test_baggage_is_not_stored(queue):
    """S26.1."""
    queue.register(Work, succeed)
    token = attach(baggage.set_baggage("user", SECRET))
    try:
        task_id = await queue.enqueue(Work())
    finally:
        detach(token)

    assert (await queue.get_task(task_id)).metadata.keys() == {"traceparent"}
