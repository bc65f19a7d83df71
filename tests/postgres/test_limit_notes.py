"""The notes about rates and pauses on a server; the contract tests have the rules that all storages share."""

import pytest

from contract_tests import make_task
from durable_queue import QueueInUseError, TaskStatus, Update
from durable_queue.postgres._wire import Wire
from durable_queue.storage import CacheEntry, Preconditions, SaveEntry, SetLimitNotes, WriteConflictError

ENTRY = SaveEntry(CacheEntry("entry", "1", make_task().created_at))
with_and_without_entry = pytest.mark.parametrize("others", [[], [ENTRY]], ids=["alone", "with an entry"])


@pytest.fixture
async def consumer(open_postgres):
    async with open_postgres() as storage:
        await storage.acquire_consumer()
        await storage.save(make_task())
        yield storage


@with_and_without_entry
async def test_notes_add_no_statement_to_a_write(consumer, monkeypatch, others):
    """Each claim of a task with a rate writes some."""
    sizes, exchange = [], Wire.exchange

    def counting(wire, statements, *more):
        if any(b"write_" in statement.text for statement in statements):
            sizes.append(len(statements))
        return exchange(wire, statements, *more)

    monkeypatch.setattr(Wire, "exchange", counting)
    await consumer.apply([Update(make_task(priority=1)), *others])
    await consumer.apply([Update(make_task(priority=2)), *others, SetLimitNotes({"a": "1", "b": None})])

    assert sizes == [sizes[0]] * 2
    assert await consumer.get_limit_notes() == {"a": "1"}


@with_and_without_entry
async def test_a_refused_write_stores_no_note(consumer, others):
    """A refusal is no error on the server, so nothing is rolled back."""
    untrue = Preconditions(statuses={"task": {TaskStatus.RUNNING}})

    with pytest.raises(WriteConflictError):
        await consumer.apply([SetLimitNotes({"a": "1"}), *others, Update(make_task(), preconditions=untrue)])

    assert await consumer.get_limit_notes() == {}


async def test_a_deposed_consumer_stores_no_note(consumer, postgres, schema):
    """It would overwrite the notes of its successor."""
    postgres.execute(f"UPDATE {schema}.consumer SET tenure = 'of another queue'")

    with pytest.raises(QueueInUseError):
        await consumer.apply([SetLimitNotes({"a": "1"})])

    assert postgres.execute(f"TABLE {schema}.limit_notes") == []


async def test_compact_gives_back_the_room_of_deleted_notes(consumer):
    """One change may have a note for each of very many keys."""
    notes = {f"{number:064}": "1" * 100 for number in range(100_000)}
    await consumer.apply([SetLimitNotes(notes | {"kept": "1"})])
    await consumer.apply([SetLimitNotes(dict.fromkeys(notes))])

    assert await consumer.compact() > 10_000_000
    assert await consumer.get_limit_notes() == {"kept": "1"}
