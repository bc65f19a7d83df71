"""A deduplication key drops a call only if its holder can stand for it (S2.3, S2.10, S2.11, S2.23)."""

import math
import sqlite3
from contextlib import closing
from unittest.mock import patch

import pytest

from durable_queue import ManualGate, TaskGraph, task
from durable_queue._core.rules import comparing
from durable_queue.testing import advance
from durable_queue_sqlite import SqliteEnqueuer
from tests.core.engine.common import HOUR, MINUTE, SECOND, atomic_only, memory_only, run_all, tries
from tests.core.engine.handlers import Failing, Handler
from tests.core.engine.two_programs import POLL
from tests.helpers.support import Other, Work


@pytest.fixture
def ran():
    return []


@pytest.fixture
def note(ran):
    async def handler(task, context):
        ran.append(task)

    return handler


@pytest.fixture
def queue(make_queue, note):
    return make_queue(work=note, other=note, max_concurrent_tasks=4)


async def test_a_call_of_another_function_follows_the_holder_and_equal_ones_do_not_pile_up(queue, ran):
    ids = [await queue.enqueue(call, deduplication_key="7") for call in [Work(), Other()] * 3]

    assert ids == ids[:2] * 3
    assert (await queue.get_task(ids[1])).depends_on == (ids[0],)
    await run_all(queue)
    assert ran == [Work(), Other()]


async def test_a_call_with_a_further_dependency_runs_after_it(queue, clock, ran):
    reports = []
    for n in 1, 2:
        loaded = await queue.enqueue(Other(n), delay=n * HOUR)
        reports += [await queue.enqueue(Work(), depends_on=[loaded], deduplication_key="k") for _ in range(2)]

    assert reports[0] == reports[1] != reports[2] == reports[3]
    assert await queue.enqueue(Work(), deduplication_key="k") in reports
    await queue.start()
    await advance(queue, clock, 2 * HOUR)
    assert ran == [Other(1), Work(), Other(2), Work()]


async def test_a_successor_still_waits_if_the_holder_before_it_is_cancelled(queue):
    first = await queue.enqueue(Work(), deduplication_key="k", delay=HOUR)
    second = await queue.enqueue(Other(), deduplication_key="k")
    third = await queue.enqueue(Other(), deduplication_key="k", depends_on=[await queue.enqueue(Work(5))])

    await queue.cancel(second)

    await run_all(queue)
    assert (await queue.get_task(third)).status == "waiting"
    assert await queue.enqueue(Work(), deduplication_key="k") == first


@pytest.mark.parametrize("is_reversed", [False, True])
async def test_a_double_click_on_a_graph_runs_once(queue, ran, is_reversed):
    nodes = [(Other(), "prepare", []), (Work(), "publish", ["prepare"])]
    graph = TaskGraph()
    for call, name, depends_on in reversed(nodes) if is_reversed else nodes:
        graph.add(call, name=name, depends_on=depends_on, deduplication_key=name)

    assert await queue.enqueue_graph(graph) == await queue.enqueue_graph(graph)

    await run_all(queue)
    assert ran == [Other(), Work()]


async def test_a_double_click_on_a_chain_runs_the_link_with_the_key_once(queue, ran):
    ids = []
    for n in 1, 1, 2:
        graph = TaskGraph()
        graph.add(Other(n), name="prepare")
        graph.add(Work(), name="charge", depends_on=["prepare"], deduplication_key="order")
        ids.append((await queue.enqueue_graph(graph))["charge"])

    assert ids[0] == ids[1] != ids[2]


@pytest.mark.parametrize("by_output", [False, True])
async def test_a_chain_that_differs_further_up_is_no_double_click(make_queue, by_output):
    @task
    async def echo(n: int) -> int:
        return n

    queue, ids = make_queue(tasks=[echo]), []
    for n in 1, 1, 2:
        graph = TaskGraph()
        if by_output:
            graph.add(echo.bind(echo.bind(n).output), name="build")
        else:
            graph.add(echo.bind(n), name="write")
            graph.add(echo.bind(0), name="build", depends_on=["write"])
        graph.add(echo.bind(0), name="deploy", depends_on=["build"], deduplication_key="site")
        ids.append((await queue.enqueue_graph(graph))["deploy"])

    assert ids[0] == ids[1] != ids[2]


async def test_a_chain_is_no_double_click_on_one_that_a_later_chain_has_followed(queue):
    """After A, B and A, B must not stay the last that is deployed."""
    ids = []
    for n in 1, 2, 1:
        graph = TaskGraph()
        graph.add(Other(n), name="build")
        graph.add(Work(), name="deploy", depends_on=["build"], deduplication_key="site")
        ids.append((await queue.enqueue_graph(graph))["deploy"])

    assert len(set(ids)) == 3


async def test_the_deduplication_key_of_a_completed_input_hides_no_other_arguments(make_queue):
    queue, ids = make_queue(tasks=[double]), []
    await queue.start()
    for n in 1, 1, 2:
        graph = TaskGraph()
        graph.add(double.bind(double.bind(n).options(deduplication_key="fetch").output), name="build")
        graph.add(double.bind(0), name="deploy", depends_on=["build"], deduplication_key="site", delay=HOUR)
        ids.append((await queue.enqueue_graph(graph))["deploy"])
        await queue.drain()

    assert ids[0] == ids[1] != ids[2]


@memory_only
async def test_a_difference_at_the_beginning_of_a_long_chain_is_found_once(queue):
    def chain(n):
        graph = TaskGraph()
        graph.add(Other(n), name="0")
        for link in range(1, 100):
            graph.add(Work(), name=str(link), depends_on=[str(link - 1)], deduplication_key=str(link))
        return graph

    first = await queue.enqueue_graph(chain(1))
    with patch.object(comparing, "_inputs_if_equal", wraps=comparing._inputs_if_equal) as compare:
        second = await queue.enqueue_graph(chain(2))

    assert set(first.values()).isdisjoint(second.values())
    assert compare.call_count < 200


async def test_a_click_after_the_cancel_of_a_running_link_is_no_double_click(make_queue, note, ran):
    build = Handler()
    queue = make_queue(work=note, other=build, max_concurrent_tasks=4)
    chain = TaskGraph()
    chain.add(Other(), name="build")
    chain.add(Work(), depends_on=["build"], deduplication_key="site")
    first = await queue.enqueue_graph(chain)
    await queue.start()
    await build.began.wait()
    await queue.cancel(first["build"], force=False)

    await queue.enqueue_graph(chain)

    build.released.set()
    await queue.drain()
    assert ran == [Work()]


async def test_a_double_click_is_seen_whatever_the_order_of_the_stored_dependencies(queue):
    stored, ids = [await queue.enqueue(Other(n)) for n in (1, 2, 3)], []
    for named in stored, stored[1::-1]:
        graph = TaskGraph()
        graph.add(Other(), name="build")
        graph.add(Work(), name="deploy", depends_on=["build", *named], deduplication_key="site")
        ids.append((await queue.enqueue_graph(graph))["deploy"])

    assert ids[0] == ids[1]


async def test_two_functions_with_one_key_in_one_call_both_run(queue, ran):
    graph = TaskGraph()
    for call in Work(), Other(), Work():
        graph.add(call, deduplication_key="k")

    await queue.enqueue_graph(graph)

    await run_all(queue)
    assert ran == [Work(), Other()]


async def test_a_long_line_of_successors_is_not_read_for_each_call(make_queue, flaky, note, monkeypatch):
    queue = make_queue(storage=flaky, work=note, other=note)
    loads = await queue.enqueue_all([Other()] * 60)
    reports = [await queue.enqueue(Work(), depends_on=[one], deduplication_key="k") for one in loads[:-1]]

    with monkeypatch.context() as patch:
        patch.setattr(flaky, "find_active_by_deduplication_key", None)
        reports.append(await queue.enqueue(Work(), depends_on=loads[-1:], deduplication_key="k"))

    assert reports[-2] in (await queue.get_task(reports[-1])).depends_on
    for index in 0, 30, 59:
        assert await queue.enqueue(Work(), depends_on=[loads[index]], deduplication_key="k") == reports[index]
    await run_all(queue)
    assert (await queue.counts())["completed"] == 120


@task
async def double(n: int) -> int:
    return 2 * n


async def test_the_inputs_of_a_call_do_not_count(make_queue):
    queue = make_queue(tasks=[double])

    ids = {await queue.enqueue(double.bind(double.bind(1).output), deduplication_key="k") for _ in range(2)}

    assert (len(ids), len(await queue.get_tasks())) == (1, 2)


# A later limit of time

LIMITS = [{"try_for": 10 * MINUTE}, {"expires_in": 10 * MINUTE}]


def offline(queue, handler):
    """Register `Work` behind a closed gate, and return the gate."""
    queue.add_gate("server", gate := ManualGate(is_open=False))
    queue.register(Work, handler, requires={"server"})
    return gate


@pytest.mark.parametrize("limit", LIMITS)
@pytest.mark.parametrize("has_limit", [False, True])
async def test_the_holder_gets_the_later_limit_and_runs_once(make_queue, clock, note, ran, limit, has_limit):
    queue = make_queue()
    gate = offline(queue, note)
    await queue.start()
    first = await queue.enqueue(Work(), deduplication_key="k", **limit)
    await advance(queue, clock, 9 * MINUTE)

    assert await queue.enqueue(Work(), deduplication_key="k", **(limit if has_limit else {})) == first

    await advance(queue, clock, 5 * MINUTE)
    gate.open()
    await advance(queue, clock, HOUR)
    assert ran == [Work()]


@atomic_only
async def test_the_extended_holder_expires_at_the_latest_limit(make_queue, clock, note):
    queue = make_queue()
    offline(queue, note)
    await queue.start()
    for minutes in 10, 30, 20:
        first = await queue.enqueue(Work(), deduplication_key="k", try_for=minutes * MINUTE)

    await advance(queue, clock, 30 * MINUTE - SECOND)
    assert (await queue.get_task(first)).status == "pending"
    await advance(queue, clock, SECOND)
    assert (await queue.get_task(first)).status == "cancelled"


@atomic_only
async def test_a_retry_that_was_due_too_late_comes_at_the_old_limit(make_queue, clock):
    queue = make_queue(other=(handler := Failing(1)))
    await queue.start()
    options = {"deduplication_key": "k", "retry_policy": tries(math.inf, HOUR), "try_for": 10 * MINUTE}
    first = await queue.enqueue(Other(), **options)
    await advance(queue, clock, 9 * MINUTE)

    assert await queue.enqueue(Other(), **options) == first

    await advance(queue, clock, MINUTE)
    assert ((await queue.get_task(first)).status, handler.starts) == ("completed", 2)


@atomic_only
async def test_the_children_of_the_holder_get_the_limit_too(make_queue, clock):
    @task
    async def parent() -> int:
        return double.bind(1).options(delay=15 * MINUTE).output

    queue = make_queue(tasks=[parent, double])
    await queue.start()
    first = await queue.enqueue(parent.bind(), deduplication_key="k", try_for=10 * MINUTE)
    await advance(queue, clock, 9 * MINUTE)

    await queue.enqueue(parent.bind(), deduplication_key="k", try_for=10 * MINUTE)

    await advance(queue, clock, 6 * MINUTE)
    assert await queue.result(first) == 2


async def test_a_queue_beside_the_consumer_extends_the_holder_and_leaves_no_task(programs, clock, note, ran):
    consumer, other = await programs.open(), await programs.open()
    gate = offline(consumer, note)
    other.register(Work)
    await consumer.start()
    first = await other.enqueue(Work(), deduplication_key="k", try_for=10 * SECOND)
    await advance(consumer, clock, 5 * SECOND)

    for seconds in 10, 20:
        assert await other.enqueue(Work(), deduplication_key="k", try_for=seconds * SECOND) == first

    await advance(consumer, clock, POLL)
    await advance(consumer, clock, 15 * SECOND)
    assert [one.id for one in await consumer.get_tasks()] == [first]
    gate.open()
    await advance(consumer, clock, SECOND)
    assert ran == [Work()]


@pytest.mark.parametrize("calls", [3, 60])
async def test_the_calls_of_an_enqueuer_during_an_outage_run_once_under_their_id(
    programs, clock, note, ran, calls
):
    queue = await programs.open()
    queue.register(Work, note)
    with closing(sqlite3.connect(programs.path)) as db, db:
        enqueue = SqliteEnqueuer(db, queue).enqueue
        ids = set()
        for _ in range(calls):
            ids.add(enqueue(Work(), deduplication_key="k", try_for=10 * MINUTE))
            clock.advance(MINUTE)

    await run_all(queue)

    assert ran == [Work()]
    assert [(one.id, one.status) for one in await queue.get_tasks()] == [(*ids, "completed")]


async def test_a_reserve_goes_with_its_inputs(programs):
    queue = await programs.open(tasks=[double])
    with closing(sqlite3.connect(programs.path)) as db, db:
        for limit in MINUTE, HOUR:
            call = double.bind(double.bind(1).output)
            first = SqliteEnqueuer(db, queue).enqueue(call, deduplication_key="k", try_for=limit)

    await run_all(queue)

    assert await queue.result(first) == 4
    assert len(await queue.get_tasks()) == 2
