"""A third scenario for the kills at each write: a program whose changes have to arrive in order."""

from tests.stress.torture.outbox import STRICT
from tests.stress.torture.process_run import HOUR, SECOND, ProcessRun, finish

ITEM = "item"


async def play_order(run: ProcessRun) -> None:
    """Go through all of it."""
    await send_a_backlog(run)
    await cancel_and_retry(run)
    await append_with_the_clock_set_back(run)
    await stop_at_failures(run)
    # The start of the next process would repair a task that was left waiting.
    assert not await run.queue.get_tasks(status="waiting")


async def finish_order(run: ProcessRun) -> None:
    """Append to what the killed process has left, before the recovery and after it; then end everything."""
    await run.outbox.append(run.queue, ITEM, {f"before {run.clock.now()}": "flaky"}, priority=9)
    await run.ask("start")
    await run.outbox.append(run.queue, ITEM, {f"after {run.clock.now()}": "plain"}, priority=9)
    await run.outbox.append(run.queue, STRICT, {f"late {run.clock.now()}": "plain"})
    await run.pass_time()
    while await run.outbox.end_stop(run.queue, "cancel"):
        await run.pass_time()
    await finish(run)


async def send_a_backlog(run: ProcessRun) -> None:
    """Have each kind of end release the next task, and then try to send an outdated call after a purge."""
    await run.outbox.append(run.queue, ITEM, {"a": "flaky", "b": "doomed", "c": "parent"})
    await run.outbox.append(run.queue, "other item", {"x": "plain", "y": "plain"})
    await run.ask("start")
    await run.outbox.append(run.queue, ITEM, {"d": "doomed parent", "e": "plain"}, priority=1)
    await run.pass_time()
    await run.ask("purge")
    await run.outbox.retry(run.queue, ITEM, "b")


async def cancel_and_retry(run: ProcessRun) -> None:
    """Cancel two tasks in the middle, give one its place again, and cancel the first."""
    await run.outbox.append(run.queue, ITEM, {"f": "plain"}, delay=HOUR)
    await run.outbox.append(run.queue, ITEM, {"g": "flaky", "h": "plain", "i": "plain"})
    await run.outbox.cancel(run.queue, ITEM, "h")
    await run.outbox.cancel(run.queue, ITEM, "g")
    await run.outbox.retry(run.queue, ITEM, "g")
    await run.outbox.cancel(run.queue, ITEM, "f")
    await run.pass_time()


async def append_with_the_clock_set_back(run: ProcessRun) -> None:
    """Append through another queue. Each cancel makes the next task look for its place."""
    await run.outbox.append(run.queue, ITEM, {"j": "flaky", "unwanted": "plain", "k": "flaky"}, delay=SECOND)
    await run.outbox.cancel(run.queue, ITEM, "unwanted")
    run.clock.set(run.clock.now() - 5 * SECOND)
    async with run.as_guest():
        await run.outbox.append(run.queue, ITEM, {"l": "plain", "m": "plain"})
    await run.outbox.cancel(run.queue, ITEM, "l")
    await run.pass_time(9 * SECOND)


async def stop_at_failures(run: ProcessRun) -> None:
    """Have a strict group stop twice, and end one stop by a cancel and the other by a deletion."""
    await run.outbox.append(run.queue, STRICT, {"p": "doomed", "q": "plain", "r": "doomed parent"})
    await run.pass_time()
    await run.outbox.append(run.queue, STRICT, {"s": "plain"})
    for verb in "cancel", "delete":
        assert await run.outbox.end_stop(run.queue, verb)
        await run.pass_time()
