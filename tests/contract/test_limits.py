"""The contract notices writes that wait for `close` and stores that are too small, and heeds declared limits."""

import asyncio
import inspect

import attrs
import pytest

from contract_tests import QueueStorageContract
from durable_queue import MemoryQueueStorage, QueueStorage, Save, StorageError, Update
from durable_queue.storage import ForwardingStorage, SaveEntry

pytestmark = pytest.mark.medium


def contract(**flags):
    return type("Contract", (QueueStorageContract,), flags)()


class Deferring(ForwardingStorage):
    """Returns from one kind of write at once, and carries it out in `close`."""

    def __init__(self, inner, kind):
        super().__init__(inner)
        self.kind, self.deferred = kind, []

    async def forward(self, name, method, /, *args, **options):
        if name != self.kind:
            return await method(*args, **options)
        self.deferred.append(lambda: method(*args, **options))
        return True

    async def close(self):
        while self.deferred:
            await self.deferred.pop(0)()
        await self.release_consumer()


@pytest.mark.parametrize(
    ("kind", "test"),
    [
        *((kind, "test_a_write_is_stored_before_close") for kind in ("save", "update", "delete", "apply")),
        ("save_steps", "test_a_step_is_stored_before_close"),
        ("apply", "test_an_entry_is_stored_before_close"),
        ("set_keys_in_use", "test_the_keys_are_stored_before_close"),
    ],
)
async def test_a_write_that_waits_for_close_is_not_durable(kind, test):
    run, sound, broken = getattr(contract(durable=True), test), MemoryQueueStorage(), MemoryQueueStorage()

    await run(lambda: Deferring(sound, None))
    with pytest.raises(AssertionError, match="Commit each write before its call returns"):
        await run(lambda: Deferring(broken, kind))


class Exclusive(MemoryQueueStorage):
    """Is opened again after it was closed, but never twice at once."""

    is_open = False

    async def __aenter__(self):
        if self.is_open:
            await self.refuse()
        self.is_open = True
        return self

    async def __aexit__(self, *_):
        self.is_open = False
        await self.release_consumer()

    async def refuse(self):
        raise OSError("the store is locked")


class WaitsForItsTurn(Exclusive):
    async def refuse(self):
        await asyncio.Event().wait()


@pytest.mark.parametrize(("kind", "error"), [(Exclusive, OSError), (WaitsForItsTurn, TimeoutError)])
async def test_a_store_that_opens_once_is_told_what_to_declare(monkeypatch, kind, error):
    monkeypatch.setattr("contract_tests._base.PATIENCE", 0)
    storage = kind()

    with pytest.raises(error, match="set opens_twice = False"):
        await contract(durable=True).test_a_write_is_stored_before_close(lambda: storage)


class Small(Exclusive):
    """Takes no more than every adapter has to."""

    capabilities = MemoryQueueStorage.capabilities

    def check(self, *texts):
        if any(len((text or "").encode()) > 150_000 for text in texts):
            raise StorageError("the value is too long")

    def _put(self, task):
        self.check(task.payload_text, task.result_text)
        super()._put(task)

    async def save_steps(self, steps):
        self.check(*(step.result_text for step in steps))
        await super().save_steps(steps)

    async def apply(self, changes):
        if len(changes) > 100:
            raise StorageError("there are too many changes")
        for change in changes:
            if isinstance(change, Save | Update):
                self.check(
                    change.task.payload_text, change.task.result_text, str(change.task.to_json()["failures"])
                )
            elif isinstance(change, SaveEntry):
                self.check(change.entry.text)
        await super().apply(changes)


@pytest.mark.parametrize(
    ("test", "limit", "value"),
    [
        ("test_the_largest_record_comes_back", "max_text_bytes", 150_000),
        ("test_the_longest_history_of_failures_comes_back", "max_text_bytes", 150_000),
        ("test_the_largest_step_comes_back", "max_text_bytes", 150_000),
        ("test_the_largest_entry_comes_back", "max_text_bytes", 150_000),
        ("test_a_long_list_is_carried_out", "max_changes", 100),
        ("test_thousands_of_records_change_at_once", "max_changes", 100),
    ],
)
async def test_a_small_store_fails_unless_its_true_limit_is_declared(test, limit, value):
    for flags in {}, {limit: value * 2}:
        with pytest.raises(StorageError, match=f"set {limit} in the test class"):
            await getattr(contract(**flags), test)(Small)
    with pytest.raises(pytest.skip.Exception, match=f"Lacks room for more than .* {value:,} .*{limit}"):
        await getattr(contract(**{limit: value}), test)(Small)


@pytest.mark.slow
async def test_a_store_that_declares_its_limits_fails_no_test():
    declared = contract(
        durable=True, opens_twice=False, max_text_bytes=150_000, max_changes=100, walk_examples=1
    )
    passed, reasons = 0, set()
    for name, test in inspect.getmembers(declared, inspect.iscoroutinefunction):
        if name.startswith("test_") and list(inspect.signature(test).parameters) == ["open_storage"]:
            storage = Small()
            try:
                await test(lambda storage=storage: storage)
                passed += 1
            except pytest.skip.Exception as skip:
                reasons.add(str(skip))

    assert passed > 100
    assert "Not checked: that a write is stored before close. Set opens_twice = True." in reasons


class CutsResults(MemoryQueueStorage):
    async def get(self, task_id):
        task = await super().get(task_id)
        return attrs.evolve(task, result=task.result_text[:100_000])


class DropsTheEndOfAList(MemoryQueueStorage):
    async def apply(self, changes):
        await super().apply(changes[:1_000])


class AnswersWithOnePage(MemoryQueueStorage):
    async def get_waiting_dependents(self, task_id):
        return (await super().get_waiting_dependents(task_id))[:1_000]


@pytest.mark.parametrize(
    ("kind", "test"),
    [
        (CutsResults, "test_the_largest_record_comes_back"),
        (DropsTheEndOfAList, "test_a_long_list_is_carried_out"),
        (AnswersWithOnePage, "test_thousands_of_records_change_at_once"),
    ],
)
async def test_what_is_cut_short_in_silence_is_noticed(kind, test):
    with pytest.raises(AssertionError):
        await getattr(contract(max_text_bytes=150_000), test)(kind)


async def test_the_default_apply_is_not_given_thousands_of_writes():
    class OneByOne(MemoryQueueStorage):
        apply = QueueStorage.apply

    with pytest.raises(pytest.skip.Exception, match="default apply"):
        await contract().test_a_long_list_is_carried_out(OneByOne)
