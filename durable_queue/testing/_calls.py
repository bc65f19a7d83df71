"""Ends the calls, such as `complete_hand_off`, that wait for simulated time although they do not move the clock."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import TypeVar

from durable_queue.queue import DurableQueue, engine_of
from durable_queue.testing._block import Block
from durable_queue.testing._endless import Endless

T = TypeVar("T")


async def within_patience(call: Awaitable[T], queue: DurableQueue, block: Block, patience: float) -> T:
    """Return the answer of a call, or raise QueueStateError if it is stuck and nothing happens for that long."""
    loop = asyncio.get_running_loop()
    endless: Endless | None = None
    timer: asyncio.TimerHandle

    def progress() -> tuple[float, int]:
        return block.clock.monotonic(), sum(engine_of(one).notifier.writes for one in block.queues)

    def look(before: tuple[float, int]) -> None:
        nonlocal endless, timer
        if progress() == before and (endless := _why_stuck(queue, block, patience)):
            limit.reschedule(loop.time())
        else:
            timer = loop.call_later(patience, look, progress())

    timer = loop.call_later(patience, look, progress())
    try:
        # Not in an asyncio task of its own, which would change the order of the test's calls.
        async with asyncio.timeout(None) as limit:
            return await call
    except TimeoutError:
        if endless is None:
            raise
    finally:
        timer.cancel()
    raise await endless.error(queue, (), patience)


def _why_stuck(caller: DurableQueue, block: Block, patience: float) -> Endless | None:
    """Return None for a call that is only slow, or whose own limit in real time will end it with a better error."""
    why = (
        f"nothing has happened for {patience:g} real seconds (patience); {{}}. This call does not move the clock, so "
        "call advance before it. The call may still take effect"
    )
    for queue in block.queues:
        engine = engine_of(queue)
        reports = {one.task.id: one.early_report for one in list(engine.slots.attempts.values())}
        if ids := [task_id for task_id, report in reports.items() if report and not report[1].done()]:
            return Endless(
                why.format("the report of a hand-off waits until the task's function returns"), ids
            )
        if queue is not caller and engine.status.is_started and engine.faults.is_failing:
            return Endless(why.format("the queue that has to answer waits for its storage_retry_delay"))
    return None
