"""The storage that fails on command: what is passed on, what fails when, and what is held."""

import asyncio
from inspect import iscoroutinefunction, signature
from unittest.mock import AsyncMock

import pytest

from durable_queue import (
    Capability,
    MemoryQueueStorage,
    QueueStorage,
    Save,
    StorageError,
    TaskNotFoundError,
    TaskStatus,
    Update,
)
from durable_queue.testing import FAKE_START, OPERATIONS, WRITES, FlakyStorage
from tests.helpers.support import ThirteenMethodStorage
from tests.testing.conftest import record


def test_every_method_of_a_storage_is_known():
    """S10.1: faults can be planned for every method that the interface has."""
    methods = {name for name, value in vars(QueueStorage).items() if iscoroutinefunction(value)}

    assert methods - {"read_ahead", "read_past", "borrow_consumer"} == OPERATIONS - {"forget_steps"}
    assert {
        "save",
        "update",
        "delete",
        "apply",
        "save_steps",
        "forget_steps",
        "purge_entries",
        "delete_entries",
        "set_keys_in_use",
        "rewrite_results",
    } == WRITES


@pytest.mark.medium
@pytest.mark.parametrize("operation", sorted(OPERATIONS - {"forget_steps"}))
async def test_every_method_is_passed_on_once_and_counted(operation):
    """S10.1: each method goes to the method of the same name, as it was called, and only there."""
    methods = {name: AsyncMock(return_value=f"answer of {name}") for name in OPERATIONS}
    storage = FlakyStorage(type("Recorder", (MemoryQueueStorage,), methods)())
    needed = {
        "get_by_status": ((TaskStatus.PENDING,), {"limit": 3, "after": None}),
        "get_matching": (("wanted",), {"newest_first": True, "limit": 3, "after": None}),
        "get_by_group": (("g",), {"status": None}),
        "get_ready": ((FAKE_START, 5), {"types": ["a"]}),
        "get_expired": ((FAKE_START, 5), {}),
    }
    names = list(signature(getattr(QueueStorage, operation)).parameters)[1:]
    args, options = needed.get(operation, (names, {}))

    answer = await getattr(storage, operation)(*args, **options)

    methods.pop(operation).assert_awaited_once_with(*args, **options)
    assert not any(other.called for other in methods.values())
    assert storage.calls == {operation: 1}
    assert answer == (None if operation in {"save", "update", "delete"} else f"answer of {operation}")


async def test_reading_ahead_goes_by_the_name_of_the_read_that_it_replaces(storage, inner):
    """S10.1: `read_ahead` is passed on where the inner storage has it, and counted and failed as `get_ready`."""
    await inner.save(record())

    assert await storage.read_ahead(FAKE_START, 3) == await inner.read_ahead(FAKE_START, 3)
    assert storage.calls == {"get_ready": 1}
    storage.fail("get_ready")
    with pytest.raises(StorageError, match="get_ready was told to fail"):
        await storage.read_ahead(FAKE_START, 3)
    with pytest.raises(ValueError, match="must be the name of a method"):
        storage.fail("read_ahead")


def test_it_is_atomic_when_the_inner_storage_is():
    """S4.7: whether a step is one write is for the inner storage to say."""
    assert Capability.ATOMIC in FlakyStorage(MemoryQueueStorage()).capabilities
    assert Capability.ATOMIC not in FlakyStorage(ThirteenMethodStorage()).capabilities


def test_a_queue_looks_for_foreign_writes_only_where_the_inner_storage_can():
    """S7.9: wrapping a storage does not make the queue ask it for the writes of others."""

    class Shared(MemoryQueueStorage):
        capabilities = MemoryQueueStorage.capabilities | Capability.SHARED

        async def changes_elsewhere(self):
            return ["x"]

    plain, shared = FlakyStorage(MemoryQueueStorage()), FlakyStorage(Shared())

    assert Capability.SHARED not in plain.capabilities
    assert Capability.SHARED in shared.capabilities


async def test_a_call_fails_before_its_commit(storage, inner):
    """S10.1: a fault before the commit leaves nothing behind, and happens once."""
    storage.fail("save")
    with pytest.raises(StorageError, match="save was told to fail before its commit"):
        await storage.save(record())
    assert await inner.get("t") is None

    await storage.save(record())

    assert await inner.get("t") == record()
    assert storage.calls["save"] == 2


async def test_a_call_fails_after_its_commit(storage, inner):
    """S10.3: a fault after the commit is a lost answer: the work is done."""
    storage.fail("save", after_commit=True)
    with pytest.raises(StorageError, match="save was told to fail after its commit"):
        await storage.save(record())

    assert await inner.get("t") == record()


async def test_the_nth_matching_calls_fail(storage):
    """S10.1: counting begins when the fault is planned; `times` calls in a row fail."""
    await storage.get("t")
    storage.fail("get", nth=2, times=2)
    outcomes = []
    for _ in range(5):
        await storage.get_pending()
        try:
            await storage.get("t")
        except StorageError:
            outcomes.append("failed")
        else:
            outcomes.append("fine")

    assert outcomes == ["fine", "failed", "failed", "fine", "fine"]


async def test_a_fault_may_match_several_methods_or_all(storage):
    """S10.1: a fault counts the calls of all methods that it is for."""
    storage.fail(WRITES, nth=2)
    await storage.save(record())
    await storage.get("t")
    with pytest.raises(StorageError, match="update was told to fail"):
        await storage.update(record(priority=1))
    storage.fail()
    with pytest.raises(StorageError, match="count_by_status was told to fail"):
        await storage.count_by_status()

    assert await storage.get("t") == record()


async def test_the_error_can_be_chosen(storage):
    """S10.1: a fault raises the given error."""
    error = OSError(28, "No space left on device")
    storage.fail("apply", error=error)

    with pytest.raises(OSError, match="No space left") as caught:
        await storage.apply([Save(record())])
    assert caught.value is error


async def test_an_outage_lasts_until_it_is_cleared(storage):
    """S10.1: `fail_until_cleared` fails every matching call, and `clear` ends all faults."""
    storage.fail_until_cleared()
    storage.fail("get", nth=5)
    for _ in range(3):
        with pytest.raises(StorageError):
            await storage.get("t")
    storage.clear()
    for _ in range(9):
        assert await storage.get("t") is None

    storage.fail_until_cleared("save")
    with pytest.raises(StorageError, match="before its commit"):
        await storage.save(record())
    storage.clear()
    storage.fail_until_cleared("save", after_commit=True, error=TimeoutError("lost"))
    with pytest.raises(TimeoutError, match="lost"):
        await storage.save(record())
    assert await storage.get("t") == record()


async def test_errors_of_the_inner_storage_pass_through(storage):
    """S10.1: what the inner storage raises is raised; a fault after the commit needs a commit."""
    storage.fail("update", after_commit=True)
    with pytest.raises(TaskNotFoundError):
        await storage.update(record())


@pytest.mark.parametrize(
    ("operation", "options", "message"),
    [
        ("sav", {}, "operation must be the name of a method of QueueStorage, or several"),
        (["save", "x"], {}, "operation must be the name of a method of QueueStorage, or several"),
        ("save", {"nth": 0}, "nth must be at least 1"),
        ("save", {"times": 0}, "times must be at least 1"),
    ],
)
def test_a_plan_that_can_never_match_is_refused(storage, operation, options, message):
    """S10.1: a misspelt method would make a test pass without its fault."""
    with pytest.raises(ValueError, match=message):
        storage.fail(operation, **options)
    if "times" not in options:
        with pytest.raises(ValueError, match=message):
            storage.gate(operation, **options)


@pytest.mark.parametrize("after_commit", [False, True])
async def test_a_gate_holds_one_call(storage, inner, after_commit):
    """S10.3: a call is held before or after its commit until the test lets it go on."""
    gate = storage.gate("save", nth=2, after_commit=after_commit)
    await storage.save(record("first"))
    held = asyncio.create_task(storage.save(record("second")))
    await gate.reached()

    assert not held.done()
    assert (await inner.get("second") is not None) is after_commit
    await storage.save(record("third"))

    gate.release()
    await held
    assert await inner.get("second") == record("second")


async def test_a_gate_that_is_open_holds_nothing(storage):
    """S10.3: releasing a gate before the call has come, or clearing the plans, lets the call through."""
    storage.gate("save").release()
    await storage.save(record("one"))
    gate = storage.gate("save")
    held = asyncio.create_task(storage.save(record("two")))
    await gate.reached()
    assert await storage.get("two") is None
    storage.clear()
    await held


async def test_update_is_passed_on_in_a_list_of_changes(storage):
    """S4.7: a list of changes is one call of `apply` and no other."""
    await storage.apply([Save(record()), Update(record(priority=2))])

    assert storage.calls == {"apply": 1}
    assert await storage.get("t") == record(priority=2)


async def test_a_subclass_wraps_a_storage_that_others_write_to():
    class Mine(FlakyStorage):
        pass

    class Shared(MemoryQueueStorage):
        capabilities = MemoryQueueStorage.capabilities | Capability.SHARED

        async def changes_elsewhere(self):
            return ["a"]

    flaky = Mine(Shared())

    assert isinstance(flaky, Mine)
    assert await flaky.changes_elsewhere() == ["a"]
