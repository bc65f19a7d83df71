"""An enqueuer may use `Lookups` that have no base class."""

import attrs
import pytest

from durable_queue import MemoryQueueStorage, TaskStatus
from durable_queue.submission import Submitter, TransactionReader
from tests.helpers.support import Work


class Lookups:
    """The four reads of `submission.Lookups`, without a base class."""

    def __init__(self, tasks):
        self.tasks = {task.id: task for task in tasks}

    async def get(self, task_id):
        return self.tasks.get(task_id)

    async def get_many(self, ids):
        return {task_id: self.tasks[task_id] for task_id in ids if task_id in self.tasks}

    async def get_max_sequence(self):
        return max((task.sequence for task in self.tasks.values()), default=0)

    async def find_active_by_deduplication_key(self, key):
        return next((task for task in self.tasks.values() if task.deduplication_key == key), None)


class LookupsWithDependents(Lookups):
    async def get_waiting_dependents_of(self, ids):
        return [task for task in self.tasks.values() if set(ids) & set(task.depends_on)]


def enqueue(lookups, **options):
    submitter = Submitter()
    submitter.register(Work)
    return submitter.enqueue(Work(), options).decide(lookups)


@pytest.mark.parametrize("kind", [Lookups, LookupsWithDependents])
def test_keys_and_dependencies_are_looked_up(kind):
    (first,), first_id = enqueue(kind([]), deduplication_key="k")
    (second,), _ = enqueue(kind([first]), depends_on=[first_id])

    assert enqueue(kind([first]), deduplication_key="k") == ([], first_id)
    assert (second.status, second.sequence) == (TaskStatus.WAITING, first.sequence + 1)


@pytest.mark.parametrize("kind", [Lookups, LookupsWithDependents])
def test_a_task_with_a_key_may_depend_on_an_unfinished_one(kind):
    (first,), first_id = enqueue(kind([]))
    (second,), _ = enqueue(kind([first]), key="k", depends_on=[first_id])

    assert (second.key, second.depends_on) == ("k", (first_id,))


@pytest.mark.parametrize(("kind", "finds_it"), [(Lookups, False), (LookupsWithDependents, True)])
def test_the_follower_of_a_running_task_is_found_with_the_fifth_method(kind, finds_it):
    options = {"deduplication_key": "k", "deduplicate_running": False}
    (task,), _ = enqueue(kind([]), **options)
    running = attrs.evolve(task, status=TaskStatus.RUNNING, attempts=1)
    (follower,), follower_id = enqueue(kind([running]), **options)

    assert follower.depends_on == (running.id,)
    assert (enqueue(kind([running, follower]), **options)[1] == follower_id) is finds_it


class ReaderWithCopiedCapabilities(Lookups, TransactionReader):
    capabilities = MemoryQueueStorage.capabilities


@pytest.mark.parametrize("kind", [Lookups, ReaderWithCopiedCapabilities])
def test_lookups_that_cannot_find_the_end_of_a_group_refuse_in_order(kind):
    assert enqueue(kind([]), group="item")
    with pytest.raises(NotImplementedError, match="in_order"):
        enqueue(kind([]), group="item", in_order="skip_failed")
