"""The to-do client and the recipes of "Work offline", against a local server."""

import os
import random
import sqlite3
import subprocess
import sys
import threading
import time
import types
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import timedelta

import pytest

from durable_queue import BlockingQueue, FakeQueueClock, ManualGate, RunState, TaskContext, task
from durable_queue.testing import advance, crash
from durable_queue_sqlite import SqliteQueueStorage
from tests.docs.pages import ROOT
from tests.docs.quiet import python_path, twice_without_warnings
from tests.docs.test_examples import program
from tests.docs.todo_server import TodoServer
from tests.helpers.waiting import DEADLINE, until

pytestmark = pytest.mark.integration

EXAMPLE = ROOT / "docs" / "examples" / "todo_client.py"
GUIDE = ROOT / "docs" / "how-to" / "work-offline.md"
DROPS = ["lost request", "lost answer", "cut answer"]


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def server(stack, tmp_path, monkeypatch):
    server = TodoServer()
    server.start()
    stack.callback(server.stop)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TODO_URL", server.url)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    return server


@pytest.fixture
def launch(server, stack):
    def launch():
        environment = {**os.environ, "PYTHONPATH": python_path()}
        process = subprocess.Popen(
            [sys.executable, EXAMPLE], stdin=subprocess.PIPE, env=environment, bufsize=0
        )
        stack.enter_context(process)
        stack.callback(process.kill)
        return process

    return launch


@pytest.fixture
def load(server, stack, monkeypatch):
    def load(source):
        module = types.ModuleType("outbox")
        monkeypatch.setitem(sys.modules, "outbox", module)
        exec(source, vars(module))
        stack.callback(module.client.close)
        return module

    return load


@pytest.fixture
def guide(load, server):
    return load(program(GUIDE).replace("https://todo.example.com", server.url))


@pytest.fixture
def clock():
    return FakeQueueClock()


@pytest.fixture
def example(load, stack, clock, monkeypatch):
    """The example in this process, running on a fake clock."""
    with monkeypatch.context() as patch:
        patch.setattr(
            "durable_queue.BlockingQueue",
            lambda *args, **options: BlockingQueue(*args, clock=clock, **options),
        )
        example = load(EXAMPLE.read_text("utf-8"))
    # The fake clock gives the probe only one try, so that try must not time out on a loaded machine.
    head = example.client.head
    monkeypatch.setattr(example.client, "head", lambda path, timeout: head(path, timeout=DEADLINE))
    example.db = stack.enter_context(example.connect())
    example.db.executescript(
        "PRAGMA journal_mode = WAL; CREATE TABLE items (item PRIMARY KEY, title, server_id)"
    )
    stack.enter_context(example.queue)
    until(lambda: example.gate.is_open)
    return example


def titles(server):
    return sorted([body["title"] for body in bodies] for bodies in server.applied.values())


@pytest.mark.long
def test_a_thousand_changes_arrive_in_order_through_drops_an_outage_and_ten_kills(server, launch):
    """S32.1. Two changes in a row are of one item, so the second would overtake a retry of the first."""
    draw = random.Random(1)
    server.fate = lambda body: draw.choice(DROPS) if draw.random() < 1 / 3 else 200
    lines = [f"item{number // 2 % 20} {number:03}\n".encode() for number in range(1000)]

    def edits_stored():
        with closing(sqlite3.connect("todo.db", timeout=60)) as db:
            return int(db.execute("SELECT max(title) FROM items").fetchone()[0]) + 1

    def send_until(count):
        # An empty line ends the waits for retries.
        typed_at = 0

        def has_arrived():
            nonlocal typed_at
            if time.monotonic() > typed_at + 0.05:
                client.stdin.write(b"\n")
                typed_at = time.monotonic()
            return server.count() >= count

        until(has_arrived)

    def kill_and_type_up_to(count):
        nonlocal client
        client.kill()
        client.wait()
        unsaved = lines[edits_stored() : count]
        client = launch()
        client.stdin.write(b"".join(unsaved))

    client = launch()
    client.stdin.write(b"".join(lines[:200]))
    for applied in 5, 50, 150:  # the first kill comes while items are being created
        send_until(applied)
        kill_and_type_up_to(applied + 300)
    send_until(250)

    server.stop()
    client.stdin.write(b"".join(lines[450:600]))
    until(lambda: edits_stored() > 550)
    kill_and_type_up_to(800)
    until(lambda: edits_stored() > 700)
    server.start()

    for applied in 400, 500, 600, 700, 850, 1000:
        kill_and_type_up_to(1000)
        send_until(applied)
    client.communicate(timeout=DEADLINE)

    assert client.returncode == 0
    assert titles(server) == [
        [f"{number:03}" for number in range(1000) if number // 2 % 20 == item] for item in range(20)
    ]
    assert len(server.requests) > 1400
    assert len({(key, body["title"]) for key, body in server.requests}) == 1000


@twice_without_warnings("todo_client.py")
def test_the_next_start_sends_what_was_typed_offline(server, launch):
    server.stop()
    offline = launch()
    offline.communicate(b"milk Milk\nmilk Oat milk\n", timeout=DEADLINE)
    server.start()
    online = launch()
    until(lambda: server.count() == 2)
    online.communicate(timeout=DEADLINE)

    assert (offline.returncode, online.returncode) == (0, 0)
    assert titles(server) == [["Milk", "Oat milk"]]


def test_reconnecting_ends_a_long_wait_for_a_retry(example, server, clock):
    queue = example.queue
    server.fate = lambda body: 503
    example.edit(example.db, "milk", "Milk")
    queue.reschedule(until(lambda: queue.get_tasks(status="retryScheduled"))[0].id, delay=300)
    server.stop()
    example.edit(example.db, "tea", "Tea")
    until(lambda: not example.gate.is_open)

    server.fate = lambda body: 200
    server.start()
    advance(queue, clock, 5)

    until(lambda: server.count() == 2)


def test_reconnecting_does_not_wake_a_postponed_task(example, server, clock):
    queue, calls = example.queue, []

    @task
    def remind() -> None:
        calls.append(clock.now())
        TaskContext.current().postpone(delay=3600)

    queue.register(remind)
    reminder = queue.enqueue(remind.bind())
    due = until(lambda: queue.get_task(reminder), lambda record: record.is_postponed).next_attempt_at
    server.stop()
    example.edit(example.db, "tea", "Tea")
    until(lambda: not example.gate.is_open)

    server.start()
    advance(queue, clock, 5)
    until(lambda: server.count() == 1)
    queue.drain()

    assert len(calls) == 1
    assert queue.get_task(reminder).next_attempt_at == due


def test_a_refused_item_stops_its_changes_until_it_is_retried(example, server):
    server.fate = lambda body: 422
    example.edit(example.db, "milk", "Milk")
    example.edit(example.db, "milk", "Oat milk")
    first, second = example.queue.get_tasks(group="milk")
    assert example.queue.wait(first.id).status == "failed"
    assert example.queue.explain(second.id).short == "Stopped: an earlier task failed"
    assert len(server.requests) == 1

    server.fate = lambda body: 200
    example.queue.retry_group("milk")
    example.queue.wait_group("milk")
    assert titles(server) == [["Milk", "Oat milk"]]


def test_which_errors_are_temporary(example, guide, server, stack):
    import httpx  # noqa: PLC0415 - `make test` has no httpx

    def verdicts(fate, timeout=DEADLINE):
        server.fate = fate if callable(fate) else lambda body: fate
        with pytest.raises(httpx.HTTPError) as caught:
            guide.client.post("/items", json={}, timeout=timeout).raise_for_status()
        return {example.is_temporary(caught.value), guide.is_temporary(caught.value)}

    for fate in *DROPS, 408, 429, 500, 503:
        assert verdicts(fate) == {True}, fate
    for fate in 400, 401, 404, 422:
        assert verdicts(fate) == {False}, fate
    ended = threading.Event()
    stack.callback(ended.set)
    assert verdicts(lambda body: ended.wait() and 200, timeout=0.01) == {True}
    server.stop()
    assert verdicts(200) == {True}


def open_queue(guide, file, clock, gate=None):
    storage, gates = SqliteQueueStorage(file, shared=True), {"server": gate or ManualGate()}
    return BlockingQueue(storage, tasks=[guide.post], gates=gates, clock=clock)


def test_a_change_is_tried_for_a_day_and_then_given_up(guide, server, clock):
    post = guide.post
    server.fate = lambda body: 503
    with BlockingQueue("late.db", tasks=[post], gates={"server": ManualGate()}, clock=clock) as queue:

        def send(title):
            call = post.bind("/items/7", {"title": title})
            return queue.enqueue(call, group="7", in_order="skip_failed", try_for=timedelta(days=1))

        def sleep_through(hours):
            # Without the pause, the queue's thread could retry at any time on the way.
            queue.pause()
            clock.advance(timedelta(hours=hours))
            queue.resume()

        ids = [send("Milk"), send("Oat milk")]
        queue.drain()
        sleep_through(23)
        ids.append(send("Soy milk"))
        queue.drain()
        assert queue.get_task(ids[0]).attempts == 2

        server.fate = lambda body: 200
        sleep_through(2)

        assert [one.status for one in queue.wait_all(ids)] == ["cancelled", "cancelled", "completed"]
    assert server.applied["/items/7"] == [{"title": "Soy milk"}]


@pytest.fixture
def account(tmp_path):
    (tmp_path / "ada").mkdir()
    return tmp_path / "ada"


def enqueue_two(guide, queue):
    for title in "Milk", "Oat milk":
        queue.enqueue(guide.post.bind("/items/7", {"title": title}), group="7", in_order="skip_failed")


@pytest.mark.parametrize("reconnects", [True, False])
def test_a_logout_sends_what_it_can_and_leaves_no_file(guide, server, account, tmp_path, reconnects):
    """The gate is closed when the logout begins, as a `PollingGate` is until its next poll."""
    gate, is_waiting = ManualGate(is_open=False), threading.Event()

    class Clock(FakeQueueClock):
        def call_later(self, delay, callback):
            timer = super().call_later(delay, callback)
            if delay == timedelta(seconds=10):
                is_waiting.set()
            return timer

    clock = Clock()
    with ThreadPoolExecutor() as pool, open_queue(guide, account / "todo.db", clock, gate) as queue:
        enqueue_two(guide, queue)
        logout = pool.submit(guide.log_out, queue, account, tmp_path / "trash")
        until(lambda: is_waiting.is_set() or logout.done())
        if reconnects:
            gate.open()
        else:
            clock.advance(10)
        logout.result()

    assert titles(server) == ([["Milk", "Oat milk"]] if reconnects else [])
    assert not list(tmp_path.rglob("todo.db*"))


def test_a_logout_waits_for_the_request_that_is_under_way(guide, server, account, tmp_path, clock):
    may_answer = threading.Event()
    server.fate = lambda body: may_answer.wait(DEADLINE) and 200
    with open_queue(guide, account / "todo.db", clock) as queue, ThreadPoolExecutor() as pool:
        enqueue_two(guide, queue)
        until(lambda: server.requests)
        logout = pool.submit(guide.log_out, queue, account, tmp_path / "trash")

        def state_ten_seconds_later():
            clock.advance(10)
            return queue.run_state

        until(state_ten_seconds_later, lambda state: state is not RunState.RUNNING)
        assert account.exists()
        may_answer.set()
        logout.result()

    assert titles(server) == [["Milk"]]
    assert not account.exists()


def test_a_repeated_request_has_the_same_events(guide, server, stack, clock):
    events = [str(number) for number in range(140)]
    db = stack.enter_context(closing(sqlite3.connect("events.db", timeout=60)))
    db.executescript("PRAGMA journal_mode = WAL; CREATE TABLE events (text)")

    def record(texts):
        with db:
            db.executemany("INSERT INTO events VALUES (?)", zip(texts))

    server.fate = lambda body: "lost answer"
    with open_queue(guide, "events.db", clock) as queue:
        record(events[:20])
        guide.pack_events(db, queue)
        until(lambda: queue.get_tasks(status="retryScheduled"))
        record(events[20:])
        db.execute(
            "CREATE TEMP TRIGGER cut BEFORE DELETE ON events BEGIN SELECT raise(ABORT, 'cut off'); END"
        )
        with pytest.raises(sqlite3.IntegrityError, match="cut off"):
            guide.pack_events(db, queue)
        db.execute("DROP TRIGGER cut")
        crash(queue)
    server.fate = lambda body: 200
    with open_queue(guide, "events.db", clock) as queue:
        guide.pack_events(db, queue)
        advance(queue, clock, 2)
        queue.wait_group("events")

    assert server.requests[0] == server.requests[1]
    batches = [body["events"] for body in server.applied["/events"]]
    assert batches == [events[:20], events[20:70], events[70:120], events[120:]]
