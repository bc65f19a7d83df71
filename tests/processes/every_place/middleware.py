"""Middleware that does what the metadata of a task says, and notes what it sees in the file named there."""

import asyncio
import os
import threading
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path

from durable_queue import TaskContext
from tests.processes.every_place import cases


def note(context, line):
    if path := context.metadata.get("notes"):
        with Path(path).open("a", encoding="utf-8") as file:
            print(line, file=file)


@contextmanager
def _noting(name, context):
    wish = context.metadata.get(name)
    note(context, f"{name} in")
    if wish == "fail first":
        raise PermissionError
    with suppress(BaseException) if wish == "suppress" else nullcontext():
        try:
            yield
        except BaseException as error:
            note(context, f"{name} sees {type(error).__name__}")
            raise
        note(context, f"{name} out")
    if wish == "fail last":
        raise PermissionError


@contextmanager
def outer(context):
    token = cases.tenant.set([context.metadata.get("tenant"), *where(), context is TaskContext.current()])
    try:
        with _noting("outer", context):
            yield
    finally:
        cases.tenant.reset(token)


def inner(context):
    return _noting("inner", context)


def where():
    return [os.getpid(), threading.get_ident()]


async def look_around(task, context):
    note(context, "handler")
    return {"set": cases.tenant.get(), "where": where(), "metadata": dict(context.metadata)}


def look_around_plainly(task, context):
    note(context, "handler")
    return {"set": cases.tenant.get(), "where": where(), "metadata": dict(context.metadata)}


@cases.timed
async def wrapped(task, context):
    await asyncio.sleep(0)
    note(context, "handler")
    return cases.tenant.get()[0]


@cases.timed
async def wrapped_and_endless(task, context):
    await asyncio.Event().wait()
