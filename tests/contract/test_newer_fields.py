"""`started_at`, `name` and `hold_reason` ask nothing new of an adapter."""

import copy
import json
from datetime import UTC, timedelta, timezone
from operator import attrgetter

import attrs
import pytest

from contract_tests import MatchingArea, QueueStorageContract, make_task
from contract_tests._base import T0
from contract_tests._methods.records import _OPTIONAL_FIELDS
from durable_queue import (
    Capability,
    MemoryQueueStorage,
    QueueStorage,
    ScheduleRule,
    StoredTask,
    TaskFailure,
    Update,
)

PARKED = TaskFailure(error="", error_type="TaskParkedError", failed_at=T0)
HOURLY = ScheduleRule(name="hourly", every=timedelta(hours=1))


def test_the_start_is_encoded_when_set_and_never_compared():
    task = make_task(started_at=T0.astimezone(timezone(timedelta(hours=2))))

    assert task.started_at.tzinfo is UTC
    assert {task} == {make_task()}
    assert task.to_json().keys() - make_task().to_json().keys() == {"startedAt"}
    assert StoredTask.from_json(task.to_json()).started_at == copy.deepcopy(task).started_at == T0


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({}, "requested"),
        ({"last_failure": PARKED}, "parked"),
        ({"last_failure": attrs.evolve(PARKED, stack_trace="raised by a handler")}, "requested"),
        ({"last_failure": attrs.evolve(PARKED, error_type="OSError")}, "requested"),
        ({"schedule": HOURLY}, "unplanned"),
        ({"schedule": HOURLY, "next_attempt_at": T0}, "requested"),
    ],
)
def test_the_reason_of_a_hold_follows_from_other_fields(fields, reason):
    assert make_task(held=True, **fields).hold_reason == reason
    assert make_task(**fields).hold_reason is None


class DropsInUpdates(MemoryQueueStorage):
    async def update(self, task):
        await super().update(attrs.evolve(task, started_at=None, name=None))


class DropsAlways(DropsInUpdates):
    capabilities = MemoryQueueStorage.capabilities & ~Capability.STEPS

    async def save(self, task):
        await super().save(attrs.evolve(task, started_at=None, name=None))

    async def apply(self, changes):
        await QueueStorage.apply(self, changes)


@pytest.mark.parametrize(
    ("kind", "outcome"), [(DropsAlways, pytest.skip.Exception), (DropsInUpdates, AssertionError)]
)
async def test_an_adapter_may_drop_start_and_name_but_not_in_part(kind, outcome):
    with pytest.raises(outcome):
        await QueueStorageContract().test_the_start_of_an_attempt_comes_back(kind)
    with pytest.raises(outcome):
        await QueueStorageContract().test_a_name_comes_back(kind)


def rewriting(change, *, in_saves):
    """Return an adapter that changes each record which it updates, and perhaps each new one."""

    class Rewriting(MemoryQueueStorage):
        async def save(self, task):
            await super().save(change(task) if in_saves else task)

        async def update(self, task):
            await super().update(change(task))

        async def apply(self, changes):
            await QueueStorage.apply(self, changes)

    return Rewriting


@pytest.mark.parametrize(("in_saves", "outcome"), [(True, pytest.skip.Exception), (False, AssertionError)])
async def test_an_adapter_may_drop_the_facts_of_a_call_but_not_in_part(in_saves, outcome):
    def drop(task):
        return attrs.evolve(task, call_form=None, payload_facts=None, result_facts=None)

    with pytest.raises(outcome):
        await QueueStorageContract().test_the_facts_of_a_call_come_back(rewriting(drop, in_saves=in_saves))


TEST_OF = {
    **dict.fromkeys(_OPTIONAL_FIELDS, "test_an_optional_field_comes_back"),
    "started_at": "test_the_start_of_an_attempt_comes_back",
    "name": "test_a_name_comes_back",
    "call_form": "test_the_facts_of_a_call_come_back",
    "payload_facts": "test_the_facts_of_a_call_come_back",
    "result_facts": "test_the_facts_of_a_call_come_back",
    **dict.fromkeys(["is_input", "turn", "held_spawns"], "test_the_facts_of_a_tree_come_back"),
    **dict.fromkeys(["key", "parent_id"], "test_relations_come_back"),
    "reached_front": "test_the_fields_of_the_order_come_back",
}
ONLY_SET_AND_CLEARED = {
    "attempts_reset",
    "is_replacing",
    "is_reserve",
    "is_input",
    "reached_front",
    "key",
    "parent_id",
    "lacks_call",
    "schedule.has_function",
    "schedule.is_declared",
    "schedule.makes_up",
    "schedule.set_back_from",
}
MISTAKES = {
    "never sets": lambda old, new: not old,
    "never changes": lambda old, new: old and new,
    "never clears": lambda old, new: not new,
}


@pytest.mark.parametrize("method", ["update", "apply"])
@pytest.mark.parametrize(
    ("field", "mistake"),
    [(f, m) for f in TEST_OF for m in MISTAKES if not (f in ONLY_SET_AND_CLEARED and m == "never changes")],
)
async def test_an_update_that_keeps_the_old_value_of_an_optional_field_fails(field, mistake, method):
    owner, _, name = field.rpartition(".")

    class Keeps(MemoryQueueStorage):
        def kept(self, task):
            old, new = map(attrgetter(field), (self._tasks[task.id], task))
            if not MISTAKES[mistake](old, new):
                return task
            value = attrs.evolve(getattr(task, owner), **{name: old}) if owner else old
            return attrs.evolve(task, **{owner or name: value})

        async def update(self, task):
            await super().update(self.kept(task) if method == "update" else task)

        async def apply(self, changes):
            if method == "apply":
                changes = [Update(self.kept(one.task)) if isinstance(one, Update) else one for one in changes]
            await super().apply(changes)

    test = getattr(QueueStorageContract(), TEST_OF[field])
    with pytest.raises(AssertionError):
        await test(Keeps, *([field] if field in _OPTIONAL_FIELDS else []))


async def test_an_adapter_may_reorder_keys():
    def reorder(task):
        def backwards(pairs):
            return dict(reversed(pairs))

        return StoredTask.from_json(json.loads(json.dumps(task.to_json()), object_pairs_hook=backwards))

    contract, adapter = QueueStorageContract(), rewriting(reorder, in_saves=True)
    await contract.test_json_text_comes_back(adapter)
    await contract.test_every_field_comes_back(adapter)
    with pytest.raises(pytest.skip.Exception):
        await contract.test_the_order_of_keys_comes_back(adapter)


class TestFiltersWithoutNames(MatchingArea):
    test_a_name_comes_back = None

    @pytest.fixture
    def open_storage(self):
        return DropsAlways
