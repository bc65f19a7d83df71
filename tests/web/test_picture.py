"""Which tasks the graph shows, and where."""

import random
from datetime import UTC, datetime
from itertools import combinations

from durable_queue import DurableQueue, MemoryQueueStorage, StoredTask, TaskStatus
from durable_queue.web._graph import MAX_FAN, Graph
from durable_queue.web._layout import HEIGHT, WIDTH, draw


async def around(centre, needs, failed=()):
    storage = MemoryQueueStorage()
    for number, (key, ids) in enumerate(needs.items()):
        status = TaskStatus.FAILED if key in failed else TaskStatus.COMPLETED
        created = datetime(2026, 1, 1, tzinfo=UTC)
        await storage.save(
            StoredTask(
                id=key, type=key[0], depends_on=ids, status=status, created_at=created, sequence=number
            )
        )
    graph = Graph(DurableQueue(storage), await storage.get(centre))
    await graph.read()
    return graph


def shape(graph):
    return [(node.layer, len(node.tasks) if node.tasks[1:] else node.tasks[0].id) for node in graph.nodes()]


async def test_a_fan_of_chains_is_folded_except_for_the_task_and_failures():
    needs = {"root": [], **{f"a{n}": ["root"] for n in range(30)}, **{f"b{n}": [f"a{n}"] for n in range(30)}}
    graph = await around("a7", {**needs, "join": [f"b{n}" for n in range(30)]}, failed=["b9"])

    assert shape(graph) == [(0, "root"), (1, 29), (1, "a7"), (2, 29), (2, "b9"), (3, "join")]
    assert not graph.is_partial


async def test_a_huge_fan_is_sampled_with_its_failure_and_what_follows():
    fan = {f"a{n:04}": ["root"] for n in range(2000)}
    graph = await around("root", {"root": [], **fan, "join": list(fan), "end": ["join"]}, failed=["a1500"])

    assert shape(graph) == [(0, "root"), (1, MAX_FAN), (1, "a1500"), (2, "join"), (3, "end")]
    assert graph.is_partial
    assert graph.nodes()[1].is_sample


async def test_a_long_chain_is_cut_with_a_mark_but_a_deleted_dependency_has_none():
    chain = {f"a{n}": [f"a{n - 1}"] for n in range(100)}
    nodes = (await around("a50", chain)).nodes()
    start = await around("a0", chain)

    assert [node.tasks[0].id for node in nodes if node.has_more_before or node.has_more_after] == [
        "a38",
        "a62",
    ]
    assert start.missing == {"a-1"}
    assert not start.nodes()[0].has_more_before


async def test_a_ring_is_drawn_without_the_edge_that_closes_it():
    assert [len(node.needs) for node in (await around("a", {"a": ["b"], "b": ["a"]})).nodes()] == [0, 1]


async def test_a_tree_is_drawn_without_crossings():
    needs = {"r": [], "a": ["r"], "b": ["r"], "b1": ["b"], "a1": ["a"], "b2": ["b"], "a2": ["a"]}
    order = "".join(slot.node.tasks[0].type for slot in draw((await around("r", needs)).nodes()).slots)

    assert order in {"rabaabb", "rbabbaa"}


async def test_any_graph_has_each_task_once_all_edges_and_no_overlap():
    for seed in range(30):
        lots, needs = random.Random(seed), {"root": []}
        for number in range(3 * seed + 1):
            needs[f"{lots.choice('abc')}{number}"] = lots.choices(list(needs), k=lots.randint(1, 3))
        picture = draw((await around("root", needs)).nodes())
        slot_of = {task.id: slot for slot in picture.slots for task in slot.node.tasks}

        assert sorted(task.id for slot in picture.slots for task in slot.node.tasks) == sorted(needs)
        pairs = {(slot_of[one], slot_of[key]) for key in needs for one in needs[key]}
        assert {edge[:2] for edge in picture.edges} == {(a.node, b.node) for a, b in pairs}
        assert all(a.x + WIDTH < b.x <= picture.width - WIDTH for a, b in pairs)
        assert all(a.x != b.x or abs(a.y - b.y) > HEIGHT for a, b in combinations(picture.slots, 2))
        assert all(HEIGHT / 2 < slot.y < picture.height - HEIGHT / 2 for slot in picture.slots)
