"""The part of `multi_process` in which all processes need the same task with a key, at the same moments.

Each stores it as an input, while the consumer stores it as a child of their parents.
"""

import asyncio
import secrets
import time
from collections import defaultdict

from durable_queue import DurableQueueError, task

BEGIN_EVERY = 0.5
"""Seconds on the monotonic clock, which all processes share."""


@task
async def draw() -> str:
    return secrets.token_hex()


@task
async def pass_on(value: str) -> str:
    return value


@task
async def parent(key: str) -> str:
    return _shared(key)


FUNCTIONS = (draw, pass_on, parent)


def _shared(key):
    """Return the output of the task with a key; its input has none, and is in the same group."""
    return pass_on.bind(draw.bind().output).options(key=key, group=key).output


async def keep_sharing(member):
    """Take part in every round until the member ends."""
    async with asyncio.TaskGroup() as group:
        while member.is_calling:
            number = int(time.monotonic() / BEGIN_EVERY) + 1
            await asyncio.sleep(number * BEGIN_EVERY - time.monotonic())
            key = f"shared-{number}"
            group.create_task(_ask(member, key, parent.bind(key), after=0))
            # At about the time of the parents' return.
            group.create_task(
                _ask(member, key, pass_on.bind(_shared(key)), after=member.chance.uniform(0, 0.05))
            )
    member.journal.note("finished")


async def _ask(member, key, call, after):
    await asyncio.sleep(after)
    try:
        member.journal.note(
            "tree", key=key, result=await member.queue.result(await member.queue.enqueue(call))
        )
    except DurableQueueError as error:
        member.journal.note("tree", key=key, error=type(error).__name__)


def check_trees(lines, changes):
    """S22.6, S23.5: yield the findings from the journal lines of all rounds, and the recorded changes by group."""
    results = defaultdict(set)
    for line in lines:
        if "result" in line:
            results[line["key"]].add(line["result"])
        elif line["error"] not in ("QueueClosedError", "QueueInUseError", "QueueStateError"):
            yield f"{line['key']}: a call raised {line['error']}"
    for key, found in results.items():
        if len(found) > 1 or changes[key] != ["enqueue"] * 2:
            yield f"{key}: {len(found)} results, and the changes {changes[key]} of the task and its input"
