"""The contract notices the mistakes of an adapter for a server: a cache, a swallowed error, a limit, a lost write."""

import asyncio
import inspect
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, nullcontext
from functools import partial

import attrs
import pytest

from contract_tests import QueueStorageContract, _reads
from docs.examples.json_file_storage import SharedJsonFileStorage
from durable_queue import (
    CorruptRecordError,
    Delete,
    EncryptionError,
    QueueInUseError,
    Save,
    StorageError,
    TaskAlreadyExistsError,
    TaskNotFoundError,
    TaskStatus,
    Update,
)
from durable_queue.serialization import JsonText
from durable_queue.storage import Answer, ForwardingStorage, SaveEntry, WriteConflictError
from durable_queue_sqlite import SqliteQueueStorage
from tests.contract.markers import mark_in_file

pytestmark = pytest.mark.medium

READS = [*_reads._ARGUMENTS, "read_ahead", "get_step", "get_step_names", "get_entries", "get_limit_notes"]
WRITES = ["save", "update", "delete", "apply"]


class Remote(ForwardingStorage):
    """A right adapter, whose calls raise in an outage."""

    is_down = False

    async def forward(self, name, method, /, *args, **options):
        if self.is_down and name != "close":
            return await self.fail(name, partial(method, *args, **options))
        return await method(*args, **options)

    async def fail(self, name, call):
        raise ConnectionError

    def come_back(self):
        self.is_down = False


@asynccontextmanager
async def outage(storage):
    storage.is_down = True
    yield
    storage.come_back()


@pytest.fixture
def run(tmp_path):
    async def run(wrapper, test, *, flags=(), **parameters):
        path = tmp_path / f"{wrapper.__name__}.db"
        flags = {"durable": True, "claims_whole_store": True, **dict(flags)}
        method = getattr(type("Contract", (QueueStorageContract,), flags)(), test)
        fixtures = {
            "open_storage": lambda: wrapper(SqliteQueueStorage(path)),
            "write_marker": partial(mark_in_file, path),
            "outage": outage,
            **parameters,
        }
        await method(*(fixtures[name] for name in inspect.signature(method).parameters))

    return run


@pytest.fixture
def short_patience(monkeypatch):
    """For a mutant that makes a test wait for ever. It fails however short the wait is."""
    for module in "_reads", "_queues.workflows", "_capabilities.shared":
        monkeypatch.setattr(f"contract_tests.{module}.PATIENCE", 1)


@pytest.mark.parametrize("read", READS)
async def test_a_cache_of_any_read_fails(run, read):
    class Caches(ForwardingStorage):
        answer = ()

        async def forward(self, name, method, /, *args, **options):
            if name in WRITES:
                self.answer = ()
            if name != read:
                return await method(*args, **options)
            self.answer = self.answer or (await method(*args, **options),)
            return self.answer[0]

    with pytest.raises(AssertionError, match=rf"(?s)^{read}\b.*Does this one keep a cache"):
        await run(Caches, "test_reads_see_the_writes_of_another_object")


@pytest.mark.parametrize("write", WRITES)
async def test_a_write_that_hides_those_of_others_fails(run, write):
    class Hides(ForwardingStorage):
        async def forward(self, name, method, /, *args, **options):
            answer = await method(*args, **options)
            if name == write and self.has_asked:
                await self.inner.changes_elsewhere()
            self.has_asked |= name == "changes_elsewhere"
            return answer

        has_asked = False

    with pytest.raises(AssertionError, match=f"an idle queue would overlook 'pending before {write}'"):
        await run(Hides, "test_an_own_write_hides_no_other")


def without(**parts):
    class Weakens(ForwardingStorage):
        async def apply(self, changes):
            def weaken(old):
                return old and attrs.evolve(
                    old, **{name: keep(getattr(old, name)) for name, keep in parts.items()}
                )

            await super().apply(
                [attrs.evolve(one, preconditions=weaken(one.preconditions)) for one in changes]
            )

    return Weakens


class ChecksOnlyDeletes(ForwardingStorage):
    async def apply(self, changes):
        await super().apply(
            [one if isinstance(one, Delete) else attrs.evolve(one, preconditions=None) for one in changes]
        )


@pytest.mark.parametrize(
    ("case", "mutant"),
    [
        ("a key has another holder", without(holders=lambda all_: {k: v for k, v in all_.items() if not v})),
        ("a task has another status", without(statuses=lambda all_: dict.fromkeys(all_, tuple(TaskStatus)))),
        ("a task is gone", without(statuses=lambda all_: {k: {*v, None} for k, v in all_.items()})),
        (
            "a dependent is unknown",
            without(dependents=lambda all_: [k._replace(only_waiting=True) for k in all_]),
        ),
        (
            "a waiting dependent is unknown",
            without(dependents=lambda all_: [k for k in all_ if not k.only_waiting]),
        ),
        ("a task is gone", ChecksOnlyDeletes),
    ],
)
async def test_a_precondition_that_is_not_read_fails(run, case, mutant):
    with pytest.raises(AssertionError, match=f"Save has to raise WriteConflictError: {case}"):
        await run(mutant, "test_each_precondition_can_fail", case=case)


class TakesShortStatements(ForwardingStorage):
    async def apply(self, changes):
        if len(changes) > 8_000:
            raise StorageError("too many results to unpack")
        await super().apply(changes)


async def test_a_limit_on_one_statement_fails_unless_it_is_declared(run):
    test = "test_a_task_has_ten_thousand_dependents"
    with pytest.raises(StorageError, match="set max_changes"):
        await run(TakesShortStatements, test)
    with pytest.raises(pytest.skip.Exception, match="remove max_changes"):
        await run(TakesShortStatements, test, flags={"max_changes": 8_000})


@pytest.mark.parametrize("read", READS)
async def test_an_empty_answer_in_an_outage_fails(run, read):
    class Swallows(Remote):
        async def fail(self, name, call):
            if name != read:
                raise ConnectionError
            return attrs.evolve(await call(), tasks=[]) if name == "read_ahead" else None

    with pytest.raises(AssertionError, match=rf"(?s)wrong answers in the outage.*'{read}'"):
        await run(Swallows, "test_a_read_in_an_outage")


class BlamesTheRecord(Remote):
    async def fail(self, name, call):
        raise CorruptRecordError("cannot be read", task_id="ready")


class LosesAWrite(Remote):
    async def fail(self, name, call):
        pass


class NeverReconnects(Remote):
    def come_back(self):
        pass


class WaitsForTheServer(Remote):
    def __init__(self, inner):
        super().__init__(inner)
        self.is_back = asyncio.Event()

    async def fail(self, name, call):
        await self.is_back.wait()
        return await call()

    def come_back(self):
        super().come_back()
        self.is_back.set()


@pytest.mark.parametrize("test", ["test_a_read_in_an_outage", "test_a_write_in_an_outage"])
@pytest.mark.parametrize("right", [Remote, WaitsForTheServer])
async def test_a_call_may_raise_or_wait_in_an_outage(run, monkeypatch, right, test):
    monkeypatch.setattr(_reads, "OUTAGE_SECONDS", 0.01)
    await run(right, test)


@pytest.mark.parametrize(
    ("mutant", "test", "words"),
    [
        (BlamesTheRecord, "test_a_read_in_an_outage", "wrong answers in the outage"),
        (LosesAWrite, "test_a_write_in_an_outage", "apply has returned without storing"),
    ],
)
async def test_a_wrong_outcome_of_an_outage_fails(run, mutant, test, words):
    with pytest.raises(AssertionError, match=words):
        await run(mutant, test)


@pytest.mark.parametrize("test", ["test_a_read_in_an_outage", "test_a_write_in_an_outage"])
async def test_an_outage_without_effect_is_reported(run, monkeypatch, test):
    monkeypatch.setattr(_reads, "OUTAGE_SECONDS", 60)
    with pytest.raises(pytest.skip.Exception, match="no call has noticed it"):
        await run(Remote, test, outage=lambda storage: nullcontext())


async def test_a_storage_that_never_reconnects_fails(run, short_patience):
    with pytest.raises(TimeoutError, match="the same storage object has to work again"):
        await run(NeverReconnects, "test_a_read_in_an_outage")


@pytest.mark.parametrize("refusal", [TaskAlreadyExistsError, TaskNotFoundError, WriteConflictError])
async def test_a_missing_rollback_fails(run, short_patience, refusal):
    class DoesNotRollBack(ForwardingStorage):
        transaction = asyncio.Lock()

        async def forward(self, name, method, /, *args, **options):
            if name in WRITES:
                async with self.transaction:
                    pass
            try:
                return await method(*args, **options)
            except refusal:
                await self.transaction.acquire()
                raise

    with pytest.raises(TimeoutError, match="Roll its transaction back"):
        await run(DoesNotRollBack, "test_a_refused_write_blocks_no_other_object")


class Leases(ForwardingStorage):
    """A right adapter, whose lock is a name in `server`."""

    server = None
    has_lease = False

    async def acquire_consumer(self):
        if self.has_lease or self.server.get("holder"):
            raise QueueInUseError("the lease has not ended")
        self.server["holder"], self.has_lease = self, True

    async def release_consumer(self):
        if self.server.get("holder") is self:
            del self.server["holder"]
        self.has_lease = False

    async def forward(self, name, method, /, *args, **options):
        if name in WRITES and self.has_lease and self.server.get("holder") is not self:
            self.lose()
            raise StorageError("another queue has the lease")
        return await method(*args, **options)

    def lose(self):
        self.has_lease = False
        self.notify_lock_lost(stays_open=True)


class ReleasesAnyLease(Leases):
    async def release_consumer(self):
        if self.has_lease:
            self.server.clear()


class NotifiesInItsThread(Leases):
    def lose(self):
        self.has_lease = False
        with ThreadPoolExecutor(1) as thread:
            thread.submit(self.notify_lock_lost, stays_open=True).result()


class WaitsForARelease(Leases):
    def lose(self):
        self.notify_lock_lost(stays_open=True)


@pytest.mark.parametrize(
    ("test", "mutant", "error"),
    [
        ("test_a_lost_claim_is_not_released", ReleasesAnyLease, pytest.fail.Exception),
        ("test_a_standby_gets_the_claim_back", WaitsForARelease, StorageError),
        ("test_a_standby_gets_the_claim_back", NotifiesInItsThread, pytest.fail.Exception),
    ],
)
async def test_a_wrong_end_of_a_lease_fails(run, monkeypatch, test, mutant, error):
    async def lose_claim(storage):
        storage.server.clear()

    monkeypatch.setattr(Leases, "server", {})
    await run(Leases, test, lose_claim=lose_claim)
    Leases.server.clear()
    with pytest.raises(error):
        await run(mutant, test, lose_claim=lose_claim)


def dropping(kind=(), **fields):
    """Return a storage that passes over a kind of change, and stores some fields with other values."""

    class Drops(ForwardingStorage):
        async def apply(self, changes):
            await super().apply(
                [
                    type(one)(attrs.evolve(one.task, **fields)) if isinstance(one, Save | Update) else one
                    for one in changes
                    if not isinstance(one, kind)
                ]
            )

    return Drops


def answering(**answers):
    """Return a storage that has fixed answers for some methods."""

    class Answers(ForwardingStorage):
        async def forward(self, name, method, /, *args, **options):
            return answers[name] if name in answers else await method(*args, **options)

    return Answers


class KeepsTheFirstResult(ForwardingStorage):
    async def apply(self, changes):
        async def with_first_result(task):
            first = (await self.get(task.id)).result_text
            return Update(task if first is None else attrs.evolve(task, result=JsonText(first)))

        await super().apply(
            [await with_first_result(one.task) if isinstance(one, Update) else one for one in changes]
        )


@pytest.mark.parametrize(
    ("test", "mutant", "error"),
    [
        ("test_a_queue_runs_a_step_once", answering(save_steps=None), AssertionError),
        ("test_a_queue_passes_metadata", dropping(metadata=None), AssertionError),
        ("test_a_queue_uses_the_cache", dropping(SaveEntry), AssertionError),
        ("test_a_queue_keeps_an_order", dropping(in_order=False, reached_front=False), AssertionError),
        ("test_a_queue_skips_a_marked_effect", answering(get_markers={}), AssertionError),
        ("test_a_queue_changes_its_key", KeepsTheFirstResult, EncryptionError),
    ],
)
async def test_a_workflow_fails_without_what_its_capability_promises(run, test, mutant, error):
    with pytest.raises(error):
        await run(mutant, test)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("test", "mutant"),
    [
        ("test_a_queue_runs_a_graph", answering(get_judgeable=[])),
        ("test_a_queue_runs_children", dropping(children=None)),
        ("test_a_queue_answers_another", dropping(Answer)),
    ],
)
async def test_a_workflow_that_hangs_fails(run, short_patience, test, mutant):
    with pytest.raises(TimeoutError, match="A real queue ran on the adapter"):
        await run(mutant, test)


@pytest.mark.slow
async def test_a_consumer_that_finds_only_its_own_tasks_fails(run, short_patience, tmp_path):
    class IndexesInMemory(SharedJsonFileStorage):
        own = ()

        async def apply(self, changes):
            self.own += tuple(one.task.id for one in changes if isinstance(one, Save))
            await super().apply(changes)

        async def _claimable(self):
            return [task for task in await super()._claimable() if task.id in self.own]

    mutant = partial(IndexesInMemory, tmp_path / "file")
    with pytest.raises(TimeoutError, match="A real queue ran on the adapter"):
        await run(IndexesInMemory, "test_a_queue_runs_the_tasks_of_another", open_storage=mutant)
