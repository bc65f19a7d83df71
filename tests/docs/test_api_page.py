"""The generated API pages agree with the library as it runs. `make docs` checks that they are up to date."""

from __future__ import annotations

import asyncio
import inspect
import re

import pytest

import durable_queue
from durable_queue import (
    BlockingQueue,
    DurableQueue,
    FakeQueueClock,
    MemoryQueueStorage,
    TaskContext,
    errors,
    task,
)
from durable_queue._options.enqueue import QueueEnqueueOptions
from durable_queue._options.register import RegisterOptions
from tests.docs.pages import ROOT, anchors, blocks

API = ROOT / "docs" / "reference" / "api"


def section(file, heading):
    """The text between a heading and the next one."""
    return (API / file).read_text("utf-8").split(f"# {heading}\n", 1)[1].split("\n#", 1)[0]


def public(kind):
    return {name for name in dir(kind) if not name.startswith("_")}


@pytest.mark.parametrize(("file", "kind"), [("queue.md", DurableQueue), ("handlers.md", TaskContext)])
def test_every_method_has_a_heading(file, kind):
    assert {f"{kind.__name__.lower()}{name}" for name in public(kind)} <= anchors(API / file)


def test_every_method_of_the_blocking_queue_is_linked():
    linked = re.findall(
        r"\[`(\w+)`\]\(\S*#(?:durable|blocking)queue\1\)", section("blocking.md", "BlockingQueue")
    )

    assert set(linked) == public(BlockingQueue)


def test_every_option_of_task_is_explained():
    explained = set(re.findall(r"^- `(\w+)`:", section("queue.md", "DurableQueue.register"), re.MULTILINE))

    assert RegisterOptions.__optional_keys__ <= explained


def test_the_help_of_task_names_every_option():
    assert RegisterOptions.__optional_keys__ <= set(re.findall(r"``(\w+)``", inspect.getdoc(task)))


def test_no_page_cites_a_clause():
    """The numbered rules are for maintainers, and a user should not need them."""
    text = "".join(page.read_text("utf-8") for page in API.glob("*.md"))

    assert re.findall(r".{0,40}\b[SC]\d+\.\d+", text) == []


def defaults_of_enqueue():
    """Each option in the docstring of `enqueue`, with its default as it is written."""
    return dict(re.findall(r"\* ``(\w+)=(.+?)``:", inspect.getdoc(DurableQueue.enqueue)))


def test_every_option_of_enqueue_is_explained():
    assert defaults_of_enqueue().keys() == QueueEnqueueOptions.__optional_keys__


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
    """No signature has them, so each is passed as the docstring writes it."""
    names = {name: getattr(durable_queue, name) for name in durable_queue.__all__}
    defaults = {name: eval(text, names) for name, text in defaults_of_enqueue().items()}

    assert enqueued_twice(**defaults) == enqueued_twice()
    assert enqueued_twice(**defaults | {"deduplication_key": "k"}) == enqueued_twice(deduplication_key="k")


def test_the_tree_of_errors_has_every_error_under_its_bases():
    tree = blocks(API / "errors.md")[0]
    parents, shown = ["Exception"], {}
    for indent, name, second in re.findall(r"^(\W*?)(\w+)(?: \((\w+)\))?$", tree.code, re.MULTILINE):
        parents[len(indent) // 4 + 1 :] = [name]
        shown[name] = [parents[-2], *filter(None, [second])]
    assert shown == {
        name: [base.__name__ for base in error.__bases__]
        for name, error in vars(errors).items()
        if isinstance(error, type) and issubclass(error, errors.DurableQueueError)
    }
