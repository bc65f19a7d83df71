"""Let a queue work, let its time pass, and crash it: awaited for a `DurableQueue`, not for a `BlockingQueue`."""

from __future__ import annotations

import contextvars
from collections.abc import Coroutine
from contextlib import suppress
from datetime import timedelta
from typing import Any, overload

from durable_queue.blocking import BlockingQueue
from durable_queue.clock import Duration, FakeQueueClock, as_timedelta
from durable_queue.errors import QueueClosedError
from durable_queue.health import RunState
from durable_queue.queue import DrainResult, DurableQueue, engine_of


@overload
def run_until_idle(queue: DurableQueue) -> Coroutine[Any, Any, DrainResult]: ...
@overload
def run_until_idle(queue: BlockingQueue) -> DrainResult: ...
def run_until_idle(queue: DurableQueue | BlockingQueue) -> Coroutine[Any, Any, DrainResult] | DrainResult:
    """Wait until nothing runs and nothing is ready; the clock is not moved. Await it for a `DurableQueue`.

    Returns:
        The result of `DurableQueue.drain`.
    """
    return queue.drain()


@overload
def crash(queue: DurableQueue) -> Coroutine[Any, Any, None]: ...
@overload
def crash(queue: BlockingQueue) -> None: ...
def crash(queue: DurableQueue | BlockingQueue) -> Coroutine[Any, Any, None] | None:
    """Simulate a crash of a started queue without ending the process. Await it for a `DurableQueue`.

    Its handlers are cancelled and nothing more is written. Their tasks stay running in the storage, and the next
    queue over that storage recovers them. The crashed queue cannot be used again; a `BlockingQueue` is closed, and so
    is its storage.

    A thread cannot be ended: a plain handler is asked to stop and not waited for. It begins no further step, and what
    it returns is dropped.
    """
    if not isinstance(queue, BlockingQueue):
        return _crash(queue)
    with suppress(QueueClosedError):
        queue.call(_crash(queue.asynchronous))
    # The caller may be a handler that picks the moment, and `close` refuses those.
    contextvars.Context().run(queue.close)
    return None


async def _crash(queue: DurableQueue) -> None:
    engine = engine_of(queue)
    in_threads = [attempt for attempt in engine.slots.running if attempt.has_threads]
    await engine.lifecycle.crash()
    for attempt in in_threads:
        attempt.request_cancellation()


@overload
def advance(queue: DurableQueue, clock: FakeQueueClock, delta: Duration) -> Coroutine[Any, Any, None]: ...
@overload
def advance(queue: BlockingQueue, clock: FakeQueueClock, delta: Duration) -> None: ...
def advance(
    queue: DurableQueue | BlockingQueue, clock: FakeQueueClock, delta: Duration
) -> Coroutine[Any, Any, None] | None:
    """Advance the clock, and let the queue run the tasks that become due on the way. Await it for a `DurableQueue`.

    The clock goes from one armed timer to the next, and after each the queue becomes idle before the clock
    goes on. The queue must be running, paused or in standby. No handler may wait for the clock itself: the
    queue would never become idle.

    Args:
        queue: the queue.
        clock: its clock.
        delta: the total time; not negative.
    """
    delta = as_timedelta(delta, "delta")
    if isinstance(queue, BlockingQueue):
        return queue.call(_advance(queue.asynchronous, clock, delta))
    return _advance(queue, clock, delta)


async def _advance(queue: DurableQueue, clock: FakeQueueClock, delta: timedelta) -> None:
    await _settle(queue)
    left, standby = delta, engine_of(queue).lifecycle.standby
    has_tried = False
    while True:
        # The polls for other processes fire twice a second; stopping for each would make long spans slow.
        # A standby's poll counts once after every other timer, so that it takes over on time.
        polls = queue.background_timers
        other = clock.next_timer_at(ignoring=polls)
        attempt = None if has_tried else standby.timer
        when = clock.next_timer_at(ignoring=[poll for poll in polls if poll is not attempt])
        if when is None or (tx := when - clock.now()) > left:
            break
        clock.advance(tx)
        left -= tx
        has_tried = when != other
        await _settle(queue)
    clock.advance(left)
    await _settle(queue)


async def _settle(queue: DurableQueue) -> None:
    """Wait until a started queue has done all that its run state allows."""
    engine = engine_of(queue)
    engine.check_can_wait("advance")
    await engine.lifecycle.standby.wait_for_try()
    if queue.run_state is RunState.PAUSED:
        engine.writer.wake()
        await engine.notifier.until(lambda: not engine.slots.attempts and engine.writer.is_idle)
    if queue.run_state not in (RunState.PAUSED, RunState.STANDBY):
        await queue.drain()
