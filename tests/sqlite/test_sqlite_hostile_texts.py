"""Hostile texts in every method of the storage that takes a text, beside names that are like them (C1.5)."""

import asyncio

import attrs
import pytest

from durable_queue import Delete, StorageError, StoredTask, TaskNotFoundError, TaskStatus, Update
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.hostile_texts import NEIGHBOURS, REFUSED, TAKEN
from tests.sqlite.support import T0, execute, save_all, task

pytestmark = pytest.mark.medium

METHODS = {
    "get": lambda storage, text: storage.get(text),
    "get_many": lambda storage, text: storage.get_many([text]),
    "find_active_by_deduplication_key": lambda storage, text: storage.find_active_by_deduplication_key(text),
    "get_by_group": lambda storage, text: storage.get_by_group(text),
    "get_by_group, status": lambda storage, text: storage.get_by_group(text, status=TaskStatus.PENDING),
    "get_ready": lambda storage, text: storage.get_ready(T0, 9, types=[text]),
    "get_waiting_dependents": lambda storage, text: storage.get_waiting_dependents(text),
    "get_waiting_dependents_of": lambda storage, text: storage.get_waiting_dependents_of([text]),
    "get_judgeable": lambda storage, text: storage.get_judgeable([text]),
    "get_blocked_by": lambda storage, text: storage.get_blocked_by([text]),
    "get_dependents": lambda storage, text: storage.get_dependents(text),
    "get_dependent_ids": lambda storage, text: storage.get_dependent_ids([text]),
}


def named(text):
    """Return a record with this text in every place, and one that waits for it."""
    names = dict.fromkeys(
        ("type", "group", "deduplication_key", "idempotency_key", "hand_off_reference"), text
    )
    return [
        task(text, **names, payload={text: text}),
        task(f"after {text}", type="t", status=TaskStatus.WAITING, depends_on=[text]),
    ]


@pytest.fixture(name="storage")
async def _storage(path):
    """A storage with the neighbours in it, which have to be there, and all that there is, at the end."""
    async with SqliteQueueStorage(path) as storage:
        await save_all(storage, [record for name in NEIGHBOURS for record in named(name)])
        before, tables = (
            await storage.get_all(),
            execute(path, "SELECT * FROM sqlite_schema"),
        )
        yield storage
        assert await storage.get_all() == before
        assert execute(path, "SELECT * FROM sqlite_schema") == tables


def found(answer):
    """Return the ids in an answer, whatever its form."""
    if answer is None or isinstance(answer, StoredTask):
        answer = [] if answer is None else [answer]
    return [entry if isinstance(entry, str) else entry.id for entry in answer]


@pytest.mark.parametrize("text", TAKEN.values(), ids=TAKEN)
async def test_each_method_finds_exactly_whose_name_it_is(storage, text):
    """C1.5: before such a record is stored nobody is found, then it alone; it comes back equal, and can be deleted."""
    for name, method in METHODS.items():
        assert found(await method(storage, text)) == [], name
    records = named(text)
    for record in records:
        await storage.save(record)
    assert await storage.get(text) == records[0]
    for name, method in METHODS.items():
        is_about_dependents = any(word in name for word in ("depend", "judge", "blocked"))
        expected = records[is_about_dependents].id
        assert found(await method(storage, text)) == [expected], name

    changed = attrs.evolve(records[0], priority=3)
    await storage.update(changed)
    assert await storage.get(text) == changed
    await storage.delete(records[1].id)
    await storage.apply([Update(records[0]), Delete(text)])


@pytest.mark.parametrize("text", REFUSED.values(), ids=REFUSED)
async def test_what_nobody_can_be_called_finds_and_deletes_nobody(storage, text):
    """C1.5: not even the one whose name is the text up to a NUL; what has a NUL is not stored either."""
    calls = [method(storage, text) for method in METHODS.values()]
    for name, answer in zip(METHODS, await asyncio.gather(*calls, return_exceptions=True), strict=True):
        if isinstance(answer, StorageError):
            assert "a string with a lone surrogate cannot be stored" in str(answer)
        else:
            assert found(answer) == [], name
    await storage.delete(text)
    await storage.apply([Delete(text)])
    if "\0" in text:
        for record in (task(text), task("b", type=text), task("b", depends_on=[text])):
            with pytest.raises(StorageError, match="NUL"):
                await storage.save(record)
        with pytest.raises(TaskNotFoundError):
            await storage.update(task(text))
