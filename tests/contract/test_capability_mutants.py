"""Each test of a capability, of the declarations and of the listener fails for a mutant with the fault it is about."""

import asyncio
import inspect
import json
import uuid
from datetime import timedelta
from functools import partial

import attrs
import pytest

from contract_tests import QueueStorageContract
from durable_queue.storage import (
    Answer,
    Capability,
    Delete,
    ForgetSteps,
    ForwardingStorage,
    KeysInUse,
    QueueStorage,
    SaveEntry,
    SetLimitNotes,
    StorageListener,
    indexed_key,
)
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._file.relay_log import FileRelayLog
from tests.contract.markers import mark_in_file

ALL = ~Capability.NONE
CASES = []


class Contract(QueueStorageContract):
    durable = True
    claims_whole_store = True


def fails(*tests):
    def decorate(mutant):
        CASES.extend(pytest.param(mutant, test, id=f"{mutant.__name__}-{test}") for test in tests)
        return mutant

    return decorate


@fails("test_capabilities_have_what_they_need")
class HasStepsWithoutAtomic(ForwardingStorage):
    capabilities = Capability.STEPS | Capability.SHARED


@fails("test_capabilities_have_what_they_need")
class HasChildrenWithoutAtomic(ForwardingStorage):
    capabilities = Capability.CHILDREN | Capability.SHARED


@fails("test_capabilities_have_what_they_need")
class HasRequestsWithoutAtomic(ForwardingStorage):
    capabilities = Capability.REQUESTS | Capability.SHARED


@fails("test_capabilities_have_what_they_need")
class HasRequestsWithoutAMailbox(ForwardingStorage):
    consumer_mailbox = None


@fails("test_capabilities_have_what_they_need")
class HidesThatItIsShared(ForwardingStorage):
    capabilities = Capability.ATOMIC


@fails("test_what_is_not_declared_is_not_offered")
class HasAnUndeclaredMailbox(ForwardingStorage):
    capabilities = ALL & ~Capability.REQUESTS
    consumer_mailbox = property(lambda self: self.inner.consumer_mailbox)


@fails("test_what_is_not_declared_is_not_offered")
class HasUndeclaredMarkers(ForwardingStorage):
    capabilities = ALL & ~Capability.MARKERS
    has_markers = True


@fails("test_what_is_not_declared_is_not_offered")
class HasUndeclaredSteps(ForwardingStorage):
    capabilities = ALL & ~Capability.STEPS
    has_steps = True


@fails("test_capabilities_do_not_change")
class LosesCapabilitiesWithTheLock(ForwardingStorage):
    async def acquire_consumer(self):
        self.capabilities = Capability.NONE


@fails("test_capabilities_do_not_change")
class LearnsItsCapabilitiesWhenOpened(ForwardingStorage):
    capabilities = Capability.NONE

    async def __aenter__(self):
        self.capabilities = ALL
        return await super().__aenter__()


@fails("test_the_identity_names_the_store")
class NamesTheObject(ForwardingStorage):
    identity = None

    def __init__(self, inner):
        super().__init__(inner)
        self.identity = uuid.uuid4().hex


@fails("test_preconditions_are_checked_wholly_or_not_at_all")
class IgnoresPreconditions(ForwardingStorage):
    async def apply(self, changes):
        await super().apply([attrs.evolve(change, preconditions=None) for change in changes])


@fails("test_preconditions_hold_until_the_commit")
class ChecksPreconditionsBeforeItsTransaction(ForwardingStorage):
    async def apply(self, changes):
        await super().apply([Delete("nobody", preconditions=change.preconditions) for change in changes])
        await asyncio.sleep(0)
        await super().apply([attrs.evolve(change, preconditions=None) for change in changes])


@fails("test_a_filter_finds_the_held")
class IgnoresOnlyHeld(ForwardingStorage):
    async def get_matching(self, wanted, **options):
        return await super().get_matching(wanted._replace(only_held=False), **options)


@fails("test_the_start_of_an_attempt_comes_back")
class HasStepsWithoutTheStart(ForwardingStorage):
    async def forward(self, name, method, /, *args, **options):
        if name in ("save", "update"):
            args = [attrs.evolve(args[0], started_at=None)]
        return await method(*args, **options)

    apply = QueueStorage.apply


@fails("test_a_step_may_have_any_name")
class CutsTheNamesOfSteps(ForwardingStorage):
    async def save_steps(self, steps):
        await super().save_steps([attrs.evolve(step, name=step.name[:255]) for step in steps])


@fails("test_others_see_what_the_consumer_publishes")
class PublishesNoOutage(ForwardingStorage):
    def __init__(self, inner):
        super().__init__(inner)
        publish = inner.consumer_mailbox.publish
        inner.consumer_mailbox.publish = lambda is_stopped, outage: publish(
            is_stopped=is_stopped, outage=None
        )


@fails("test_a_marker_stands_for_a_type_and_a_key")
class FindsMarkersOfAnyType(ForwardingStorage):
    async def get_markers(self, tasks):
        return await super().get_markers([attrs.evolve(task, type="mail") for task in tasks])


@fails("test_a_marker_is_noticed_by_the_next_write", "test_a_marker_outlives_its_task")
class NeverHasMarkers(ForwardingStorage):
    has_markers = False


@fails("test_steps_are_forgotten_with_the_changes_or_not_at_all")
class NeverForgetsSteps(ForwardingStorage):
    async def apply(self, changes):
        await super().apply([change for change in changes if not isinstance(change, ForgetSteps)])


@fails("test_steps_are_forgotten_with_the_changes_or_not_at_all", "test_an_answer_is_stored_with_its_effect")
class CommitsTheTasksLast(ForwardingStorage):
    async def apply(self, changes):
        await super().apply([change for change in changes if isinstance(change, Answer | ForgetSteps)])
        await super().apply(changes)


@fails("test_the_first_result_of_a_step_stays")
class SortsSteps(ForwardingStorage):
    async def get_step_names(self, task):
        return sorted(await super().get_step_names(task))


@fails("test_entries_come_back_by_name")
class ReformatsEntries(ForwardingStorage):
    async def get_entries(self, names):
        found = await super().get_entries(names)
        return {name: one._replace(text=json.dumps(json.loads(one.text))) for name, one in found.items()}


@fails("test_an_entry_replaces_the_one_with_its_name", "test_old_entries_are_purged_in_batches")
class KeepsTheFirstEntry(ForwardingStorage):
    async def apply(self, changes):
        await super().apply([one for one in changes if not await self.get_entries([one.entry.name])])


@fails("test_an_entry_is_stored_with_the_changes_or_not_at_all")
class CommitsEntriesFirst(ForwardingStorage):
    async def apply(self, changes):
        await super().apply([change for change in changes if isinstance(change, SaveEntry)])
        await super().apply(changes)


@fails("test_entries_and_tasks_are_deleted_apart")
class DeletesEntriesWithTheirTask(ForwardingStorage):
    async def delete(self, task_id):
        await self.purge_entries((await self.get(task_id)).updated_at, 1)
        await super().delete(task_id)


@fails("test_old_entries_are_purged_in_batches")
class KeepsEntriesOfTheInstant(ForwardingStorage):
    async def purge_entries(self, not_after, limit):
        return await super().purge_entries(not_after - timedelta(microseconds=1), limit)


@fails("test_old_entries_are_purged_in_batches")
class PurgesAllEntriesAtOnce(ForwardingStorage):
    async def purge_entries(self, not_after, limit):
        return await super().purge_entries(not_after, limit * 1000)


@fails("test_entries_are_listed_by_age_and_name")
class SkipsTheRestOfAnInstant(ForwardingStorage):
    async def list_entries(self, after, limit):
        return await super().list_entries((after[0], "z"), limit)


@fails("test_entries_are_deleted_by_name")
class DeletesOneEntry(ForwardingStorage):
    async def delete_entries(self, names):
        await super().delete_entries(list(names)[:1])


@fails("test_an_entry_without_a_current_key_is_left_out")
class StoresEntriesWithAnyKey(ForwardingStorage):
    async def apply(self, changes):
        await self.set_keys_in_use(KeysInUse(), await self.get_keys_in_use())
        await super().apply(changes)


@fails("test_waiting_tasks_of_others_are_named", "test_waiting_tasks_from_before_the_lock_are_named")
class NamesNoWaitingTasks(ForwardingStorage):
    async def changes_elsewhere(self):
        return None if await super().changes_elsewhere() is None else []


@fails("test_requests_are_taken_in_order")
class TakesTheNewestFirst(ForwardingStorage):
    def __init__(self, inner):
        super().__init__(inner)

        async def take(take=inner.consumer_mailbox.take):
            return (await take())[::-1]

        inner.consumer_mailbox.take = take


@fails("test_a_request_is_withdrawn_or_taken")
class WithdrawsWhatIsTaken(ForwardingStorage):
    def __init__(self, inner):
        super().__init__(inner)
        delete = inner.consumer_mailbox.delete
        inner.consumer_mailbox.delete = lambda request_id, **_: delete(request_id, force=True)


@fails("test_others_see_how_the_claim_is_held")
class HidesThatTheLockIsTemporary(ForwardingStorage):
    async def borrow_consumer(self):
        await self.acquire_consumer()


@fails(
    "test_a_request_waits_for_the_next_consumer",
    "test_the_consumer_gets_news_of_others",
    "test_the_queue_is_told_that_its_claim_ends",
)
class KeepsTheListenerToItself(ForwardingStorage):
    consumer_listener = None


class _Late(StorageListener):
    def __init__(self, listener):
        self._listener, self._loop = listener, asyncio.get_running_loop()

    def announce(self, changes):
        self._loop.call_soon_threadsafe(self._loop.call_later, 60, self._listener.announce, changes)

    def wake(self, waiting=()):
        self._listener.wake(waiting)

    def lock_lost(self, *, stays_open=False):
        return self._listener.lock_lost(stays_open=stays_open)


@fails("test_the_consumer_gets_news_of_others")
class AnnouncesAfterItHasReturned(ForwardingStorage):
    def _listen(self, listener):
        self.inner.consumer_listener = self._late = _Late(listener)

    consumer_listener = property(fset=_listen)


class _Rewriting(ForwardingStorage):
    async def apply(self, changes):
        await super().apply([attrs.evolve(one, task=await self.rewrite(one.task)) for one in changes])


def _drops(field, default):
    async def rewrite(self, task):
        return attrs.evolve(task, **{field: default})

    return type(f"Drops_{field}", (_Rewriting,), {"rewrite": rewrite})


for _field in (
    ("in_order", False),
    ("reached_front", False),
    ("has_ordered_owner", False),
    ("behind", frozenset()),
    ("outlasts", frozenset()),
):
    fails("test_the_fields_of_the_order_come_back")(_drops(*_field))
fails("test_a_strict_task_comes_back_strict")(_drops("is_strict", False))


@fails("test_the_fields_of_the_order_come_back")
class KeepsARemovedEdge(ForwardingStorage):
    async def get_waiting_dependents(self, task_id):
        return await self.get_by_group("g")


@fails("test_the_fields_of_the_order_come_back", "test_the_front_holds_its_indexed_key")
class ShowsTheKeyOfTheFront(_Rewriting):
    async def rewrite(self, task):
        return attrs.evolve(task, deduplication_key=indexed_key(task), reached_front=False)


@fails("test_the_front_holds_its_indexed_key")
class NeverLeavesTheFront(_Rewriting):
    async def rewrite(self, task):
        stored = await self.get(task.id) or task
        return attrs.evolve(task, reached_front=task.reached_front or stored.reached_front)


@fails("test_the_front_holds_its_indexed_key")
class FindsOnlyDeduplicationKeys(ForwardingStorage):
    async def find_active_by_deduplication_key(self, key):
        found = await super().find_active_by_deduplication_key(key)
        return found if found and found.deduplication_key else None


@fails("test_a_waiting_task_without_dependencies_is_named")
class NamesOnlyDependents(ForwardingStorage):
    async def changes_elsewhere(self):
        found = await self.get_many(await super().changes_elsewhere())
        return [task.id for task in found.values() if task.depends_on]


def _writes_notes_if(name, is_written):
    async def apply(self, changes):
        stored = await self.get_limit_notes()
        parts = [
            {key: text for key, text in one.notes.items() if is_written(key, text, stored)} for one in changes
        ]
        await self.inner.apply([*map(SetLimitNotes, parts)])

    return type(name, (ForwardingStorage,), {"apply": apply})


fails("test_notes_come_back")(_writes_notes_if("DropsAnEmptyNote", lambda name, text, stored: text != ""))
fails("test_notes_come_back", "test_a_note_is_replaced_or_deleted_by_name")(
    _writes_notes_if("DeletesNoNote", lambda name, text, stored: text is not None)
)
fails("test_a_note_is_replaced_or_deleted_by_name")(
    _writes_notes_if("KeepsTheFirstNote", lambda name, text, stored: text is None or name not in stored)
)


@fails("test_a_note_is_stored_before_close")
class KeepsNotesInMemory(ForwardingStorage):
    notes = None

    async def apply(self, changes):
        self.notes = dict(changes[0].notes)

    async def get_limit_notes(self):
        return self.notes or {}


@fails("test_notes_are_stored_with_the_changes_or_not_at_all")
class CommitsNotesFirst(ForwardingStorage):
    async def apply(self, changes):
        await super().apply([change for change in changes if isinstance(change, SetLimitNotes)])
        await super().apply(changes)


@fails("test_a_note_outlasts_the_task_that_it_was_written_with")
class DeletesNotesWithTheirTask(ForwardingStorage):
    async def apply(self, changes):
        deleted = {change.task_id: None for change in changes if isinstance(change, Delete)}
        await super().apply([*changes, SetLimitNotes(deleted)])


@fails("test_notes_need_no_key")
class ChecksTheKeyOfANote(ForwardingStorage):
    async def apply(self, changes):
        if (await self.get_keys_in_use()).admits("1"):
            await super().apply(changes)


def _with_log(name, **methods):
    """Return a wrapper whose relay log is a real one with some other methods."""

    def relay_log(self):
        return type(name, (FileRelayLog,), methods)(self.inner.path)

    return type(name, (ForwardingStorage,), {"relay_log": property(relay_log)})


def _append_in_memory(log, entry, *, is_first):
    log.entries = [entry] if is_first else [*log.entries, entry]
    return True


def _append_to_first(log, entry, *, is_first):
    return FileRelayLog.append(log, entry, is_first=is_first and not log.read())


fails("test_entries_of_the_relay_come_back")(
    _with_log("SplitsLines", read=lambda log: b"\n".join(FileRelayLog.read(log)).splitlines())
)
fails("test_the_first_entry_of_a_relay_replaces_the_others")(
    _with_log("KeepsEarlierRelays", append=_append_to_first)
)
fails("test_the_first_entry_of_a_relay_replaces_the_others")(_with_log("NeverClears", clear=lambda log: None))
fails("test_an_entry_of_the_relay_is_kept_before_close")(
    _with_log("LogsInMemory", entries=[], append=_append_in_memory, read=lambda log: log.entries)
)
fails("test_a_refused_entry_of_the_relay_leaves_the_others")(
    _with_log(
        "HidesRefusal",
        append=lambda *arguments, **options: FileRelayLog.append(*arguments, **options) or True,
    )
)


async def run(wrapper, test, path):
    method = getattr(Contract(), test)
    fixtures = {
        "open_storage": lambda: wrapper(SqliteQueueStorage(path)),
        "write_marker": partial(mark_in_file, path),
    }
    try:
        await method(*(fixtures[name] for name in inspect.signature(method).parameters))
    except pytest.skip.Exception as skip:
        pytest.fail(f"skipped: {skip}")


@pytest.mark.slow
@pytest.mark.parametrize(("mutant", "test"), CASES)
async def test_a_mutant_fails_where_the_plain_wrapper_passes(tmp_path, mutant, test):
    await run(ForwardingStorage, test, tmp_path / "plain.db")
    with pytest.raises(AssertionError):
        await run(mutant, test, tmp_path / "mutant.db")


@pytest.mark.medium
async def test_preconditions_have_to_see_the_front(tmp_path):
    class Overlooks(ForwardingStorage):
        async def apply(self, changes):
            await super().apply([attrs.evolve(one, preconditions=None) for one in changes])

    with pytest.raises(pytest.fail.Exception, match="DID NOT RAISE"):
        await run(Overlooks, "test_the_front_holds_its_indexed_key", tmp_path / "queue.db")


@pytest.mark.parametrize(
    ("capability", "test"),
    [
        (Capability.ATOMIC, "test_all_or_nothing"),
        (Capability.READ_AHEAD, "test_the_head_is_what_is_ready"),
        (Capability.MARKERS, "test_a_marker_outlives_its_task"),
        (Capability.STEPS, "test_the_first_result_of_a_step_stays"),
        (Capability.SHARED, "test_waiting_tasks_of_others_are_named"),
        (Capability.REQUESTS, "test_requests_are_taken_in_order"),
        (Capability.CHILDREN, "test_relations_come_back"),
        (Capability.METADATA, "test_metadata_comes_back"),
        (Capability.ENCRYPTION, "test_the_keys_in_use_come_back"),
        (Capability.ENCRYPTION, "test_every_text_is_rewritten"),
        (Capability.CACHE, "test_entries_come_back_by_name"),
        (Capability.LIMIT_NOTES, "test_notes_come_back"),
        (Capability.RELAY, "test_entries_of_the_relay_come_back"),
        (Capability.IN_ORDER, "test_the_fields_of_the_order_come_back"),
        (Capability.STRICT_ORDER, "test_a_strict_task_comes_back_strict"),
    ],
)
async def test_a_part_is_skipped_without_its_capability(tmp_path, capability, test):
    class Hiding(ForwardingStorage):
        capabilities = ALL & ~capability

    with pytest.raises(pytest.fail.Exception, match=f"skipped: .* declare Capability.{capability.name}: "):
        await run(Hiding, test, tmp_path / "queue.db")
