"""`explain` of a failed replacing call remembers how far it has read, and stays right."""

from datetime import timedelta

import attrs
import pytest

from durable_queue import Save, StoredTask, TaskStatus
from durable_queue._core.rules.transaction import Transaction
from durable_queue.testing import FAKE_START
from tests.core.engine.common import atomic_only, memory_only
from tests.core.engine.methods.test_outdated_calls import Notes

OTHERS = 120
OVERLAP = 100
SECOND = timedelta(seconds=1)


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


@pytest.fixture
def explained_failure(notes, storage, clock):
    """Returns a failed call that was explained once, after another process had stored many tasks."""

    async def make(function="upload", *, others_at=FAKE_START + SECOND, before_others=None):
        old = await notes.save("old", function)
        if before_others:
            await before_others()
        other = StoredTask(id="-", type="other", status=TaskStatus.COMPLETED, created_at=others_at)
        await storage.apply([Save(attrs.evolve(other, id=f"o{n}", sequence=100 + n)) for n in range(OTHERS)])
        clock.advance(2 * SECOND)
        assert await newer_than(notes, old) is None
        return old

    return make


async def newer_than(notes, task_id):
    return (await notes.queue.explain(task_id)).outdated_by


async def store_call(storage, old, **fields):
    """Store a newer call as another process would."""
    await storage.save(attrs.evolve(await storage.get(old), id="recent", payload={"text": "new"}, **fields))


@atomic_only
@pytest.mark.parametrize("function", ["upload", "publish"])
async def test_only_the_newest_tasks_are_read_again(notes, explained_failure, reads, function):
    """S6.16."""
    old = await explained_failure(function)
    assert len(reads) >= OTHERS
    reads.clear()

    assert await newer_than(notes, old) is None
    assert len(reads) < OVERLAP


@atomic_only
async def test_the_answer_follows_a_new_call_its_cancel_its_retry_and_its_deletion(notes, explained_failure):
    """S6.16."""
    old, queue = await explained_failure(), notes.queue

    new = await notes.save("new", delay=5)
    assert await newer_than(notes, old) == new
    await queue.cancel(new)
    assert await newer_than(notes, old) is None
    notes.is_online = True
    await queue.wait(await queue.retry(new))
    assert await newer_than(notes, old) == new
    await queue.purge(statuses=["completed"])
    assert await newer_than(notes, old) == new
    await queue.delete(new)
    assert await newer_than(notes, old) is None


@memory_only
async def test_the_answer_follows_a_task_that_lies_before_the_bookmark(notes, explained_failure):
    """S6.16: a replacing call takes the place of a plain task of its key."""
    old = await explained_failure(before_others=lambda: notes.save("plain", replace=False, delay=60))

    new = await notes.save("new", delay=60)
    assert await newer_than(notes, old) == new
    await notes.queue.cancel(new)
    assert await newer_than(notes, old) is None


@memory_only
@pytest.mark.parametrize("seconds", [2, 3600], ids=["the clock stands still", "their clock is ahead"])
async def test_a_new_call_is_found_before_tasks_that_are_not_in_the_past(notes, explained_failure, seconds):
    """S6.16."""
    old = await explained_failure(others_at=FAKE_START + seconds * SECOND)

    new = await notes.save("new")

    assert await newer_than(notes, old) == new


@atomic_only
@pytest.mark.parametrize(
    ("passed_by", "seconds"), [(0, 0), (OVERLAP - 1, 0), (OTHERS, 60)], ids=["last", "late", "very late"]
)
async def test_a_call_of_another_process_is_found(
    notes, explained_failure, storage, clock, passed_by, seconds
):
    """S6.16."""
    old = await explained_failure()
    place = {"created_at": FAKE_START + SECOND, "sequence": 100 + OTHERS - 1 - passed_by}

    await store_call(storage, old, status=TaskStatus.COMPLETED, **place)
    clock.advance(seconds * SECOND)

    assert await newer_than(notes, old) == "recent"


@memory_only
async def test_an_earlier_call_of_the_key_is_compared_with_the_tasks_between(notes, explained_failure):
    """S6.16."""
    oldest = await notes.save("oldest")
    old = await explained_failure()

    assert await newer_than(notes, oldest) == old
