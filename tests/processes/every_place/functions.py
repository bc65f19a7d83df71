"""Task functions that run in every place. `as_coroutine` gives each of them that form."""

import functools
import sqlite3
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from datetime import date
from pathlib import Path

from durable_queue import TaskContext, task
from durable_queue_sqlite import SqliteEffects
from tests.helpers.waiting import until
from tests.processes.every_place.cases import Case


@dataclass
class Leaf:
    days: set[date]


def as_coroutine(function):
    """Return a task function with a decorator above `task` that makes it a coroutine function."""

    @functools.wraps(function)
    async def handler(*args, **kwargs):
        return function(*args, **kwargs)

    return handler


@task
def leaf(day: int) -> Leaf:
    return Leaf({date(2030, 1, day)})


@task
def join(leaves: list[Leaf | None]) -> Leaf:
    return Leaf({day for one in leaves if one for day in one.days})


@task
def tree(depth: int, first: int = 1) -> Leaf:
    if not depth:
        return leaf.bind(first).output
    halves = [tree.bind(depth - 1, first + half * 2 ** (depth - 1)).output for half in (0, 1)]
    return join.bind([*halves, leaf.bind(99).output_or(None)]).output


@task
def describe() -> list[str | None]:
    context = TaskContext.current()
    return [context.task_id, context.task_type, context.group, context.now().tzname()]


@task
def spawning(fails_first: bool) -> Leaf:
    context = TaskContext.current()
    context.spawn(Case("describe"), name=f"{context.task_id} {context.attempt}")
    context.spawn(shared := leaf.bind(2), name=f"{context.task_id} shared")
    if fails_first and context.attempt == 1:
        raise ConnectionError
    return shared.output


@task
def chain(length: int) -> Leaf:
    call = leaf.bind(1).options(delay=3600)
    for _ in range(length):
        call = join.bind([call.output])
    return call.output


@task
def misplaced() -> Leaf:
    return Leaf(leaf.bind(1).output)


@task
def marking(file: str) -> Leaf | None:
    with closing(sqlite3.connect(file, timeout=60)) as connection, connection:
        SqliteEffects(connection).done(TaskContext.current())
    return leaf.bind(1).output


@dataclass
class NamedLeaf(Leaf):
    name: str


@task
def named(name: str) -> NamedLeaf:
    return NamedLeaf(set(), name)


@task
def unchanged(one: Leaf) -> Leaf:
    return one


@task
def shown(size: float, anything):
    return repr((size, anything)), anything


@task
def showing(size: float, anything):
    return shown.bind(size, (shown.bind(size, anything).output,)).output


def telling(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return repr((args, kwargs))

    return wrapper


@task
@telling
def told(leaves: dict[int, Leaf], log: Callable[[], None] = lambda: None, dry_run: bool = False) -> str: ...


@task
def keyword_parent() -> str:
    return told.bind({10: named.bind("a").output, 9: Leaf(set())}, dry_run=True).output


@task
def dropping() -> int:
    return len([leaf.bind(1).output])


@task
def raising() -> None:
    raise ValueError("bad line")


@task
def marking_with(file: str, result: str | None) -> int:
    with closing(sqlite3.connect(file, timeout=60)) as connection, connection:
        SqliteEffects(connection).done(TaskContext.current(), result)
    return 1


@dataclass
class Greeter:
    word: str

    @task
    def greet(self, name: str) -> str:
        return f"{self.word} {name}"

    @task
    def greet_all(self, names: list[str]) -> list[str]:
        return [self.greet.bind(name).output for name in names]


@task
def waiting_parent(file: str) -> Leaf:
    TaskContext.current().report_progress(0)
    until(Path(file).exists)
    return join.bind([leaf.bind(1).output]).output


ALL = [leaf, join, tree, describe, spawning, chain, misplaced, marking]
ALL += [named, told, keyword_parent, dropping, raising, marking_with, unchanged, waiting_parent]
ALL += [shown, showing]


class UnpicklableError(Exception):
    def __init__(self):
        self.text = lambda: "its text needs a lambda"

    def __str__(self):
        return self.text()


def last_error():
    record = TaskContext.current().record
    if record.last_failure is None:
        raise UnpicklableError
    return [record.id, record.attempts, record.last_failure.error_class]
