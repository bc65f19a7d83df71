"""Enqueue: deduplication, cycles, dependencies, and the immediate verdict."""

from datetime import timedelta
from itertools import pairwise, product

import pytest

from durable_queue import DependencyCycleError, TaskCancelled, TaskEnqueued, TaskFailed, TaskStatus
from durable_queue._core.engine.events.subscribers import events_of
from durable_queue._core.rules.admission import admit
from durable_queue._core.rules.drafts import Draft
from durable_queue._core.rules.transitions import PENDING
from durable_queue._core.storage.ordering import dependencies_first
from tests.core.rules.world import FAIL, NOW, RUN, World, new_transaction, record

COMPLETED, FAILED, CANCELLED = TaskStatus.COMPLETED, TaskStatus.FAILED, TaskStatus.CANCELLED


def draft(name, *depends_on, **fields):
    """Make a draft; its id is its name in capitals."""
    return Draft(name, record(name.upper(), *depends_on, status=PENDING, updated_at=NOW, **fields))


def submit(world, *drafts):
    """Decide and store; return the ids, the new records in order of the write, and the events."""
    tx = new_transaction()
    ids = world.run(admit(tx, drafts, created_at=NOW), tx)
    before = set(world.stored)
    world.write(tx)
    new = {task_id: task for task_id, task in world.stored.items() if task_id not in before}
    return ids, new, events_of(tx)


def refused(kind, *drafts):
    """Return the error of a submission, which must have decided nothing."""
    tx = new_transaction()
    with pytest.raises(kind) as caught:
        World().run(admit(tx, drafts, created_at=NOW), tx)
    assert (tx.records, events_of(tx)) == ({}, [])
    return caught.value


def test_records_are_written_dependencies_first_and_numbered_in_order_of_add():
    """S2.6, S10.7: a name may be used before it is added; the write has dependencies first, the sequence not."""
    ids, new, events = submit(
        World(record("earlier", sequence=9)), draft("c", "b"), draft("b", "a"), draft("a")
    )
    assert ids == {"a": "A", "b": "B", "c": "C"}
    assert list(new) == ["A", "B", "C"]
    assert [(task.sequence, task.depends_on, task.status) for task in new.values()] == [
        (12, (), TaskStatus.PENDING),
        (11, ("A",), TaskStatus.WAITING),
        (10, ("B",), TaskStatus.WAITING),
    ]
    assert [event.task_id for event in events] == ["A", "B", "C"]


def test_a_cycle_is_refused_with_its_path():
    """S2.6, S2.11: the names on the cycle in order, each depending on the next, without what merely leads to it."""
    error = refused(DependencyCycleError, draft("x", "a"), draft("a", "b"), draft("b", "c"), draft("c", "a"))
    assert error.cycle == ("a", "b", "c")
    assert "a -> b -> c -> a" in str(error)


def test_every_graph_of_three_nodes_is_ordered_or_refused_for_a_cycle_that_is_there():
    """S2.6: all 512 graphs of three nodes, self edges included: an order along the edges, or a true cycle."""
    names = "abc"
    pairs = list(product(names, repeat=2))
    for chosen in product((False, True), repeat=len(pairs)):
        edges = {name: [] for name in names}
        for (source, target), is_there in zip(pairs, chosen, strict=True):
            if is_there:
                edges[source].append(target)
        cycle, order = cycle_or_order(edges)
        assert all(later in edges[name] for name, later in pairwise([*cycle, *cycle[:1]]))
        assert len(set(cycle)) == len(cycle)
        assert bool(cycle) == has_cycle(edges)
        assert not order or sorted(order) == list(names)
        assert all(order.index(b) < order.index(a) for a in order for b in edges[a])


def cycle_or_order(edges):
    try:
        return (), dependencies_first(edges)
    except DependencyCycleError as error:
        return error.cycle, []


def has_cycle(edges):
    def leads_back(start, name, left):
        return any(
            after == start or (left > 0 and leads_back(start, after, left - 1)) for after in edges[name]
        )

    return any(leads_back(name, name, len(edges)) for name in edges)


@pytest.mark.slow
def test_a_very_deep_graph_is_ordered_without_recursion():
    """S4.6: 100,000 nodes one behind the other."""
    edges = {str(n): [str(n + 1)] for n in range(100_000)}
    assert dependencies_first(edges) == [str(n) for n in reversed(range(100_000))]


def test_dependencies_that_have_ended_are_judged_at_once_through_the_whole_graph():
    """S2.4, S4.5: each is enqueued first and then ended, and what is behind it in the same call too."""
    failed = record("f", status=FAILED)
    world = World(failed)
    _, new, events = submit(
        world,
        draft("a", "f"),
        draft("b", "a", on_dependency_failure=FAIL),
        draft("c", "b", "a", on_dependency_failure=RUN),
        draft("d", "c"),
    )
    assert {task_id: task.status.value for task_id, task in new.items()} == {
        "A": "cancelled",
        "B": "failed",
        "C": "pending",
        "D": "waiting",
    }
    assert [(type(event), event.task_id) for event in events] == [
        (TaskEnqueued, "A"),
        (TaskCancelled, "A"),
        (TaskEnqueued, "B"),
        (TaskFailed, "B"),
        (TaskEnqueued, "C"),
        (TaskEnqueued, "D"),
    ]
    causes = [task.last_failure.cause_task_id for task in new.values() if task.last_failure]
    assert causes == ["f", "f"]


def test_completed_dependencies_release_at_once_and_the_time_still_counts():
    """S4.2, S2.5: pending, scheduled for its run_at."""
    later = NOW + timedelta(hours=1)
    _, new, _ = submit(World(record("c", status=COMPLETED)), draft("a", "c", next_attempt_at=later))
    assert (new["A"].status, new["A"].next_attempt_at) == (TaskStatus.PENDING, later)
