"""`explain` of a failed replacing call remembers how far it has read, and stays right."""

from datetime import timedelta

import attrs
import pytest

from durable_queue import Save, StoredTask, TaskStatus
from durable_queue._core import outdated
from durable_queue._core.transaction import Transaction
from durable_queue.testing import FAKE_START
from tests.engine.common import atomic_only, memory_only
from tests.engine.methods.test_outdated_calls import Notes

OTHERS = 120
AHEAD = FAKE_START + timedelta(hours=1)


@pytest.fixture
async def notes(make_queue):
    notes = Notes(make_queue)
    await notes.queue.start()
    return notes


@pytest.fixture
def reads(monkeypatch):
    """The records that searches have read."""
    found, page = [], Transaction.page

    async def noting(*arguments):
        answer = await page(*arguments)
        found.extend(answer.tasks)
        return answer

    monkeypatch.setattr(Transaction, "page", noting)
    return found


async def explained_failure(notes, storage, function="upload"):
    """Return a failed call that was explained once. Its later tasks come from a process whose clock is ahead."""
    old = await notes.save("old", function)
    others = (
        StoredTask(id=f"other {n}", type="other", status=TaskStatus.COMPLETED, created_at=AHEAD, sequence=n)
        for n in range(OTHERS)
    )
    await storage.apply(list(map(Save, others)))
    assert await newer_than(notes, old) is None
    return old


async def newer_than(notes, task_id):
    return (await notes.queue.explain(task_id)).outdated_by


async def store_call(storage, old, **fields):
    """Store a newer call as another process would."""
    await storage.save(attrs.evolve(await storage.get(old), id="new", payload={"text": "new"}, **fields))


@atomic_only
@pytest.mark.parametrize("function", ["upload", "publish"])
async def test_the_later_tasks_are_read_once(notes, storage, reads, function):
    """S6.16."""
    old = await explained_failure(notes, storage, function)
    assert len(reads) >= OTHERS
    reads.clear()

    assert await newer_than(notes, old) is None
    assert reads == []


@atomic_only
async def test_the_answer_follows_a_new_call_its_cancel_its_retry_and_its_deletion(notes, storage):
    """S6.16."""
    old, queue = await explained_failure(notes, storage), notes.queue

    new = await notes.save("new", delay=5)
    assert await newer_than(notes, old) == new
    await queue.cancel(new)
    assert await newer_than(notes, old) is None
    notes.is_online = True
    await queue.wait(await queue.retry(new))
    assert await newer_than(notes, old) == new
    await queue.purge(statuses=["completed"])
    assert await newer_than(notes, old) is None


@memory_only
async def test_a_call_that_ends_between_two_explanations_is_found_at_an_earlier_place(notes, storage):
    """S6.16."""
    old = await explained_failure(notes, storage)

    new = await notes.save("new")

    assert await newer_than(notes, old) == new


@atomic_only
@pytest.mark.parametrize(
    ("status", "created_at", "seconds"),
    [
        (TaskStatus.COMPLETED, AHEAD + timedelta(seconds=1), 0),
        (TaskStatus.WAITING, AHEAD - timedelta(seconds=1), 0),
        (TaskStatus.COMPLETED, AHEAD - timedelta(seconds=1), 61),
    ],
    ids=["at the end", "earlier and active", "earlier and ended"],
)
async def test_a_call_that_another_process_has_stored_is_found(
    notes, storage, clock, status, created_at, seconds
):
    """S6.16."""
    old = await explained_failure(notes, storage)

    await store_call(storage, old, status=status, created_at=created_at)
    clock.advance(timedelta(seconds=seconds))

    assert await newer_than(notes, old) == "new"


@memory_only
async def test_an_earlier_call_of_the_key_is_compared_with_the_tasks_between(notes, storage):
    """S6.16."""
    oldest = await notes.save("oldest")
    old = await explained_failure(notes, storage)

    assert await newer_than(notes, oldest) == old


@memory_only
async def test_a_key_with_too_many_tasks_to_remember_is_searched(notes, storage, monkeypatch):
    """S6.16."""
    monkeypatch.setattr(outdated, "READ_BATCH", 2)
    old, *_, newest = [await notes.save(f"text {number}") for number in range(6)]

    assert [await newer_than(notes, old) for _ in range(2)] == [newest, newest]


@memory_only
async def test_only_so_many_keys_are_remembered(notes, storage, reads, monkeypatch):
    monkeypatch.setattr(outdated, "_MOST_KEYS", 1)
    old = await explained_failure(notes, storage)
    await newer_than(notes, await notes.save("text", deduplication_key="another note"))
    reads.clear()

    await newer_than(notes, old)

    assert len(reads) >= OTHERS
