"""Threads for plain functions that do not outlive their work, so that a test leaves none behind."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import Future

from durable_queue._engine.threads import HandlerThreads, Job, deliver


class SingleUseThreads(HandlerThreads):
    """Runs each function in a new thread."""

    def __init__(self) -> None:
        super().__init__()
        self._started: dict[threading.Thread, Future[None]] = {}

    def _submit(self, job: Job) -> None:
        done = uncancellable_future()

        def run() -> None:
            job.run()
            deliver([job])
            done.set_result(None)

        thread = threading.Thread(target=run, name="durable_queue handler", daemon=True)
        thread.start()
        self._started[thread] = done

    async def join(self) -> None:
        """Wait until all have ended, without blocking the event loop, which their functions may need."""
        while self._started:
            await self.wait_for(next(reversed(self._started)))

    async def wait_for(self, thread: threading.Thread) -> None:
        """Wait until a thread has ended, if it is one of these."""
        if (done := self._started.get(thread)) is not None:
            await asyncio.wrap_future(done)
            thread.join()
            self._started.pop(thread, None)


def uncancellable_future() -> Future[None]:
    """Return a future for any thread and event loop, which the cancellation of one waiter leaves as it is."""
    future: Future[None] = Future()
    future.set_running_or_notify_cancel()
    return future
