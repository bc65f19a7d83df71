"""The warning about a wait under a fake clock that nobody moves."""

import asyncio
import datetime as dt

import pytest
from freezegun import freeze_time

from durable_queue import DurableQueue, FakeQueueClock, RateLimit
from durable_queue._core.engine.advice import standstill
from durable_queue.testing import FAKE_START, advance, simulate
from tests.core.engine.common import HOUR, SECOND, memory_only, pass_turns, run_all, tries
from tests.core.engine.handlers import fail, succeed
from tests.helpers.support import Other, Work

pytestmark = memory_only

TURNS = 30
"""Enough turns of the event loop for several looks, once the patience is zero."""


@pytest.fixture
async def begin_wait(monkeypatch):
    """Lets a wait go on for several looks at its tasks, and ends it after the test."""
    waits = []

    async def begin(waiting, each_turn=lambda: None):
        monkeypatch.setattr(standstill, "PATIENCE", 0)
        waits.append(asyncio.ensure_future(waiting))
        for _ in range(TURNS):
            await pass_turns(1)
            each_turn()
        return waits[-1]

    yield begin
    for wait in waits:
        wait.cancel()


def warnings(caplog):
    return [message for message in caplog.messages if "the fake clock stands still" in message]


@pytest.mark.parametrize("why", ["retry", "delay of a dependency", "rate"])
async def test_a_task_that_waits_for_a_time_is_named_once(queue, clock, caplog, begin_wait, why):
    queue.register(Other, succeed)
    queue.register(Work, fail, rate_limit=RateLimit(1, per=HOUR) if why == "rate" else None)
    if why == "retry":
        last = await queue.enqueue(Work(), retry_policy=tries(2, HOUR))
    elif why == "rate":
        _, last = await queue.enqueue_all([Work(1), Work(2)])
    else:
        last = await queue.enqueue(Other(), depends_on=[await queue.enqueue(Work(), delay=HOUR)])
    await run_all(queue)

    waiting = await begin_wait(queue.wait(last))
    await begin_wait(anext(queue.as_completed([last])))

    [warning] = warnings(caplog)
    assert "'work'" in warning
    assert "advance(" in warning
    await advance(queue, clock, HOUR)
    assert (await waiting).status.is_terminal


async def test_a_clock_that_moves_gets_no_warning(make_queue, clock, caplog, begin_wait):
    queue = make_queue(work=succeed)
    late = await queue.enqueue(Work(), delay=HOUR)
    await run_all(queue)

    await begin_wait(queue.wait(late), lambda: clock.advance(SECOND))

    assert warnings(caplog) == []


async def test_a_wait_for_outside_work_gets_no_warning(make_queue, caplog, begin_wait):
    async def hand_off(task, context):
        return context.hand_off("job")

    queue = make_queue(work=hand_off, other=succeed)
    outside = await queue.enqueue(Work())
    await queue.enqueue(Other(), delay=HOUR)
    await run_all(queue)

    await begin_wait(queue.wait(outside))

    assert warnings(caplog) == []


async def test_the_warning_waits_until_no_task_runs(make_queue, caplog, begin_wait):
    began, may_end = asyncio.Event(), asyncio.Event()

    async def slow(task, context):
        began.set()
        await may_end.wait()

    queue = make_queue(work=succeed, other=slow)
    late = await queue.enqueue(Work(), delay=HOUR)
    await queue.enqueue(Other())
    await queue.start()
    await began.wait()

    await begin_wait(queue.wait(late))
    before = warnings(caplog)
    may_end.set()
    await queue.drain()
    await pass_turns(TURNS)

    assert (before, len(warnings(caplog))) == ([], 1)


async def hang(task, context):
    await asyncio.Event().wait()


@pytest.mark.parametrize(("timeout", "count"), [(60, 1), (None, 0)])
@pytest.mark.parametrize("wait", ["wait", "drain"])
async def test_a_running_task_is_named_if_it_has_a_timeout(queue, caplog, begin_wait, wait, timeout, count):
    queue.register(Work, hang, timeout=timeout)
    task_id = await queue.enqueue(Work())
    await queue.start()

    await begin_wait(queue.wait(task_id) if wait == "wait" else queue.drain())

    assert [("its timeout" in one, "simulate" in one) for one in warnings(caplog)] == [(True, True)] * count
    await queue.stop(grace=0)


async def test_a_drain_with_a_horizon_names_the_task_that_it_waits_for(make_queue, caplog, begin_wait):
    queue = make_queue(work=succeed)
    await queue.enqueue(Work(), delay=3)
    await queue.start()

    await begin_wait(queue.drain(within=3, timeout=10))

    [warning] = warnings(caplog)
    assert "'work' waits for a later time" in warning
    assert "simulate" in warning


@pytest.mark.parametrize(("grace", "count"), [(5, 1), (None, 0)])
async def test_a_stop_names_a_running_task_if_it_has_a_grace(make_queue, caplog, begin_wait, grace, count):
    queue = make_queue(work=hang)
    await queue.enqueue(Work())
    await queue.start()
    await pass_turns(TURNS)

    await begin_wait(queue.stop(grace=grace))

    assert ["its grace" in one for one in warnings(caplog)] == [True] * count
    await queue.stop(grace=0)


async def test_a_simulation_gets_no_warning(storage, caplog, begin_wait):
    with simulate():
        async with DurableQueue(storage, stop_grace=0) as queue:
            queue.register(Work, hang, timeout=60)
            await begin_wait(queue.wait(await queue.enqueue(Work())))

    assert caplog.messages == []


@freeze_time("2027-01-01", real_asyncio=True)
@pytest.mark.parametrize(
    ("start", "run_at", "count"),
    [
        (None, "2027-01-01T03:00Z", 1),
        (None, "2026-12-31T00:00Z", 0),
        (None, "2029-12-31T00:00Z", 0),
        (None, "2030-01-02T00:00Z", 0),
        (FAKE_START, "2027-01-01T03:00Z", 0),
    ],
)
async def test_a_run_at_from_the_real_clock_is_named_if_the_fake_one_has_no_start(
    storage, caplog, start, run_at, count
):
    async with DurableQueue(storage, clock=FakeQueueClock(start), start=False) as queue:
        queue.register(Work)
        await queue.enqueue(Work(), run_at=dt.datetime.fromisoformat(run_at))

    assert ["start=datetime.now(UTC)" in one for one in caplog.messages] == [True] * count


@freeze_time("2027-01-01", real_asyncio=True)
@pytest.mark.parametrize("option", ["expires_at", "deadline", "until"])
async def test_so_is_any_other_time_of_a_task(storage, caplog, option):
    time = {option: dt.datetime.fromisoformat("2027-01-01T03:00Z")}

    async def work(task, context):
        (context.hand_off if option == "deadline" else context.postpone)(**time)

    async with DurableQueue(storage, clock=FakeQueueClock()) as queue:
        queue.register(Work, work)
        await queue.enqueue(Work(), **(time if option == "expires_at" else {}))
        await queue.drain()

    assert sum(f"a time in {option}= that has passed" in one for one in caplog.messages) == 1
