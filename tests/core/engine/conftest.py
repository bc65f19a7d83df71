"""By default a queue test runs on the memory reference, SQLite, PostgreSQL and an adapter of thirteen methods."""

from collections.abc import Callable
from contextlib import AsyncExitStack

import pytest

from durable_queue import DurableQueue, FakeQueueClock, ManualGate, MemoryQueueStorage
from durable_queue.testing import FlakyStorage
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.handlers import Handler, Notes, Script
from tests.core.engine.two_programs import Programs
from tests.helpers.support import Other, ThirteenMethodStorage, Work

MakeQueue = Callable[..., DurableQueue]

EMPTY_STORE = pytest.StashKey[bytes]()


async def _write_empty_store(file, stash):
    """Run the migrations only for the first test. A copy of their result is faster to make."""
    if EMPTY_STORE in stash:
        file.write_bytes(stash[EMPTY_STORE])
    else:
        async with SqliteQueueStorage(file):
            pass
        stash[EMPTY_STORE] = file.read_bytes()


@pytest.fixture(
    params=[
        "memory",
        "sqlite",
        pytest.param("thirteen", marks=pytest.mark.slow),
        pytest.param("postgres", marks=pytest.mark.postgres),
    ]
)
async def storage(request):
    """An empty storage of each kind."""
    if request.param == "sqlite":
        file = request.getfixturevalue("tmp_path") / "queue.db"
        await _write_empty_store(file, request.config.stash)
        # No test here cuts the power, so a commit need not wait for the disk.
        async with SqliteQueueStorage(file, synchronous="NORMAL") as opened:
            yield opened
    elif request.param == "postgres":
        async with request.getfixturevalue("open_postgres")() as opened:
            yield opened
    else:
        yield ThirteenMethodStorage() if request.param == "thirteen" else MemoryQueueStorage()


@pytest.fixture
def flaky(storage):
    return FlakyStorage(storage)


@pytest.fixture
def notes(clock):
    return Notes(clock)


@pytest.fixture
def handler():
    return Handler()


@pytest.fixture
def script():
    return Script()


@pytest.fixture
def network(queue):
    """An open gate that `queue` knows as "network"."""
    gate = ManualGate()
    queue.add_gate("network", gate)
    return gate


@pytest.fixture
def clock():
    """A clock that stands still until the test moves it."""
    return FakeQueueClock()


@pytest.fixture
async def make_queue(storage, clock):
    """A factory of queues that are closed after the test; `work` and `other` are handlers of `Work` and `Other`."""
    made = []

    def make(*, work=None, other=None, storage=storage, clock=clock, **options):
        queue = DurableQueue(storage, clock=clock, **options)
        made.append(queue)
        for kind, handler in (Work, work), (Other, other):
            if handler is not None:
                queue.register(kind, handler)
        return queue

    yield make
    for queue in made:
        await queue.close()


@pytest.fixture
def queue(make_queue):
    """A queue with default options, not started."""
    return make_queue()


@pytest.fixture
async def programs(tmp_path, clock):
    async with AsyncExitStack() as stack:
        yield Programs(tmp_path / "shared.db", clock, stack)
