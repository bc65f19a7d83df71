"""Batches, chains and graphs: validated whole, stored whole, folded before rings are looked for (S2.6, S2.11)."""

import asyncio

import pytest

from durable_queue import (
    Capability,
    DependencyCycleError,
    StorageError,
    TaskCancelled,
    TaskEnqueued,
    TaskGraph,
    TaskNotFoundError,
    TaskStatus,
)
from durable_queue.testing import FAKE_START, WRITES, FlakyStorage, collect_events
from tests.core.engine.common import HOUR, RUN, memory_only, run_all, statuses, tries
from tests.core.engine.handlers import fail, succeed
from tests.helpers.support import Other, ThirteenMethodStorage, Work, assert_untouched


@pytest.fixture
def queue(make_queue):
    return make_queue(work=succeed, other=fail)


async def test_a_batch_shares_its_options(queue):
    """S2.6: the tasks of `enqueue_all` are independent, in order, and each has all options."""
    before = await queue.enqueue(Work())
    ids = await queue.enqueue_all(
        (Work(n) for n in range(3)),
        priority=4,
        group="g",
        depends_on=[before],
        on_dependency_failure=RUN,
        retry_policy=tries(2, HOUR),
        delay=HOUR,
        expires_in=2 * HOUR,
    )
    tasks = await queue.get_tasks(group="g")
    assert [task.id for task in tasks] == ids
    assert [task.payload["n"] for task in tasks] == [0, 1, 2]
    for task in tasks:
        assert (task.priority, task.depends_on, task.status) == (4, (before,), TaskStatus.WAITING)
        assert task.on_dependency_failure is RUN
        assert task.retry_policy.max_attempts == 2
        assert (task.next_attempt_at, task.expires_at) == (FAKE_START + HOUR, FAKE_START + 2 * HOUR)


async def test_nothing_to_enqueue(queue):
    """S2.6: empty batches, chains and graphs store nothing and return nothing."""
    assert await queue.enqueue_all([]) == []
    assert await queue.enqueue_chain(iter([])) == []
    assert await queue.enqueue_graph(TaskGraph()) == {}
    with pytest.raises(TypeError, match="TaskGraph"):
        await queue.enqueue_graph([Work()])
    assert await queue.get_tasks() == []


async def test_a_chain_runs_in_order(make_queue, clock, script):
    """S2.6, S2.12: each task depends on the one before; dependencies and times are for the first, the rest for all."""
    queue = make_queue(max_concurrent_tasks=4, work=script)
    before = await queue.enqueue(Work(0))
    ids = await queue.enqueue_chain(
        [Work(1), Work(2), Work(3)],
        depends_on=[before],
        delay=HOUR,
        priority=2,
        group="g",
        expires_in=2 * HOUR,
    )
    tasks = [await queue.get_task(task_id) for task_id in ids]
    assert [task.depends_on for task in tasks] == [(before,), (ids[0],), (ids[1],)]
    assert [task.next_attempt_at for task in tasks] == [FAKE_START + HOUR, None, None]
    assert [(task.priority, task.group, task.expires_at) for task in tasks] == [
        (2, "g", FAKE_START + 2 * HOUR)
    ] * 3
    await run_all(queue)
    clock.advance(HOUR)
    await queue.drain()
    assert script.started == [0, 1, 2, 3]


async def test_a_chain_breaks_where_a_task_fails(queue):
    """S2.6, S4.3: what comes after a failed task of a chain follows its policy."""
    await queue.start()
    ids = await queue.enqueue_chain([Work(), Other(), Work(), Work()])
    await queue.drain()
    assert await statuses(queue, ids) == ["completed", "failed", "cancelled", "cancelled"]


async def test_a_graph_may_name_what_is_added_later(make_queue, script):
    """S2.6: nodes depend on names, also of later nodes, and on stored ids; the order of add is the order of start."""
    queue = make_queue(work=script)
    stored = await queue.enqueue(Work(0))
    graph = TaskGraph()
    last = graph.add(Work(4), depends_on=["left", "right"])
    assert last == "#1"
    graph.add(Work(2), name="left", depends_on=["top"], group="g")
    graph.add(Work(3), name="right", depends_on=iter(["top", stored]))
    graph.add(Work(1), name="top", priority=5)
    ids = await queue.enqueue_graph(graph)
    assert set(ids) == {"#1", "left", "right", "top"}
    task = await queue.get_task(ids["right"])
    assert task.depends_on == (ids["top"], stored)
    assert [task.payload["n"] for task in await queue.get_tasks()] == [0, 4, 2, 3, 1]
    await run_all(queue)
    assert script.started == [1, 0, 2, 3, 4]
    again = await queue.enqueue_graph(graph)
    assert not set(again.values()) & set(ids.values())
    assert (await queue.get_task(again["right"])).depends_on == (again["top"], stored)


async def test_a_name_goes_before_an_id(queue):
    """S2.6: what is both a node's name and a stored id means the node."""
    stored = await queue.enqueue(Work())
    other = await queue.enqueue(Work())
    await run_all(queue)
    await queue.pause()
    graph = TaskGraph()
    graph.add(Work(), name=stored)
    graph.add(Work(), name="b", depends_on=[stored, other])
    ids = await queue.enqueue_graph(graph)
    task = await queue.get_task(ids["b"])
    assert (task.status, task.depends_on) == (TaskStatus.WAITING, (ids[stored], other))


def test_names_of_nodes():
    """S2.12: automatic names are #1, #2, ...; a name of one's own may not start so, be blank, or be given twice."""
    graph = TaskGraph()
    assert [graph.add(Work()), graph.add(Work())] == ["#1", "#2"]
    for name in ("#1", "#x", "", " ", "a\0b"):
        with pytest.raises(ValueError, match="name"):
            graph.add(Work(), name=name)
    graph.add(Work(), name="a")
    with pytest.raises(ValueError, match="'a'"):
        graph.add(Work(), name="a")
    for wrong in ("an-id", None, 7, [7], [None], [["an-id"]]):
        with pytest.raises(TypeError):
            graph.add(Work(), depends_on=wrong)
    assert len(graph) == 3


@memory_only
async def test_rings_are_refused_with_their_path(make_queue, flaky):
    """S2.11, S2.6: a ring of any length is refused, `cycle` names it in order, and nothing is written."""
    queue = make_queue(storage=flaky, id_generator=iter(map(str, range(1000))).__next__)
    queue.register(Work, succeed)
    for ring in (["a"], ["a", "b"], ["a", "b", "c"], ["a", *(f"n{n}" for n in range(200))]):
        graph = TaskGraph()
        graph.add(Work(), name="outside")
        for name, dependency in zip(ring, [*ring[1:], ring[0]], strict=True):
            graph.add(Work(), name=name, depends_on=[dependency, "outside"])
        graph.add(Work(), name="behind", depends_on=["a"])
        with pytest.raises(DependencyCycleError, match="a") as caught:
            await queue.enqueue_graph(graph)
        cycle = list(caught.value.cycle)
        start = cycle.index("a")
        assert cycle[start:] + cycle[:start] == ring
    assert sum(flaky.calls[name] for name in WRITES) == 0
    await assert_untouched(queue)


async def test_chosen_ids_make_no_ring(make_queue):
    """S2.6: who chooses the ids knows them beforehand, and still no task can depend on itself by one."""
    queue = make_queue(id_generator=iter("abcdefghij").__next__, work=succeed)
    graph = TaskGraph()
    graph.add(Work(), name="first", depends_on=["c"])
    graph.add(Work(), name="second", depends_on=["first"])
    for call, cycle in (
        (lambda: queue.enqueue(Work(), depends_on=["a"]), ("#1",)),
        (lambda: queue.enqueue_graph(graph), ("first", "second")),
        (lambda: queue.enqueue_chain([Work(), Work()], depends_on=["e"]), ("#1", "#2")),
        (lambda: queue.enqueue_all([Work(), Work()], depends_on=["g"]), ("#2",)),
    ):
        with pytest.raises(DependencyCycleError) as caught:
            await call()
        assert caught.value.cycle == cycle
    await assert_untouched(queue)


async def test_an_unknown_dependency_refuses_the_graph(queue):
    """S2.4: a dependency that is neither a node nor stored is named, and nothing of the graph is stored."""
    graph = TaskGraph()
    graph.add(Work(), name="a")
    graph.add(Work(), depends_on=["a", "#7"])
    with pytest.raises(TaskNotFoundError, match="#7") as caught:
        await queue.enqueue_graph(graph)
    assert caught.value.task_id == "#7"
    await assert_untouched(queue)


async def test_a_graph_on_ended_tasks_is_judged_at_once(queue):
    """S2.4: behind a failed task the whole graph ends in the step of the insert, each node announced before its end."""
    await queue.start()
    failed = await queue.enqueue(Other())
    await queue.drain()
    graph = TaskGraph()
    graph.add(Work(), name="b", depends_on=["a"])
    graph.add(Work(), name="a", depends_on=[failed])
    graph.add(Work(), name="c", depends_on=["b", "a"], on_dependency_failure=RUN)
    with collect_events(queue, TaskEnqueued, TaskCancelled) as events:
        ids = await queue.enqueue_graph(graph)
        seen = [(type(event), event.task_id) for event in events]
        await queue.drain()
    assert seen == [
        (TaskEnqueued, ids["a"]),
        (TaskCancelled, ids["a"]),
        (TaskEnqueued, ids["b"]),
        (TaskCancelled, ids["b"]),
        (TaskEnqueued, ids["c"]),
    ]
    for name in ("a", "b"):
        assert (await queue.get_task(ids[name])).last_failure.cause_task_id == failed
    assert (await queue.get_task(ids["c"])).status is TaskStatus.COMPLETED


async def test_a_folded_node_stands_for_the_stored_task(queue):
    """S2.11: what depends on a folded node depends on the task it was folded onto."""
    holder = await queue.enqueue(Work(0), deduplication_key="k")
    graph = TaskGraph()
    graph.add(Work(1), name="folded", deduplication_key="k")
    graph.add(Work(2), name="other", depends_on=["folded"])
    before = await queue.get_task(holder)
    with collect_events(queue) as events:
        ids = await queue.enqueue_graph(graph)
    assert [event.task_id for event in events] == [ids["other"]]
    assert ids["folded"] == holder
    assert (await queue.get_task(ids["other"])).depends_on == (holder,)
    assert len(await queue.get_tasks()) == 2
    assert await queue.get_task(holder) == before


async def test_nodes_with_one_key_are_folded_onto_the_first(queue):
    """S2.11: in one call the second node with a key is the first one, wherever it is named."""
    graph = TaskGraph()
    for n in range(8):
        graph.add(Work(n), name=f"n{n}")
    graph.add(Work(8), name="first", deduplication_key="k")
    graph.add(Work(9), name="second", deduplication_key="k")
    graph.add(Work(10), name="third", depends_on=["second", "first"])
    ids = await queue.enqueue_graph(graph)
    assert ids["second"] == ids["first"]
    assert (await queue.get_task(ids["first"])).depends_on == ()
    assert (await queue.get_task(ids["third"])).depends_on == (ids["first"],)
    assert len(await queue.get_tasks()) == 10


async def test_a_node_that_depends_on_another_with_its_key_follows_that_one(queue):
    """S2.11: whichever of the two was added first."""
    graph = TaskGraph()
    graph.add(Work(), name="a", deduplication_key="k", depends_on=["b"])
    graph.add(Work(), name="b", deduplication_key="k")

    ids = await queue.enqueue_graph(graph)

    assert (await queue.get_task(ids["a"])).depends_on == (ids["b"],)


@pytest.mark.parametrize("where", [1, 7, 10])
async def test_a_chain_is_stored_whole_or_not_at_all(make_queue, storage, script, where):
    """S2.6, S10.7: when the write of ten tasks fails none is stored, and the same call works afterwards."""
    if isinstance(storage, ThirteenMethodStorage):
        flaky = storage.inner = FlakyStorage(storage.inner)
        flaky.fail("save", nth=where)
        queue = make_queue()
    else:
        flaky = FlakyStorage(storage)
        flaky.fail("apply")
        queue = make_queue(storage=flaky)
    queue.register(Work, script)
    with collect_events(queue) as events:
        with pytest.raises(StorageError):
            await queue.enqueue_chain([Work(n) for n in range(10)])
        assert events == []
    assert await queue.get_tasks() == []
    assert len(await queue.enqueue_chain([Work(n) for n in range(10)])) == 10
    await run_all(queue)
    assert script.started == list(range(10))


@pytest.mark.slow
async def test_a_deep_chain_and_a_wide_graph(make_queue, storage, script):
    """S2.6, S4.6: a cancellation runs down a deep chain, and the join of a wide graph starts last."""
    size = 550 if Capability.ATOMIC in storage.capabilities else 50
    queue = make_queue(work=script, max_concurrent_tasks=64)
    chain = await queue.enqueue_chain([Work(n) for n in range(2 * size)])
    await queue.cancel(chain[1])
    graph = TaskGraph()
    graph.add(Work(-1), depends_on=[graph.add(Work(n)) for n in range(size)])
    await queue.enqueue_graph(graph)
    await run_all(queue)

    assert script.started == [0, *range(size), -1]
    assert (await queue.counts())[TaskStatus.CANCELLED] == 2 * size - 1


async def test_calls_that_travel_together_stay_independent(queue):
    """S2.6: of calls made at once each gets its own answer; one that is refused costs the others nothing."""
    answers = await asyncio.gather(
        queue.enqueue(Work(1)),
        queue.enqueue(Work(2), depends_on=["missing"]),
        queue.enqueue_all([Work(3), Work(4)]),
        return_exceptions=True,
    )
    assert isinstance(answers[1], TaskNotFoundError)
    assert [task.id for task in await queue.get_tasks()] == [answers[0], *answers[2]]
