"""Handlers that wait, fail or hand off as a test says, and record their calls."""

import asyncio
import threading
from datetime import timedelta

from durable_queue.testing import FAKE_START
from tests.helpers.support import Work


async def fail(task, context):
    raise RuntimeError("no")


class Handler:
    """A coroutine handler that runs until it is released, and says when it begins and when it is cancelled."""

    def __init__(self, *, swallows=0, ends=None):
        self.began = asyncio.Event()
        self.cancelled = asyncio.Event()
        self.released = asyncio.Event()
        self.starts = 0
        self.contexts = []
        self._swallows = swallows
        self._ends = ends

    async def __call__(self, task, context):
        self.starts += 1
        self.contexts.append(context)
        self.began.set()
        while True:
            try:
                await self.released.wait()
            except asyncio.CancelledError:
                self.cancelled.set()
                if self._swallows == 0:
                    raise self._ends or asyncio.CancelledError from None
                self._swallows -= 1
            else:
                return "done"


class Threaded:
    """A plain-function handler that blocks until it is released, then returns "done" or raises `error`."""

    def __init__(self, error=None):
        self.began, self.released = asyncio.Event(), threading.Event()
        self.contexts = []
        self._loop, self._error = asyncio.get_running_loop(), error

    def __call__(self, task, context):
        self.contexts.append(context)
        self._loop.call_soon_threadsafe(self.began.set)
        assert self.released.wait(10)
        if self._error:
            raise self._error
        return "done"


async def succeed(task, context):
    """A handler."""


async def hand_off(task, context):
    context.hand_off(f"r{context.attempt}")


def returning(value):
    async def handler(task, context):
        return value

    return handler


async def echo(task, context):
    """A handler that returns what it is given."""
    return task.value


class Failing:
    """A handler of `Other` that fails so many times, then succeeds."""

    def __init__(self, times):
        self.left = times
        self.starts = 0

    async def __call__(self, task, context):
        self.starts += 1
        if self.left:
            self.left -= 1
            raise RuntimeError


class Script:
    """One handler for `Work`: what each number does is settable, what happened is recorded.

    Attributes:
        fails: how many more times each of these numbers fails.
        started: the numbers in the order of their starts.
        results: what each dependent found in `context.dependency_results()`, by number.
    """

    def __init__(self, fails=()):
        self.fails = dict.fromkeys(fails, 1)
        self.started = []
        self.results = {}
        self._gates = {}
        self._reached = {}

    def hold(self, *numbers):
        """Let the attempts of these numbers wait for `let_go`."""
        for number in numbers:
            self._gates[number] = asyncio.Event()
            self._reached[number] = asyncio.Event()

    def let_go(self, *numbers):
        """Let held attempts end; several numbers end in one turn of the loop."""
        for number in numbers:
            self._gates[number].set()

    async def reached(self, *numbers):
        """Return once the handlers of these held numbers are at work."""
        for number in numbers:
            await self._reached[number].wait()

    async def __call__(self, task, context):
        self.started.append(task.n)
        if task.n in self._gates:
            self._reached[task.n].set()
            await self._gates[task.n].wait()
        if self.fails.get(task.n, 0):
            self.fails[task.n] -= 1
            raise ValueError("told to fail")
        self.results[task.n] = await context.dependency_results()
        return task.n


class HandsOff:
    """A handler that hands every attempt off; the references are what `hand_off` returned."""

    def __init__(self, reference=None, *, deadline=None):
        self.references = []
        self._reference = reference
        self._deadline = deadline

    async def __call__(self, task, context):
        deadline = self._deadline() if callable(self._deadline) else self._deadline
        self.references.append(context.hand_off(self._reference, deadline=deadline))
        return "is ignored"


class HandsOffAndWaits(Handler):
    """A handler that hands off, runs until it is released, and then raises `error` if that is set."""

    def __init__(self, reference="ref"):
        super().__init__()
        self.error = None
        self._reference = reference

    async def __call__(self, task, context):
        context.hand_off(self._reference)
        await super().__call__(task, context)
        if self.error:
            raise self.error


class Notes:
    """A handler that notes when it ran, by hours since the beginning, and with what."""

    def __init__(self, clock):
        self.ran = []
        self.keys = []
        self._clock = clock

    async def __call__(self, task, context):
        what = task.n if isinstance(task, Work) else task.value
        self.ran.append(((self._clock.now() - FAKE_START) / timedelta(hours=1), what))
        self.keys.append(context.idempotency_key)


class Counting:
    """A handler that counts its starts by number and fails as often as it is told."""

    def __init__(self, fails=None):
        self.starts: list[int] = []
        self._fails = dict(fails or {})

    async def __call__(self, task, context):
        self.starts.append(task.n)
        if self._fails.get(task.n, 0):
            self._fails[task.n] -= 1
            raise ValueError("told to fail")
        return task.n
