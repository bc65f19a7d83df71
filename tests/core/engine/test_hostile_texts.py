"""Hostile texts in every place of every call that takes a text: taken literally, or refused (S1.10)."""

from contextlib import asynccontextmanager
from datetime import timedelta

import attrs
import pytest

from durable_queue import TaskGraph, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import in_graph, memory_only, run_all
from tests.core.engine.handlers import succeed
from tests.helpers.hostile_texts import NEIGHBOURS, REFUSED, TAKEN
from tests.helpers.support import Work
from tests.sqlite.support import on_connection

pytestmark = pytest.mark.slow

LATER = timedelta(days=1)
ENDED = [status for status in TaskStatus if status.is_terminal]


@attrs.frozen
class Hostile:
    """A task whose type is the hostile text."""

    n: int = 0


async def everything(storage):
    """Return all records, and the tables and indexes if there are any."""
    tables = None
    if isinstance(storage, SqliteQueueStorage):
        tables = await on_connection(
            storage, lambda database: database.execute("SELECT name, sql FROM sqlite_schema").fetchall()
        )
    return await storage.get_all(), tables


@asynccontextmanager
async def beside_neighbours(make_queue, storage, *ids):
    """Give a queue with a task for tomorrow by each neighbour's name, which has to be all there is at the end.

    Its further tasks get the given ids. A neighbour's name is its id, type, key and group.
    """
    given = iter([*NEIGHBOURS, *ids])
    queue = make_queue(id_generator=lambda: next(given))
    for name in NEIGHBOURS:
        kind = attrs.make_class("Neighbour", [], frozen=True)
        queue.register(kind, succeed, type=name)
        await queue.enqueue(kind(), deduplication_key=name, idempotency_key=name, group=name, delay=LATER)
    before = await everything(storage)
    yield queue
    assert await everything(storage) == before


async def counts(queue):
    """Return how many tasks there are of each status that occurs."""
    return {status.value: count for status, count in (await queue.counts()).items() if count}


@pytest.mark.parametrize("text", TAKEN.values(), ids=TAKEN)
async def test_a_task_whose_every_name_is_hostile(make_queue, storage, text):
    """S1.10: as id, type, key, group, reference and dependency the text means itself and nothing else."""
    async with beside_neighbours(make_queue, storage, text, "folded", "dependent") as queue:

        async def work(task, context):
            if task.n == 0:
                assert context.hand_off(text) == text
            return {
                "task": [context.task_id, context.deduplication_key, context.idempotency_key],
                "results": await context.dependency_results(),
            }

        queue.register(Hostile, work, type=text)
        names = {"deduplication_key": text, "idempotency_key": text, "group": text}
        assert await queue.enqueue(Hostile(0), **names) == text
        assert await queue.enqueue(Hostile(7), deduplication_key=text) == text
        assert await queue.enqueue_all([Hostile(1)], depends_on=[text], group=text) == ["dependent"]
        assert [task.id for task in await queue.get_tasks(group=text)] == [text, "dependent"]

        await run_all(queue)
        (task,) = await queue.hand_offs()
        assert (task.id, task.type, task.group, task.hand_off_reference) == (text, text, text, text)
        assert await queue.complete_hand_off(text, reference=text, result=text) is True
        assert (await queue.wait(text)).result == text
        assert (await queue.wait("dependent")).result == {
            "task": ["dependent", None, "dependent"],
            "results": {text: text},
        }
        assert await counts(queue) == {"pending": 3, "completed": 2}
        await queue.delete("dependent")
        await queue.delete(text)
        assert await queue.get_task(text) is None


@pytest.mark.parametrize("text", TAKEN.values(), ids=TAKEN)
async def test_a_graph_and_its_end_by_hostile_names(make_queue, storage, text):
    """S1.10: as name of a node and as error text too; cancel, retry and purge take what is meant, and count it."""
    async with beside_neighbours(make_queue, storage, text, "after") as queue:
        queue.register(Hostile, lambda task, context: context.hand_off(text), type=text)
        graph = TaskGraph()
        assert graph.add(Hostile(), name=text, group=text) == text
        graph.add(Hostile(), name="after", group=text, depends_on=[text])
        assert await queue.enqueue_graph(graph) == {text: text, "after": "after"}

        assert await queue.cancel_group(text) == 2
        assert await counts(queue) == {"pending": 3, "cancelled": 2}
        assert await queue.retry(text) == text
        assert await queue.retry("after") == "after"
        await queue.cancel(text)
        assert (await queue.get_task("after")).last_failure.cause_task_id == text
        assert await queue.retry(text, dependents=True) == text
        assert await counts(queue) == {"pending": 4, "waiting": 1}

        await run_all(queue)
        assert await queue.fail_hand_off(text, text, reference=text) is True
        assert (await queue.wait(text)).last_failure.error == text
        assert await counts(queue) == {"pending": 3, "failed": 1, "cancelled": 1}
        assert await queue.purge(statuses=ENDED) == 2


async def register(queue, text):
    """Register a class for the type."""
    queue.register(Hostile, type=text)


CALLS = {
    "register": register,
    "enqueue, id": lambda queue, text: queue.enqueue(Work()),
    "enqueue, key": lambda queue, text: queue.enqueue(Work(), deduplication_key=text),
    "enqueue, idempotency key": lambda queue, text: queue.enqueue(Work(), idempotency_key=text),
    "enqueue, group": lambda queue, text: queue.enqueue(Work(), group=text),
    "enqueue, dependency": lambda queue, text: queue.enqueue(Work(), depends_on=[text]),
    "enqueue_all, group": lambda queue, text: queue.enqueue_all([Work()], group=text),
    "enqueue_all, dependency": lambda queue, text: queue.enqueue_all([Work()], depends_on=[text]),
    "enqueue_chain, group": lambda queue, text: queue.enqueue_chain([Work()], group=text),
    "enqueue_chain, dependency": lambda queue, text: queue.enqueue_chain([Work()], depends_on=[text]),
    "graph, name": lambda queue, text: queue.enqueue_graph(in_graph(name=text)),
    "graph, group": lambda queue, text: queue.enqueue_graph(in_graph(group=text)),
    "graph, key": lambda queue, text: queue.enqueue_graph(in_graph(deduplication_key=text)),
    "graph, dependency": lambda queue, text: queue.enqueue_graph(in_graph(depends_on=[text])),
    "get_task": lambda queue, text: queue.get_task(text),
    "get_tasks": lambda queue, text: queue.get_tasks(group=text),
    "wait": lambda queue, text: queue.wait(text),
    "cancel": lambda queue, text: queue.cancel(text),
    "cancel_group": lambda queue, text: queue.cancel_group(text),
    "retry": lambda queue, text: queue.retry(text),
    "delete": lambda queue, text: queue.delete(text),
    "complete_hand_off, id": lambda queue, text: queue.complete_hand_off(text, reference="r"),
    "complete_hand_off, reference": lambda queue, text: queue.complete_hand_off("a", reference=text),
    "fail_hand_off, id": lambda queue, text: queue.fail_hand_off(text, "no", reference="r"),
    "fail_hand_off, reference": lambda queue, text: queue.fail_hand_off("a", "no", reference=text),
}


@memory_only
@pytest.mark.parametrize("text", REFUSED.values(), ids=REFUSED)
async def test_what_is_no_name_is_refused_by_every_call(make_queue, storage, text):
    """S1.10: a ValueError from each, whether the queue runs or not, and nothing is stored or changed."""
    async with beside_neighbours(make_queue, storage, *[text] * 100) as queue:
        queue.register(Work, succeed)
        for start in (None, queue.start):
            if start is not None:
                await start()
            for call in CALLS.values():
                with pytest.raises(ValueError, match=r"must not|at most"):
                    await call(queue, text)
