"""Ctrl+C where other code handles it too: `asyncio.run` around a script, and the code in the loop over `run_each`."""

import asyncio
import signal
import sys
import threading
from contextlib import closing, suppress
from unittest.mock import Mock

import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage, run, run_each, stop_on_signals
from tests.helpers.waiting import until
from tests.script import world
from tests.script.each.functions import double

with_both = pytest.mark.parametrize("verb", [run, run_each])


@pytest.fixture(autouse=True)
def _as_on_a_terminal():
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    assert signal.signal(signal.SIGINT, before) is signal.default_int_handler


@pytest.fixture
def is_stopping(monkeypatch):
    """An event that is set once the script says that it waits for its running call."""
    event = threading.Event()
    monkeypatch.setattr("sys.stderr", Mock(write=lambda text: "1 running task" in text and event.set()))
    yield event
    event.set()


def press():
    signal.raise_signal(signal.SIGINT)


def results(verb=run_each):
    return verb([double.bind(number) for number in range(5)], MemoryQueueStorage(), progress=False)


@with_both
def test_the_first_ctrl_c_stops_a_script_under_asyncio_run(verb, is_stopping):
    """S30.8, S30.34."""
    world.hooks[0] = lambda: (press(), is_stopping.wait(10))

    async def main():
        list(results(verb))

    with pytest.raises(KeyboardInterrupt):
        asyncio.run(main())
    assert world.calls == [0]


@with_both
def test_a_ctrl_c_since_the_last_await_keeps_the_script_from_starting(verb):
    """S30.8."""

    async def main():
        press()
        list(results(verb))

    with pytest.raises(KeyboardInterrupt):
        asyncio.run(main())
    assert world.calls == []


@with_both
def test_a_script_can_clean_up_after_a_ctrl_c_and_leaves_the_handler_to_asyncio(verb):
    """S30.8."""

    async def main():
        handler = signal.getsignal(signal.SIGINT)
        press()
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        return list(results(verb)), signal.getsignal(signal.SIGINT) is handler

    assert asyncio.run(main()) == ([0, 2, 4, 6, 8], True)


@with_both
def test_a_script_in_another_thread_leaves_the_signal_alone(verb):
    """S30.8."""

    async def main():
        return await asyncio.to_thread(lambda: list(results(verb)))

    assert asyncio.run(main()) == [0, 2, 4, 6, 8]


@pytest.mark.parametrize("awaits", [False, True])
def test_a_loop_under_asyncio_run_ends_at_its_next_await_or_result(awaits, is_stopping):
    """S30.34: also in a task that the cancellation reaches only through the event loop."""
    world.hooks[1] = lambda: is_stopping.wait(10)
    steps = []

    async def loop():
        with closing(results()) as rows:
            for result in rows:
                until(lambda: 1 in world.calls)
                press()
                steps.append(result)
                if awaits:
                    await asyncio.Event().wait()

    async def main():
        async with asyncio.TaskGroup() as group:
            group.create_task(loop())

    with pytest.raises(KeyboardInterrupt):
        asyncio.run(main())
    assert (steps, world.calls) == ([0], [0, 1])


def test_a_loop_that_takes_the_cancellation_back_goes_on():
    """S30.34."""

    async def main():
        rows = results()
        first = next(rows)
        press()
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        asyncio.current_task().uncancel()
        return [first, *rows]

    assert asyncio.run(main()) == [0, 2, 4, 6, 8]


def test_asyncio_run_in_the_loop_cancels_its_coroutine_at_an_await():
    """S30.34."""
    steps = []

    async def save():
        steps.append("debit")
        press()
        steps.append("credit")
        await asyncio.Event().wait()

    with closing(results()) as rows:
        next(rows)
        with pytest.raises(KeyboardInterrupt):
            asyncio.run(save())
    assert steps == ["debit", "credit"]


def test_stop_on_signals_in_the_loop_gets_no_keyboard_interrupt():
    """S30.34."""
    received = None
    with closing(results()) as rows, suppress(KeyboardInterrupt):
        next(rows)
        with BlockingQueue(MemoryQueueStorage()) as queue, stop_on_signals(queue) as stopping:
            press()
            received = stopping.wait()
    assert received is signal.SIGINT


@pytest.mark.parametrize("order", [list, reversed])
def test_exceptions_are_monitored_until_the_last_generator_has_ended(order):
    """S30.34."""

    def is_monitored():
        tools = [tool for tool in range(6) if "durable_queue" in (sys.monitoring.get_tool(tool) or "")]
        return any(map(sys.monitoring.get_events, tools))

    both = [results(), results()]
    assert list(map(next, both)) == [0, 0]
    for rows in order(both):
        assert is_monitored()
        rows.close()
    assert not is_monitored()
