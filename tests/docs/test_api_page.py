"""The API page has every public method, and the signatures, options and defaults of the code."""

from __future__ import annotations

import asyncio
import inspect
import re
from datetime import timedelta
from enum import Enum

import pytest

import durable_queue
from durable_queue import (
    BlockingQueue,
    Call,
    DurableQueue,
    FakeQueueClock,
    MemoryQueueStorage,
    TaskContext,
    TaskFunction,
    run,
    task,
)
from durable_queue._options import EnqueueOptions
from durable_queue._register_options import RegisterOptions
from durable_queue_sqlite import SqliteQueueStorage
from tests.docs.pages import ROOT

PAGE = (ROOT / "docs" / "reference" / "api.md").read_text("utf-8")


def section(heading):
    """The text between a heading and the next one."""
    return PAGE.split(f"# {heading}\n", 1)[1].split("\n#", 1)[0]


def options_under(heading):
    """The table of options of a section: each default, as it is written."""
    return dict(re.findall(r"^\| `(\w+)` \| `([^`]+)` \|", section(heading), re.MULTILINE))


def entries_of(receiver):
    """The lines that begin with a member of `receiver`, by its name: the parameters as written, and the rest."""
    found = re.findall(rf"^(?:\| )?`{receiver}\.(\w+)(\([^`]*\))?`(.*)", PAGE, re.MULTILINE)
    return {name: (parameters, rest) for name, parameters, rest in found}


def public(thing):
    return {name for name in dir(thing) if not name.startswith("_")}


def attributes_of(kind):
    """The attributes of instances, which the docstring of their class lists."""
    return set(re.findall(r"^    (\w+):", inspect.getdoc(kind).partition("Attributes:")[2], re.MULTILINE))


def written(default):
    """A default as the page writes it."""
    match default:
        case str():
            return f'"{default}"'
        case timedelta():
            return f"{default.total_seconds():g}"
        case Enum():
            return f"{type(default).__name__}.{default.name}"
        case frozenset():
            return "{" + ", ".join(sorted(map(written, default))) + "}"
    return repr(default)


def keywords_of(function):
    parameters = inspect.signature(function).parameters.values()
    return {one.name: written(one.default) for one in parameters if one.kind is one.KEYWORD_ONLY}


class Verbatim(str):
    """A default that a signature prints without quotes."""

    __slots__ = ()
    __repr__ = str.__str__


def parameters_of(function):
    """The parameters as the page writes them: without annotations, and long lists of options as `**options`."""
    parameters = [
        one.replace(
            annotation=one.empty,
            default=one.empty if one.default is one.empty else Verbatim(written(one.default)),
        )
        for one in inspect.signature(function).parameters.values()
        if one.name != "self"
    ]
    if function in (DurableQueue, BlockingQueue, DurableQueue.register):
        parameters = [one for one in parameters if one.kind is not one.KEYWORD_ONLY]
        parameters.append(inspect.Parameter("options", inspect.Parameter.VAR_KEYWORD))
    return str(inspect.Signature(parameters))


@pytest.mark.parametrize(
    ("receiver", "kind", "names"),
    [
        ("queue", DurableQueue, public(DurableQueue)),
        (
            "blocking",
            BlockingQueue,
            public(BlockingQueue) - public(DurableQueue) | attributes_of(BlockingQueue),
        ),
        ("context", TaskContext, public(TaskContext) - {"current"} | attributes_of(TaskContext)),
        ("call", Call, {"output", "output_or", "options"}),
        ("function", TaskFunction, {"bind"}),
    ],
    ids=["queue", "blocking", "context", "call", "function"],
)
def test_every_member_is_there_with_its_signature(receiver, kind, names):
    members = {name: getattr(kind, name, None) for name in names}

    assert {name: parameters for name, (parameters, _) in entries_of(receiver).items()} == {
        name: parameters_of(member) if callable(member) else "" for name, member in members.items()
    }


def test_the_marks_say_which_methods_to_await():
    queue, context = entries_of("queue"), entries_of("context")

    assert {
        name for name, (parameters, rest) in queue.items() if parameters and "*no await*" not in rest
    } == {name for name in public(DurableQueue) if inspect.iscoroutinefunction(getattr(DurableQueue, name))}
    # `step` is a plain method that returns a coroutine.
    assert {name for name, (_, rest) in context.items() if "*async*" in rest} == {"step"} | {
        name for name in public(TaskContext) if inspect.iscoroutinefunction(getattr(TaskContext, name))
    }


@pytest.mark.parametrize(
    "function",
    [task, run, TaskContext.current, DurableQueue, BlockingQueue, SqliteQueueStorage, MemoryQueueStorage],
    ids=lambda function: function.__qualname__,
)
def test_a_function_or_class_is_there_with_its_signature(function):
    assert f"`{function.__qualname__}{parameters_of(function)}`" in PAGE


def test_the_storage_for_postgresql_is_there_with_its_signature():
    pytest.importorskip("psycopg")
    from durable_queue.postgres import PostgresQueueStorage  # noqa: PLC0415 - needs the extra

    assert f"`PostgresQueueStorage{parameters_of(PostgresQueueStorage)}`" in PAGE


def test_the_options_of_task_have_their_defaults():
    assert options_under("Task functions") == keywords_of(DurableQueue.register)
    assert options_under("Task functions").keys() == RegisterOptions.__optional_keys__


@pytest.mark.parametrize("kind", [DurableQueue, BlockingQueue])
def test_the_options_of_the_queue_have_their_defaults(kind):
    assert options_under("The queue") == keywords_of(kind)


def test_enqueue_has_every_option():
    assert options_under("Enqueue").keys() == EnqueueOptions.__optional_keys__


def enqueued_twice(**options):
    """The records after a task has enqueued itself again, which shows the effect of `deduplicate_running` too."""

    @task
    async def again() -> None:
        if TaskContext.current().task_id == "1":
            await queue.enqueue(again.bind(), **options)

    async def records():
        async with queue:
            await queue.enqueue(again.bind(), **options)
            await queue.drain()
            return await queue.get_tasks()

    ids = iter("12")
    queue = DurableQueue(
        MemoryQueueStorage(), tasks=[again], clock=FakeQueueClock(), id_generator=lambda: next(ids)
    )
    return [record.to_json() for record in asyncio.run(records())]


def test_the_defaults_of_enqueue_change_nothing():
    """No signature has them, so each is passed as the page writes it."""
    names = {name: getattr(durable_queue, name) for name in durable_queue.__all__}
    defaults = {name: eval(text, names) for name, text in options_under("Enqueue").items()}

    assert enqueued_twice(**defaults) == enqueued_twice()
    assert enqueued_twice(**defaults | {"deduplication_key": "k"}) == enqueued_twice(deduplication_key="k")
