"""How an attempt ends: results, errors, retries, and what is stored of them (S5.1 - S5.5, S5.4)."""

import asyncio
import gc
import inspect
import sys
import weakref
from unittest.mock import AsyncMock

import pytest

from durable_queue import RetryPolicy, StoredTask, TaskStatus
from tests.core.engine.common import SECOND, assert_task, memory_only, run, run_all, sqlite_only, tries
from tests.core.engine.handlers import fail, returning, succeed
from tests.helpers.support import Anything, Other, Work

NOTE = 50
"""Room for the note in the middle of a text that was cut."""


@memory_only
async def test_a_result_of_a_class_uses_the_converter(queue):
    """S5.1: an attrs instance is stored as its JSON form."""
    assert (await run(queue, returning(Anything({"n": 1})))).result == {"value": {"n": 1}}


CYCLIC = []
CYCLIC.append(CYCLIC)
NOT_JSON = [(sys.__stdout__, "TextIOWrapper"), (succeed, "function")]
NOT_JSON += [(object(), "object"), (CYCLIC, ""), ("\ud800", ""), pytest.param(10**5000, "", id="10**5000")]
NOT_JSON += [({"a": [1, {"b": 1j}]}, "complex")]


@memory_only
@pytest.mark.parametrize(("value", "named"), NOT_JSON)
async def test_a_result_that_cannot_be_stored_fails_the_task_once(queue, value, named):
    """S5.1: one start whatever the policy, also after a restart, and a message that names the type."""
    handler = AsyncMock(return_value=value)
    record = await run(queue, handler, retry_policy=tries(3))
    assert_task(record, "failed", attempts=1, result=None, error_type="PayloadError")
    assert named in record.last_failure.error
    await queue.stop()
    await run_all(queue)
    assert handler.await_count == 1


@pytest.fixture(params=["coroutine", "plain"])
def calling(request):
    """Makes a handler of each kind that calls a function."""

    def make(function):
        async def coroutine(task, context):
            function()

        return coroutine if request.param == "coroutine" else lambda task, context: function()

    return make


class HostileError(Exception):
    """Raises its argument when asked for its text."""

    def __str__(self):
        raise self.args[0]

    __repr__ = __str__


class Odd(BaseException):
    """Neither an Exception nor one of the interpreter's."""


def _deep(depth):
    if depth == 0:
        raise ValueError("deep")
    _deep(depth - 1)


def _chained():
    first, second = ValueError("first"), ValueError("second")
    first.__cause__, second.__cause__ = second, first
    return first


def _raise(error):
    raise error


@pytest.mark.medium
@pytest.mark.parametrize(
    ("throw", "error_type"),
    [
        (lambda: _raise(HostileError(RuntimeError)), "HostileError"),
        (lambda: _raise(ValueError("x" * 50_000_000)), "ValueError"),
        (lambda: _raise(_chained()), "ValueError"),
        (lambda: _deep(900), "ValueError"),
        (lambda: _raise(ValueError("\ud800\x00")), "ValueError"),
        (lambda: _raise(ExceptionGroup("many", [ValueError(n) for n in range(1000)])), "ExceptionGroup"),
    ],
    ids=["no text", "50 MB", "ring of causes", "900 frames", "surrogate", "group"],
)
@sqlite_only
async def test_any_error_can_be_stored(queue, calling, throw, error_type):
    """S5.5: type, text and traceback are made storable and cut."""
    record = await run(queue, calling(throw))
    assert record.status is TaskStatus.FAILED
    assert record.last_failure.error_type == error_type
    assert record.last_failure.error
    assert len(record.last_failure.error) < 4_000 + NOTE
    assert len(record.last_failure.stack_trace) < 20_000 + NOTE
    assert StoredTask.from_json(record.to_json()) == record


@memory_only
@pytest.mark.parametrize(
    "kind", [asyncio.CancelledError, Odd, GeneratorExit, TimeoutError, StopIteration, StopAsyncIteration]
)
async def test_whatever_is_raised_is_a_failed_attempt(queue, calling, kind):
    """S5.4: a BaseException fails the attempt too, even a CancelledError that was not requested."""
    handler = calling(lambda: _raise(kind("its text")))
    record = await run(queue, handler)
    # Python itself makes a RuntimeError of a StopIteration that leaves a coroutine.
    replaced = kind is StopIteration and inspect.iscoroutinefunction(handler)
    assert_task(record, "failed", attempts=1, error_type="RuntimeError" if replaced else kind.__name__)
    assert replaced or "its text" in record.last_failure.error
    assert "raise error" in record.last_failure.stack_trace


async def time_out_inside(task, context):
    async with asyncio.timeout(0):
        await asyncio.Event().wait()


async def await_a_cancelled_child(task, context):
    child = asyncio.create_task(asyncio.Event().wait())
    child.cancel()
    await child


@memory_only
async def test_a_cancellation_inside_a_handler_is_its_own_error(make_queue):
    """S5.4: it is a failed attempt, neither a cancelled task nor a teardown."""
    queue = make_queue(work=time_out_inside, other=await_a_cancelled_child)
    await queue.start()
    for task, error_type in [(Work(), "TimeoutError"), (Other(), "CancelledError")] * 2:
        assert_task(await queue.wait(await queue.enqueue(task)), "failed", error_type=error_type)


@sqlite_only
async def test_errors_and_their_locals_are_not_kept(queue, calling):
    """S5.5: once the outcome is stored, nothing holds the exception or what its frames held."""
    watched = []

    def throw():
        held = Work()
        watched.append(weakref.ref(held))
        raise OSError("x")

    with queue.subscribe():
        assert_task(await run(queue, calling(throw)), "failed", error="x")
        # A thread may still be on its way out of the handler; the test hangs, and fails, when it is never let go.
        while watched[0]() is not None:
            await asyncio.sleep(0)
            gc.collect()


@memory_only
@pytest.mark.parametrize("source", [lambda: 1 / 0, lambda: "half", lambda: float("nan"), lambda: None])
async def test_a_faulty_source_of_jitter_costs_nothing(make_queue, clock, source):
    """S5.3: whatever the injected source raises or returns, the retry has its time."""
    queue = make_queue(random_fraction=source)
    policy = RetryPolicy.exponential(max_attempts=2, initial_delay=SECOND, jitter=True)
    record = await run(queue, fail, retry_policy=policy)
    assert SECOND * 0.8 <= record.next_attempt_at - clock.now() <= SECOND * 1.2


def odd(error):
    """Raise what `except Exception` does not catch."""
    raise Odd


@memory_only
@pytest.mark.parametrize("options", [{"retry_if": odd}, {"retry_delay": odd}, {}])
async def test_a_base_exception_of_the_application_costs_no_slot(queue, options):
    """S5.2, S5.5: a predicate, a resolver or an error text that raises any exception leaves outcome and slot alone."""
    record = await run(queue, AsyncMock(side_effect=HostileError(Odd)), retry_policy=tries(2), **options)
    assert_task(await queue.wait(record.id), "failed", error_type="HostileError")
