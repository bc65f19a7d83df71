"""The records of tasks with `in_order`, and the cost of a search in their group. PostgreSQL has `test_plans`."""

import pickle
import sqlite3
from contextlib import closing
from itertools import product
from unittest.mock import patch

import attrs
import pytest

from contract_tests import make_task
from contract_tests._base import fill
from durable_queue import (
    DependencyFailurePolicy,
    DurableQueue,
    MemoryQueueStorage,
    QueueStorage,
    StoredTask,
    TaskStatus,
)
from durable_queue._core.storage import memory
from durable_queue.encryption import Keys, new_key
from durable_queue.storage import TaskFilter
from durable_queue_sqlite import SqliteEnqueuer, SqliteQueueStorage
from durable_queue_sqlite._file.integrity import find_damage
from tests.helpers.support import Work

STATUSES = [TaskStatus.WAITING, TaskStatus.COMPLETED, TaskStatus.CANCELLED]


def members(numbers):
    return [make_task(str(n), group="item", sequence=n, status=STATUSES[n % 3]) for n in numbers]


async def search(get_matching, middle):
    """Return the answers to each kind of search in the group."""
    return [
        await get_matching(
            TaskFilter(frozenset(among), group="item"), newest_first=backwards, limit=2, after=after
        )
        for among, backwards, after in product([STATUSES[:1], TaskStatus], [False, True], [None, middle])
    ]


@pytest.mark.parametrize("policy", DependencyFailurePolicy)
def test_every_form_of_a_record_keeps_the_order(policy):
    task = make_task(group="item", in_order=True, reached_front=True, on_dependency_failure=policy)

    for copy in (
        StoredTask.from_json(task.to_json()),
        StoredTask.from_texts(*task.to_texts()),
        pickle.loads(pickle.dumps(task)),
    ):
        assert attrs.astuple(copy) == attrs.astuple(task)
    assert task.to_json()["onDependencyFailure"] == f"{policy.value}InOrder"


async def test_memory_sorts_a_group_once_and_then_follows_its_changes():
    storage, tasks = MemoryQueueStorage(), members(range(90))
    await fill(storage, *tasks[:60])
    await search(storage.get_matching, tasks[30])
    await fill(storage, *tasks[60:])
    await storage.update(attrs.evolve(tasks[33], status=TaskStatus.CANCELLED))
    await storage.delete("27")

    with (
        patch.object(memory, "order_key", wraps=memory.order_key) as order_key,
        patch.object(TaskFilter, "matches", autospec=True, side_effect=TaskFilter.matches) as matches,
    ):
        found = await search(storage.get_matching, tasks[30])

    assert found == await search(QueueStorage.get_matching.__get__(storage), tasks[30])
    assert order_key.call_count + matches.call_count < 30
    for task in tasks:
        await storage.delete(task.id)
    assert storage._sorted_members == {}


@pytest.mark.medium
async def test_sqlite_takes_as_many_steps_in_a_long_group_as_in_a_short_one():
    async def count_steps(length):
        steps, tasks = [], members(range(length))
        async with SqliteQueueStorage(":memory:") as storage:
            await fill(storage, *tasks)
            await storage._run(
                "test", lambda session: session.database.set_progress_handler(lambda: steps.append(1), 1)
            )
            await search(storage.get_matching, tasks[length // 2])
            return len(steps)

    assert 0 < await count_steps(600) < 1.1 * await count_steps(30)


@pytest.mark.medium
async def test_the_order_survives_new_keys_a_compaction_and_a_backup(tmp_path):
    path, copy, calls, order = (
        tmp_path / "queue.db",
        tmp_path / "copy.db",
        [],
        {"group": "item", "in_order": "skip_failed"},
    )
    old, new = new_key(), new_key()

    def queue_of(storage, *keys):
        queue = DurableQueue(storage, encryption=Keys(keys))
        queue.register(Work, lambda task, context: calls.append(task.n))
        return queue

    async with SqliteQueueStorage(path) as storage:
        async with queue_of(storage, old) as queue:
            front = await queue.enqueue(Work(1), delay=3600, **order)
            with closing(sqlite3.connect(path)) as db, db:
                middle, last = SqliteEnqueuer(db, queue).enqueue_all([Work(2), Work(3)], priority=1, **order)
        async with queue_of(storage, new, old) as queue:
            await queue.reencrypt()
            await storage.compact()
            await storage.backup(copy)

    with closing(sqlite3.connect(copy)) as db:
        assert find_damage(db, str(copy)) is None
        # 0.6.0 reads only numbers below 12.
        assert db.execute("SELECT DISTINCT on_dependency_failure FROM tasks").fetchall() == [(18,)]
    async with SqliteQueueStorage(copy) as storage, queue_of(storage, new) as queue:
        await queue.cancel(middle)
        await queue.reschedule(front, delay=0)
        await queue.wait(last)
    assert calls == [1, 3]
