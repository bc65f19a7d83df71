"""Outputs in what a handler returns: parents and their children."""

import asyncio

import pytest

from durable_queue import (
    DeadReason,
    QueueStorageFailure,
    TaskCompleted,
    TaskContext,
    TaskFailedError,
    TaskStateError,
    TaskStatus,
    task,
)
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.testing import MemoryEffects, advance, collect_events
from tests.core.engine.common import (
    HOUR,
    RUN,
    SECOND,
    assert_task,
    atomic_only,
    delete_completed,
    memory_only,
    tries,
)
from tests.core.engine.functions.samples import (
    ALL,
    Page,
    broken,
    calls,
    crawl,
    echo,
    fetch,
    given,
    later,
    patient,
    returning,
    run,
    spawn,
    statuses_of,
    total,
)
from tests.helpers.support import Work
from tests.helpers.waiting import eventually


@atomic_only
async def test_a_parent_completes_with_the_results_of_its_children(queue):
    """S23.1, S23.2, S23.3: with one slot, and before what depends on it."""
    await queue.pause()
    root = await queue.enqueue(crawl.bind(["a", "bb"]), group="g", priority=2)
    after = await queue.enqueue(fetch.bind("after"), depends_on=[root], priority=9)
    with collect_events(queue, TaskCompleted) as events:
        await queue.resume()
        await queue.wait(after)

    assert (await queue.result(root), calls) == (3, ["crawl", "a", "bb", "total", "after"])
    assert [event.task_type for event in events] == ["fetch", "fetch", "total", "crawl", "fetch"]
    members = await queue.get_tasks(group="g")
    assert [(task.parent_id, task.priority) for task in members] == [(None, 2), *[(root, 2)] * 3]


@atomic_only
async def test_a_waiting_parent_has_no_result_timeout_or_expiry(queue, clock):
    """S23.1, S23.2: any handler can be a parent, and completing it needs no handler."""
    queue.register(Work, lambda task, context: {"page": (later("a").output, Page("b", 5))}, timeout=SECOND)
    parent = await run(queue, Work(), expires_in=SECOND)
    assert_task(parent, "waiting", result=None)
    queue.register(Work, replace=True)

    await advance(queue, clock, HOUR)

    pages = [{"url": "a", "words": 1}, {"url": "b", "words": 5}]
    assert_task(await queue.get_task(parent.id), "completed", attempts=1, result={"page": pages})


@pytest.mark.medium
@memory_only
async def test_a_recursion_completes_in_one_cascade(queue):
    """S23.2."""

    @task
    async def down(n: int) -> int:
        return down.bind(n - 1).output if n else 7

    queue.register(down)

    assert await queue.result(await queue.enqueue(down.bind(1100))) == 7


@atomic_only
async def test_a_parent_whose_children_end_at_different_levels_of_a_cascade_completes(queue):
    """S23.2."""
    leaf = later("a", key="a")
    inner = returning(lambda: leaf.output, "inner")
    outer = returning(lambda: inner.output, "outer")
    root = await run(queue, returning(lambda: [leaf.output, outer.output]))
    await advance(queue, engine_of(queue).clock, HOUR)

    assert_task(await queue.get_task(root.id), "completed", result=[{"url": "a", "words": 1}] * 2)


@memory_only
async def test_a_result_that_grows_beyond_the_limits_fails_the_parent(queue):
    """S23.2."""

    @task
    async def nest(n: int):
        return [nest.bind(n - 1).output] if n else 0

    queue.register(nest)
    await run(queue, nest.bind(101))

    [letter] = await queue.dead_letters()
    assert (letter.reason, letter.task.payload) == (DeadReason.PAYLOAD, {"n": 101})


@atomic_only
async def test_a_failed_child_fails_the_parent_at_once(queue, clock):
    """S23.4: whatever its policies; its siblings go on."""
    broken.add("x")
    call = returning(lambda: total.bind([fetch.bind("x").output, later("a").output]).output)
    parent = await run(queue, call, on_dependency_failure=RUN, retry_policy=tries(3))
    [leaf, _] = await queue.get_tasks(type=fetch)

    assert_task(parent, "failed", error_type="DependencyFailedError", attempts=1, result=None)
    assert parent.last_failure.cause_task_id == leaf.id
    assert leaf.id in parent.last_failure.error
    with pytest.raises(TaskFailedError, match=leaf.id):
        await queue.result(parent.id)
    await advance(queue, clock, HOUR)
    assert await statuses_of(queue, fetch) == ["failed", "completed"]


@atomic_only
async def test_a_parent_tolerates_the_children_that_have_a_default(queue):
    """S22.10, S23.4."""
    broken.add("x")
    parent = await run(
        queue, returning(lambda: [fetch.bind("x").output_or("none"), echo.bind(1).output_or(0)])
    )

    assert_task(parent, "completed", result=["none", 1])


@atomic_only
async def test_a_default_does_not_stand_in_for_a_deleted_child(queue):
    """S22.10: it may have completed."""
    broken.add("x")
    parent = await run(queue, returning(lambda: [fetch.bind("a").output_or(None), fetch.bind("x").output]))
    await delete_completed(queue)

    with pytest.raises(TaskStateError, match="fresh=True"):
        await queue.retry(parent.id)


REOPENINGS = {
    "retry": lambda queue, root, leaf: queue.retry(root),
    "retry_group": lambda queue, root, leaf: queue.retry_group("root"),
    "replay": lambda queue, root, leaf: queue.replay(reason=DeadReason.DEPENDENCY),
    "the leaf with its dependents": lambda queue, root, leaf: queue.retry(leaf, dependents=True),
}


@atomic_only
@pytest.mark.parametrize("how", REOPENINGS)
async def test_a_retry_runs_only_the_failed_leaf_and_the_joins_above_it(queue, how):
    """S23.6: not a failure that was tolerated."""
    broken.update(["x", "tolerated"])
    sites = [crawl.bind(urls).options(group="sites") for urls in (["a", "x"], ["b"])]
    tolerated = fetch.bind("tolerated").options(group="sites")
    root = await run(
        queue, returning(lambda: [*(site.output for site in sites), tolerated.output_or(0)]), group="root"
    )
    broken.clear()
    calls.clear()

    await REOPENINGS[how](queue, root.id, root.last_failure.cause_task_id)
    await queue.drain()

    assert (await queue.result(root.id), calls) == ([2, 1, 0], ["x", "total"])


@atomic_only
async def test_retry_group_counts_a_member_that_comes_back_with_its_parent(queue, clock):
    """S6.6: a join is blocked by its failed input, until the parent resumes both."""
    broken.update("xy")
    member = total.bind([later("x", group="pages").output]).options(group="sums")
    root = await run(queue, returning(lambda: [member.output, fetch.bind("y").output]))
    await queue.cancel(root.id)
    broken.remove("y")
    clock.advance(HOUR)
    for page in await queue.get_tasks(type=fetch):
        await queue.wait(await queue.retry(page.id, dependents=False))
    assert await statuses_of(queue, total) == ["cancelled"]
    await queue.pause()

    assert await queue.retry_group("sums", retry_policy=tries(17)) == 1
    [reopened] = await queue.get_tasks(type=total)
    assert_task(reopened, "waiting", retry_policy=tries(17))


@atomic_only
async def test_a_parent_whose_children_were_retried_completes_when_it_is_reopened(queue):
    """S23.6."""
    broken.add("x")
    root = await run(queue, returning(lambda: returning(lambda: fetch.bind("x").output, "inner").output))
    broken.clear()
    await queue.wait(await queue.retry(root.last_failure.cause_task_id))
    await queue.pause()

    await queue.retry(root.id)

    assert_task(await queue.get_task(root.id), "completed", result={"url": "x", "words": 1})


@atomic_only
async def test_a_fresh_retry_calls_the_handler_again(queue):
    """S23.6: old children are cancelled, and a failed one with a key is reopened."""
    broken.add("x")
    first = await queue.enqueue(echo.bind(0))
    call = returning(
        lambda: [fetch.bind("x").options(key="x").output, later("old").output, echo.bind(1).output]
    )
    parent = await run(queue, call, depends_on=[first])
    returning(lambda: [fetch.bind("x").options(key="x").output, echo.bind(1).output])
    broken.clear()

    await queue.retry(parent.id, fresh=True)

    done = await queue.wait(parent.id)
    assert (done.result, calls) == ([{"url": "x", "words": 1}, 1], ["parent", "x", "parent", "x"])
    assert (done.depends_on[0], len(done.depends_on)) == (first, 3)
    assert await statuses_of(queue, fetch) == ["completed", "cancelled"]
    assert [task.parent_id for task in await queue.get_tasks(type=echo)] == [None, None, parent.id]


@atomic_only
async def test_a_retry_that_lacks_an_output_suggests_a_fresh_one(queue):
    """S23.9."""
    broken.add("x")
    root = await run(queue, crawl.bind(["a", "x"]))
    [join] = await queue.get_tasks(type=total)
    broken.clear()
    assert await delete_completed(queue) == 1

    for task_id in root.id, join.id:
        with pytest.raises(TaskStateError, match="fresh=True"):
            await queue.retry(task_id, causes=True)
    assert await queue.result(await queue.retry(root.id, fresh=True)) == 2


@atomic_only
@pytest.mark.parametrize("has_failed", [False, True])
async def test_cancel_reaches_the_descendants_that_belong_to_the_parent_alone(make_queue, has_failed):
    """S23.7."""
    queue = make_queue(tasks=ALL, max_concurrent_tasks=2)
    outside = await queue.enqueue(later("outside"))
    both = later("input of a shared one")
    broken.update(["x"] * has_failed)

    def tree():
        spawn(later("spawned"))
        shared = [total.bind([both.output]).options(key="k"), later("deduplicated", deduplication_key="d")]
        own = [both, patient.bind(), fetch.bind("x"), fetch.bind("after").options(depends_on=[outside])]
        return [
            call.output for call in (*shared, *own, returning(lambda: later("grandchild").output, "inner"))
        ]

    root = await queue.enqueue(returning(tree))
    await queue.start()
    await eventually(lambda: "inner" in calls and len(engine_of(queue).consumer.slots.attempts) == 1)
    assert await queue.cancel(root) is not has_failed
    await queue.drain()

    cancelled = await queue.get_tasks(status=TaskStatus.CANCELLED)
    assert {task.payload.get("url") or task.payload.get("name") or task.type for task in cancelled} == {
        *("patient", "after", "inner", "grandchild"),
        *["parent"] * (not has_failed),
    }


@atomic_only
async def test_cancel_and_retry_of_a_parent_undo_each_other(queue, clock):
    """S23.6, S23.7: also for a child in another group."""
    root = await run(
        queue, returning(lambda: total.bind([later("a", group="other").output]).output), group="g"
    )

    await queue.cancel_group("g")
    assert await statuses_of(queue, fetch) == ["cancelled"]
    await queue.retry(root.id)
    await advance(queue, clock, HOUR)

    assert await queue.result(root.id) == 1


@atomic_only
@pytest.mark.parametrize("how", ["retry", "the leaf with its dependents"])
async def test_a_retry_resumes_tolerated_tasks_that_were_cancelled_with_their_parent(queue, clock, how):
    """S23.6: but not one that was cancelled on its own."""
    broken.add("x")
    skipped = later("skipped", group="skipped")
    deep = returning(
        lambda: total.bind([later("abc").output_or(None), skipped.output_or(None)]).output, "deep"
    )
    root = await run(queue, returning(lambda: [fetch.bind("x").output, deep.output_or(0)]))
    await queue.cancel_group("skipped")
    await queue.cancel(root.id)
    broken.clear()

    await REOPENINGS[how](queue, root.id, root.last_failure.cause_task_id)
    await advance(queue, clock, HOUR)

    assert await queue.result(root.id) == [Page("x", 1), 3]


@atomic_only
@pytest.mark.parametrize("gives_up", [True, False])
async def test_a_retry_withdraws_the_request_from_a_child_that_is_still_stopping(queue, gives_up):
    """S23.6: the child runs again only if it has given up."""
    may_end = asyncio.Event()

    async def child():
        await may_end.wait()
        if gives_up:
            TaskContext.current().raise_if_cancelled()
        return 1

    root = await queue.enqueue(returning(lambda: returning(child, "child").output))
    await eventually(lambda: "child" in calls)
    await queue.cancel(root, force=False)
    await queue.retry(root)
    may_end.set()

    assert (await queue.result(root), calls.count("child")) == (1, 1 + gives_up)


@atomic_only
async def test_a_fresh_retry_leaves_a_failed_child_that_no_longer_holds_its_key(queue):
    """S23.6: the handler makes a new one, so the work would be done twice."""
    broken.add("x")
    parent = await run(queue, returning(lambda: fetch.bind("x").options(deduplication_key="k").output))
    broken.clear()

    await queue.wait(await queue.retry(parent.id, fresh=True))

    assert await statuses_of(queue, fetch) == ["failed", "completed"]


@atomic_only
async def test_a_parent_does_not_wait_for_an_input_that_it_has_done_without(queue, clock):
    """S23.1."""

    @task
    async def parent(page: Page | None) -> Page:
        return later("a").output

    queue.register(parent)
    broken.add("x")
    root = await run(queue, parent.bind(fetch.bind("x").output_or(None)))
    await queue.retry(root.depends_on[0], retry_policy=tries(2, 2 * HOUR))

    await advance(queue, clock, HOUR)

    assert_task(await queue.get_task(root.id), "completed")


@atomic_only
async def test_a_parent_completes_if_its_stored_child_ends_later_in_the_same_write(make_queue):
    """S23.2, S23.5."""
    queue = make_queue(tasks=ALL, max_concurrent_tasks=2)
    root = await queue.enqueue(returning(lambda: fetch.bind("a").options(key="a").output))
    await queue.enqueue(fetch.bind("a"), key="a")

    await queue.start()
    await queue.drain()

    assert_task(await queue.get_task(root), "completed")


@atomic_only
@pytest.mark.parametrize("add", [lambda: echo.bind(1).output, lambda: spawn(echo.bind(1))])
async def test_after_a_cancel_request_a_return_adds_nothing(queue, add):
    """S23.7."""

    async def parent():
        await queue.cancel(TaskContext.current().task_id)
        return add()

    assert_task(await run(queue, returning(parent)), "cancelled")
    assert await queue.get_tasks(type=echo) == []


@atomic_only
async def test_a_child_with_the_key_of_a_stored_task_is_that_task(queue):
    """S23.5: whether it has completed or failed."""
    broken.add("x")
    for url in "ax":
        await run(queue, fetch.bind(url), key=url)

    assert_task(await run(queue, returning(lambda: fetch.bind("b").options(key="a").output)), "completed")
    assert_task(await run(queue, returning(lambda: fetch.bind("b").options(key="x").output)), "failed")
    assert "b" not in calls


@atomic_only
@pytest.mark.parametrize("option", ["key", "deduplication_key"])
@pytest.mark.parametrize("length", [1, 3])
async def test_a_cycle_through_keys_fails_and_nothing_waits_for_ever(queue, option, length):
    """S23.5."""

    def link(n):
        return returning(lambda: [echo.bind(n).output, link((n + 1) % length).output], str(n)).options(
            **{option: str(n)}
        )

    await run(queue, link(0))

    tasks = await queue.get_tasks(type=given)
    assert [task.last_failure.error_type for task in tasks] == [
        *["DependencyFailedError"] * (length - 1),
        "DependencyCycleError",
    ]
    assert len(await queue.get_tasks(type=echo)) == length - 1


@task
def unregistered() -> None: ...


@atomic_only
@pytest.mark.parametrize(
    ("bad", "error_type"),
    [
        (lambda: fetch.bind(5).output, "PayloadError"),
        (lambda: fetch.bind("a"), "PayloadError"),
        (lambda: unregistered.bind().output, "UnknownTaskTypeError"),
        (lambda: echo.bind(1).options(depends_on=["nothing"]).output, "TaskNotFoundError"),
        (
            lambda: echo.bind(1).options(depends_on=[TaskContext.current().task_id]).output,
            "DependencyCycleError",
        ),
        (lambda: spawn(echo.bind(1), priority="high"), "ValueError"),
    ],
)
async def test_children_that_cannot_be_stored_fail_the_task_and_none_is_stored(queue, bad, error_type):
    """S23.5."""
    parent = await run(queue, returning(lambda: [echo.bind(1).output, bad()]), retry_policy=tries(3))

    assert_task(parent, "failed", attempts=1, error_type=error_type)
    assert await queue.get_tasks() == [parent]
    assert parent.last_failure.error in str(TaskFailedError(parent))


async def test_a_child_whose_key_another_program_takes_meanwhile_is_that_task(programs):
    """S23.5: and the conflict is no failure of the storage."""
    queue, other = [await programs.open(tasks=ALL) for _ in range(2)]
    gates = []

    def parent():
        gates.append(queue.flaky.gate("apply"))
        return fetch.bind("ours").options(key="k").output

    task_id = await queue.enqueue(returning(parent))
    await queue.start()
    await (await eventually(lambda: gates))[0].reached()
    await other.enqueue(fetch.bind("theirs"), key="k")
    with collect_events(queue, QueueStorageFailure) as failures:
        gates[0].release()
        await eventually(lambda: not engine_of(queue).consumer.slots.attempts)
    programs.clock.advance(SECOND / 2)

    assert (await queue.result(task_id), failures) == (Page("theirs", 6), [])


@atomic_only
async def test_a_waiting_parent_counts_as_running_for_its_deduplication_key(queue, clock):
    """S2.10."""
    first = await run(queue, returning(lambda: later("a").output), deduplication_key="k")
    second, third = [
        await queue.enqueue(echo.bind(1), deduplication_key="k", deduplicate_running=False) for _ in range(2)
    ]

    assert_task(await queue.get_task(third), "waiting", id=second, depends_on=(first.id,))


@atomic_only
async def test_the_children_of_each_run_of_a_schedule_have_their_own_group(queue, clock):
    """S23.3."""
    await queue.schedule("hourly", crawl.bind(["a"]), every=HOUR)
    await advance(queue, clock, 2 * HOUR)

    runs = await queue.get_tasks(type=crawl, status=TaskStatus.COMPLETED)
    assert [len(await queue.get_tasks(group=one.idempotency_key)) for one in runs] == [2, 2]


@memory_only
@pytest.mark.parametrize(
    "handler",
    [
        lambda done: [done(), echo.bind(1).output],
        lambda done: [done(), spawn(echo.bind(1))],
        lambda done: [spawn(echo.bind(1)), done()],
    ],
)
async def test_an_attempt_that_marks_its_task_adds_nothing(queue, storage, handler):
    """S23.8."""
    effects = MemoryEffects(storage)
    parent = await run(queue, returning(lambda: handler(lambda: effects.done(TaskContext.current()))))

    assert_task(parent, "failed", error_type="TaskStateError")
    assert "context.step" in parent.last_failure.error
    assert await queue.get_tasks() == [parent]


@atomic_only
async def test_a_parent_may_have_steps(queue):
    async def parent():
        urls = await TaskContext.current().step("list", asyncio.sleep, 0, ["a"])
        return [fetch.bind(url).output for url in urls]

    assert_task(await run(queue, returning(parent)), "completed", result=[{"url": "a", "words": 1}])


@atomic_only
async def test_retention_keeps_what_a_failed_parent_needs(make_queue, clock):
    """S23.9."""
    broken.add("x")
    async with make_queue(tasks=ALL, retention=SECOND) as queue:
        root = await run(queue, crawl.bind(["a", "x"]))
        await advance(queue, clock, HOUR)
        await eventually(lambda: engine_of(queue).writer.is_idle)
        broken.clear()

        assert await queue.result(await queue.retry(root.id)) == 2
