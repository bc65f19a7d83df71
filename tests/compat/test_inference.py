"""What is inferred for a storage that declares nothing, and that a declaration ends it."""

import weakref

import pytest

from contract_tests import make_task
from durable_queue import DurableQueue, MemoryQueueStorage
from durable_queue.storage import Capability, ForwardingStorage, TaskFilter
from durable_queue_sqlite import SqliteQueueStorage
from tests.compat import adapters, stores
from tests.helpers.support import Work

ALL = ~Capability.NONE
OF_4901CAF = ALL & ~(
    Capability.CHILDREN
    | Capability.METADATA
    | Capability.ENCRYPTION
    | Capability.CACHE
    | Capability.IN_ORDER
    | Capability.STRICT_ORDER
)
"""Nothing shows that an adapter keeps the newer fields, unless it inherits from one of ours."""
OF_MEMORY = MemoryQueueStorage.capabilities


@pytest.mark.parametrize(
    ("name", "capabilities"),
    [
        ("json", Capability.NONE),
        ("OwnProperties-json", Capability.NONE),
        ("server", OF_4901CAF & ~Capability.READ_AHEAD & ~Capability.MARKERS),
        ("Wrapper-sqlite", OF_4901CAF),
        ("DecoratedWrapper-sqlite", OF_4901CAF),
        ("OverridesApply-flaky", ALL & ~Capability.CACHE),
        ("OwnAttributes-sqlite", ALL),
        ("OverridesGetReady-sqlite", ALL & ~Capability.READ_AHEAD),
        ("OwnClassAttributes-memory", OF_MEMORY),
    ],
)
def test_capabilities_are_inferred(tmp_path, name, capabilities):
    storage = stores.ALL[name](tmp_path)()

    assert ForwardingStorage(storage).capabilities == capabilities
    assert storage.atomic is (Capability.ATOMIC in capabilities)
    assert storage.reads_ahead is (Capability.READ_AHEAD in capabilities)


def test_a_subclass_can_declare_fewer_than_were_inferred():
    class Declaring(adapters.subclass(adapters.OverridesGetReady, MemoryQueueStorage)):
        @property
        def capabilities(self):
            return super().capabilities & ~Capability.MARKERS

    assert ForwardingStorage(Declaring()).capabilities == OF_MEMORY & ~(
        Capability.READ_AHEAD | Capability.MARKERS
    )


def test_a_set_of_capabilities_is_refused():
    class Misspelt(MemoryQueueStorage):
        capabilities = frozenset({Capability.ATOMIC})

    with pytest.raises(TypeError, match=r"Misspelt\.capabilities must be a Capability, not frozenset"):
        ForwardingStorage(Misspelt())


def test_an_attribute_called_identity_does_not_name_the_store(tmp_path):
    assert ForwardingStorage(stores.ALL["OwnAttributes-json"](tmp_path)()).identity is None


async def test_a_subclass_of_sqlite_has_the_identity_of_its_file(tmp_path):
    path = tmp_path / "queue.db"
    async with SqliteQueueStorage(path) as plain:
        earlier = adapters.subclass(adapters.OwnClassAttributes, SqliteQueueStorage)(path)

        assert ForwardingStorage(earlier).identity == plain.identity


def test_a_stand_in_for_the_queue_in_consumed_by_is_told():
    """The tests of an earlier adapter may do what the contract tests did."""

    class Queue:
        losses = 0

        def lose_claim(self):
            self.losses += 1

    storage, queue = MemoryQueueStorage(), Queue()
    storage.consumed_by = weakref.ref(queue)
    storage.end_claim()

    assert (queue.losses, storage.consumed_by) == (1, None)


async def test_a_subclass_of_memory_with_its_own_writes_refuses_metadata():
    """S25.4: it may keep the records in a form that has no place for it."""

    class Journalled(MemoryQueueStorage):
        async def apply(self, changes):
            await super().apply(changes)

    queue = DurableQueue(Journalled())
    queue.register(Work)

    with pytest.raises(NotImplementedError, match="METADATA"):
        await queue.enqueue(Work(), metadata={"a": "b"})


class OwnSearch(MemoryQueueStorage):
    async def find_active_by_deduplication_key(self, key):
        return next((task for task in await self.get_pending() if task.deduplication_key == key), None)


class WithoutChildren(MemoryQueueStorage):
    capabilities = OF_MEMORY & ~Capability.CHILDREN


class WithoutOrder(MemoryQueueStorage):
    capabilities = OF_MEMORY & ~Capability.IN_ORDER


class WithoutAtomic(MemoryQueueStorage):
    capabilities = OF_MEMORY & ~(Capability.ATOMIC | Capability.CHILDREN | Capability.STEPS)


@pytest.mark.parametrize(
    "make",
    [
        OwnSearch,
        WithoutChildren,
        WithoutOrder,
        WithoutAtomic,
        adapters.subclass(adapters.OverridesApply, MemoryQueueStorage),
    ],
)
async def test_a_subclass_that_could_lose_the_order_refuses_it(make, wrap):
    """C16.1."""
    storage = wrap(make())
    queue = DurableQueue(storage)
    queue.register(Work)
    await queue.enqueue(Work(), group="item")

    assert Capability.IN_ORDER not in ForwardingStorage(storage).capabilities
    with pytest.raises(NotImplementedError, match="in_order"):
        await queue.enqueue(Work(), group="item", in_order=True)


async def test_a_subclass_of_memory_still_lists_a_group_with_its_own_method():
    class Archived(MemoryQueueStorage):
        async def get_by_group(self, group, *, status=None):
            return [make_task(group=group)]

    assert await Archived().get_matching(TaskFilter(group="old"), limit=1) == [make_task(group="old")]
