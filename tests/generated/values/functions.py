"""The task functions of each case. They are made on demand from their names, so that a pool process finds them too."""

import sqlite3
from contextlib import closing
from functools import cache
from types import SimpleNamespace
from typing import Any

from durable_queue import TaskContext, task
from durable_queue_sqlite import SqliteEffects
from tests.generated.values.drawing import NO_ANNOTATION, draw
from tests.generated.values.oracle import portrait


def __getattr__(name):
    if not name.startswith("case__"):
        raise AttributeError(name)
    _, role, seed, *libraries = name.split("__")
    return getattr(functions_of(int(seed), tuple(libraries))[1], role)


@cache
def functions_of(seed, libraries):
    """Return a case and its functions. Those that get the value return its portrait, which is only a string."""
    case = draw(seed, libraries)
    member = Any if case.other is NO_ANNOTATION else case.other

    def take(value):
        return portrait(value)

    def take_other(value):
        return portrait(value)

    def take_inside(values):
        [[_, value]] = values["outputs"]
        return portrait(value)

    def make():
        return case.value

    def parent():
        return functions.make.bind().output

    def mark(database):
        _mark(case.value, *database)
        raise ConnectionError

    async def step(first_fails):
        context = TaskContext.current()
        value = await context.step("value", lambda: case.value if context.attempt == 1 else "called again")
        if first_fails and context.attempt == 1:
            raise ConnectionError
        return portrait(value)

    async def hand_off():
        TaskContext.current().hand_off("reference")

    annotations = {
        take: {"value": case.declared},
        take_other: {"value": case.other},
        take_inside: {"values": dict[str, list[tuple[int, member]]]},
        make: {"return": case.declared},
        parent: {"return": case.other},
        mark: {"return": case.declared},
        step: {},
        hand_off: {"return": case.declared},
    }
    functions = SimpleNamespace()
    for function, hints in annotations.items():
        role = function.__name__
        function.__name__ = function.__qualname__ = "__".join(["case", role, str(seed), *libraries])
        function.__annotations__ = {name: hint for name, hint in hints.items() if hint is not NO_ANNOTATION}
        setattr(functions, role, task(function))
    return case, functions


def _mark(value, address, schema=None):
    if schema is None:
        with closing(sqlite3.connect(address, timeout=60)) as connection, connection:
            SqliteEffects(connection).done(TaskContext.current(), value)
        return
    import psycopg  # noqa: PLC0415 - the extra `test` lacks psycopg

    from durable_queue.postgres import PostgresEffects  # noqa: PLC0415 - as above

    with psycopg.connect(address) as connection:
        PostgresEffects(connection, schema=schema).done(TaskContext.current(), value)
