"""`BlockingQueue`: the verbs of `DurableQueue` from threads that have no event loop."""

import asyncio
import inspect
import threading
import traceback
from concurrent.futures import CancelledError, ThreadPoolExecutor
from datetime import timedelta
from functools import partial
from unittest.mock import patch

import pytest

from durable_queue import (
    BlockingQueue,
    DurableQueue,
    PayloadError,
    QueueClosedError,
    QueueInUseError,
    QueueStateError,
    RunState,
    StorageError,
    TaskNotFoundError,
    TaskStatus,
)
from durable_queue.testing import advance
from durable_queue_sqlite import SqliteQueueStorage
from tests.api.conftest import loops, running_loop
from tests.helpers.support import Anything, Other, Work

NOT_FOR_APPLICATIONS = {"background_timers"}
"""Public for tools that move a clock, which know `DurableQueue` only."""


def public(kind):
    """The public members of a class, inherited ones too."""
    return {name for name in dir(kind) if not name.startswith("_")} - NOT_FOR_APPLICATIONS


def test_every_verb_is_there():
    """S13.1: `BlockingQueue` has every public member of `DurableQueue`."""
    assert public(DurableQueue) - public(BlockingQueue) == set(), "add them with `_blocking_form`"


MEMBERS = ["__init__", *sorted(public(DurableQueue))]
FORWARDING = [name for name in MEMBERS if hasattr(getattr(BlockingQueue, name, None), "__wrapped__")]
"""These take any arguments and pass them on. `wraps` makes them show the signature of another function."""


@pytest.mark.parametrize("name", MEMBERS)
def test_a_verb_is_of_the_same_kind_and_is_documented(name):
    """S13.1: a property stays one, and no method has to be awaited."""
    theirs, ours = inspect.getattr_static(DurableQueue, name), getattr(BlockingQueue, name)

    assert isinstance(ours, property) == isinstance(theirs, property)
    assert not inspect.iscoroutinefunction(ours)
    assert name == "__init__" or ours.__doc__


@pytest.mark.parametrize(
    "name",
    [name for name in MEMBERS if name not in FORWARDING and inspect.isfunction(getattr(DurableQueue, name))],
)
def test_a_verb_that_is_written_out_has_the_same_parameters(name):
    """S13.1: names, order and defaults of the parameters are those of `DurableQueue`."""

    def parameters(kind):
        found = inspect.signature(getattr(kind, name)).parameters.values()
        return [(parameter.name, parameter.kind, parameter.default) for parameter in found]

    assert parameters(BlockingQueue) == parameters(DurableQueue)


@pytest.mark.parametrize("name", FORWARDING)
def test_a_verb_that_forwards_passes_its_arguments_to_its_namesake(queue, name):
    """S13.1: the forwarder accepts anything, so a refusal shows that the arguments have reached the method."""
    method = inspect.unwrap(getattr(DurableQueue, name))
    verb = BlockingQueue if name == "__init__" else getattr(queue, name)
    positional = [None] * (method.__code__.co_argcount - 1)

    assert inspect.unwrap(getattr(BlockingQueue, name)) is method
    with pytest.raises(TypeError, match=r"unexpected .* 'wrong'"):
        verb(*positional, wrong=None)
    # These two have errors of their own for a further positional argument.
    if name not in ("__init__", "enqueue"):
        with pytest.raises(TypeError, match=rf"^DurableQueue\.{name}\(\) takes .* {len(positional) + 2} "):
            verb(*positional, None)


def test_a_task_from_enqueue_to_close(make_queue, storage):
    """S13.1: handlers of both kinds run, calls answer as in `DurableQueue`, and the storage is closed in the end."""
    queue = make_queue(storage, work=None, max_concurrent_tasks=2)

    @queue.handler(Work)
    async def double(task, context):
        await asyncio.sleep(0)
        return task.n * 2

    @queue.handler(Other)
    def triple(task, context):
        return task.n * 3

    assert queue.run_state is RunState.IDLE
    with queue:
        # S13.2: a second start is refused and ends nothing.
        with pytest.raises(QueueStateError, match="running"):
            queue.start()
        assert queue.run_state is RunState.RUNNING
        first, second = queue.enqueue_chain([Work(1), Other(2)], group="both")
        assert queue.wait(second).result == 6
        assert queue.get_task(first).result == 2
        assert queue.counts()[TaskStatus.COMPLETED] == 2
        assert [task.id for task in queue.get_tasks(group="both")] == [first, second]
        assert queue.drain().scheduled == 0
        assert queue.stop() == []
        assert queue.run_state is RunState.IDLE
        queue.start(paused=True)
        assert queue.run_state is RunState.PAUSED

    assert queue.is_closed
    assert repr(queue) == "<BlockingQueue closed>"
    assert loops() == []


def test_a_queue_that_only_enqueues_need_not_start(make_queue, file):
    """S13.2: the first call that needs the storage opens it; what was acknowledged is there for the next queue."""
    first = make_queue(SqliteQueueStorage(file))
    assert loops() == []
    task_id = first.enqueue(Work(4))
    first.close()
    second = make_queue(SqliteQueueStorage(file))

    with second:
        assert second.wait(task_id).result == 4


def test_calls_from_many_threads(make_queue, storage):
    """S13.1: whoever calls first opens the queue, once, and all calls are answered each with its own answer."""
    queue = make_queue(storage)
    together = threading.Barrier(8)

    def enqueue(n):
        if n < 8:
            together.wait()
        return queue.enqueue(Work(n))

    with ThreadPoolExecutor(8) as pool:
        ids = list(pool.map(enqueue, range(80)))

    assert [queue.get_task(task_id).payload["n"] for task_id in ids] == list(range(80))


def test_errors_are_those_of_the_queue(queue):
    """S13.1: an error arrives as it was raised, and its traceback has only the frame of the caller."""
    queue.register(Anything)

    with pytest.raises(TaskNotFoundError, match="nothing"):
        queue.cancel("nothing")
    with pytest.raises(PayloadError) as caught:
        queue.enqueue(Anything(1j))
    places = [frame.name for frame in traceback.extract_tb(caught.value.__traceback__)]
    assert places == ["test_errors_are_those_of_the_queue"]
    with pytest.raises(TypeError, match="priorty"):
        queue.enqueue(Anything(1), priorty=1)


def test_a_wait_can_be_bounded(make_queue):
    """S13.1: time-outs are errors of the caller alone, and the queue goes on."""
    going_on = threading.Event()
    queue = make_queue(work=lambda task, context: going_on.wait())

    with queue:
        task_id = queue.enqueue(Work())
        with pytest.raises(TimeoutError, match=task_id):
            queue.wait(task_id, timeout=timedelta(0))
        with pytest.raises(TimeoutError, match="drained"):
            queue.drain(timeout=timedelta(0))
        going_on.set()
        assert queue.wait(task_id).status is TaskStatus.COMPLETED


def test_the_tools_for_tests_are_run_in_the_loop(queue, clock):
    """S13.3: time passes for a blocking queue by `advance`, called where the queue lives."""
    with queue:
        task_id = queue.enqueue(Work(1), delay=timedelta(hours=1))
        queue.call(advance(queue.asynchronous, clock, timedelta(minutes=59)))
        assert queue.get_task(task_id).status is TaskStatus.PENDING
        queue.call(advance(queue.asynchronous, clock, timedelta(minutes=1)))
        assert queue.get_task(task_id).result == 1


def test_a_plain_handler_uses_the_queue(make_queue, storage):
    """S13.3: from a handler's thread everything works but what would wait for the handler itself (S7.7)."""
    queue = make_queue(storage, work=None, max_concurrent_tasks=2)
    refused = []

    @queue.handler(Work)
    def work(task, context):
        for verb in (queue.stop, queue.close, queue.drain, lambda: queue.wait(context.task_id)):
            with pytest.raises(QueueStateError, match="from inside a handler") as caught:
                verb()
            refused.append(caught)
        return queue.enqueue(Other(task.n), depends_on=[context.task_id])

    queue.register(Other, lambda task, context: "after it")
    with queue:
        follower = queue.wait(queue.enqueue(Work(1))).result
        assert queue.wait(follower).result == "after it"

    assert len(refused) == 4


def test_a_coroutine_is_told_to_await(make_queue):
    """S13.3: a call that would stand in its own way is refused at once; the verbs to await are at hand."""
    queue = make_queue(work=None)

    @queue.handler(Work)
    async def work(task, context):
        with pytest.raises(QueueStateError, match=r"await the same method"):
            queue.enqueue(Other())
        with pytest.raises(QueueStateError, match=r"await the same method"):
            queue.close()
        # This verb does not wait.
        queue.register(Other, lambda task, context: None)
        return await queue.asynchronous.enqueue(Other())

    with queue:
        done = queue.wait(queue.enqueue(Work()))
        assert done.status is TaskStatus.COMPLETED, done.last_failure
        assert queue.wait(done.result).status is TaskStatus.COMPLETED


def test_a_coroutine_is_run_where_the_handlers_are(make_queue):
    """S13.3: what coroutine handlers share can be made and closed in their event loop."""

    async def work(task, context):
        return await running_loop() is shared

    queue = make_queue(work=work)
    with queue:
        shared = queue.call(running_loop())
        assert queue.wait(queue.enqueue(Work())).result is True
    with pytest.raises(QueueClosedError):
        queue.call(running_loop())


@pytest.mark.parametrize("was_opened", [True, False])
def test_after_close_every_verb_says_so(queue, was_opened):
    """S13.2: the storage is closed too, so that reads are refused as well; stop and close are no-ops."""
    if was_opened:
        queue.enqueue(Work())
    queue.close()
    queue.close()
    assert queue.stop() == []
    assert queue.is_closed
    for verb in (queue.start, queue.counts, lambda: queue.enqueue(Work()), lambda: queue.register(Other)):
        with pytest.raises(QueueClosedError, match="make a new"):
            verb()


def test_a_close_ends_the_calls_of_other_threads(queue):
    """S13.2: no call goes on waiting for a closed queue."""
    queue.start(paused=True)
    task_id = queue.enqueue(Work())
    with ThreadPoolExecutor(3) as pool:
        waiting = [pool.submit(queue.wait, task_id) for _ in range(3)]
        queue.close()
        for answer in waiting:
            with pytest.raises(QueueClosedError):
                answer.result()


def test_a_call_that_comes_after_the_last_turn_of_the_loop(queue):
    """S13.2: a caller that the loop does not get to any more is told that the queue is closed."""
    loop = queue.call(running_loop())
    close, post = loop.close, loop.call_soon_threadsafe
    is_posted = threading.Event()

    def post_and_tell(*callback):
        post(*callback)
        is_posted.set()

    def call_and_close():
        loop.call_soon_threadsafe = post_and_tell
        late.append(pool.submit(queue.counts))
        is_posted.wait()
        close()

    loop.close = call_and_close
    late = []
    with ThreadPoolExecutor(1) as pool:
        queue.close()
        with pytest.raises(QueueClosedError):
            late[0].result()


def test_a_call_that_is_cancelled_in_the_loop(queue):
    """S13.1: its caller is told, as by `asyncio.run_coroutine_threadsafe`."""

    async def cancel_itself():
        asyncio.current_task().cancel()
        await asyncio.sleep(0)

    with pytest.raises(CancelledError, match="cancelled in the queue's event loop"):
        queue.call(cancel_itself())
    assert queue.counts()


def test_a_damaged_file_is_told_to_the_caller(make_queue, file):
    """S13.2: what fails while the storage is opened is raised by the call that opens it, and no thread is left."""
    file.write_text("no database at all, but long enough to be looked at" * 99)
    queue = make_queue(SqliteQueueStorage(file))

    for verb in (queue.counts, queue.start, queue.__enter__):
        with pytest.raises(StorageError, match="database"):
            verb()
        assert loops() == []


def test_a_file_in_use_is_told_to_the_caller(make_queue, file):
    """S13.2: a refused start closes the storage that was opened for it; later the same queue can be started."""
    first = make_queue(SqliteQueueStorage(file))
    second = make_queue(SqliteQueueStorage(file))
    first.start()
    before = loops()
    for _ in range(2):
        with pytest.raises(QueueInUseError):
            second.start()
        assert loops() == before
    first.close()

    with second:
        assert second.wait(second.enqueue(Work())).result == 0


def test_a_call_whose_task_is_cancelled_as_soon_as_it_exists(queue):
    """S13.1: the caller is told even if the task has not run its first step."""
    loop = queue.call(running_loop())
    post = loop.call_soon_threadsafe

    def begin_and_cancel(begin, *arguments):
        before = asyncio.all_tasks()
        begin(*arguments)
        (asyncio.all_tasks() - before).pop().cancel()

    with (
        patch.object(loop, "call_soon_threadsafe", partial(post, begin_and_cancel)),
        pytest.raises(CancelledError),
    ):
        queue.call(asyncio.Event().wait())
