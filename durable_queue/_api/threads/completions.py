"""The blocking form of `as_completed`."""

from collections.abc import Callable, Generator
from typing import NoReturn

from durable_queue._api.threads.inline import Fallback
from durable_queue._api.threads.loop_thread import LoopThread
from durable_queue._core.engine.methods.completions import Completions
from durable_queue._core.engine.methods.waits import MIN_READ_SECONDS
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.util.frames import without_our_frames


def each_of(
    completions: Completions, open_thread: Callable[[], LoopThread]
) -> Generator[StoredTask, None, None]:
    """Yield the records as they end; one call into the loop fetches all that have ended meanwhile."""
    try:
        with without_our_frames:
            while ended := open_thread().call(completions.take, fallback=_fallback(completions)):
                yield from ended
    finally:
        # This does not wait for the loop, because the garbage collector may run it in any thread.
        completions.close()


def _fallback(completions: Completions) -> Fallback | None:
    """Return what keeps the timeout while the storage stalls the loop (S13.13)."""
    left = completions.time_left()
    return None if left is None else Fallback(_time_out, max(left.total_seconds(), MIN_READ_SECONDS))


def _time_out() -> NoReturn:
    raise TimeoutError("the storage did not answer within the timeout")
