"""Nothing that an application put in appears in reprs, logs, warnings or messages of the library (S1.8)."""

import asyncio
import logging
import warnings
from contextlib import suppress

import attrs
import pytest

from durable_queue import (
    DurableQueue,
    PayloadError,
    QueueStorageFailure,
    Save,
    StoredTask,
    TaskFailure,
    TaskGraph,
    Update,
)
from durable_queue.testing import FAKE_START, WRITES, collect_events, crash
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import (
    HOUR,
    SECOND,
    assert_task,
    begin_stop,
    memory_only,
    run,
    run_all,
    settle,
    sqlite_only,
    tries,
)
from tests.core.engine.fault_support import time_goes_on
from tests.core.engine.handlers import echo, returning, succeed
from tests.helpers.support import Anything, Other, Work
from tests.sqlite.support import execute

pytestmark = pytest.mark.medium

TOKEN = "tok-EXAMPLE-7731"
SECRET = {"token": TOKEN, TOKEN: [TOKEN]}


@attrs.frozen
class Login:
    """A task with a secret in a typed field."""

    task_type = "login"
    token: str
    n: int = 0


@pytest.fixture
def heard(caplog, capfd):
    """Collects texts; at the end neither they, nor any log line of any logger, nor stderr may hold the token."""
    texts = []
    caplog.set_level(logging.DEBUG)
    for name in ("asyncio", "aiosqlite", "durable_queue", "filelock"):
        caplog.set_level(logging.DEBUG, name)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        yield texts
    texts += [f"{one.getMessage()} {one.exc_text} {one.args}" for one in caplog.get_records("call")]
    texts += [str(warning.message) for warning in caught]
    texts += capfd.readouterr()
    assert [text for text in texts if TOKEN in text] == []


async def everything_about(queue, events, texts):
    """Collect the forms in which a program might print what it has met."""
    for thing in (queue, *await queue.get_tasks(), *events):
        texts += [repr(thing), str(thing), f"{thing}"]
        if isinstance(thing, StoredTask):
            texts += [repr(Save(thing)), repr(Update(thing)), repr([thing]), repr(thing.last_failure)]
    texts.append(repr(events))
    texts += [repr(task) for task in asyncio.all_tasks()]


async def test_no_secret_shows_whatever_becomes_of_a_task(make_queue, flaky, clock, heard):
    """S1.8: success, failure, retry, time-out, faults, cancel and stop; the token is in payloads, results, keys."""
    asyncio.get_running_loop().set_debug(True)
    asyncio.get_running_loop().slow_callback_duration = 0
    queue = make_queue(storage=flaky, max_concurrent_tasks=3)
    gate = asyncio.Event()

    async def work(task, context):
        heard.append(repr(context))
        if context.attempt == 1:
            raise ValueError("no secret")
        return SECRET

    async def swallow(task, context):
        while not gate.is_set():
            with suppress(asyncio.CancelledError):
                await gate.wait()
        return TOKEN

    queue.register(Anything, work, retry_policy=tries(2))
    queue.register(Login, swallow, timeout=SECOND)
    queue.register(Work, lambda task, context: context.hand_off(TOKEN))
    with collect_events(queue) as events:
        keys = dict.fromkeys(["deduplication_key", "idempotency_key", "group"], TOKEN)
        first = await queue.enqueue(Anything(SECRET), **keys)
        await queue.enqueue(Anything(SECRET), delay=HOUR, group=TOKEN)
        outside = await queue.enqueue(Work())
        stubborn = await queue.enqueue(Login(TOKEN))
        async with time_goes_on(queue, clock):
            await queue.start()
            flaky.fail(WRITES, nth=2, times=5)
            assert (await queue.wait(first)).result == SECRET
        clock.advance(SECOND)
        await settle()
        await queue.cancel(stubborn, force=True)
        await queue.cancel_group(TOKEN)
        await everything_about(queue, events, heard)
        while not (await queue.get_task(outside)).hand_off_reference:
            await settle()
        assert await queue.complete_hand_off(outside, reference=TOKEN, result=SECRET) is True
        stopping = await begin_stop(queue, SECOND)
        while not stopping.done():
            clock.advance(SECOND)
            await settle()
        heard.append(repr(await stopping))
        await everything_about(queue, events, heard)
        gate.set()
        await settle()


async def test_every_step_of_the_event_loop_in_debug_mode(make_queue, heard):
    """S1.8: asyncio prints whatever it takes too long over, with arguments and results: here that is everything."""
    loop = asyncio.get_running_loop()
    loop.set_debug(True)
    loop.slow_callback_duration = 0
    queue = make_queue(max_concurrent_tasks=2)
    queue.register(Anything, lambda task, context: context.call(echo(task, context)))
    queue.register(Login, _return_token)
    await queue.start()
    ids = [await queue.enqueue(task, group=TOKEN) for task in (Anything(SECRET), Login(TOKEN))]
    # gather makes a task of each wait, which is printed with its result.
    records = await asyncio.gather(*map(queue.wait, ids))
    assert [record.status.value for record in records] == ["completed"] * 2
    heard += [repr(task) for task in asyncio.all_tasks()]


async def test_what_a_driver_says_of_the_data(make_queue, storage, flaky, clock, heard):
    """S1.8: an error of a database may quote a row; it is in the event for who looks, and in neither log nor repr."""
    queue = make_queue(storage=flaky, work=succeed)
    flaky.fail_until_cleared(WRITES, error=OSError(f"Key (group_name)=({TOKEN}) already exists"))
    with queue.subscribe(QueueStorageFailure) as failures:
        await storage.save(StoredTask(id="t", type="work", payload={"n": 1}, created_at=clock.now()))
        await queue.start()
        for _ in range(4):
            event = await anext(failures)
            heard += [repr(event), str(event)]
            clock.advance(SECOND)
        assert TOKEN in str(event.error)
        flaky.clear()
        async with time_goes_on(queue, clock):
            clock.advance(SECOND)
            await queue.wait("t")


REFUSED = [
    lambda queue: queue.enqueue(Anything({"a": {TOKEN, 1j}})),
    lambda queue: queue.enqueue(Anything({TOKEN: 1j})),
    lambda queue: queue.enqueue(Anything([TOKEN, object()])),
    lambda queue: queue.enqueue(Anything(TOKEN + "\ud800")),
    lambda queue: queue.enqueue(Anything({(TOKEN,): 1j})),
    lambda queue: queue.enqueue(Login(token=5, n=TOKEN)),
    lambda queue: queue.enqueue(Work(), group=TOKEN + "\0"),
    lambda queue: queue.enqueue(Work(), deduplication_key=TOKEN * 100),
    lambda queue: queue.enqueue(Work(), idempotency_key=TOKEN + "\ud800"),
    lambda queue: queue.enqueue(Work(), group=[TOKEN]),
    lambda queue: queue.enqueue(Other(TOKEN)),
    lambda queue: queue.get_tasks(group=TOKEN + "\0"),
    lambda queue: queue.cancel_group(TOKEN + "\0"),
    lambda queue: queue.complete_hand_off("id", reference=TOKEN + "\0"),
    lambda queue: queue.complete_hand_off("unknown", reference=TOKEN),
    lambda queue: queue.fail_hand_off("unknown", TOKEN, reference=TOKEN),
    lambda queue: queue.complete_hand_off("id", reference="r", result={TOKEN: object()}),
]


@sqlite_only
@pytest.mark.parametrize("call", REFUSED)
async def test_refusals_do_not_repeat_what_they_refuse(queue, heard, call):
    """S1.8: an error names the argument or the path, never the value."""
    for kind in (Anything, Login, Work):
        queue.register(kind)
    with pytest.raises((ValueError, TypeError, LookupError)) as caught:
        await call(queue)
    heard += _texts_of(caught.value)


def _texts_of(error):
    """Return the texts of an error and of what it came from."""
    texts = []
    while error is not None:
        if not isinstance(error, PayloadError) or TOKEN not in error.path:
            texts += [str(error), repr(error)]
        error = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    return texts


async def test_graphs_and_drafts(queue, heard):
    """S1.8: a graph with secrets in tasks and options shows neither."""
    queue.register(Login)
    graph = TaskGraph()
    graph.add(Login(TOKEN), group=TOKEN, deduplication_key=TOKEN)
    heard += [repr(graph), repr(graph.nodes), str(graph)]
    await queue.enqueue_graph(graph)


DAMAGE = {
    "payload": ("UPDATE payloads SET text = ?", '{"token": ["' + TOKEN + '"], "n": "' + TOKEN + '"}'),
    "payload_text": ("UPDATE payloads SET text = ?", '{"token": "' + TOKEN),
    "policy": ("UPDATE tasks SET retry_policy = ?", '{"type": "' + TOKEN + '"}'),
    "details": ("UPDATE tasks SET details = ?", '{"lastFailure": {"error": "' + TOKEN),
    "dependencies": ("UPDATE tasks SET depends_on = ?", '{"x": "' + TOKEN + '"}'),
    "type": ("UPDATE tasks SET type = ?", "gone"),
    # SQLite's driver quotes a text that is no UTF-8 in its error.
    "no_text": (
        "UPDATE payloads SET text = CAST(? AS TEXT)",
        b'{"token": "%s\xff", "n": 0}' % TOKEN.encode(),
    ),
    "no_text_in_group": ("UPDATE tasks SET group_name = CAST(? AS TEXT)", TOKEN.encode() + b"\xff"),
    "no_text_in_details": ("UPDATE tasks SET details = CAST(? AS TEXT)", TOKEN.encode() + b"\xff"),
}


@pytest.mark.parametrize("damage", DAMAGE)
async def test_a_damaged_row(clock, tmp_path, heard, damage):
    """S1.8: a row that does not decode is reported without what is in it."""
    file = tmp_path / "queue.db"
    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage, clock=clock)
        queue.register(Login, _return_token)
        task_id = await queue.enqueue(Login(TOKEN), group=TOKEN)
        await queue.close()
    execute(file, *DAMAGE[damage])
    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage, clock=clock)
        queue.register(Login, _return_token)
        with collect_events(queue) as events:
            await run_all(queue)
            heard += [repr(events), *map(repr, events)]
            for event in events:
                heard += _texts_of(getattr(event, "error", None))
            try:
                task = await queue.get_task(task_id)
                await queue.get_tasks()
            except Exception as error:  # noqa: BLE001  # any that the library raises
                heard += _texts_of(error)
            else:
                assert_task(task, "pending" if damage == "type" else "failed")
                heard += [repr(task), repr(task.last_failure), task.last_failure.error]
                heard.append(task.last_failure.stack_trace or "")
        await queue.close()


async def _return_token(task, context):
    return task.token


@memory_only
@pytest.mark.parametrize("value", [{TOKEN, 1j}, object(), {"a": 1j}, {1j: TOKEN}])
async def test_a_result_that_cannot_be_stored(queue, heard, value):
    """S1.8, S5.1: the task fails with a message that names the type, not the value."""
    task = await run(queue, returning(value))
    assert_task(task, "failed")
    heard += [task.last_failure.error, repr(task)]


@memory_only
async def test_a_program_that_ends_without_closing(queue, handler, heard):
    """S1.8: a queue that is left in the middle of its work complains of nothing that was put in."""
    queue.register(Login, handler)
    await queue.enqueue(Login(TOKEN))
    await queue.start()
    await settle()
    heard += [repr(task) for task in asyncio.all_tasks()]
    await crash(queue)
    await settle()


def test_values_that_hold_the_texts_of_others_hide_them():
    """S1.8: the text of a handler's error is stored, and is not in the repr of the failure."""
    failure = TaskFailure(error=TOKEN, error_type="E", stack_trace=TOKEN, failed_at=FAKE_START, attempt=1)
    assert TOKEN not in repr(failure)
