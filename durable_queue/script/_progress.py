"""Shows how far a run is: to the caller's function, or with a bar."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, TypeAlias

from durable_queue.blocking import BlockingQueue
from durable_queue.events import TaskCompleted
from durable_queue.script._messages import is_on_terminal, say, summary
from durable_queue.tasks import TaskStatus

if TYPE_CHECKING:
    from durable_queue.script._bar import Bar

Progress: TypeAlias = Callable[[dict[TaskStatus, int]], object] | bool | None
"""The argument `progress` of `run`."""

Tick: TypeAlias = Callable[[], None]
"""Shows the progress as it is now."""


@contextmanager
def showing(progress: Progress, queue: BlockingQueue, title: str, hits: int) -> Iterator[Tick]:
    """Show the progress of a run inside the block.

    Args:
        progress: how the caller wants it shown.
        queue: has the run, and is still paused.
        title: what stands before a bar.
        hits: how many tasks the cache has completed so far.
    """
    if callable(progress):
        yield _reporter(progress, queue)
    elif (
        sys.stderr is not None and (_has_screen() if progress is None else progress) and (bar := _bar(title))
    ):
        yield from _drawing(queue, bar, hits)
    else:
        yield lambda: None


def _has_screen() -> bool:
    shell = sys.modules["IPython"].get_ipython() if "IPython" in sys.modules else None
    return hasattr(shell, "kernel") or is_on_terminal()


def _reporter(report: Callable[[dict[TaskStatus, int]], object], queue: BlockingQueue) -> Tick:
    reported: dict[TaskStatus, int] = {}

    def tick() -> None:
        if (counts := queue.counts()) != reported:
            reported.update(counts)
            report(counts)

    return tick


def _bar(title: str) -> Bar | None:
    try:
        from durable_queue.script._bar import Bar  # noqa: PLC0415 - only a script that draws a bar loads tqdm
    except Exception:  # noqa: BLE001 - tqdm reads its settings from the environment when it is imported
        return None
    return Bar(title)


def _drawing(queue: BlockingQueue, bar: Bar, hits: int) -> Iterator[Tick]:
    counts = queue.counts()

    def tick() -> None:
        nonlocal counts, hits
        hits += sum(isinstance(event, TaskCompleted) and event.skipped for event in completions.take())
        counts = queue.counts()
        bar.show(counts, hits)

    with queue.subscribe(TaskCompleted, buffer=sys.maxsize) as completions, bar.on_screen():
        yield tick
    say(summary(counts, hits))
