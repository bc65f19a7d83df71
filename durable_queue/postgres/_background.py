"""`Background`: an event loop in a thread, for what has to go on while the application blocks its own."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Coroutine
from concurrent.futures import Future
from typing import Any, TypeVar

_T = TypeVar("_T")


class Background:
    """Runs coroutines in a selector loop, which psycopg needs and Windows does not use by default."""

    def __init__(self) -> None:
        self.loop = asyncio.SelectorEventLoop()
        self._thread = threading.Thread(target=self._run, name="durable_queue postgres", daemon=True)
        self._thread.start()

    def start(self, coroutine: Coroutine[Any, Any, _T]) -> Future[_T]:
        """Begin to run a coroutine; from any thread."""
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop)

    async def run(self, coroutine: Coroutine[Any, Any, _T]) -> _T:
        """Return the result of a coroutine."""
        return await asyncio.wrap_future(self.start(coroutine))

    def stop(self) -> None:
        """Have the thread end once its coroutines have ended; from any thread."""
        self.loop.call_soon_threadsafe(self.loop.stop)

    def join(self) -> None:
        """Wait a moment for the end of the thread, so that none is left where nothing hangs."""
        self._thread.join(0.1)

    def _run(self) -> None:
        self.loop.run_forever()
        while left := asyncio.all_tasks(self.loop):
            self.loop.run_until_complete(asyncio.wait(left))
        self.loop.close()
