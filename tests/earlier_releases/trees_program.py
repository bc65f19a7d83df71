"""A program for this release and for 0.3.0: ``trees_program.py STORE KEYS COMMAND...`` prints a line for each command.

The store is a SQLite file or the address of a PostgreSQL database, and the keys are separated by commas.
"""

import asyncio
import itertools
import json
import sys
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from functools import wraps
from importlib.util import find_spec

import durable_queue
from durable_queue import DurableQueue, FakeQueueClock, RateLimit, task
from durable_queue.encryption import Keys
from durable_queue.testing import advance, run_until_idle
from durable_queue_sqlite import SqliteQueueStorage


@dataclass
class Report:
    """What is right in every release, and how the arguments came, which depends on the release that stored them."""

    content: object
    received: str = field(default="", compare=False)


def watched(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        report = function(*args, **kwargs)
        return Report(report.content, f"{report.received} from {args} and {kwargs}")

    return wrapper


@task
def read(page: int, prefix: str = "p") -> str:
    return f"{prefix}{page}"


@task
def fail() -> str:
    raise ValueError


@task
def join(pages: dict[int, str], separator: str = " ", **labels: str) -> Report:
    text = separator.join(pages[number] for number in sorted(pages))
    return Report([text, sorted(labels.values())], f"{pages} {labels}")


@task
@watched
def price(net: Decimal, /, count: int = 1, unit: str = "kg", *notes: str, tax: int = 0, **extra) -> Report:
    return Report([str(net * count + tax), unit, list(notes), extra])


@task
def book() -> Report:
    return join.bind({page: read.bind(page).output for page in (2, 10, 1)}, title="T", author="A").output


@task
def shelf() -> dict[str, Report]:
    return {
        "z": price.bind(Decimal(2), unit=read.bind(prefix="box", page=6).output, count=3).output,
        "a": join.bind(
            separator="+", pages={2: fail.bind().output_or("none"), 1: read.bind(1).output}
        ).output,
    }


@task
def add(numbers: list[int], start: int = 0) -> int:
    return sum(numbers, start)


@task
def count_nodes(depth: int) -> int:
    return (
        add.bind([count_nodes.bind(depth=depth - 1).output for _ in range(2)], start=1).output if depth else 1
    )


TASKS = [read, fail, join, price, book, shelf, add, count_nodes]

TREES = {
    "inputs": (
        join.bind(pages={page: read.bind(page, prefix="q").output for page in (10, 9)}, z="last", a="first"),
        Report(["q9 q10", ["first", "last"]]),
    ),
    "keywords": (
        price.bind(Decimal("1.5"), tax=1, count=2, z={"y": 1, "x": 2}),
        Report(["4.0", "kg", [], {"z": {"x": 2, "y": 1}}]),
    ),
    "positions": (price.bind(Decimal(1), 2, "g", "ripe", "red"), Report(["2", "g", ["ripe", "red"], {}])),
    "book": (book.bind(), Report(["p1 p2 p10", ["A", "T"]])),
    "shelf": (shelf.bind(), {"z": Report(["6", "box6", [], {}]), "a": Report(["p1+none", []])}),
    "depth": (count_nodes.bind(2), 7),
}
"""For each name, the root call and its result."""

BEGUN = ("book", "shelf")
"""These roots always run before the store is left, so that one release stores all the calls that make a `Report`."""

if find_spec("pydantic"):
    from pydantic import BaseModel

    class Patch(BaseModel):
        name: str | None = None
        email: str | None = None

    @task
    def update(patch: Patch, note: str) -> Report:
        return Report([patch.name, patch.email, note], str(sorted(patch.model_fields_set)))

    @task
    def make_patch(name: str) -> Patch:
        return Patch(name=name)

    @task
    def name_of(patch: Patch) -> str | None:
        return patch.name

    TASKS += [update, make_patch, name_of]
    TREES["model"] = (update.bind(Patch(name="Ada"), note=read.bind(1).output), Report(["Ada", None, "p1"]))
    TREES["model as output"] = (name_of.bind(patch=make_patch.bind(name="Ada").output), "Ada")


async def write(queue, clock):
    """Store each tree many times: with none of its tasks run, with one, with two, and so on to its end."""
    queue.add_rate_limit("one at a time", RateLimit(1, per=60))
    await queue.start(paused=True)
    priorities = itertools.count()
    for name, (call, _) in TREES.items():
        for steps in itertools.count(int(name in BEGUN)):
            # The newest tree goes first, so the others stay as they were left.
            root = await queue.enqueue(call, name=name, group=f"{name} {steps}", priority=next(priorities))
            for _ in range(steps):
                await advance(queue, clock, 60)
                await queue.resume()
                await run_until_idle(queue)
                await queue.pause()
            if (await queue.get_task(root)).status.is_terminal:
                break


async def groups(queue, _):
    return sorted({record.group for record in await queue.get_tasks()})


async def work(queue, _):
    await queue.start()
    await run_until_idle(queue)


async def records(queue, _):
    return {
        one.id: {
            "status": str(one.status),
            "is_encrypted": one.is_encrypted,
            "payload": one.payload,
            "result": one.result,
        }
        for one in await queue.get_tasks()
    }


async def results(queue, _):
    """Return for each tree its result as text, and whether that result is right."""
    found = {}
    for name, (_call, expected) in TREES.items():
        for root in await queue.get_tasks(name=name):
            result = await queue.result(root.id, timeout=0)
            found[root.group] = {"text": repr(result), "is_right": result == expected}
    return found


async def main(store, keys, *commands):
    if store.startswith("postgresql:"):
        from durable_queue.postgres import PostgresQueueStorage as Storage  # noqa: PLC0415 - it needs psycopg

        storage = Storage(store)
    else:
        storage = SqliteQueueStorage(store, synchronous="NORMAL")
    # What the writer has stored is due for every later program.
    clock = FakeQueueClock(datetime(2030 if "write" in commands else 2031, 1, 1, tzinfo=UTC))
    print(json.dumps(durable_queue.__file__))
    async with storage:
        queue = DurableQueue(
            storage, tasks=TASKS, clock=clock, encryption=Keys(keys.split(",")) if keys else None
        )
        try:
            for command in commands:
                print(json.dumps(await globals()[command](queue, clock), default=dict))
        finally:
            await queue.close()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
