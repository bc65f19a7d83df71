"""The links of a chain are read ahead, and `get_judgeable` answers as if they were not (S3.7)."""

import random

import attrs
import pytest

from durable_queue import Delete, DurableQueue, Save, TaskNotFoundError, TaskStatus, Update
from durable_queue_sqlite._operations import reading
from durable_queue_sqlite._operations.reading import LINKS_AHEAD, MAX_AHEAD_TEXT
from tests.core.engine.handlers import succeed
from tests.helpers.support import Work
from tests.sqlite.support import execute, ids, task

pytestmark = pytest.mark.medium


def link(number, *more, **fields):
    dependencies = (f"t{number - 1}", *more)
    return task(f"t{number}", status=TaskStatus.WAITING, depends_on=dependencies, sequence=number, **fields)


def note_queries(monkeypatch):
    """Return a list that gets the ids of each `get_judgeable` that goes to the thread."""
    asked, query = [], reading.get_judgeable
    monkeypatch.setattr(
        reading, "get_judgeable", lambda session, ids: asked.append(ids) or query(session, ids)
    )
    return asked


@pytest.fixture
async def chain(storage):
    """Five tasks, of which the last three are read ahead."""
    await storage.apply([Save(task("t0")), *(Save(link(number)) for number in range(1, 5))])
    assert ids(await storage.get_judgeable(["t0"])) == ["t1"]


@pytest.mark.parametrize("chains", [1, 4])
async def test_a_chain_takes_no_trip_for_each_link(storage, chains, monkeypatch):
    """S3.7."""
    queries = note_queries(monkeypatch)
    queue = DurableQueue(storage, max_concurrent_tasks=chains)
    queue.register(Work, succeed)
    for _ in range(chains):
        await queue.enqueue_chain([Work()] * (LINKS_AHEAD // chains + 10))

    async with queue:
        await queue.drain()

    assert (await queue.counts())[TaskStatus.COMPLETED] == LINKS_AHEAD + 10 * chains
    assert len(queries) == 2


@pytest.mark.parametrize("writer", ["storage", "other"])
@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (Update(link(3, held=True)), [link(3, held=True)]),
        (Update(attrs.evolve(link(3), status=TaskStatus.CANCELLED)), []),
        (Update(link(3, "t4")), []),
        (Delete("t3"), []),
        (Save(attrs.evolve(link(3), id="u")), [link(3), attrs.evolve(link(3), id="u")]),
    ],
    ids=["held", "cancelled", "another dependency", "deleted", "another dependent"],
)
async def test_a_change_is_seen(chain, storage, other, writer, change, expected):
    """S3.7."""
    await {"storage": storage, "other": other}[writer].apply([change])

    assert await storage.get_judgeable(["t2"]) == expected


async def test_a_dependent_of_the_last_link_is_seen(chain, storage):
    """S3.7."""
    await storage.save(link(5))

    assert ids(await storage.get_judgeable(["t4"])) == ["t5"]


async def test_a_failed_write_changes_no_answer(chain, storage):
    """S3.7."""
    with pytest.raises(TaskNotFoundError):
        await storage.apply([Delete("t3"), Update(task("missing"))])

    assert await storage.get_judgeable(["t2"]) == [link(3)]


async def test_an_unreadable_link_is_reported_when_its_turn_comes(storage, path):
    """S3.7, S7.3."""
    await storage.apply([Save(task("t0")), Save(link(1)), Save(link(2))])
    execute(path, "UPDATE tasks SET details = 'x' WHERE id = 't2'")

    assert ids(await storage.get_judgeable(["t0"])) == ["t1"]
    assert await storage.take_unreadable() == []
    assert await storage.get_judgeable(["t1"]) == []
    assert [error.task_id for error in await storage.take_unreadable()] == ["t2"]


async def test_large_payloads_are_not_read_far_ahead(storage, monkeypatch):
    """S3.7."""
    queries = note_queries(monkeypatch)
    payload = {"text": "x" * (MAX_AHEAD_TEXT // 2)}
    await storage.apply([Save(task("t0")), *(Save(link(number, payload=payload)) for number in range(1, 4))])

    for number in range(3):
        assert ids(await storage.get_judgeable([f"t{number}"])) == [f"t{number + 1}"]

    assert queries == [{"t0"}, {"t2"}]


async def test_random_graphs_get_the_answers_of_the_query(storage, monkeypatch):
    """S3.7: forks and joins among the chains, and writes between the reads."""
    queries = note_queries(monkeypatch)
    draw, asked = random.Random(1), 0

    def record(number):
        more = [f"t{draw.randrange(number - 1)}"] if number > 1 and draw.random() < 0.1 else []
        status = TaskStatus.WAITING if draw.random() < 0.9 else draw.choice(list(TaskStatus))
        return attrs.evolve(link(number, *more), status=status)

    await storage.apply([Save(task("t0")), *(Save(record(number)) for number in range(1, 40))])
    for number in list(range(39)) * 10:
        if draw.random() < 0.3:
            await storage.apply([Update(record(draw.randrange(1, 40)))])
        ended = [f"t{number}", *([f"t{number + 1}"] if draw.random() < 0.3 else [])]
        expected = await storage._records("test", reading.queries.GET_JUDGEABLE, reading.as_json(ended))
        assert await storage.get_judgeable(ended) == expected
        asked += 1

    assert len(queries) < asked * 0.7
