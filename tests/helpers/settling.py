"""The event loop of the tests, which can tell when nothing more happens by itself.

An event loop asks its selector for input once in each turn. It lets the selector wait only if it has no callback to
run. So a selector knows when its loop is idle, without a look into asyncio. An idle loop may still wait for the thread
of SQLite or for a PostgreSQL server. The storages report that in `CallsUnderWay`.
"""

import asyncio
import selectors
import sys

from durable_queue.storage import CallsUnderWay
from tests.helpers.waiting import DEADLINE

if sys.platform == "win32":
    _DefaultLoop, _DefaultSelector = asyncio.ProactorEventLoop, asyncio.IocpProactor
else:
    _DefaultLoop, _DefaultSelector = asyncio.SelectorEventLoop, selectors.DefaultSelector


class _Selector(_DefaultSelector):
    """Ends the wait of a `settle` where its loop would otherwise go to sleep."""

    def __init__(self):
        super().__init__()
        self.waiters = []

    def select(self, timeout=None):
        if timeout == 0 or not self.waiters or CallsUnderWay.of_running_loop().count:
            return super().select(timeout)
        events = super().select(0)
        if not events:
            # Only one, because what its caller does next must settle before the next one returns.
            self.waiters[0].set()
        return events


class SettlingLoop(_DefaultLoop):
    """The default event loop of this system, in which `settle` works. Every asynchronous test runs in one."""

    def __init__(self):
        selector = _Selector()
        self.waiters = selector.waiters
        super().__init__(selector)


def run(coroutine):
    """Like `asyncio.run`, in a `SettlingLoop`."""
    with asyncio.Runner(loop_factory=SettlingLoop) as runner:
        return runner.run(coroutine)


async def settle():
    """Return when the event loop has nothing left to run, and no storage of it has a call under way.

    What does not happen by then needs time, a handler's thread or another process.
    """
    loop, is_settled = asyncio.get_running_loop(), asyncio.Event()
    assert isinstance(loop, SettlingLoop), "run this coroutine with `tests.helpers.settling.run`"
    loop.waiters.append(is_settled)
    try:
        async with asyncio.timeout(DEADLINE):
            await is_settled.wait()
    finally:
        loop.waiters.remove(is_settled)
