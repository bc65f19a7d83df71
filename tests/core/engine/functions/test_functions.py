"""A function as a task: its declaration, its arguments, its result and its key."""

import asyncio
import functools
import inspect
import sqlite3
from contextlib import closing
from datetime import UTC, date, datetime

import pytest

from durable_queue import (
    DuplicateTaskTypeError,
    PayloadError,
    QueueStateError,
    RetryPolicy,
    TaskContext,
    TaskGraph,
    TaskId,
    UnknownTaskTypeError,
    task,
)
from durable_queue.testing import advance, crash
from durable_queue_sqlite import SqliteEnqueuer
from tests.core.engine.common import HOUR, MINUTE, SECOND, assert_task, memory_only, sqlite_only, tries
from tests.core.engine.functions.samples import Page, broken, calls, echo, fetch, returning, run, total
from tests.core.engine.handlers import succeed
from tests.helpers.support import Other, Work


async def test_a_task_function_is_still_a_function():
    """S22.1."""

    @task(retries=2)
    def double(n: int) -> int:
        """Twice as much."""
        return 2 * n

    assert (double(4), double.__name__, double.__doc__) == (8, "double", "Twice as much.")
    assert inspect.iscoroutinefunction(fetch)
    assert await fetch("ab") == Page("ab", 2)


async def test_arguments_and_result_have_their_annotated_types(queue):
    """S22.2, S22.4: also for an id that is a plain string."""

    @task
    def shift(page: Page, /, *days: date, by: int = 1, **rest: set[int]) -> dict[date, tuple[Page, set[int]]]:
        return {day: (Page(page.url, page.words + by), rest["tags"]) for day in days}

    queue.register(shift)
    day = date(2030, 1, 2)
    task_id = await queue.enqueue(shift.bind(Page("a", 1), day, tags={3}))

    assert isinstance(task_id, TaskId)
    assert await queue.result(str(task_id)) == {day: (Page("a", 2), {3})}
    assert_task(
        await queue.get_task(task_id),
        "completed",
        type="shift",
        payload={"page": {"url": "a", "words": 1}, "days": ["2030-01-02"], "rest": {"tags": [3]}},
    )


@memory_only
async def test_the_result_of_a_class_comes_back_as_it_was_unless_a_type_is_given(queue):
    """S22.4."""
    queue.register(Work, lambda task, context: [Page("a", 1)])
    task_id = await queue.enqueue(Work())

    assert await queue.result(task_id) == [Page("a", 1)]
    assert await queue.result(task_id, as_type=object) == [{"url": "a", "words": 1}]
    assert await queue.result(task_id, as_type=list[Page]) == [Page("a", 1)]
    with pytest.raises(PayloadError, match=r"^\$\[0\]: "):
        await queue.result(task_id, as_type=list[int])


@memory_only
async def test_the_id_of_a_call_is_data_like_any_string(queue):
    @task
    async def typed(one: str, other: TaskId[Page]) -> list[str]:
        return [one, other]

    queue.register(typed)
    task_id = await queue.enqueue(fetch.bind("a"))

    assert await queue.result(await queue.enqueue(typed.bind(task_id, task_id))) == [task_id, task_id]
    assert await queue.result(await queue.enqueue(echo.bind([task_id]))) == [task_id]
    assert (await run(queue, returning(lambda: {task_id: task_id}))).result == {task_id: task_id}


@memory_only
async def test_what_does_not_fit_an_annotation_is_refused(queue):
    """S22.2, S22.4."""

    @task(retries=3)
    async def wrong() -> list[int]:
        return [1, "2"]

    queue.register(wrong)
    with pytest.raises(TypeError, match="fetch: missing a required argument: 'url'"):
        fetch.bind()
    with pytest.raises(PayloadError, match=r"^\$\.url: "):
        await queue.enqueue(fetch.bind(5))
    with pytest.raises(PayloadError, match=r"^\$\.value: .*object cannot be stored"):
        await queue.enqueue(echo.bind(object()))

    failed = await run(queue, wrong.bind())
    assert_task(failed, "failed", attempts=1, error_type="PayloadError")
    assert failed.last_failure.error.startswith("$[1]: ")


@memory_only
async def test_bind_copies_the_arguments(queue):
    """S22.2."""
    batch = [[1]]
    call = echo.bind(batch)
    batch[0].clear()

    assert (await run(queue, call)).result == [[1]]


async def test_stored_tasks_fit_a_function_whose_parameters_have_changed(make_queue):
    """S22.1, S22.2: a renamed function keeps its tasks through `type`."""

    @task
    def greet(name: str, unused: int = 0) -> str: ...

    @task(type="greet")
    def hello(name: str, mark: str = "!") -> str:
        return name + mark

    task_id = await make_queue(tasks=[greet]).enqueue(greet.bind("Ada"))
    async with make_queue(tasks=[hello]) as queue:
        assert await queue.result(task_id) == "Ada!"


def generator():
    yield


def with_context(context: TaskContext): ...


def unresolved(page: "Nowhere"): ...  # noqa: F821


@pytest.mark.medium
@memory_only
@pytest.mark.parametrize(
    ("mistake", "error", "message"),
    [
        (lambda queue: task(retry=3), TypeError, "unexpected option 'retry'"),
        (lambda queue: task(3), TypeError, r"@task\(retries=3\)"),
        (lambda queue: task(generator), TypeError, "generator"),
        (lambda queue: queue.register(unresolved), TypeError, "write @task"),
        (lambda queue: queue.register(task(unresolved)), TypeError, "'Nowhere' is not defined"),
        (lambda queue: queue.register(task(with_context)), TypeError, r"TaskContext\.current\(\)"),
        (lambda queue: queue.register(task(lambda: 1)), TypeError, "type="),
        (lambda queue: queue.register(fetch), DuplicateTaskTypeError, "type="),
        (lambda queue: queue.register(fetch, succeed, replace=True), TypeError, "its own handler"),
        (lambda queue: queue.register(Other, retries=1, retry_policy=tries(2)), ValueError, "not both"),
        (lambda queue: queue.register(Other, retries=-1), ValueError, "retries must be at least 0"),
        (lambda queue: queue.enqueue(fetch), UnknownTaskTypeError, r"fetch\.bind"),
        (lambda queue: queue.enqueue(fetch.bind("a").output), UnknownTaskTypeError, "without .output"),
        (lambda queue: queue.enqueue(task(unresolved).bind(1)), UnknownTaskTypeError, r"tasks=\[\.\.\.\]"),
        (lambda queue: queue.enqueue(Work(), key="a", deduplication_key="b"), ValueError, "not both"),
        (lambda queue: fetch.bind("a").options(retries=1), TypeError, "unexpected option 'retries'"),
        (lambda queue: queue.schedule("s", fetch, every=HOUR), UnknownTaskTypeError, r"fetch\.bind"),
        (
            lambda queue: queue.schedule("s", echo.bind(echo.bind(1).output), every=HOUR),
            ValueError,
            "outputs",
        ),
        (
            lambda queue: queue.schedule("s", echo.bind(1).options(key="a"), every=HOUR),
            ValueError,
            "option key",
        ),
    ],
)
async def test_a_mistake_is_named_with_the_way_out(queue, mistake, error, message):
    """S22.1, S22.5, S22.6."""
    queue.register(Work)
    with pytest.raises(error, match=message):
        await mistake(queue)
    assert await queue.get_tasks() == []


@memory_only
async def test_the_options_of_register_go_before_those_of_task(make_queue):
    """S22.1, S22.3: also one that has its default value."""

    @task(retries=3, run_in="process", type="declared")
    def local() -> None: ...

    declared, overridden = make_queue(), make_queue()
    declared.register(local, run_in="thread")
    overridden.register(local, run_in="thread", type=None, retry_policy=tries(2))
    first, second = [
        await queue.get_task(await queue.enqueue(local.bind())) for queue in (declared, overridden)
    ]

    usual = RetryPolicy.exponential(max_attempts=4, initial_delay=SECOND, max_delay=5 * MINUTE, jitter=True)
    assert (first.type, first.retry_policy) == ("declared", usual)
    assert (second.type, second.retry_policy) == ("local", tries(2))


@memory_only
async def test_a_decorator_above_task_is_part_of_the_handler(queue):
    @task
    def inner(n: int) -> int:
        return n

    outer = functools.wraps(inner)(lambda n: inner(n) + 1)
    queue.register(outer)

    assert (await run(queue, outer.bind(1))).result == 2


@pytest.mark.parametrize(("options", "status"), [({}, "completed"), ({"rerun_interrupted": False}, "failed")])
async def test_a_function_runs_again_after_a_crash(make_queue, options, status):
    """S7.10."""
    began = asyncio.Event()

    @task(**options)
    async def long() -> None:
        if not began.is_set():
            began.set()
            await asyncio.Future()

    first = make_queue(tasks=[long])
    task_id = await first.enqueue(long.bind())
    await first.start()
    await began.wait()
    await crash(first)

    async with make_queue(tasks=[long]) as second:
        assert_task(await second.wait(task_id), status, interruptions=1)


async def test_a_call_goes_wherever_an_instance_goes(queue, clock):
    """S22.5."""
    await queue.pause()
    first = await queue.enqueue(fetch.bind("a").options(priority=1, delay=HOUR), run_at=clock.now(), name="n")
    chain = await queue.enqueue_chain(
        [fetch.bind("b"), fetch.bind("c").options(depends_on=[first])], group="g"
    )
    graph, shared = TaskGraph(), fetch.bind("d").options(group="own")
    graph.add(total.bind([shared.output, fetch.bind("e").output]), name="sum")
    graph.add(shared, name="page")
    ids = await queue.enqueue_graph(graph, key="k", group="g")
    assert await queue.enqueue_graph(graph, key="k") == ids
    await queue.schedule("hourly", fetch.bind("f").options(priority=3), every=HOUR)
    await queue.resume()
    await advance(queue, clock, HOUR)

    assert_task(await queue.get_task(first), "completed", priority=1, name="n")
    assert_task(await queue.get_task(chain[1]), "completed", depends_on=(first, chain[0]), group="g")
    assert_task(await queue.get_task(ids["page"]), "completed", group="own")
    assert (list(ids), await queue.result(ids["sum"])) == (["sum", "page"], 2)
    assert sorted(calls) == [*"abcdef", "total"]
    assert (await queue.get_task((await queue.schedules())[0].task_id)).priority == 3


@sqlite_only
async def test_a_call_with_outputs_is_enqueued_in_a_transaction(queue, storage):
    """S17.6, S22.5."""
    broken.add("x")
    call = total.bind([fetch.bind("ab").output, fetch.bind("x").output_or(None)])
    with closing(sqlite3.connect(storage.path)) as connection, connection:
        enqueuer = SqliteEnqueuer(connection)
        for function in fetch, total:
            enqueuer.register(function)
        task_id = enqueuer.enqueue(call, key="k")
        assert enqueuer.enqueue(call, key="k") == task_id
    storage.consumer_listener.wake()

    assert (await queue.result(task_id), len(await queue.get_tasks())) == (2, 3)


async def test_a_key_holds_while_its_task_is_stored(queue):
    """S22.6: for its type alone, in any status, and with the inputs."""
    queue.register(Work, succeed)
    broken.add("x")
    failed = await run(queue, total.bind([fetch.bind("x").output]), key="k")

    assert await queue.enqueue(total.bind([fetch.bind("x").output]), key="k") == failed.id
    assert len(await queue.get_tasks()) == 2
    assert await queue.enqueue(Work(), key="k") == await queue.enqueue(Work(2), key="k") != failed.id
    await queue.delete(failed.id)
    assert_task(await run(queue, total.bind([]), key="k"), "completed", id=failed.id, result=0)


async def test_two_programs_store_one_task_for_a_key(programs):
    """S22.6: the other one writes between the lookup and the write."""
    first, second = [await programs.open(tasks=[fetch, total]) for _ in range(2)]
    gate = first.flaky.gate("apply")
    late = asyncio.ensure_future(first.enqueue(total.bind([fetch.bind("a").output]), key="k"))
    await gate.reached()
    task_id = await second.enqueue(total.bind([fetch.bind("b").output]), key="k")
    gate.release()

    assert await late == task_id
    assert [task.payload for task in await first.get_tasks(type=fetch)] == [{"url": "b"}]


@memory_only
async def test_the_id_of_a_key_never_changes(queue):
    """S22.6."""
    assert await queue.enqueue(echo.bind(1), key="k") == "39e1c706b7c275cfc9e3127e314aa4e9"


@memory_only
async def test_the_current_context_is_that_of_the_attempt(queue, clock):
    """S22.7."""
    queue.register(Work, lambda task, context: TaskContext.current() is context)
    clock.set(datetime(2031, 1, 1, tzinfo=UTC))

    assert (await run(queue, Work())).result is True
    assert (await run(queue, returning(lambda: TaskContext.current().now().year))).result == 2031
    with pytest.raises(QueueStateError, match="make_context"):
        TaskContext.current()
