"""Queues on one file wake each other (S19.12). Their clock stands still, and the waits that poll are made endless."""

import asyncio
import errno
import gc
import os
import pickle
import socket
import sqlite3
import sys
import tempfile
import threading
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from durable_queue import TaskStatus
from durable_queue._core.engine.queue_base import engine_of
from durable_queue._core.util.pause import BURST, SHORTEST, Pause
from durable_queue.testing import run_until_idle
from durable_queue_sqlite import ReadOnlySqliteStorage, SqliteEnqueuer, SqliteQueueStorage
from durable_queue_sqlite._wake import channels
from durable_queue_sqlite._wake.channels import Listener, Receiver, Sender
from durable_queue_sqlite._wake.hints import Hint
from durable_queue_sqlite._wake.wake_ups import WAITER_NAMES, WakeUps
from tests.helpers.platforms import needs_linux, needs_posix
from tests.helpers.support import Work
from tests.helpers.threads import new_threads
from tests.helpers.waiting import DEADLINE, eventually
from tests.sqlite.support import HOUR, needs_fork, start_python

pytestmark = pytest.mark.medium

CONSUMER = """
    import sys
    from durable_queue import BlockingQueue, FakeQueueClock
    from durable_queue_sqlite import SqliteQueueStorage
    from tests.helpers.support import Work

    with BlockingQueue(SqliteQueueStorage(sys.argv[1]), clock=FakeQueueClock()) as queue:
        queue.register(Work, lambda task, context: task.n)
        print("started", flush=True)
        sys.stdin.read()
"""


def no_polls(test):
    """Make the waits that poll endless, so that only a wake-up ends them."""
    wait = Pause.wait
    return patch.object(Pause, "wait", lambda self, seconds, **options: wait(self, 2 * DEADLINE, **options))(
        test
    )


@pytest.fixture
def name():
    return f"durable_queue-test-{os.urandom(4).hex()}"


each_kind_of_name = pytest.mark.parametrize("kind", ["native", pytest.param("files", marks=needs_posix)])
"""Each kind of name that this system has; macOS has only files."""


def use_names(kind, monkeypatch):
    if kind == "files":
        monkeypatch.setattr("durable_queue_sqlite._wake.sockets.HAS_ABSTRACT_NAMES", False)


def listeners():
    return [thread for thread in new_threads() if thread.name == "durable_queue wake-ups"]


def bound_sockets():
    found = {}
    for entry in filter(Path.is_socket, Path("/proc/self/fd").iterdir()):
        # What an earlier test has left may close its socket meanwhile.
        with suppress(OSError), socket.socket(fileno=os.dup(int(entry.name))) as one:
            found[one.getsockname()] = one.family
    return found


async def use(other):
    """Have a task run, a request answered and a query answered."""
    task = await other.wait(await other.enqueue(Work(7)))
    assert task.status is TaskStatus.COMPLETED
    assert await other.cancel(await other.enqueue(Work(), delay=HOUR)) is True
    assert not (await other.health()).is_storage_only


@no_polls
async def test_two_queues_answer_each_other(open_queue, notes):
    """S19.12: whichever of them consumes."""
    first, second = await open_queue(notes), await open_queue(notes)
    for consumer, other in (first, second), (second, first):
        await consumer.start()
        await use(other)
        await consumer.stop()

    assert notes.seen == [7, 7]
    assert listeners() == []


async def test_within_a_process_the_wake_up_precedes_the_answer(consumer, open_queue, notes):
    """S19.12: so a test needs no wait of its own."""
    other = await open_queue()
    for number in range(20):
        await other.enqueue(Work(number))
        await run_until_idle(consumer)
        assert notes.seen[-1:] == [number]


@pytest.mark.slow
@no_polls
async def test_another_process_answers_also_after_the_kill_of_the_first(file, open_queue):
    """S19.12."""
    other = await open_queue()
    for _ in range(2):
        with start_python(CONSUMER, file) as child:
            assert child.stdout.readline().strip() == "started"
            await use(other)
            child.kill()


@no_polls
async def test_a_reader_wakes_the_consumer_for_its_query(consumer, file, clock):
    """S19.12, S19.11."""
    async with ReadOnlySqliteStorage(file) as storage:
        assert not (await type(consumer)(storage, clock=clock).health()).is_storage_only


async def test_the_commit_of_an_application_is_looked_for(consumer, file, notes, monkeypatch):
    """S19.12, S17.7: the queue does not see that commit, so it looks several times."""
    looks, look = [], engine_of(consumer).storage.inner.changes_elsewhere

    async def count():
        looks.append(await look())
        return looks[-1]

    await run_until_idle(consumer)
    monkeypatch.setattr(engine_of(consumer).storage.inner, "changes_elsewhere", count)
    monkeypatch.setattr(channels, "LAST_LOOK", DEADLINE)
    with closing(sqlite3.connect(file)) as database, database:
        task_id = SqliteEnqueuer(database, consumer).enqueue(Work(3))
        await eventually(lambda: len(looks) >= 2)

    await consumer.wait(task_id)
    assert notes.seen == [3]


@no_polls
async def test_a_temporary_lock_wakes_those_who_wait(open_queue):
    """S19.12: without a consumer, the caller of `cancel` writes."""
    waiter, other = await open_queue(), await open_queue()
    task_id = await other.enqueue(Work())
    waiting = asyncio.ensure_future(waiter.wait(task_id))
    await eventually(listeners)

    await other.cancel(task_id)

    assert (await waiting).status is TaskStatus.CANCELLED


async def test_waiters_beyond_the_names_poll(consumer, open_queue):
    """S19.12."""
    await consumer.pause()
    task_id = await consumer.enqueue(Work())
    waits = [asyncio.ensure_future((await open_queue()).wait(task_id)) for _ in range(WAITER_NAMES + 1)]
    await eventually(lambda: len(listeners()) == 1 + WAITER_NAMES)

    await consumer.resume()

    assert {task.status for task in await asyncio.gather(*waits)} == {TaskStatus.COMPLETED}
    await eventually(lambda: len(listeners()) == 1)


@no_polls
async def test_a_consumer_whose_name_was_taken_polls_and_tries_again(open_queue, notes, clock):
    """S19.12: a process that is being killed may give up its lock before its name."""
    consumer, other = await open_queue(notes), await open_queue()
    with closing(Receiver(engine_of(consumer).storage.inner._connection.wake_ups._name)):
        await consumer.start()
        task_id = await other.enqueue(Work(1))
        await run_until_idle(consumer)
    assert listeners() == []

    clock.advance(0.5)

    await consumer.wait(task_id)
    await use(other)


@needs_posix
@pytest.mark.parametrize(
    "error", [RuntimeError("no sockets in tests"), OSError(errno.EAFNOSUPPORT, "sandbox")]
)
async def test_without_sockets_the_poll_remains(open_queue, notes, clock, file, monkeypatch, error):
    """S19.12: no commit fails for it, and the consumer does not keep trying."""
    tries = []

    def refuse():
        tries.append(1)
        raise error

    monkeypatch.setattr("durable_queue_sqlite._wake.sockets._new_socket", refuse)
    consumer, other = await open_queue(notes), await open_queue()
    await consumer.start()
    await run_until_idle(consumer)
    await other.enqueue(Work(1))
    with closing(sqlite3.connect(file)) as database, database:
        last = SqliteEnqueuer(database, other).enqueue(Work(2))
    clock.advance(0.5)
    await other.wait(last)
    await run_until_idle(consumer)
    tries.clear()

    await consumer.wait(await consumer.enqueue(Work(3)))

    assert (notes.seen, tries) == ([1, 2, 3], [])


async def test_an_idle_queue_is_not_woken(consumer, open_queue, monkeypatch):
    """S19.12, S3.4: not by its own commits, nor by a caller that only waits."""
    other, wake_ups = await open_queue(), []
    monkeypatch.setattr(
        engine_of(consumer).storage.inner.consumer_listener, "wake", lambda: wake_ups.append(1)
    )

    await other.wait(await consumer.enqueue(Work()))
    assert wake_ups == []
    await other.enqueue(Work())
    assert wake_ups == [1]


@needs_linux
async def test_no_port_is_opened_and_no_file_added(open_queue, notes, file):
    """S19.12: a socket or a pipe beside the database would fail a copy of its folder."""
    before = bound_sockets()
    await (await open_queue(notes)).start()
    await use(await open_queue())
    await eventually(lambda: len(listeners()) == 1)

    assert [family for name, family in bound_sockets().items() if name not in before] == [socket.AF_UNIX]
    assert {path.name.removeprefix(file.name) for path in file.parent.iterdir()} == {
        "",
        "-wal",
        "-shm",
        ".lock",
    }


@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")
async def test_a_dropped_storage_leaves_its_name(file):
    """S19.12."""
    storage = await SqliteQueueStorage.open(file)
    await storage.acquire_consumer()
    thread = storage._connection._session.thread
    assert len(listeners()) == 1

    del storage

    await eventually(lambda: gc.collect() >= 0 and not listeners() and not thread.is_alive())


async def test_a_storage_that_is_not_open_can_be_sent_to_another_process(file):
    async with pickle.loads(pickle.dumps(SqliteQueueStorage(file))) as storage:
        assert storage.path == str(file.resolve())


@each_kind_of_name
def test_hints_reach_the_holder_of_a_name(name, kind, monkeypatch):
    """S19.12."""
    use_names(kind, monkeypatch)
    with closing(Sender()) as sender:
        assert not sender.send(name, Hint.COMMITTED)
        with closing(Receiver(name)) as receiver:
            with pytest.raises(OSError, match=r"in use|exists"):
                Receiver(name)
            for hint in (Hint.COMMITTED, Hint.WAITING, Hint.COMMITTED):
                assert sender.send(name, hint)

            assert receiver.receive(None) == {Hint.COMMITTED, Hint.WAITING}
            assert receiver.receive(0) == set()
        assert not sender.send(name, Hint.COMMITTED)
    assert not Path(tempfile.gettempdir(), name).exists()


@each_kind_of_name
def test_stopped_receivers_hold_up_neither_the_sender_nor_another_receiver(name, kind, monkeypatch):
    """S19.12: enough of them to fill the sender's buffer, however few hints the system keeps for each."""
    use_names(kind, monkeypatch)
    with ExitStack() as stack:
        sender, awake = stack.enter_context(closing(Sender())), stack.enter_context(closing(Receiver(name)))
        for number in range(40):
            stack.enter_context(closing(Receiver(f"{name}-{number}")))
        for number in list(range(40)) * 20:
            assert sender.send(f"{name}-{number}", Hint.COMMITTED)
            sender.send(name, Hint.WAITING)
            assert awake.receive(0) == {Hint.WAITING}


@needs_posix
def test_the_file_of_a_killed_receiver_is_replaced(name, monkeypatch):
    """S19.12."""
    monkeypatch.setattr("durable_queue_sqlite._wake.sockets.HAS_ABSTRACT_NAMES", False)
    Receiver(name).close(is_inherited=True)

    with closing(Receiver(name)) as receiver, closing(Sender()) as sender:
        sender.send(name, Hint.COMMITTED)
        assert receiver.receive(0) == {Hint.COMMITTED}


@needs_fork
@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")
@each_kind_of_name
def test_a_forked_child_does_not_keep_a_name(name, kind, monkeypatch):
    """S19.12: it may outlive its parent by far."""
    use_names(kind, monkeypatch)
    with ExitStack() as stack:
        parent, child = map(stack.enter_context, socket.socketpair())
        with closing(Listener(name, print)):
            if (pid := os.fork()) == 0:
                child.send(b"1")
                child.recv(1)
                os._exit(0)
            stack.callback(os.waitpid, pid, 0)
            stack.callback(parent.send, b"1")
            parent.recv(1)
            with closing(Sender()) as sender:
                assert sender.send(name, Hint.COMMITTED)

        Receiver(name).close()


def test_a_commit_that_ends_after_close_opens_no_socket(monkeypatch):
    """S19.12: a storage closes its wake-ups before it waits for the writes under way."""
    sent = []
    monkeypatch.setattr(Sender, "send", lambda self, name, hint: sent.append(hint) or True)
    with closing(WakeUps()) as wake_ups:
        wake_ups.open((0, os.getpid()))
        wake_ups.acquire_consumer(None)
    assert sent == [Hint.COMMITTED] * WAITER_NAMES

    wake_ups.committed(has_lock=True)

    assert len(sent) == WAITER_NAMES


def test_a_stream_of_hints_is_passed_on_with_pauses(name, monkeypatch):
    """S19.12: each one costs the queue some reads."""
    rests = SimpleQueue()

    class Resting(threading.Event):
        def wait(self, seconds):
            rests.put(seconds)
            return self.is_set()

    monkeypatch.setattr(channels, "Event", Resting)
    monkeypatch.setattr(channels, "time", SimpleNamespace(monotonic=lambda: 100))
    with closing(Listener(name, lambda hint: None)), closing(Sender()) as sender:
        assert rests.get(timeout=DEADLINE) == 0
        for hints in range(1, channels.BURST + 3):
            sender.send(name, Hint.COMMITTED)
            assert rests.get(timeout=DEADLINE) == pytest.approx(
                channels.PAUSE if hints > channels.BURST else 0, abs=1e-6
            )


async def test_a_waiter_beside_a_busy_consumer_rests(monkeypatch):
    """S19.12."""
    pause, rests = Pause(), []

    async def sleep(seconds):
        rests.append(seconds)

    monkeypatch.setattr(sys.modules[Pause.__module__].asyncio, "sleep", sleep)
    for _ in range(BURST + 2):
        pause.wake()
        await pause.wait(DEADLINE)

    assert rests == [SHORTEST] * 2
