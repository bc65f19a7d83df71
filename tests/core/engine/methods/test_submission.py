"""What an adapter with an asynchronous driver needs to enqueue in the application's transaction."""

import asyncio

import pytest

from durable_queue import QueueStateError, Save, TaskStatus
from durable_queue.submission import Submitter, TransactionReader
from tests.helpers.support import Work


class Waiting(TransactionReader):
    """Each read really waits, as one over a network does."""

    def __init__(self, storage):
        self._storage = storage

    async def get(self, task_id):
        return await asyncio.create_task(self._storage.get(task_id))

    async def get_many(self, ids):
        return await asyncio.create_task(self._storage.get_many(ids))

    async def get_max_sequence(self):
        return await asyncio.create_task(self._storage.get_max_sequence())

    async def find_active_by_deduplication_key(self, key):
        return await asyncio.create_task(self._storage.find_active_by_deduplication_key(key))


async def test_lookups_may_wait(queue, storage):
    queue.register(Work)
    first = await queue.enqueue(Work(1), deduplication_key="key")
    submitter, lookups = Submitter(queue), Waiting(storage)

    duplicate = await submitter.enqueue(Work(2), {"deduplication_key": "key"}).decide_async(lookups)
    tasks, task_id = await submitter.enqueue(Work(3), {"depends_on": [first]}).decide_async(lookups)
    await storage.apply([Save(task) for task in tasks])

    assert duplicate == ([], first)
    stored = await queue.get_task(task_id)
    assert (stored.status, stored.depends_on, stored.sequence) == (TaskStatus.WAITING, (first,), 2)


async def test_a_submission_that_the_queue_stores_later_keeps_its_id_and_times(make_queue, clock):
    """S17.12."""
    queue = make_queue(work=lambda task, context: None)
    submitter, began = Submitter(queue), clock.now()
    submission = submitter.enqueue(Work(), {"delay": 60})
    [draft] = submission.drafts
    await queue.start()
    clock.advance(60)
    assert await queue.get_tasks() == []

    record = await queue.wait(await submitter.store(submission))

    assert (record.id, record.created_at, draft.created_at) == (draft.id, began, began)
    assert record.status.value == "completed"
    with pytest.raises(QueueStateError, match="no queue to store in"):
        await Submitter().store(submission)
