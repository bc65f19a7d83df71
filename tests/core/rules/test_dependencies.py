"""Every small world of dependencies, walked through to every end, against the clauses of S4 as plain recursion."""

from itertools import combinations, product

import pytest

from durable_queue import (
    DependencyCycleError,
    MemoryQueueStorage,
    TaskCancelled,
    TaskFailed,
    TaskFailure,
    TaskStatus,
)
from durable_queue._core.engine.events.subscribers import events_of
from durable_queue._core.rules import dependencies, transitions
from durable_queue._core.rules.concluding import conclude
from durable_queue._core.rules.dependencies import settle
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.storage.boundary import StorageBoundary
from durable_queue.outcomes import Completed, Failed
from tests.core.rules.world import (
    CANCEL,
    NOW,
    POLICIES,
    World,
    expected_status,
    new_transaction,
    record,
    stranded,
)

NAMES = "abcd"


def graphs(size):
    """Every acyclic graph: a task may depend on any of those before it."""
    names = NAMES[:size]
    choices = [
        [chosen for count in range(index + 1) for chosen in combinations(names[:index], count)]
        for index in range(size)
    ]
    for picked in product(*choices):
        yield dict(zip(names, picked, strict=True))


def worlds(size):
    """Every graph with every policy of every task that depends on something."""
    for edges in graphs(size):
        dependents = [name for name in edges if edges[name]]
        for policies in product(POLICIES, repeat=len(dependents)):
            yield edges, dict(zip(dependents, policies, strict=True))


def make_world(edges, policies):
    return World(
        *(
            record(name, *edges[name], on_dependency_failure=policies.get(name, CANCEL), sequence=index)
            for index, name in enumerate(edges)
        )
    )


def end(tx, task, outcome):
    """End a task as its handler, or a user, would."""
    if outcome == "cancelled":
        return tx.finish(transitions.cancel(task, NOW))
    running = transitions.claim(task, NOW)
    if outcome == "completed":
        return conclude(tx, running, Completed(), at=NOW)
    failure = TaskFailure(error="no", error_type="ValueError", failed_at=NOW, attempt=1)
    return conclude(tx, running, Failed(failure=failure), at=NOW)


def steps(statuses, *, users_cancel, pairs):
    """Everything that can happen next: one end, or two in one transaction."""
    ready = [name for name, status in statuses.items() if status == "pending"]
    for name in ready:
        for outcome in ("completed", "failed"):
            yield {name: outcome}
    if users_cancel:
        for name, status in statuses.items():
            if status in ("pending", "waiting"):
                yield {name: "cancelled"}
    if pairs:
        for one, other in combinations(ready, 2):
            for first, second in product(("completed", "failed"), repeat=2):
                yield {one: first, other: second}
                yield {other: second, one: first}


def walk(edges, policies, *, users_cancel, pairs, alone):
    """Go every way through a world and compare each transaction with the oracle; return their number."""
    seen = set()
    todo = [({}, make_world(edges, policies).stored)]
    count = 0
    while todo:
        ended, stored = todo.pop()
        statuses = {name: task.status.value for name, task in stored.items()}
        for ends in steps(statuses, users_cancel=users_cancel, pairs=pairs):
            world = World(*stored.values())
            tx = new_transaction()
            finished = [end(tx, stored[name], outcome) for name, outcome in ends.items()]
            world.run(settle(tx, finished, alone=alone), tx)
            check_writes(world, tx)
            now_ended = ended | ends
            expected = {name: expected_status(name, edges, policies, now_ended) for name in edges}
            check_step(world, tx, stored, expected=expected, ended=now_ended, ends=ends)
            count += 1
            key = tuple(sorted(now_ended.items()))
            if key not in seen:
                seen.add(key)
                todo.append((now_ended, world.stored))
    return count


def check_writes(world, tx):
    """S4.7: wherever the write stops, no task waits although its verdict is due."""
    for change in tx.changes():
        world.write_one(change)
        assert not list(stranded(world.stored)), [change.task.id for change in tx.changes()]


def check_step(world, tx, before, *, expected, ended, ends):
    for name, task in world.stored.items():
        assert task.status.value == expected[name]
        if task.status == before[name].status:
            # Terminal tasks are left as they are, waiting ones too: nothing is written twice.
            assert task == before[name]
        elif name not in ends:
            assert task.attempts == 0
            check_cause(task, world.stored, ended)
    check_events(tx, before, world.stored, ends)


def check_cause(task, stored, ended):
    """S4.5: the blocking dependency and its status are named, and the root of the cascade is the cause."""
    failure = task.last_failure
    if task.status is TaskStatus.PENDING:
        assert failure is None
        return
    assert failure.error_type == "DependencyFailedError"
    possible = {}
    for dependency in task.depends_on:
        other = stored[dependency]
        if other.status in (TaskStatus.FAILED, TaskStatus.CANCELLED):
            inherited = None if dependency in ended else other.last_failure
            root = dependency if inherited is None else inherited.cause_task_id
            possible[f"dependency {dependency!r} is {other.status.value}"] = root
    assert possible[failure.error] == failure.cause_task_id


def check_events(tx, before, stored, ends):
    """S4.8: one event for each end and no more, each after that of the task that it was settled by."""
    announced = []
    for event in events_of(tx):
        name = event.task_id
        status = stored[name].status
        assert {TaskStatus.CANCELLED: TaskCancelled, TaskStatus.FAILED: TaskFailed}.get(
            status, type(event)
        ) is type(event)
        if name not in ends:
            failure = stored[name].last_failure
            assert any(f"{earlier!r}" in failure.error for earlier in announced)
        announced.append(name)
    changed = [name for name in stored if stored[name].status != before[name].status]
    assert sorted(announced) == [name for name in changed if stored[name].status is not TaskStatus.PENDING]


@pytest.mark.parametrize("size", [1, 2, 3])
@pytest.mark.parametrize("alone", [True, False])
@pytest.mark.parametrize("slices", ["whole levels", "slices of one"])
@pytest.mark.medium
def test_every_world_of_up_to_three_tasks_follows_the_clauses(size, alone, slices, monkeypatch):
    """S4.1-S4.8: any graph, any policies, any ends in any order, users' cancellations and double ends included."""
    if slices == "slices of one":
        monkeypatch.setattr(dependencies, "EDGES_PER_SLICE", 1)
    steps_walked = [
        walk(edges, policies, users_cancel=True, pairs=True, alone=alone) for edges, policies in worlds(size)
    ]
    assert min(steps_walked) >= 3


@pytest.mark.parametrize("alone", [True, False])
@pytest.mark.slow
def test_every_world_of_four_tasks_follows_the_clauses(alone, monkeypatch):
    """S4.1-S4.8: any graph, any policies, any ends in any order."""
    if not alone:
        monkeypatch.setattr(dependencies, "EDGES_PER_SLICE", 1)
    steps_walked = [
        walk(edges, policies, users_cancel=False, pairs=alone, alone=alone) for edges, policies in worlds(4)
    ]
    assert len(steps_walked) == 880


@pytest.mark.parametrize("order", [list, reversed])
async def test_the_cycle_that_is_named_does_not_depend_on_the_order_of_a_read(order):
    class Storage(MemoryQueueStorage):
        async def get_many(self, ids):
            return await super().get_many([*order(ids)])

    storage = Storage()
    for task in record("a", "parent"), record("b", "parent"):
        await storage.save(task)

    with pytest.raises(DependencyCycleError, match="parent -> a -> parent"):
        await dependencies.check_acyclic(Transaction(StorageBoundary(storage), NOW), "parent", ["a", "b"])
