"""Inputs wait for the turn of the call that they are stored for."""

import pytest

from durable_queue import TaskContext, TaskGraph, TaskStateError
from durable_queue.testing import advance
from tests.core.engine.common import HOUR, atomic_only, settle, statuses
from tests.core.engine.functions.samples import (
    ALL,
    broken,
    calls,
    echo,
    fetch,
    gated,
    gates,
    later,
    returning,
    run,
    spawn,
    statuses_of,
    total,
)


def report():
    return echo.bind(total.bind([fetch.bind("a").output]).output)


async def test_the_inputs_of_a_link_wait_for_the_links_before_it(wide_queue):
    """S23.13."""
    _, second = await wide_queue.enqueue_chain([gated.bind("refresh"), report()])
    await settle()
    gates["refresh"].set()
    await wide_queue.wait(second)

    assert calls == ["refresh", "refresh ended", "a", "total"]


@pytest.mark.parametrize("option", ["delay", "run_at", "depends_on"])
@pytest.mark.parametrize("is_beside", [True, False])
async def test_only_the_options_of_enqueue_hold_back_the_inputs(queue, clock, option, is_beside):
    """S23.13."""
    first = await queue.enqueue(echo.bind(1), delay=HOUR)
    options = {option: {"delay": HOUR, "run_at": clock.now() + HOUR, "depends_on": [first]}[option]}

    root = await (run(queue, report(), **options) if is_beside else run(queue, report().options(**options)))

    assert calls == ([] if is_beside else ["a", "total"])
    await advance(queue, clock, HOUR)
    assert await queue.result(root.id) == 1


@atomic_only
async def test_the_inputs_of_a_spawned_call_wait_too(queue, clock):
    """S23.13."""
    await run(queue, returning(lambda: spawn(report(), delay=HOUR)))
    assert calls == ["parent"]

    await advance(queue, clock, HOUR)
    assert calls == ["parent", "a", "total"]


async def test_a_shared_input_waits_for_the_earlier_link_although_it_lies_deeper_there(queue):
    """S23.13: behind the later link it would close a cycle."""
    shared = fetch.bind("a")
    ids = await queue.enqueue_chain(
        [echo.bind(total.bind([shared.output]).output), total.bind([shared.output])]
    )

    assert [await queue.result(one) for one in ids] == [1, 1]


async def test_a_shared_input_waits_for_the_turn_that_comes_first(queue, clock):
    """S23.13: in whatever order the users were added."""
    shared, graph = fetch.bind("a"), TaskGraph()
    graph.add(total.bind([shared.output]), depends_on=["late"])
    graph.add(total.bind([shared.output]), name="late", delay=2 * HOUR)
    graph.add(total.bind([shared.output]), delay=HOUR)
    await queue.enqueue_graph(graph)
    await queue.drain()
    assert calls == []

    await advance(queue, clock, HOUR)
    assert calls == ["a", "total"]


@atomic_only
@pytest.mark.parametrize("how", ["dependents", "causes", "one by one"])
async def test_an_input_whose_turn_did_not_come_gives_no_default(queue, how):
    """S23.13, S23.14."""
    broken.add("first")
    first, second = await queue.enqueue_chain(
        [fetch.bind("first"), total.bind([fetch.bind("a").output_or(None)])]
    )
    await queue.drain()
    with pytest.raises(TaskStateError, match=f"retry '{first}' first"):
        await queue.retry(second)
    broken.clear()

    if how != "causes":
        await queue.retry(first, dependents=how == "dependents")
    if how != "dependents":
        await queue.retry(second, causes=how == "causes")

    assert (await queue.result(second), calls) == (1, ["first", "first", "a", "total"])


@atomic_only
async def test_an_input_with_a_key_serves_another_user_if_its_turn_did_not_come(queue):
    """S23.13, S23.14: the task that has failed is not retried for it."""
    broken.add("first")
    call = total.bind([fetch.bind("a").options(key="a").output_or(None)])
    ids = await queue.enqueue_chain([fetch.bind("first"), call])
    await queue.drain()

    assert await queue.result(await queue.enqueue(call)) == 1
    assert (calls, await statuses(queue, ids)) == (["first", "a", "total"], ["failed", "cancelled"])


async def test_an_input_does_not_see_its_turn_among_its_dependencies(queue):
    """S23.13, S5.8."""
    looking = returning(lambda: TaskContext.current().dependency_results())
    _, second = await queue.enqueue_chain([echo.bind(1), echo.bind(looking.output)])

    assert await queue.result(second) == {}


async def test_an_input_sees_a_task_of_its_turn_that_had_its_deduplication_key(queue):
    """S5.8."""
    first = await run(queue, echo.bind(1), deduplication_key="k")
    looking = returning(lambda: TaskContext.current().dependency_results()).options(deduplication_key="k")

    second = await queue.enqueue(echo.bind(looking.output), depends_on=[first.id])

    assert await queue.result(second) == {first.id: 1}


async def test_too_many_dependencies_for_the_inputs_are_refused(queue, monkeypatch):
    """S23.13, S2.6."""
    monkeypatch.setattr("durable_queue._core.rules.turns.MAX_EDGES", 3)
    ids = await queue.enqueue_all([echo.bind(1), echo.bind(2)])

    with pytest.raises(TaskStateError, match=r"makes 4 dependencies.*call\.options"):
        await queue.enqueue(report(), depends_on=ids)
    assert len(await queue.get_tasks()) == 2


def keyed_report():
    return total.bind([echo.bind(fetch.bind("a").output).options(key="shared").output])


@pytest.mark.parametrize("option", ["delay", "depends_on"])
async def test_a_later_user_of_a_keyed_input_does_not_wait_for_the_turn_of_the_first(queue, option):
    """S23.14: nor do the inputs of that input."""
    first = await queue.enqueue(echo.bind(1), delay=HOUR)
    await run(queue, keyed_report(), **{option: {"delay": HOUR, "depends_on": [first]}[option]})
    assert calls == []

    assert (await run(queue, keyed_report())).result == 1


@atomic_only
async def test_a_link_can_return_the_keyed_input_of_the_next_link(queue):
    """S23.14: the turn of that input would close a cycle."""
    ids = await queue.enqueue_chain([returning(lambda: keyed_report().output), keyed_report()])

    assert [await queue.result(one) for one in ids] == [1, 1]


@atomic_only
@pytest.mark.parametrize("is_one_graph", [False, True])
async def test_a_shared_input_does_not_fall_with_the_turn_of_one_user(queue, clock, is_one_graph):
    """S23.13, S23.14: the other user has a turn of its own, and the input still waits for the first."""
    broken.add("bad")
    bad = await queue.enqueue(fetch.bind("bad"), delay=HOUR)
    good = await queue.enqueue(echo.bind(1), delay=2 * HOUR)
    shared, graph = fetch.bind("a").options(key=None if is_one_graph else "a"), TaskGraph()
    for before in bad, good:
        graph = graph if is_one_graph else TaskGraph()
        name = graph.add(total.bind([shared.output]), depends_on=[before])
        if before is good or not is_one_graph:
            second = (await queue.enqueue_graph(graph))[name]

    await advance(queue, clock, 2 * HOUR)

    assert (await queue.result(second), calls) == (1, ["bad", "a", "total"])


@atomic_only
@pytest.mark.parametrize("how", ["a later link", "by its key", "by its key, too late"])
async def test_a_keyed_input_does_not_run_if_the_turn_of_no_user_comes(queue, clock, how):
    """S23.14: the second user falls with the same task as the first."""
    broken.add("bad")
    bad, shared = await queue.enqueue(fetch.bind("bad"), delay=HOUR), fetch.bind("a").options(key="a")
    first = await queue.enqueue(total.bind([shared.output]), depends_on=[bad])
    if how == "by its key, too late":
        await advance(queue, clock, HOUR)

    if how == "a later link":
        await queue.enqueue(total.bind([shared.output]), depends_on=[first])
    else:
        await queue.enqueue(shared, depends_on=[bad])
    await advance(queue, clock, HOUR)

    assert calls == ["bad"]


@atomic_only
async def test_a_chain_of_another_queue_keeps_the_turn_of_its_shared_input(queue, make_queue, clock):
    """S23.13, S7.14."""
    broken.add("bad")
    shared = fetch.bind("a")
    links = [later("bad"), total.bind([shared.output]), total.bind([shared.output])]
    ids = await make_queue(tasks=ALL).enqueue_chain(links)
    await queue.wait(await make_queue(tasks=ALL).enqueue(echo.bind(1)))

    await advance(queue, clock, HOUR)

    assert (calls, await statuses(queue, ids)) == (["bad"], ["failed", "cancelled", "cancelled"])


def keyed_total(key="total"):
    return total.bind([fetch.bind("a").options(key="a").output]).options(key=key)


async def lose_turn(queue, *inputs):
    """Store some inputs for a turn that never comes."""
    broken.add("bad")
    await queue.enqueue_chain([fetch.bind("bad"), echo.bind([one.output for one in inputs])])
    await queue.drain()
    calls.clear()


@atomic_only
@pytest.mark.parametrize("option", ["delay", "depends_on"])
@pytest.mark.parametrize("by_its_key", [False, True])
async def test_a_resumed_input_waits_for_the_turn_of_its_new_user(queue, clock, option, by_its_key):
    """S23.14: and so do its own inputs."""
    await lose_turn(queue, keyed_total())
    turn = {"delay": HOUR, "depends_on": [await queue.enqueue(echo.bind(1), delay=HOUR)]}[option]

    user = await run(
        queue, keyed_total() if by_its_key else echo.bind(keyed_total().output), **{option: turn}
    )
    assert calls == []

    await advance(queue, clock, HOUR)
    assert await queue.result(user.id) == 1


@atomic_only
async def test_a_resumed_input_that_loses_its_next_turn_can_be_resumed_again(queue):
    """S23.14."""
    await lose_turn(queue, keyed_total())
    await lose_turn(queue, keyed_total())
    assert await statuses_of(queue, total) == ["cancelled"]

    assert await queue.result(await queue.enqueue(echo.bind(keyed_total().output))) == 1


@atomic_only
async def test_a_resumed_input_does_not_wait_for_a_turn_that_depends_on_it(queue):
    """S23.14: that would close a cycle."""
    await lose_turn(queue, keyed_total())
    graph = TaskGraph()
    graph.add(echo.bind(keyed_total().output), name="second", depends_on=["first"])
    graph.add(echo.bind(keyed_total().output), name="first")

    ids = await queue.enqueue_graph(graph)
    await queue.drain()

    assert await statuses(queue, ids.values()) == ["completed"] * 2


@atomic_only
async def test_a_user_without_a_turn_lifts_that_of_an_input_below_a_resumed_one(queue):
    """S23.14."""
    await lose_turn(queue, keyed_total("late"), keyed_total("early"))
    await queue.enqueue(echo.bind(keyed_total("late").output), delay=HOUR)

    await run(queue, echo.bind(keyed_total("early").output))

    assert calls == ["a", "total"]
