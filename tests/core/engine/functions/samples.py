"""Task functions for the tests of this folder. `calls` lists what has run, and `broken` says what fails."""

import asyncio
from collections import defaultdict
from dataclasses import dataclass

from durable_queue import TaskContext, task

calls = []
broken = set()
gates = defaultdict(asyncio.Event)
returns = {}
"""What `given` returns, by its argument: a function that is called in its attempt."""


@dataclass
class Page:
    url: str
    words: int


@task
async def fetch(url: str) -> Page:
    calls.append(url)
    if url in broken:
        raise ConnectionError
    return Page(url, len(url))


@task
async def total(pages: list[Page | None]) -> int:
    calls.append("total")
    return sum(page.words for page in pages if page)


@task
async def crawl(urls: list[str]) -> int:
    calls.append("crawl")
    return total.bind([fetch.bind(url).output for url in urls]).output


@task
async def echo(value):
    return value


@task
async def given(name: str):
    calls.append(name)
    value = returns[name]()
    return await value if asyncio.iscoroutine(value) else value


@task
async def patient() -> None:
    context = TaskContext.current()
    await context.wait_cancelled()
    context.raise_if_cancelled()


@task
async def gated(name: str) -> str:
    """Run until `gates[name]` is set, whatever is requested meanwhile."""
    calls.append(name)
    await gates[name].wait()
    calls.append(f"{name} ended")
    return name


ALL = [fetch, total, crawl, echo, given, patient, gated]


def returning(function, name="parent"):
    """Return a call whose handler returns what a function returns."""
    returns[name] = function
    return given.bind(name)


def making(annotation, value, name="make", **options):
    """Return a task function that is declared to return a type, and returns a value or what a function gives."""

    async def make():
        return value() if callable(value) else value

    make.__annotations__ = {"return": annotation}
    return task(make, type=name, **options)


def reading(annotation, **options):
    """Return a task function whose parameter has a type, and which returns the repr of its argument."""

    async def read(value):
        calls.append("read")
        return repr(value)

    read.__annotations__ = {"value": annotation, "return": str}
    return task(read, **options)


def spawn(call, **options):
    TaskContext.current().spawn(call, **options)


def later(url, **options):
    """Return a call that starts in an hour."""
    return fetch.bind(url).options(delay=3600, **options)


async def run(queue, call, **options):
    """Enqueue a call in a started queue, and return its record once nothing is left to run."""
    task_id = await queue.enqueue(call, **options)
    await queue.drain()
    return await queue.get_task(task_id)


async def statuses_of(queue, function):
    return [task.status.value for task in await queue.get_tasks(type=function)]
