"""Waiting lines on a storage that has not promised that the queue may keep its ready order."""

import asyncio

import attrs
import pytest

from durable_queue import CorruptRecordError, MemoryQueueStorage, QueueStorage, RateLimit, Save, TaskStatus
from durable_queue.storage import Capability, ForwardingStorage
from durable_queue.testing import crash
from tests.core.engine.common import HOUR, SECOND, memory_only, record_of, run_all, tries
from tests.core.engine.handlers import succeed
from tests.core.engine.loop.test_waiting_lines import add_cleanups, broken, clean_up, job, throttled
from tests.helpers.settling import settle
from tests.helpers.support import Other, Work

pytestmark = memory_only

WAITING = 30


class OwnQuery(ForwardingStorage):
    """Has a `get_ready` of its own, and counts the records that the queue reads."""

    capabilities = MemoryQueueStorage.capabilities & ~Capability.READ_AHEAD
    records = 0

    async def forward(self, name, method, /, *args, **options):
        answer = await method(*args, **options)
        if name != "apply" and answer is not None:
            self.records += len(answer) if isinstance(answer, list | dict) else 1
        return answer


class FirstOnly(OwnQuery):
    """Has the reads of an adapter with thirteen methods."""

    capabilities = Capability.NONE
    get_ready, get_ready_types = QueueStorage.get_ready, QueueStorage.get_ready_types
    get_many, get_key_heads = QueueStorage.get_many, QueueStorage.get_key_heads


class Shared(OwnQuery):
    capabilities = OwnQuery.capabilities | Capability.SHARED


class SharedMemory(MemoryQueueStorage):
    capabilities = MemoryQueueStorage.capabilities | Capability.SHARED

    async def changes_elsewhere(self):
        return None


both_kinds = pytest.mark.parametrize("kind", [OwnQuery, FirstOnly])


async def after_a_crash(kind, count):
    """Return a storage with tasks that were interrupted and have one attempt left."""
    storage = kind(SharedMemory())
    fields = {"attempts": 1, "retry_policy": tries(2)}
    await storage.apply([Save(record_of(f"t{n}", TaskStatus.RUNNING, n, **fields)) for n in range(count)])
    return storage


@pytest.mark.medium
@pytest.mark.parametrize(
    ("kind", "options", "others"),
    [
        (OwnQuery, {}, 0),
        (OwnQuery, {}, 3),
        (Shared, {}, 0),
        (OwnQuery, {"max_concurrent": 2}, 0),
        (OwnQuery, {"limit_by": lambda work: work.n, "max_concurrent": 1}, 0),
        (FirstOnly, {}, 0),
        (FirstOnly, {"max_concurrent": 2}, 0),
        (FirstOnly, {}, 3),
    ],
)
async def test_last_runs_are_read_in_proportion_to_their_number(make_queue, kind, options, others):
    """S3.10, S7.18."""

    async def recover(count):
        storage, started = await after_a_crash(kind, count), []

        async def work(task, context):
            started.append(task.n)

        queue = make_queue(storage=storage, other=succeed, max_concurrent_tasks=4)
        queue.register(Work, work, **options)
        await queue.enqueue_all([Other()] * others * count, priority=-1)
        await run_all(queue)
        assert started == list(range(count))
        return storage.records

    assert await recover(160) < 5 * await recover(40)


@pytest.mark.medium
@pytest.mark.parametrize("cause", ["cleanup", "rate"])
@both_kinds
async def test_other_waiting_tasks_are_not_read_for_each_claim(make_queue, kind, cause):
    """S3.10, S4.10, S14.4."""

    async def reads_beside(count):
        storage = kind(MemoryQueueStorage())
        queue = make_queue(storage=storage, tasks=[broken, throttled, job, clean_up], work=succeed)
        await queue.start()
        if cause == "rate":
            queue.add_rate_limit("disk", RateLimit(1, per=HOUR), types=[clean_up], key_of=lambda _: "disk")
            await queue.enqueue_all([clean_up.bind("")] * count)
        else:
            await add_cleanups(queue, [""] * count)
        await settle()
        before = storage.records
        for _ in range(10):
            task_id = await queue.enqueue(Work())
            await settle()
            assert (await storage.get(task_id)).status is TaskStatus.COMPLETED
        return storage.records - before

    # The ten tasks may share a few walks.
    assert await reads_beside(140) - await reads_beside(70) < 3 * 70


@pytest.mark.medium
async def test_a_large_backlog_is_not_walked_for_a_few_last_runs(make_queue):
    """S3.10: reading twenty tasks again for each claim is cheaper than that."""
    storage, ended = await after_a_crash(OwnQuery, 20), asyncio.Event()
    await storage.apply(
        [Save(record_of(f"p{n}", TaskStatus.PENDING, n, priority=-1)) for n in range(100, 3_000)]
    )

    async def work(task, context):
        await ended.wait()

    queue = make_queue(storage=storage, work=work, max_concurrent_tasks=4)
    await queue.start()
    await settle()
    await crash(queue)

    assert len(await storage.inner.get_by_status(TaskStatus.RUNNING)) == 4
    assert storage.records < 1_000


@pytest.mark.parametrize("others", [0, 60])
async def test_a_page_that_raises_for_an_unreadable_record_stops_no_claim(make_queue, others):
    """S7.3: the adapter should leave that record out, but its own `get_ready` is enough to go on."""

    class Raising(OwnQuery):
        async def get_by_status(self, status, **options):
            if status is TaskStatus.PENDING:
                raise CorruptRecordError("is not JSON", task_id="bad")
            return await super().get_by_status(status, **options)

    storage = await after_a_crash(Raising, WAITING)
    queue = make_queue(storage=storage, work=succeed, other=succeed, max_concurrent_tasks=4)
    await queue.enqueue_all([Other()] * others, priority=-1)
    await queue.start()
    await settle()

    assert (await storage.count_by_status())[TaskStatus.COMPLETED] == WAITING + others


class Recovery:
    """Last runs that take turns. Each task runs until `end` is called."""

    def __init__(self, make_queue):
        self.started, self._ends, self._make_queue = [], {}, make_queue

    async def begin(self, kind, *, more=()):
        self.storage = await after_a_crash(kind, WAITING)
        await self.storage.apply([Save(task) for task in more])
        self.queue = self._make_queue(storage=self.storage, work=self._work, max_concurrent_tasks=2)
        await self.queue.start()
        await settle()
        await self.end(0)
        assert self.started == [0, 1]

    async def _work(self, task, context):
        self.started.append(task.n)
        await self._ends.setdefault(task.n, asyncio.Event()).wait()

    async def end(self, number):
        self._ends[number].set()
        await settle()


@pytest.fixture
async def recovery(make_queue):
    made = Recovery(make_queue)
    yield made
    await crash(made.queue)


@pytest.mark.parametrize(("priority", "order"), [(0, [2, 100]), (1, [100, 2]), (-1, [2, 100])])
@both_kinds
async def test_the_next_claim_finds_a_task_that_was_added_without_notice(recovery, kind, priority, order):
    """S3.10."""
    await recovery.begin(kind)
    await recovery.storage.save(record_of("new", TaskStatus.PENDING, 100, priority=priority))

    await recovery.end(1)

    assert recovery.started[2:] == order


@both_kinds
async def test_a_priority_that_was_raised_without_notice_counts(recovery, kind):
    """S3.10."""
    held = record_of("held", TaskStatus.PENDING, 100, held=True)
    await recovery.begin(kind, more=[held])
    await recovery.storage.update(attrs.evolve(held, held=False, priority=1))

    await recovery.end(1)

    assert recovery.started[2:] == [100, 2]


@both_kinds
async def test_a_task_behind_the_line_starts_when_it_is_due(recovery, clock, kind):
    """S3.10."""
    later = record_of("later", TaskStatus.PENDING, 100, next_attempt_at=clock.now() + SECOND)
    await recovery.begin(kind, more=[later])

    clock.advance(SECOND)
    await settle()

    assert recovery.started[2:] == [100]


@both_kinds
async def test_a_task_that_was_deleted_without_notice_hides_no_other(recovery, kind):
    """S3.10."""
    await recovery.begin(kind)
    ids = await recovery.queue.enqueue_all([Work(n) for n in range(100, 110)])
    await settle()
    for task_id in ids[1:-1]:
        await recovery.storage.delete(task_id)

    await recovery.end(100)

    assert recovery.started[2:] == [100, 109]


async def test_nothing_starts_while_an_override_of_get_ready_names_nothing(recovery):
    """S3.10."""

    class Closing(OwnQuery):
        is_closed = False

        async def get_ready(self, now, limit, *, types=None):
            return [] if self.is_closed else await super().get_ready(now, limit, types=types)

    await recovery.begin(Closing)
    recovery.storage.is_closed = True
    await recovery.storage.save(record_of("new", TaskStatus.PENDING, 100))
    await recovery.queue.pause()
    await recovery.queue.resume()
    await settle()
    await recovery.queue.enqueue(Work(101))

    await recovery.end(1)

    assert recovery.started == [0, 1]
