"""`run`: the one call that makes task functions a script which can be run again."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from types import ModuleType
from typing import Any, TypeVar

import durable_queue
from durable_queue.calls import Call

__all__ = ["run"]

T = TypeVar("T")


def run(
    call: Call[T],
    storage: str | os.PathLike[str] | durable_queue.QueueStorage,
    *,
    tasks: Iterable[object] | ModuleType | None = None,
    fresh: bool = False,
    progress: Callable[[dict[durable_queue.TaskStatus, int]], object] | bool | None = None,
    **options: Any,
) -> T:
    """Run a call with all the tasks that it makes, and return its result.

    The storage holds one run, which is known by its function, its arguments and the working directory. After a
    failure, Ctrl+C or a crash, the same call goes on: it retries what has failed and repeats nothing that has
    completed. It says on stderr which edits it does not take up. If no uncached work would be repeated, it begins anew
    instead, provided that it has cached calls or that the function of the call has changed. Once a run has returned,
    the next one begins anew, and only the results of functions with ``cache=True`` are kept.

    Args:
        call: from ``function.bind(...)``.
        storage: the path of a SQLite file, a ``postgresql://`` address, or a storage that is not open. It is closed
            at the end.
        tasks: all the task functions, as for `DurableQueue`. By default those of the module of the call's function.
        fresh: whether to begin anew even if the last run is unfinished. The cache is kept.
        progress: by default a bar is drawn on a terminal and in a notebook. False draws none, and True always draws
            one. A function gets the counts by status instead, in the caller's thread, whenever they have changed.
        options: those of `DurableQueue`, such as `max_concurrent_tasks`, except `retention` and `standby`.

    Raises:
        TaskFailedError: the call or a task that it has spawned has failed, and all other work is done.
        QueueStateError: the storage has an unfinished run of another call, or the tasks of an application. Or the run
            waits for something that cannot come, or needs outputs that were deleted.
        StorageError: the storage was deleted during the run.
        QueueInUseError: another process is using the storage.
        KeyboardInterrupt: after Ctrl+C, once the running tasks have ended.
    """
    # Loaded here, so that a tool which only prints its help does not pay for the queue.
    from durable_queue._script.session import run_to_end  # noqa: PLC0415
    from durable_queue._util.frames import without_our_frames  # noqa: PLC0415

    with without_our_frames:
        return run_to_end(call, storage, tasks=tasks, fresh=fresh, progress=progress, options=options)
