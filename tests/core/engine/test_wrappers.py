"""A queue over a `ForwardingStorage`, and over storages that call its listener (S10.12, S10.13)."""

import asyncio
import sqlite3
import threading
from contextlib import closing

import pytest

from contract_tests import make_task
from durable_queue import (
    BlockingQueue,
    Capability,
    DurableQueue,
    ForwardingStorage,
    MemoryQueueStorage,
    QueueInUseError,
    QueueStorageFailure,
    RunState,
    StorageError,
    TaskEnqueued,
    TaskStatus,
)
from durable_queue.storage import ExternalChanges, TaskFilter
from durable_queue.testing import FlakyStorage, collect_events
from durable_queue_sqlite import SqliteEnqueuer, SqliteQueueStorage
from tests.core.engine.common import SECOND, memory_only, run_all, settle
from tests.core.engine.handlers import fail, succeed
from tests.core.engine.two_programs import POLL
from tests.helpers.support import ThirteenMethodStorage, Work
from tests.helpers.waiting import eventually


class Recording(ForwardingStorage):
    def __init__(self, inner):
        super().__init__(inner)
        self.changes = []

    async def apply(self, changes):
        self.changes += [type(change).__name__ for change in changes]
        await super().apply(changes)


@memory_only
async def test_two_wrapped_queues_on_one_file_are_one_consumer(programs, make_queue, clock):
    """S10.12: the second is refused, and its request is answered through the first one's `apply`."""
    async with Recording(SqliteQueueStorage(programs.path)) as first:
        consumer = make_queue(storage=first, work=succeed)
        await consumer.start()
        async with ForwardingStorage(SqliteQueueStorage(programs.path)) as second:
            other = make_queue(storage=second, work=succeed)
            with pytest.raises(QueueInUseError):
                await other.start()
            task_id = await other.enqueue(Work(), delay=60 * SECOND)

            assert await programs.answer(other.cancel(task_id)) is True

        assert first.changes == ["Update", "Answer"]
        await consumer.close()


async def test_two_wrappers_of_one_storage_share_its_lock_and_wake_its_consumer(storage, make_queue):
    """S10.12: no time passes here, so no poll finds the task."""
    consumer = make_queue(storage=ForwardingStorage(storage), work=succeed)
    other = make_queue(storage=ForwardingStorage(storage), work=succeed)
    await run_all(consumer)

    with pytest.raises(QueueInUseError):
        await other.start()
    task = await consumer.wait(await other.enqueue(Work()))

    assert task.status is TaskStatus.COMPLETED


@memory_only
async def test_a_wrapper_sees_steps_being_deleted(make_queue):
    """S10.12: every write of tasks goes through `apply`."""

    async def handler(task, context):
        await context.step("first", int)
        await fail(task, context)

    storage = Recording(MemoryQueueStorage())
    queue = make_queue(storage=storage, work=handler)
    task_id = await queue.enqueue(Work())
    await run_all(queue)
    await queue.stop()
    storage.changes.clear()

    await queue.retry(task_id, fresh=True)

    assert storage.changes == ["Update", "ForgetSteps"]
    assert await storage.get_step_names(await storage.get(task_id)) == []


@memory_only
async def test_a_wrapper_can_hide_requests(programs, make_queue):
    """S10.12: the queue then neither polls nor looks for other processes."""

    class Alone(ForwardingStorage):
        capabilities = Capability.ATOMIC

    async with Alone(SqliteQueueStorage(programs.path)) as storage, make_queue(storage=storage) as queue:
        assert await queue.consumer() is None
        assert queue.background_timers == []


@memory_only
async def test_requests_that_a_wrapper_hides_are_no_fault(programs, make_queue, clock):
    """S10.12: the storage inside still announces them."""
    async with declaring(
        ForwardingStorage, ~Capability.REQUESTS, SqliteQueueStorage(programs.path)
    ) as storage:
        queue, other = make_queue(storage=storage), await programs.open()
        await queue.start()
        cancelling = await programs.post(other.cancel("any"))

        with collect_events(queue, QueueStorageFailure) as failures:
            clock.advance(POLL)
            await settle()

        assert (failures, programs.requests()) == ([], [("cancel", 0)])
        cancelling.cancel()
        await asyncio.wait([cancelling])
        await queue.close()


@memory_only
async def test_a_wrapper_can_add_a_lock_to_a_storage_without_requests(make_queue):
    """S10.12: a change by an idle queue takes it too."""
    calls = []

    class Locking(ForwardingStorage):
        async def acquire_consumer(self):
            calls.append("acquire")

        async def release_consumer(self):
            calls.append("release")

    queue = make_queue(storage=Locking(MemoryQueueStorage()), work=succeed)

    await queue.cancel(await queue.enqueue(Work()))

    assert calls == ["acquire", "release"]


async def test_no_arrival_is_dropped_while_the_loop_is_busy(programs):
    """S10.13."""
    consumer = await programs.open()
    await run_all(consumer)
    listener = consumer.flaky.consumer_listener
    thread = threading.Thread(
        target=lambda: [listener.announce(ExternalChanges([(f"t{n}", "work")])) for n in range(100)]
    )

    with collect_events(consumer, TaskEnqueued) as events:
        thread.start()
        thread.join()
        await settle()

    assert [event.task_id for event in events] == [f"t{n}" for n in range(100)]


def declaring(base, capabilities, *arguments):
    return type("Mine", (base,), {"capabilities": capabilities})(*arguments)


@pytest.mark.parametrize("base", [(MemoryQueueStorage,), (ForwardingStorage, MemoryQueueStorage())])
@memory_only
async def test_steps_that_are_not_declared_are_not_used(make_queue, base):
    """S10.12: they could be stored, but `retry(fresh=True)` could not delete them."""

    async def handler(task, context):
        await context.step("first", int)

    queue = make_queue(storage=declaring(base[0], Capability.ATOMIC, *base[1:]), work=handler)
    task_id = await queue.enqueue(Work())
    await run_all(queue)

    assert (await queue.get_task(task_id)).last_failure.error_type == "NotImplementedError"


@memory_only
async def test_closing_the_inner_storage_stops_the_queue(programs, make_queue):
    """S10.12, S7.9: the listener is that of the inner storage."""
    async with SqliteQueueStorage(programs.path) as file:
        queue = make_queue(storage=ForwardingStorage(ForwardingStorage(file)))
        await queue.start()

    assert queue.run_state is RunState.IDLE


def test_a_blocking_queue_opens_and_closes_through_a_wrapper(tmp_path):
    """S10.12."""
    file = SqliteQueueStorage(tmp_path / "queue.db")
    queue = BlockingQueue(ForwardingStorage(file))
    queue.register(Work, lambda task, context: task.n + 1)

    with queue:
        assert queue.result(queue.enqueue(Work(1))) == 2

    with pytest.raises(StorageError, match="closed"):
        asyncio.run(file.get("any"))


async def test_an_enqueuer_refuses_another_file_behind_a_wrapper(tmp_path):
    """S17.8: the task would be stored where its queue never looks."""
    async with SqliteQueueStorage(tmp_path / "other.db"):
        queue = DurableQueue(FlakyStorage(ForwardingStorage(SqliteQueueStorage(tmp_path / "own.db"))))
        queue.register(Work)
        with closing(sqlite3.connect(tmp_path / "other.db")) as database:
            database.execute("BEGIN")
            with pytest.raises(StorageError, match=r"own\.db"):
                SqliteEnqueuer(database, queue).enqueue(Work())


@pytest.mark.parametrize(
    ("storage", "message"),
    [
        (declaring(MemoryQueueStorage, {Capability.ATOMIC}), r"must be a Capability.*ATOMIC \| Capability"),
        (
            declaring(MemoryQueueStorage, Capability.STEPS),
            "Mine declares Capability.STEPS without Capability.ATOMIC",
        ),
        (declaring(MemoryQueueStorage, ~Capability.NONE), "both Capability.REQUESTS and a consumer_mailbox"),
        (
            declaring(SqliteQueueStorage, Capability.ATOMIC, "unused.db"),
            "both Capability.REQUESTS and a consumer_m",
        ),
        (
            declaring(ForwardingStorage, ~Capability.SHARED, SqliteQueueStorage("unused.db")),
            "REQUESTS without Capability.SHARED",
        ),
        (
            declaring(ForwardingStorage, Capability.SHARED, MemoryQueueStorage()),
            "Mine declares Capability.SHARED, which MemoryQueueStorage lacks",
        ),
        (
            FlakyStorage(declaring(MemoryQueueStorage, Capability.STEPS)),
            "Mine declares Capability.STEPS without",
        ),
    ],
    ids=["a set", "steps", "no mailbox", "a mailbox", "no polling", "more than inner", "wrapped"],
)
def test_capabilities_that_do_not_fit_together_are_refused(storage, message):
    with pytest.raises(TypeError, match=message):
        DurableQueue(storage)


@pytest.mark.parametrize(
    ("base", "method", "capability"),
    [
        (ThirteenMethodStorage, "changes_elsewhere", "SHARED"),
        (ThirteenMethodStorage, "get_markers", "MARKERS"),
        (MemoryQueueStorage, "changes_elsewhere", "SHARED"),
        (MemoryQueueStorage, "get_ready", "READ_AHEAD"),
    ],
)
def test_a_method_that_the_queue_would_ignore_needs_a_declaration(base, method, capability):
    """C16.6."""
    overriding = type("Mine", (base,), {method: getattr(base, method)})

    for storage in overriding(), FlakyStorage(overriding()):
        with pytest.raises(
            TypeError, match=rf"Mine overrides {method}.*{capability}.*set Mine\.capabilities"
        ):
            DurableQueue(storage)
    DurableQueue(declaring(overriding, Capability.NONE))


@pytest.mark.parametrize(
    "hidden",
    [Capability.IN_ORDER, Capability.CHILDREN, Capability.ATOMIC | Capability.CHILDREN | Capability.STEPS],
)
async def test_the_order_is_ignored_without_what_it_needs(hidden):
    """C16.1."""
    storage = declaring(MemoryQueueStorage, MemoryQueueStorage.capabilities & ~hidden)
    queue = DurableQueue(storage)
    queue.register(Work)
    await queue.enqueue(Work(), group="item")

    assert not ForwardingStorage(storage).capabilities & (Capability.IN_ORDER | Capability.STRICT_ORDER)
    with pytest.raises(NotImplementedError, match="in_order"):
        await queue.enqueue(Work(), group="item", in_order="skip_failed")


async def test_a_subclass_of_memory_lists_a_group_with_its_own_method():
    class Archived(MemoryQueueStorage):
        async def get_by_group(self, group, *, status=None):
            return [make_task(group=group)]

    assert await Archived().get_matching(TaskFilter(group="old"), limit=1) == [make_task(group="old")]


@memory_only
async def test_a_failed_read_is_named_whatever_the_adapter_calls_its_functions(make_queue):
    """S10.2: the name is that of the call, and not of a frame."""

    class Broken(MemoryQueueStorage):
        async def query(self):
            raise OSError

        get_next_wake_at = query

    queue = make_queue(storage=Broken())
    with collect_events(queue, QueueStorageFailure) as events:
        await queue.start()
        await eventually(lambda: events)

    assert events[0].operation == "get_next_wake_at"


async def test_a_storage_wakes_its_queue_from_any_thread_before_the_next_poll(programs):
    """S10.13: the clock stands still, so only the listener can bring the task and its request."""
    consumer, other = await programs.open(), await programs.open()
    consumer.register(Work, succeed)
    other.register(Work)
    await run_all(consumer)
    task_id = await other.enqueue(Work())
    later = await other.enqueue(Work(), delay=100 * POLL)
    cancelling = await programs.post(other.cancel(later))

    with collect_events(consumer, TaskEnqueued) as events:
        await asyncio.to_thread(consumer.flaky.consumer_listener.wake)

        assert await cancelling is True
        assert (await consumer.wait(task_id)).status is TaskStatus.COMPLETED
    assert [event.task_id for event in events] == [task_id, later]


async def test_a_wake_up_during_a_poll_brings_another(programs):
    """S10.13: it may be about a commit that the poll under way has not seen."""
    consumer, other = await programs.open(), await programs.open()
    other.register(Work)
    await run_all(consumer)
    polling = consumer.flaky.gate("changes_elsewhere", after_commit=True)
    consumer.flaky.consumer_listener.wake()
    await polling.reached()
    polls = consumer.flaky.calls["changes_elsewhere"]

    consumer.flaky.consumer_listener.wake()
    polling.release()
    await consumer.drain()

    assert consumer.flaky.calls["changes_elsewhere"] == polls + 1


@memory_only
async def test_a_storage_without_a_mailbox_announces_arrivals(make_queue):
    """S10.13, S19.9."""
    storage = MemoryQueueStorage()
    queue = make_queue(storage=storage)
    await run_all(queue)

    with queue.subscribe(TaskEnqueued) as events:
        thread = threading.Thread(
            target=storage.consumer_listener.announce, args=[ExternalChanges([("a", "work")])]
        )
        thread.start()
        event = await anext(events)
        thread.join()

    assert (event.task_id, event.task_type) == ("a", "work")
    await queue.stop()
    assert storage.consumer_listener is None
