"""Handlers that are called alone."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from durable_queue import (
    HandOffError,
    PayloadError,
    QueueStateError,
    TaskCancelledError,
    TaskContext,
    TaskStateError,
    task,
)
from durable_queue.testing import FAKE_START, make_context, outline
from tests.testing.conftest import HOUR


@task
def fetch(url: str) -> int:
    return len(url)


@task
def total(sizes: list[int]) -> int:
    return sum(sizes)


def test_the_context_shows_its_facts(clock):
    """S24.2: those that are given, and defaults for the rest."""
    facts = {"task_id": "a", "task_type": "b", "group": "c", "attempt": 2, "max_attempts": 3}
    facts |= {"idempotency_key": "d", "deduplication_key": "e", "cancellation_requested": True}
    context, usual = make_context(**facts, clock=clock, dependency_results={"f": (1, 2)}), make_context()
    clock.advance(HOUR)

    assert {name: getattr(context, name) for name in facts} == facts
    assert asyncio.run(context.dependency_results()) == {"f": [1, 2]}
    assert (context.now(), usual.now()) == (FAKE_START + HOUR, FAKE_START)
    assert (usual.attempt, usual.idempotency_key, usual.cancellation_requested) == (1, usual.task_id, False)


@pytest.mark.parametrize(
    ("facts", "error", "message"),
    [
        ({"attempts": 2}, TypeError, "'attempts'; known are attempt, "),
        ({"attempt": 0}, ValueError, "attempt must be at least 1"),
        ({"attempt": 2, "max_attempts": 1}, ValueError, "max_attempts must be at least 2"),
        ({"group": 1}, TypeError, "group must be a string"),
        ({"steps": ["one"]}, TypeError, "steps must be a dict"),
        ({"clock": FAKE_START}, TypeError, "clock must be a QueueClock"),
    ],
)
def test_wrong_facts_are_refused(facts, error, message):
    """S24.2: by their names."""
    with pytest.raises(error, match=message):
        make_context(**facts)


def test_it_is_the_current_one_in_its_block():
    """S24.2, S22.7: also for coroutines, and until the block ends."""

    async def current():
        return TaskContext.current()

    with make_context() as outer:
        with make_context() as inner:
            assert asyncio.run(current()) is inner.call(current()) is inner
        assert TaskContext.current() is outer
    with pytest.raises(QueueStateError, match="make_context"):
        TaskContext.current()


def test_the_steps_of_a_plain_handler_run_in_its_thread():
    """S24.2: stored ones are skipped, others may nest or come from a pool, and no thread is left."""
    before = set(threading.enumerate())

    def step(name, function):
        return context.call(context.step(name, function))

    with make_context(steps={"done": None}) as context, ThreadPoolExecutor(2) as pool:
        assert list(pool.map(step, "ab", [int, str])) == [0, ""]
        assert step("done", pytest.fail) is None
        assert step("outer", lambda: (step("inner", threading.get_ident),)) == (threading.get_ident(),)

    assert context.steps.keys() == {"done", "a", "b", "inner", "outer"}
    assert set(threading.enumerate()) <= before


async def test_steps_follow_the_rules_of_an_attempt():
    """S24.2: a name serves once, a step cannot spawn, is awaited, and returns what can be stored."""
    context = make_context()
    assert await context.step("one", asyncio.sleep, 0, 1) == 1
    assert context.call(context.step("plain", int)) == 0
    with pytest.raises(ValueError, match="used before"):
        await context.step("one", int)
    with pytest.raises(TaskStateError, match="a step cannot spawn"):
        await context.step("two", context.spawn, fetch.bind("a"))
    with pytest.raises(PayloadError):
        await context.step("three", object)
    with pytest.raises(TaskStateError, match="'four' was never awaited"), context:
        context.step("four", int)

    assert context.steps == {"one": 1, "plain": 0}


def test_what_a_handler_has_asked_for_can_be_read():
    """S24.2: spawns, progress, a postponement or a hand-off."""
    context, other = make_context(), make_context()
    context.spawn(fetch.bind("a"), key="a")
    context.report_progress(0.5, "half")
    context.postpone(delay=HOUR)
    with pytest.raises(HandOffError):
        context.hand_off()
    reference = other.hand_off(deadline=FAKE_START + HOUR)

    assert outline(context.spawned) == outline([(fetch.bind("a"), {"key": "a"})])
    assert [(report.fraction, report.message) for report in context.progress] == [(0.5, "half")]
    assert (context.postponed_until, context.hand_off_reference) == (FAKE_START + HOUR, None)
    assert (other.hand_off_reference, other.hand_off_deadline) == (reference, FAKE_START + HOUR)
    assert (other.postponed_until, other.spawned) == (None, [])


async def test_a_handler_can_be_asked_to_stop():
    """S24.2: while it waits for that."""
    context = make_context()
    waiting = asyncio.create_task(context.wait_cancelled())
    await asyncio.sleep(0)
    assert not waiting.done()
    context.request_cancellation()
    await waiting
    with pytest.raises(TaskCancelledError):
        context.raise_if_cancelled()


def test_outlines_tell_calls_apart():
    """S24.3: by function, arguments, options and default, at any depth."""

    def returns():
        call = fetch.bind("a")
        inputs = [call.output, call.output_or(0), call.options(key="k").output, fetch.bind("b").output]
        return [{"sum": total.bind([one]).output} for one in [*inputs, total.bind("a").output, call]]

    outlines = outline(returns())
    assert outlines == outline(returns())
    assert all(outlines.count(one) == 1 for one in outlines)
    assert outline(fetch.bind("a").output_or(0)) == {
        "output_of": f"{__name__}.fetch",
        "arguments": {"url": "a"},
        "options": {},
        "default": 0,
    }
