"""Two batched functions for `batch_scenario` and `script_batch_sweep`, and their plain results for one item.

Each call writes a line of JSON to the file `calls` in the working directory. The judge empties it after each process.
"""

import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from durable_queue import Call, RetryPolicy, TaskContext, batched, task
from tests.stress.torture import script

SIZE = 3
TYPES = ("stamp", "upper")

BAD, POISON = "bad", "poison"
"""The item that gets an exception in the place of its result, and the one that makes its whole call raise."""

FLAKY = "flaky"
"""The first call of each process with this ink raises."""

during_next_call: list[Callable[[], Awaitable[None]]] = []


class RefusedError(Exception):
    """One of the items is poison."""


def note(kind: str, **facts: Any) -> None:
    script.note(json.dumps({"kind": kind, **facts}))


def plain(function: str, item: str, ink: str | None) -> str | Exception:
    """Return what a function returns or raises for a list of one item."""
    if function == "upper":
        return item.upper()
    return {BAD: ValueError(BAD), POISON: RefusedError(POISON)}.get(item, f"{item} in {ink}")


@task(
    type="stamp",
    # Enough for one failure in each process of a round.
    retry_policy=RetryPolicy.fixed(max_attempts=5, delay=0.01),
    retry_if=lambda error: isinstance(error, OSError),
)
@batched(SIZE, split_on=RefusedError)
async def stamp(items: list[str], ink: str) -> list[str | Exception]:
    error = RefusedError(POISON) if POISON in items else None
    if ink == FLAKY and f'"ink": "{FLAKY}"' not in Path(script.CALLS).read_text():  # noqa: ASYNC240
        error = OSError("as scripted")
    keys = TaskContext.idempotency_keys()
    note("call", function="stamp", items=items, ink=ink, keys=keys, raises=error is not None)
    while during_next_call:
        await during_next_call.pop()()
    if error:
        raise error
    return [plain("stamp", item, ink) for item in items]


@task(type="upper", cache=True)
@batched(SIZE)
def upper(items: list[str]) -> list[str]:
    # A cached call gets a new key at each start of its run.
    note("call", function="upper", items=items, ink=None, keys=None, raises=False)
    return [item.upper() for item in items]


# Each task is named after the item that its function has to get.


def stamps(ink: str, *items: str) -> list[Call[str]]:
    return [stamp.bind(item, ink).options(name=item) for item in items]


def uppers(*items: str) -> list[Call[str]]:
    return [upper.bind(item).options(name=item) for item in items]


def stamps_of_uppers(ink: str, *items: str) -> list[Call[str]]:
    """Return calls whose items are outputs."""
    return [
        stamp.bind(call.output, ink).options(name=item.upper())
        for item, call in zip(items, uppers(*items), strict=True)
    ]
