"""What is refused as middleware, and asynchronous middleware. `tests/processes/every_place` has the rest."""

import asyncio
import gc
import weakref
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from functools import partial

import pytest

from durable_queue import DurableQueue, MemoryQueueStorage
from tests.core.engine.common import NOW, assert_task, memory_only, outcome, started
from tests.core.engine.handlers import Handler, fail, succeed
from tests.helpers.support import Work

pytestmark = memory_only


@asynccontextmanager
async def asynchronous(context):
    yield


class Asynchronous:
    def __init__(self, context):
        pass

    async def __aenter__(self):
        pass

    async def __aexit__(self, *error):
        pass


def undecorated(context):
    yield


def plain(task, context):
    raise AssertionError("called")


async def test_both_kinds_of_middleware_share_the_task_of_a_coroutine(make_queue):
    """S25.1, S25.2."""
    seen = []

    @asynccontextmanager
    async def first(context):
        try:
            yield
        except Exception as error:  # noqa: BLE001
            await asyncio.sleep(0)
            seen.append((type(error), asyncio.current_task()))

    async def handler(task, context):
        seen.append((LookupError, asyncio.current_task()))
        raise LookupError

    task = await outcome(make_queue(middleware=[first, lambda context: suppress(Exception)]), handler)

    assert_task(task, "failed", error_type="LookupError")
    assert seen == [seen[0]] * 2


@pytest.mark.parametrize("middleware", [asynchronous, Asynchronous, partial(asynchronous)])
async def test_asynchronous_middleware_is_refused_for_a_plain_function(make_queue, middleware):
    """S25.3."""
    queue = make_queue(middleware=[middleware])

    with pytest.raises(TypeError, match="is asynchronous, and the handler of 'work' is a plain function"):
        queue.register(Work, plain)
    assert_task(await outcome(queue, succeed), "completed")


@pytest.mark.parametrize(
    ("middleware", "message"),
    [(lambda context: asynchronous(context), "is asynchronous"), (lambda context: None, "returned NoneType")],  # noqa: PLW0108
)
async def test_what_only_a_call_shows_fails_the_attempt_before_the_handler(make_queue, middleware, message):
    """S25.3."""
    task = await outcome(make_queue(middleware=[middleware]), plain)

    assert_task(task, "failed", error_type="TypeError")
    assert message in task.last_failure.error


@pytest.mark.parametrize(
    ("given", "message"),
    [
        (asynchronous, "must be a list"),
        ([nullcontext()], "not nullcontext"),
        ([contextmanager(undecorated)(None)], "for each attempt"),
        ([undecorated], "@contextlib.contextmanager"),
        ([succeed], "returns no context manager"),
    ],
)
def test_what_is_no_middleware_is_refused_at_once(storage, given, message):
    """S25.3."""
    with pytest.raises(TypeError, match=message):
        DurableQueue(MemoryQueueStorage(), middleware=given)


async def test_middleware_that_suppresses_a_stop_does_not_complete_the_task(make_queue):
    """S25.2."""
    queue = make_queue(middleware=[lambda context: suppress(BaseException)])
    task_id = await started(queue, Handler())

    assert await queue.stop(grace=NOW) == [task_id]
    assert_task(await queue.get_task(task_id), "pending", attempts=0)


async def test_a_failure_under_middleware_leaves_no_cycle_with_the_payload(make_queue):
    tasks = []

    async def handler(task, context):
        tasks.append(weakref.ref(task))
        await fail(task, context)

    gc.disable()
    try:
        await outcome(make_queue(middleware=[lambda context: nullcontext()]), handler)
        assert tasks[0]() is None
    finally:
        gc.enable()


async def test_a_timeout_inside_one_middleware_is_a_timeout_for_the_one_around_it(make_queue, clock):
    """S25.2: as when it waits for a connection."""
    seen, waiting = [], asyncio.Event()

    @contextmanager
    def outer(context):
        try:
            yield
        except Exception as error:  # noqa: BLE001
            seen.append(type(error).__name__)

    @asynccontextmanager
    async def inner(context):
        waiting.set()
        yield await asyncio.Event().wait()

    queue = make_queue(middleware=[outer, inner])
    queue.register(Work, succeed, timeout=1)
    await queue.start()
    task_id = await queue.enqueue(Work())
    await waiting.wait()

    clock.advance(1)

    assert [(await queue.wait(task_id)).last_failure.error_type] == seen == ["TaskTimeoutError"]
