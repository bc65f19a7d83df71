"""Waiting for what another thread or process does, where there is no event to wait on."""

import asyncio
import inspect
import time

DEADLINE = 90.0
"""Seconds after which a wait fails; within the timeout of a test, so that the last value is shown."""


def until(probe, condition=bool):
    """Return the first result of `probe` that meets the condition."""
    began = time.monotonic()
    while not condition(value := probe()):
        time.sleep(_pause(began, value))
    return value


async def eventually(probe, condition=bool):
    """Like `until`, in an event loop; `probe` may be a coroutine function."""
    began = time.monotonic()
    while not condition(value := await answer if inspect.isawaitable(answer := probe()) else answer):  # noqa: ASYNC110
        await asyncio.sleep(_pause(began, value))
    return value


def _pause(began, value):
    waited = time.monotonic() - began
    assert waited < DEADLINE, f"still {value!r} after {DEADLINE:.0f} s"
    return min(0.002 + waited / 10, 0.05)
