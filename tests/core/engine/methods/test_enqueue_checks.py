"""What is refused before anything is stored, and what comes back equal (S2.2, S1.10, S2.12)."""

import asyncio
import logging
import math
from datetime import UTC, datetime, timedelta, timezone

import attrs
import pytest

from durable_queue import (
    DurableQueueError,
    SystemQueueClock,
    TaskGraph,
    TaskNotFoundError,
    TaskStatus,
    UnknownTaskTypeError,
)
from durable_queue.testing import FAKE_START
from tests.core.engine.common import HOUR, NOW, TICK, in_graph, memory_only
from tests.core.engine.handlers import succeed
from tests.helpers.support import Anything, Other, Work, assert_untouched

MOST = timedelta(days=365)


@pytest.fixture
def queue(make_queue):
    return make_queue(work=succeed)


@memory_only
async def test_the_class_must_be_registered(queue):
    """S2.2: an object of a class that is not registered is refused by name, a subclass of one that is included."""

    @attrs.frozen
    class SpecialWork(Work):
        """Not registered."""

    for task in (Other(), SpecialWork(), {"n": 1}, None):
        with pytest.raises(UnknownTaskTypeError, match=type(task).__qualname__):
            await queue.enqueue(task)
    with pytest.raises(UnknownTaskTypeError, match="Work is a class; enqueue an instance"):
        await queue.enqueue(Work)
    with pytest.raises(UnknownTaskTypeError):
        await queue.enqueue_all([Work(), Other()])
    await assert_untouched(queue)


@pytest.mark.parametrize("priority", [2**31 - 1, -(2**31), 0])
async def test_priority_at_the_edge(queue, priority):
    """S2.2: the ends of the range are stored exactly."""
    task = await queue.get_task(await queue.enqueue(Work(), priority=priority))
    assert task.priority == priority


async def test_spans_and_instants_at_the_edge(queue, clock):
    """S2.2, S2.5: the ends of the ranges are stored exactly, and the queue runs on beside them."""
    end = datetime.max.replace(tzinfo=UTC)
    for option, value, due in (
        ("delay", timedelta(0), None),
        ("delay", TICK, FAKE_START + TICK),
        ("delay", MOST, FAKE_START + MOST),
        ("run_at", end, end),
        ("run_at", datetime(1, 1, 1, tzinfo=UTC), None),
        ("run_at", datetime(1960, 1, 1, tzinfo=UTC), None),
    ):
        task = await queue.get_task(await queue.enqueue(Work(), **{option: value}))
        assert task.next_attempt_at == due, option
    await queue.start()
    left = await queue.drain()
    assert left.scheduled == 3
    clock.advance(MOST)
    assert (await queue.drain()).scheduled == 1


async def test_far_instants_on_the_real_clock(make_queue, caplog):
    """S2.5: a timer for the end of time is no error of the event loop and holds nothing up."""
    queue = make_queue(clock=SystemQueueClock(), work=succeed)
    await queue.start()
    end = datetime.max.replace(tzinfo=UTC)
    with caplog.at_level(logging.WARNING):
        for options in ({"run_at": end}, {"run_at": end, "expires_at": end}, {"delay": MOST}):
            await queue.enqueue(Work(), **options)
            assert (await queue.wait(await queue.enqueue(Work()))).status is TaskStatus.COMPLETED
            await queue.drain()
    assert caplog.records == []


NAMES = ["", " ", "\t\n", "a\0b", "\ud800", "x" * 10_000, 7, b"k"]
SPANS = [-TICK, timedelta.min, MOST + TICK, timedelta.max, "0", -1, True, 1e18, math.inf, math.nan]
INSTANTS = [datetime.max.replace(tzinfo=timezone(-5 * HOUR)), 1_900_000_000, "2030-01-01T00:00:00Z"]
NAIVE = FAKE_START.replace(tzinfo=None)
EITHER = (ValueError, TypeError)


async def assert_refused(queue, error, match, **options):
    """Check that every way to enqueue refuses these options, without repeating a long value."""
    for call in (
        lambda: queue.enqueue(Work(), **options),
        lambda: queue.enqueue_all([Work()], **options),
        lambda: queue.enqueue_chain([Work(), Work()], **options),
        lambda: queue.enqueue_graph(in_graph(**options)),
    ):
        with pytest.raises(error, match=match) as caught:
            await call()
        assert "xxx" not in str(caught.value)


@memory_only
@pytest.mark.parametrize(
    ("option", "values", "error", "match"),
    [
        *((option, NAMES, EITHER, None) for option in ("deduplication_key", "idempotency_key", "group")),
        ("depends_on", [[name] for name in NAMES], EITHER, None),
        ("depends_on", ["an-id", None, 7, [7], [None], [["an-id"]]], TypeError, None),
        ("priority", [2**31, -(2**31) - 1, 2**63 - 1, -(2**63), 2**63, -(2**63) - 1], ValueError, "priority"),
        ("priority", [1.5, 1.0, math.nan, True, "1", None], ValueError, "priority"),
        *((option, SPANS, EITHER, option) for option in ("delay", "expires_in")),
        *((option, INSTANTS, EITHER, option) for option in ("run_at", "expires_at")),
        *((option, [NAIVE], ValueError, f"{option}.*time zone") for option in ("run_at", "expires_at")),
        ("retry_policy", ["none"], EITHER, "retry_policy"),
        ("on_dependency_failure", ["cancel"], EITHER, "on_dependency_failure"),
        ("no_such_option", [1], EITHER, "no_such_option"),
    ],
)
async def test_invalid_options_are_refused(queue, option, values, error, match):
    """S2.2, S1.7, S1.10: names are usable texts, priorities 32-bit ints, spans 0 to 365 days, instants aware."""
    for value in values:
        await assert_refused(queue, error, match, **{option: value})
    await assert_untouched(queue)


@memory_only
async def test_an_instant_and_a_span_exclude_each_other(queue):
    """S2.2: a start or an expiry is given in one way."""
    await assert_refused(queue, EITHER, "delay", run_at=FAKE_START, delay=NOW)
    await assert_refused(queue, EITHER, "expires_at", expires_at=FAKE_START, expires_in=NOW)
    await assert_untouched(queue)


@memory_only
@pytest.mark.parametrize("option", ["deduplication_key", "idempotency_key"])
async def test_keys_are_no_options_of_several_tasks(queue, option):
    """S2.6: several tasks cannot share a key."""
    for verb, tasks in (queue.enqueue_all, [Work(), Work()]), (queue.enqueue_chain, [Work()]):
        with pytest.raises(TypeError, match=option):
            await verb(tasks, **{option: "k"})
    await assert_untouched(queue)


@memory_only
@pytest.mark.parametrize("task_id", ["#1", " ", "", "a\0b", 7])
async def test_generated_ids_are_checked(make_queue, task_id):
    """S2.12: an id that starts with '#' or is no usable text is refused."""
    queue = make_queue(id_generator=lambda: task_id, work=succeed)
    with pytest.raises((ValueError, TypeError)):
        await queue.enqueue(Work())
    assert await queue.get_tasks() == []


async def test_an_automatic_name_is_no_id(queue):
    """S2.12: outside a graph nothing can depend on an automatic name."""
    for call in (
        queue.enqueue(Work(), depends_on=["#1"]),
        queue.enqueue_all([Work(), Work()], depends_on=["#1"]),
        queue.enqueue_chain([Work(), Work()], depends_on=["#2"]),
    ):
        with pytest.raises(TaskNotFoundError, match="#"):
            await call
    await assert_untouched(queue)


async def test_a_refused_batch_stores_nothing(queue, storage):
    """S2.6: when the last of many tasks is refused nothing of the batch is stored, nor announced, nor run."""
    queue.register(Anything, succeed)
    good = [Work(n) for n in range(20)]
    for bad in (Anything(1j), Other()):
        for verb in (queue.enqueue_all, queue.enqueue_chain):
            with pytest.raises(DurableQueueError):
                await verb([*good, bad])
    graph = TaskGraph()
    for task in good:
        graph.add(task)
    graph.add(Work(), priority=2**40)
    with pytest.raises(ValueError, match="priority"):
        await queue.enqueue_graph(graph)
    await asyncio.sleep(0)
    assert await storage.get_all() == []
    await assert_untouched(queue)
