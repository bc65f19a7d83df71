"""A fourth scenario for the kills at each write: tasks of batched functions, which `batch_law` judges."""

import os
from pathlib import Path
from typing import Any

from durable_queue import Call
from tests.stress.torture.batch_functions import (
    BAD,
    FLAKY,
    POISON,
    during_next_call,
    note,
    stamp,
    stamps,
    stamps_of_uppers,
    upper,
    uppers,
)
from tests.stress.torture.process_run import DAY, SECOND, ProcessRun, finish
from tests.stress.torture.script import CALLS

SLOTS = 2


async def play_batches(run: ProcessRun) -> None:
    """Go through all of it."""
    _prepare(run)
    await send_a_backlog(run)
    await split_and_retry(run)
    await cancel_and_hold_during_a_call(run)
    await pass_outputs_and_hit_the_cache(run)
    await _release(run)
    await run.pass_time()


async def finish_batches(run: ProcessRun) -> None:
    """Run what the killed process has left, first with its holds and then without."""
    _prepare(run)
    await run.ask("start")
    await run.pass_time(DAY)
    await _release(run)
    await finish(run)


def take_lines(folder: Path) -> list[str]:
    """Return the lines of the last process of a round, and remove them."""
    file = folder / CALLS
    lines = file.read_text().splitlines() if file.exists() else []
    file.unlink(missing_ok=True)
    return lines


async def send_a_backlog(run: ProcessRun) -> None:
    """Have more calls than slots, with two inks in turn. One item is bad, one is cancelled, and one is held."""
    red = stamps("red", "a", BAD, "b", "unwanted", "c", "d", "e")
    blue = stamps("blue", "f", "held", "g", "h", "i", "j", "k")
    await _enqueue(run, [call for pair in zip(red, blue, strict=True) for call in pair])
    await _cancel(run, "unwanted")
    await _hold(run, "held")
    await run.ask("start")
    await run.pass_time()


async def split_and_retry(run: ProcessRun) -> None:
    """Have one call split until its poison is alone, beside one that raises and is retried."""
    await _enqueue(run, [*stamps("green", "l", POISON, "m", "n"), *stamps(FLAKY, "o", "p", "q")])
    await run.pass_time(9 * SECOND)


async def cancel_and_hold_during_a_call(run: ProcessRun) -> None:
    """Cancel one item of a call that has begun, and hold another. Both complete unless a kill interrupts the call."""

    async def interfere() -> None:
        await _cancel(run, "cancelled late")
        await _hold(run, "held late")

    await _enqueue(run, stamps("black", "cancelled late", "held late", "r"), delay=SECOND)
    during_next_call.append(interfere)
    await run.pass_time(9 * SECOND)
    assert not during_next_call


async def pass_outputs_and_hit_the_cache(run: ProcessRun) -> None:
    """Call a cached function in threads, with equal items at once and later, and use its outputs as items."""
    await _enqueue(run, [*uppers("s", "s", "t"), *stamps_of_uppers("red", "t", "u", "v", "w")])
    await run.pass_time(9 * SECOND)
    await _enqueue(run, uppers("s", "x", "u", "x", "y"))
    await run.pass_time(9 * SECOND)


def _prepare(run: ProcessRun) -> None:
    os.chdir(run.folder)
    Path(CALLS).touch()
    run.renew(SLOTS)
    run.queue.register(stamp)
    run.queue.register(upper)


async def _enqueue(run: ProcessRun, calls: list[Call[str]], **options: Any) -> None:
    note("enqueued", ids=await run.queue.enqueue_all(calls, **options))


async def _id_of(run: ProcessRun, item: str) -> str:
    (task,) = await run.queue.get_tasks(name=item)
    return task.id


async def _cancel(run: ProcessRun, item: str) -> None:
    note("cancelling", item=item)
    await run.queue.cancel(await _id_of(run, item))
    note("cancelled", item=item)


async def _hold(run: ProcessRun, item: str) -> None:
    await run.queue.hold(await _id_of(run, item))
    note("held", item=item)


async def _release(run: ProcessRun) -> None:
    for task in await run.queue.get_tasks(only_held=True):
        note("releasing", item=task.name)
        await run.queue.release(task.id)
