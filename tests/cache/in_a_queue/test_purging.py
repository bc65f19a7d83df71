"""Which calls delete the entries of the cache."""

from datetime import UTC, datetime

import pytest

from durable_queue import TaskStatus, task
from durable_queue._core.rules import old_entries
from durable_queue.storage import Capability, ForwardingStorage
from durable_queue.testing import advance, run_until_idle
from tests.core.engine.common import HOUR
from tests.encryption.support import old
from tests.helpers.support import WithoutListOfEntries


@task(cache=True)
async def double(number: int) -> int:
    return 2 * number


async def hits(queue, *numbers):
    """Run a call for each number, and return those whose result was known."""
    ids = await queue.enqueue_all([double.bind(number) for number in numbers])
    await run_until_idle(queue)
    return [
        number
        for number, task_id in zip(numbers, ids, strict=True)
        if (await queue.get_task(task_id)).skipped
    ]


@pytest.fixture
def start(make_queue, storage):
    if Capability.CACHE not in ForwardingStorage(storage).capabilities:
        pytest.skip("this storage has no cache")

    async def start(**options):
        queue = make_queue(**{"tasks": [double], **options})
        await queue.start()
        return queue

    return start


async def test_purge_deletes_the_old_entries_and_counts_only_tasks(start, clock, monkeypatch, caplog):
    """S29.8: also if they take several batches."""
    monkeypatch.setattr(old_entries, "BATCH", 2)
    queue = await start()
    await hits(queue, 1, 2, 3, 4, 5)
    await advance(queue, clock, HOUR)
    await hits(queue, 6)

    assert await queue.purge(older_than=HOUR) == 5
    assert await hits(queue, 1, 2, 3, 4, 5, 6) == [6]
    assert caplog.messages == []


@pytest.mark.parametrize(
    "call",
    [
        lambda queue: queue.purge(),
        lambda queue: queue.purge(statuses={TaskStatus.FAILED, TaskStatus.CANCELLED}, older_than=HOUR),
        lambda queue: queue.preview().purge(older_than=HOUR),
    ],
    ids=["without an age", "without completed tasks", "preview"],
)
async def test_other_purges_leave_the_entries(start, clock, call):
    """S29.8."""
    queue = await start()
    await hits(queue, 1)
    await advance(queue, clock, 2 * HOUR)

    await call(queue)

    assert await hits(queue, 1) == [1]


async def test_retention_leaves_the_entries(start, clock):
    """S29.8: an entry outlives its task."""
    queue = await start(retention=HOUR)
    await hits(queue, 1)
    await advance(queue, clock, 2 * HOUR)

    assert await queue.get_tasks() == []
    assert await hits(queue, 1) == [1]


@pytest.mark.parametrize(("older_than", "left"), [(HOUR, []), (None, [1])])
async def test_another_process_purges_through_the_consumer(programs, older_than, left):
    """S29.8: a request without an age bounds its later batches by an instant, which is no age for the entries."""
    consumer, other = await programs.open(tasks=[double]), await programs.open()
    await consumer.start()
    await hits(consumer, 1)
    programs.clock.advance(2 * HOUR)
    await run_until_idle(consumer)
    statuses = [TaskStatus.CANCELLED, TaskStatus.FAILED, TaskStatus.COMPLETED]

    assert await programs.answer(other.purge(statuses=statuses, older_than=older_than)) == 1
    assert await hits(consumer, 1) == left


@task(cache_by=lambda address: address)
async def welcome(address: str) -> None:
    pass


async def is_sent(queue, address="a"):
    return not (await queue.wait(await queue.enqueue(welcome.bind(address)))).skipped


plain_and_encrypted = pytest.mark.parametrize("keys", [None, old], ids=["plain", "encrypted"])


@plain_and_encrypted
@pytest.mark.parametrize("bound", ["BATCH", "BATCH_CHARACTERS"])
async def test_purge_and_retention_keep_only_the_entries_of_cache_by(start, clock, monkeypatch, keys, bound):
    """S29.8: the kept entries fill whole batches, and the others come behind them."""
    monkeypatch.setattr(old_entries, bound, 2)
    queue = await start(encryption=keys, retention=HOUR)
    queue.register(welcome)
    assert all([await is_sent(queue, address) for address in "abcde"])
    await advance(queue, clock, HOUR)
    await hits(queue, 1, 2, 3)
    await advance(queue, clock, 2 * HOUR)

    await queue.purge(older_than=HOUR)

    assert not any([await is_sent(queue, address) for address in "abcde"])
    assert await hits(queue, 1, 2, 3) == []


@plain_and_encrypted
@pytest.mark.parametrize(
    ("options", "sent", "left"),
    [
        ({"older_than": HOUR}, [True, False], [2]),
        ({"older_than": HOUR, "statuses": []}, [True, False], [2]),
        ({"statuses": ["failed"]}, [True, True], []),
        ({"older_than": datetime.max.replace(tzinfo=UTC)}, [True, True], []),
    ],
)
async def test_purge_with_cache_deletes_every_entry_of_that_age(
    start, clock, monkeypatch, keys, options, sent, left
):
    """S29.8: what is cached afterwards is still found after a restart."""
    monkeypatch.setattr(old_entries, "BATCH", 1)
    queue = await start(encryption=keys, tasks=[double, welcome])
    for address, number, wait in ("a", 1, HOUR), ("b", 2, HOUR / 2):
        await is_sent(queue, address)
        await hits(queue, number)
        await advance(queue, clock, wait)

    await queue.purge(cache=True, **options)

    assert [await is_sent(queue, address) for address in "ab"] == sent
    assert await hits(queue, 1, 2) == left
    await queue.stop()
    assert not await is_sent(await start(encryption=keys, tasks=[welcome]))


async def test_cache_has_to_be_a_bool(start):
    with pytest.raises(TypeError, match="cache must be True or False"):
        await (await start()).purge(cache="no")


async def test_a_purge_without_the_key_tells_the_entries_apart(start, make_queue):
    """S29.8."""
    queue = await start(encryption=old, tasks=[double, welcome])
    await is_sent(queue)
    await hits(queue, 1)
    await queue.stop()

    await make_queue().purge(older_than=0)

    await queue.start()
    assert (await is_sent(queue), await hits(queue, 1)) == (False, [])


@pytest.mark.parametrize("cache", [False, True])
async def test_a_storage_that_cannot_list_its_entries_keeps_all_or_none(start, storage, cache):
    """S29.8."""
    queue = await start(storage=WithoutListOfEntries(storage), tasks=[double, welcome])
    await is_sent(queue)
    await hits(queue, 1)

    assert await queue.purge(older_than=0, cache=cache) == 2

    assert (await is_sent(queue), await hits(queue, 1)) == (cache, [] if cache else [1])


@pytest.mark.parametrize("cache", [False, True])
async def test_the_purge_of_another_process_keeps_cache_by_unless_asked(programs, monkeypatch, cache):
    """S29.8: the request has the place among the entries."""
    monkeypatch.setattr(old_entries, "BATCH", 1)
    consumer, other = await programs.open(tasks=[double, welcome]), await programs.open()
    await consumer.start()
    await is_sent(consumer)
    await hits(consumer, 1, 2)

    assert await programs.answer(other.purge(older_than=0, cache=cache)) == 3
    assert (await is_sent(consumer), await hits(consumer, 1, 2)) == (cache, [])
