"""A call with other arguments takes over the `key` of a cancelled task (S22.6), and an edited graph is refused."""

import asyncio
import sqlite3
from contextlib import closing

import pytest

from durable_queue import TaskContext, TaskGraph, TaskStateError, task
from durable_queue.testing import advance
from durable_queue_sqlite import SqliteEnqueuer
from tests.core.engine.common import HOUR, RUN, atomic_only, run_all
from tests.core.engine.handlers import Handler, fail, succeed
from tests.core.engine.two_programs import POLL
from tests.helpers.support import Other, Work
from tests.helpers.waiting import eventually


@pytest.fixture
def seen():
    return []


@pytest.fixture
def remind(seen):
    async def handler(task, context):
        seen.append((task.n, context.idempotency_key))

    return handler


@pytest.mark.parametrize("is_started", [False, True])
async def test_other_arguments_replace_the_cancelled_task(make_queue, clock, remind, seen, is_started):
    queue = make_queue(work=remind)
    if is_started:
        await queue.start()
    first = await queue.enqueue(Work(10), key="meeting", delay=HOUR, group="old")
    await queue.cancel(first)

    assert await queue.enqueue(Work(11), key="meeting", delay=2 * HOUR, group="new") == first

    if not is_started:
        await queue.start()
    await advance(queue, clock, HOUR)
    assert seen == []
    await advance(queue, clock, HOUR)
    assert [n for n, _ in seen] == [11]
    assert [one.id for one in await queue.get_tasks(group="new")] == [first]
    assert await queue.get_tasks(group="old") == []


async def test_an_equal_call_respects_the_cancel(make_queue, remind, seen):
    queue = make_queue(work=remind)
    first = await queue.enqueue(Work(10), key="meeting")
    await queue.cancel(first)

    assert await queue.enqueue(Work(10), key="meeting") == first

    await run_all(queue)
    assert (seen, (await queue.get_task(first)).status) == ([], "cancelled")


@pytest.mark.parametrize(("handler", "status"), [(succeed, "completed"), (fail, "failed")])
async def test_a_task_that_was_not_cancelled_keeps_its_key(make_queue, handler, status):
    queue = make_queue(work=handler)
    first = await queue.enqueue(Work(10), key="meeting")
    await run_all(queue)

    await queue.enqueue(Work(11), key="meeting")

    record = await queue.get_task(first)
    assert (record.status, record.payload) == (status, {"n": 10})


async def test_each_takeover_has_another_idempotency_key_unless_the_call_names_one(make_queue):
    queue, keys = make_queue(work=succeed), []
    for n in 1, 2, 1:
        task_id = await queue.enqueue(Work(n), key="k")
        keys.append((await queue.get_task(task_id)).idempotency_key or task_id)
        await queue.cancel(task_id)

    await queue.enqueue(Work(3), key="k", idempotency_key="mine")

    assert len(set(keys)) == 3
    assert (await queue.get_task(task_id)).idempotency_key == "mine"


async def test_another_version_does_not_undo_the_cancel(make_queue):
    queue = make_queue(work=succeed)
    await queue.cancel(first := await queue.enqueue(Work(1), key="k"))
    queue.register(Work, succeed, version=2, replace=True)

    await queue.enqueue(Work(1000), key="k")

    assert (await queue.get_task(first)).status == "cancelled"


async def test_a_refused_call_leaves_the_cancelled_task(make_queue):
    queue = make_queue(work=succeed)
    first = await queue.enqueue(Work(1), key="k")
    await queue.cancel(first)

    with pytest.raises(LookupError):
        await queue.enqueue(Work(2), key="k", depends_on=["missing"])

    assert (await queue.get_task(first)).payload == {"n": 1}


async def test_the_call_is_refused_while_the_cancelled_task_still_runs(make_queue):
    handler = Handler()
    queue = make_queue(work=handler)
    first = await queue.enqueue(Work(1), key="k")
    await queue.start()
    await handler.began.wait()
    await queue.cancel(first, force=False)

    with pytest.raises(TaskStateError, match="wait for that task"):
        await queue.enqueue(Work(2), key="k")

    handler.released.set()


async def test_a_cleanup_that_still_waits_for_the_id_runs_after_the_new_task(make_queue, clock, remind, seen):
    queue = make_queue(work=remind, other=remind)
    await queue.start()
    first = await queue.enqueue(Work(1), key="k", delay=HOUR)
    slow = await queue.enqueue(Other(5), delay=HOUR)
    await queue.enqueue(Other(9), depends_on=[first, slow], on_dependency_failure=RUN)
    await queue.cancel(first)

    await queue.enqueue(Work(2), key="k", delay=2 * HOUR)

    await advance(queue, clock, 2 * HOUR)
    assert [n for n, _ in seen] == [5, 2, 9]


@atomic_only
async def test_the_new_task_has_none_of_the_old_steps(make_queue):
    @task
    async def order(item: str) -> str:
        context = TaskContext.current()
        chosen = await context.step("choose", str, item)
        if item == "tea":
            context.postpone(delay=HOUR)
        return chosen

    queue = make_queue(tasks=[order])
    first = await queue.enqueue(order.bind("tea"), key="k")
    await run_all(queue)
    await queue.cancel(first)

    assert await queue.result(await queue.enqueue(order.bind("coffee"), key="k")) == "coffee"


@atomic_only
async def test_a_child_takes_a_key_over_too(make_queue):
    @task
    async def double(n: int) -> int:
        return 2 * n

    @task
    async def parent() -> int:
        return double.bind(2).options(key="k").output

    queue = make_queue(tasks=[double, parent])
    await queue.cancel(await queue.enqueue(double.bind(1), key="k"))
    await queue.start()

    assert await queue.result(await queue.enqueue(parent.bind())) == 4


@atomic_only
@pytest.mark.parametrize(("text", "status"), [("old", "cancelled"), ("new", "waiting")])
async def test_the_arguments_of_the_inputs_count_too(make_queue, text, status):
    @task
    async def echo(text: str) -> str:
        return text

    queue = make_queue(tasks=[echo])
    await queue.cancel(first := await queue.enqueue(echo.bind(echo.bind("old").output), key="k"))

    await queue.enqueue(echo.bind(echo.bind(text).output), key="k")

    assert (await queue.get_task(first)).status == status


@atomic_only
async def test_an_input_that_another_call_has_stored_does_not_undo_a_cancel(make_queue):
    @task
    async def echo(text: str) -> str:
        return text

    def call(text):
        return echo.bind(echo.bind(text).options(key="shared").output)

    queue = make_queue(tasks=[echo])
    await queue.enqueue(call("of another call"))
    await queue.cancel(first := await queue.enqueue(call("mine"), key="k"))

    await queue.enqueue(call("mine"), key="k")

    assert (await queue.get_task(first)).status == "cancelled"


@atomic_only
async def test_inputs_in_other_places_are_other_arguments(make_queue):
    @task
    async def join(parts: list[str]) -> str:
        return "".join(parts)

    def call(letters):
        return join.bind([join.bind([one]).output for one in letters])

    queue = make_queue(tasks=[join])
    await queue.cancel(first := await queue.enqueue(call("ab"), key="k"))

    await queue.enqueue(call("ba"), key="k")

    assert (await queue.get_task(first)).status == "waiting"


@atomic_only
async def test_the_order_of_a_dict_of_outputs_does_not_undo_a_cancel(make_queue):
    @task
    async def join(parts: dict[str, str]) -> str:
        return "".join(parts)

    def call(letters):
        return join.bind({one: join.bind({one: ""}).output for one in letters})

    queue = make_queue(tasks=[join])
    await queue.cancel(first := await queue.enqueue(call("ab"), key="k"))

    await queue.enqueue(call("ba"), key="k")

    assert (await queue.get_task(first)).status == "cancelled"


@atomic_only
async def test_an_input_of_another_function_is_another_input_whatever_its_key(make_queue):
    @task
    async def read(text: str) -> str: ...

    @task
    async def scan(text: str) -> str: ...

    queue = make_queue(tasks=[read, scan])
    first = await queue.enqueue(read.bind(read.bind("a").options(key="doc").output), key="k")
    await queue.cancel(first)

    await queue.enqueue(read.bind(scan.bind("a").options(key="doc").output), key="k")

    assert (await queue.get_task(first)).status == "waiting"


@atomic_only
async def test_another_version_of_an_input_does_not_undo_the_cancel(make_queue):
    @task
    async def send(text: str) -> None: ...

    @task(type="render")
    async def old(name: str) -> str: ...

    @task(type="render", version=2)
    async def new(who: str) -> str: ...

    queue = make_queue(tasks=[send, old])
    await queue.cancel(first := await queue.enqueue(send.bind(old.bind("a").output), key="k"))

    await make_queue(tasks=[send, new]).enqueue(send.bind(new.bind("a").output), key="k")

    assert (await queue.get_task(first)).status == "cancelled"


@pytest.mark.parametrize(("n", "ran"), [(1, []), (2, [2])])
async def test_a_task_whose_time_ended_while_no_queue_ran_counts_as_expired(
    make_queue, clock, remind, seen, n, ran
):
    queue = make_queue(work=remind, other=remind)
    first = await queue.enqueue(Work(1), key="k", expires_in=HOUR)
    dependent = await queue.enqueue(Other(), depends_on=[first])
    clock.advance(2 * HOUR)

    await queue.enqueue(Work(n), key="k")

    await run_all(queue)
    assert [n for n, _ in seen] == ran
    assert (await queue.get_task(dependent)).status == "cancelled"


async def test_a_queue_beside_the_consumer_takes_over_from_an_overdue_task(programs):
    @task
    async def work(n: int) -> None: ...

    consumer, other = await programs.open(), await programs.open(tasks=[work])
    await consumer.start(paused=True)

    def chain(n, **options):
        graph = TaskGraph()
        graph.add(work.bind(n).options(key="a", **options), name="a")
        graph.add(work.bind(n).options(key="b"), depends_on=["a"])
        return graph

    await other.enqueue_graph(chain(1, expires_in=HOUR))
    programs.clock.advance(2 * HOUR)

    enqueuing = asyncio.ensure_future(other.enqueue_graph(chain(2)))
    while not enqueuing.done():
        await eventually(lambda: enqueuing.done() or ("free_keys", 0) in programs.requests())
        await advance(consumer, programs.clock, POLL)

    await enqueuing
    stored = [(record.status, record.payload["n"]) for record in await other.get_tasks()]
    assert stored == [("pending", 2), ("waiting", 2)]


async def test_a_retry_of_the_new_call_leaves_the_dependents_of_the_old_one(make_queue):
    queue = make_queue(work=fail, other=succeed)
    first = await queue.enqueue(Work(1), key="k")
    announcement = await queue.enqueue(Other(), depends_on=[first])
    await queue.cancel(first)
    await queue.enqueue(Work(2), key="k")
    await run_all(queue)
    await queue.pause()

    await queue.retry(first)

    assert (await queue.get_task(announcement)).status == "cancelled"


async def test_a_refused_call_beside_the_consumer_leaves_the_cancelled_task(programs):
    consumer, other = await programs.open(), await programs.open()
    other.register(Work)
    await consumer.start(paused=True)
    await consumer.cancel(first := await other.enqueue(Work(1), key="k"))

    with pytest.raises(LookupError):
        await programs.answer(other.enqueue(Work(2), key="k", depends_on=["missing"]))

    assert (await other.get_task(first)).status == "cancelled"


async def test_a_queue_beside_the_consumer_takes_a_key_over(programs, remind, seen):
    consumer, other = await programs.open(), await programs.open()
    consumer.register(Work, remind)
    other.register(Work)
    await consumer.start()
    first = await consumer.enqueue(Work(1), key="k", delay=HOUR)
    await consumer.cancel(first)

    assert await programs.answer(other.enqueue(Work(2), key="k")) == first

    await advance(consumer, programs.clock, HOUR)
    [(n, key)] = seen
    assert n == 2
    assert key != first


async def test_an_enqueuer_refuses_and_names_the_way_out(programs):
    queue = await programs.open()
    queue.register(Work)
    await queue.cancel(await queue.enqueue(Work(1), key="k"))

    with closing(sqlite3.connect(programs.path)) as db, db:
        SqliteEnqueuer(db, queue).enqueue(Work(1), key="k")
        with pytest.raises(TaskStateError, match="delete the task first"):
            SqliteEnqueuer(db, queue).enqueue(Work(2), key="k")


def graph_of(*names):
    graph = TaskGraph()
    for name in names:
        graph.add(Work(), name=name)
    return graph


async def test_a_graph_with_an_added_node_is_refused(make_queue):
    """S2.13."""
    queue = make_queue(work=succeed)
    await queue.enqueue_graph(graph_of("build"), key="release")

    with pytest.raises(TaskStateError, match="no task for the node 'sign'"):
        await queue.enqueue_graph(graph_of("build", "sign"), key="release")

    assert len(await queue.get_tasks()) == 1


async def test_an_enqueuer_refuses_an_added_node_too(programs):
    """S2.13."""
    queue = await programs.open()
    queue.register(Work)

    with closing(sqlite3.connect(programs.path)) as db, db:
        enqueuer = SqliteEnqueuer(db, queue)
        assert len({enqueuer.enqueue_graph(graph_of("build"), key="release")["build"] for _ in range(2)}) == 1
        with pytest.raises(TaskStateError, match="'sign'"):
            enqueuer.enqueue_graph(graph_of("build", "sign"), key="release")


async def test_a_graph_is_safe_to_repeat_while_the_retention_deletes_its_nodes(make_queue, clock):
    """S2.13: also on an adapter that drops the digest."""
    queue, graph = make_queue(work=succeed, retention=HOUR), graph_of("north", "south")
    ids = await queue.enqueue_graph(graph, key="edition")
    await queue.hold(ids["south"])
    await run_all(queue)
    await advance(queue, clock, 3 * HOUR)
    assert await queue.get_task(ids["north"]) is None

    assert await queue.enqueue_graph(graph, key="edition") == ids


@atomic_only
async def test_an_unchanged_graph_is_safe_to_repeat_after_a_node_was_deleted(make_queue):
    """S2.13."""
    queue = make_queue(work=succeed)
    ids = await queue.enqueue_graph(graph_of("build", "sign"), key="release")
    await run_all(queue)
    await queue.delete(ids["sign"])

    assert await queue.enqueue_graph(graph_of("sign", "build"), key="release") == ids
    assert await queue.enqueue_graph(graph_of("build"), key="release") == {"build": ids["build"]}
    with pytest.raises(TaskStateError):
        await queue.enqueue_graph(graph_of("build", "sign", "publish"), key="release")
