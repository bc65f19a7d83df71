"""Which calls delete the entries of the cache."""

import json

import pytest

from durable_queue import TaskStatus, task
from durable_queue._core.rules import deleting
from durable_queue.storage import Capability, ForwardingStorage
from durable_queue.testing import advance, run_until_idle
from tests.core.engine.common import HOUR
from tests.core.engine.two_programs import POLL
from tests.sqlite.support import execute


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
        queue = make_queue(tasks=[double], **options)
        await queue.start()
        return queue

    return start


async def test_purge_deletes_the_old_entries_and_counts_only_tasks(start, clock, monkeypatch, caplog):
    """S29.8: also if they take several batches."""
    monkeypatch.setattr(deleting, "_ENTRY_BATCH", 2)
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


async def test_a_request_to_purge_has_only_fields_that_0_3_0_knows(programs):
    """A consumer refuses a request with any other."""
    consumer, other = await programs.open(), await programs.open()
    await consumer.start()
    calling = await programs.post(other.purge(older_than=HOUR))
    [(body,)] = execute(programs.path, "SELECT body FROM consumer_requests")
    programs.clock.advance(POLL)
    await calling

    assert json.loads(body).keys() <= {"statuses", "not_after", "so_far", "after", "is_request"}


@task(cache_by=lambda address: address)
async def welcome(address: str) -> None:
    pass


async def test_a_purge_that_makes_cache_by_forget_warns_once(start, clock, caplog):
    """S29.8: also though the result was used a moment ago."""
    queue = await start()
    queue.register(welcome)
    for _ in range(2):
        await queue.result(await queue.enqueue(welcome.bind("a")))
        await advance(queue, clock, HOUR)
        assert (await queue.wait(await queue.enqueue(welcome.bind("a")))).skipped
        await queue.purge(older_than=HOUR)

    [warning] = caplog.messages
    assert "If any of them belonged to 'welcome'" in warning
    assert "retention=" in warning


async def test_a_purge_that_deletes_no_entry_does_not_warn(start, clock, caplog):
    """S29.8: neither does the housekeeping of the guides."""
    queue = await start(retention=HOUR)
    queue.register(welcome)
    await queue.result(await queue.enqueue(welcome.bind("a")))
    await advance(queue, clock, 2 * HOUR)
    await queue.purge(older_than=3 * HOUR)
    await queue.purge(statuses={TaskStatus.FAILED}, older_than=HOUR)
    await queue.purge()

    assert (await queue.wait(await queue.enqueue(welcome.bind("a")))).skipped
    assert caplog.messages == []


async def test_the_consumer_warns_of_the_purge_of_another_process(programs, caplog):
    """S29.8."""
    consumer, other = await programs.open(tasks=[welcome]), await programs.open()
    await consumer.start()
    await consumer.result(await consumer.enqueue(welcome.bind("a")))

    assert await programs.answer(other.purge(older_than=0)) == 1
    assert "If any of them belonged to 'welcome'" in caplog.text
