"""`cancel` and `retry` mean a call with everything below it."""

import pytest

from durable_queue import TaskStateError, TaskStatus
from durable_queue.testing import advance
from tests.core.engine.common import HOUR, RUN, assert_task, atomic_only, settle, statuses
from tests.core.engine.functions.samples import (
    ALL,
    broken,
    calls,
    echo,
    fetch,
    gated,
    gates,
    later,
    patient,
    returning,
    run,
    statuses_of,
    total,
)

pytestmark = pytest.mark.medium


def report(name, **options):
    """Return a parent of the child with the key `rate`, which has a default."""
    return returning(lambda: total.bind([later("rate", key="rate", **options).output_or(None)]).output, name)


async def test_cancel_reaches_the_inputs_and_retry_brings_them_back(queue, clock):
    """S23.6, S23.7: at any depth, on any storage that keeps the facts."""
    inner = total.bind([later("a").output, later("bb").output])
    root = await queue.enqueue(echo.bind([inner.output]))

    assert await queue.cancel(root)
    await advance(queue, clock, HOUR)
    assert (calls, await statuses_of(queue, fetch)) == ([], ["cancelled"] * 2)

    await queue.retry(root)
    assert await queue.result(root) == [3]


async def test_cancel_leaves_an_input_that_has_a_key_or_was_enqueued(queue):
    """S23.7."""
    enqueued = later("enqueued")
    inputs = [enqueued, later("key", key="k"), later("other key", deduplication_key="d"), later("own")]
    _, root = await queue.enqueue_all([enqueued, total.bind([one.output for one in inputs])])

    await queue.cancel(root)

    assert await statuses_of(queue, fetch) == ["pending", "pending", "pending", "cancelled"]


async def test_an_input_of_two_joins_goes_on_until_both_are_cancelled(queue):
    """S23.7: and so does what it needs."""
    shared = echo.bind(later("a").output)
    first, second = await queue.enqueue_all([total.bind([shared.output]), total.bind([shared.output])])

    await queue.cancel(first)
    assert (await statuses_of(queue, fetch), await statuses(queue, [second])) == (["pending"], ["waiting"])

    await queue.cancel(second)
    assert await statuses_of(queue, fetch) == ["cancelled"]


async def test_a_task_that_falls_with_the_cancelled_one_spares_nothing(queue):
    """S23.7."""
    shared = later("a")
    first, _ = await queue.enqueue_chain([total.bind([shared.output]), total.bind([shared.output])])

    await queue.cancel(first)

    assert await statuses_of(queue, fetch) == ["cancelled"]


async def test_a_cleanup_neither_spares_nor_resumes_an_input(queue):
    """S23.7, S23.14: with the policy `run` it does not need the outcome."""
    root = await queue.enqueue(total.bind([later("a").output]))
    [source] = await queue.get_tasks(type=fetch)
    before = await queue.enqueue(echo.bind(1), depends_on=[source.id], on_dependency_failure=RUN)

    await queue.cancel(root)
    after = await run(queue, echo.bind(2), depends_on=[source.id], on_dependency_failure=RUN)

    assert await statuses(queue, [source.id, before, after.id]) == ["cancelled", "completed", "completed"]


async def test_retry_reopens_a_failed_input_and_leaves_the_dependents(queue):
    """S23.6, S6.8: nothing that has completed runs again."""
    broken.add("bb")
    root, after = await queue.enqueue_chain(
        [total.bind([fetch.bind("a").output, fetch.bind("bb").output]), echo.bind(1)]
    )
    await queue.drain()
    broken.clear()

    assert (await queue.explain(root)).retries == (root,)
    await queue.retry(root, dependents=False)

    assert (await queue.result(root), calls) == (3, ["a", "bb", "bb", "total"])
    assert await statuses(queue, [after]) == ["cancelled"]


@atomic_only
async def test_cancel_group_spares_a_child_that_another_group_needs(queue, clock):
    """S23.7, S6.2: it has only inherited the group."""
    await run(queue, report("ada"), group="ada")
    second = await run(queue, report("bob"), group="bob")

    assert await queue.cancel_group("ada") == 2
    await advance(queue, clock, HOUR)

    assert await queue.result(second.id) == 4


@atomic_only
async def test_cancel_group_ends_a_child_that_was_put_into_it_by_name(queue):
    """S6.2, S22.10."""
    root = await run(queue, report("ada", group="rates"))

    assert await queue.cancel_group("rates") == 1
    assert await queue.result(root.id) == 0


@atomic_only
@pytest.mark.parametrize("as_input", [False, True])
async def test_a_new_task_resumes_what_was_cancelled_with_a_group(queue, clock, as_input):
    """S23.14: its default would be wrong for every later task with the key."""
    first = await run(queue, report("ada"), group="ada")
    await queue.cancel_group("ada")
    call = total.bind([later("rate", key="rate").output_or(None)]) if as_input else report("eve")

    task = await run(queue, call)
    assert_task(task, "waiting")
    await advance(queue, clock, HOUR)

    assert await queue.result(task.id) == 4
    assert await statuses(queue, [first.id]) == ["cancelled"]


@atomic_only
@pytest.mark.parametrize("is_consumed", [False, True])
async def test_a_task_of_another_queue_resumes_it_too(queue, make_queue, clock, is_consumed):
    """S23.14, S7.14."""
    await run(queue, report("ada"), group="ada")
    await queue.cancel_group("ada")
    if not is_consumed:
        await queue.stop()

    other = make_queue(tasks=ALL)
    root = await other.enqueue(total.bind([later("rate", key="rate").output_or(None)]))
    await queue.stop()
    await queue.start()
    await advance(queue, clock, HOUR)

    assert await queue.result(root) == 4


@atomic_only
async def test_a_new_task_withdraws_the_request_to_stop(wide_queue):
    """S23.14."""
    shared = gated.bind("a").options(key="a")
    await wide_queue.enqueue(echo.bind(shared.output), group="g")
    await settle()
    await wide_queue.cancel_group("g", force=False)

    root = await wide_queue.enqueue(echo.bind(shared.output_or("default")))

    assert_task((await wide_queue.get_tasks(type=gated))[0], "running", cancel_requested=False)
    gates["a"].set()
    assert await wide_queue.result(root) == "a"


@atomic_only
@pytest.mark.parametrize("is_parent", [False, True])
@pytest.mark.parametrize("kind", ["key", "deduplication_key"])
async def test_the_advised_retry_after_cancel_group_sums_no_defaults(queue, clock, is_parent, kind):
    """S23.14, S15.11."""

    def join():
        return total.bind([later(url, **{kind: url}).output_or(None) for url in ("a", "bb", "ccc")])

    root = await run(queue, returning(lambda: join().output) if is_parent else join(), group="g")
    await queue.cancel_group("g")

    for task_id in (await queue.explain(root.id)).retries:
        await queue.retry(task_id)
    await advance(queue, clock, HOUR)

    assert await queue.result(root.id) == 6


@atomic_only
async def test_a_retry_is_refused_while_a_stopped_input_cannot_come_back(queue):
    """S23.14, S6.3: another task holds its key."""
    root = await queue.enqueue(total.bind([later("a", deduplication_key="a").output_or(None)]), group="g")
    await queue.cancel_group("g")
    await queue.enqueue(later("a", deduplication_key="a"))

    with pytest.raises(TaskStateError, match="cannot be resumed"):
        await queue.retry(root)
    assert await statuses(queue, [root]) == ["cancelled"]


@atomic_only
async def test_a_new_task_does_not_reopen_what_was_cancelled_by_its_id(queue):
    """S23.14: it falls with the task that it cannot resume."""
    mail = await queue.enqueue(later("mail"))
    call = total.bind([fetch.bind("a").options(key="a", depends_on=[mail]).output_or(None)])
    await queue.enqueue(call, group="g")
    await queue.cancel_group("g")
    await queue.cancel(mail)

    assert_task(await run(queue, call), "cancelled", error_type="DependencyFailedError")
    assert calls == []


async def test_a_tree_is_retried_although_another_with_its_key_fell_with_the_same_input(queue):
    """S23.6, S6.8: only one of them can have the key."""
    broken.add("a")
    call = total.bind([fetch.bind("a").options(key="a").output])
    first, second = [(await run(queue, call, deduplication_key="k")).id for _ in range(2)]
    broken.clear()

    await queue.retry(second, dependents=True)

    assert (await queue.result(second), await statuses(queue, [first])) == (1, ["cancelled"])


@atomic_only
async def test_a_wide_tree_is_held_cancelled_and_retried_as_a_whole(queue, clock):
    """S23.6, S23.7, S23.12: wider than one read, and than one slice of a write to SQLite."""
    root = await queue.enqueue(total.bind([later("a").output for _ in range(600)]))

    assert await queue.hold(root) == 601
    await queue.cancel(root)
    assert (await queue.counts(tree=root))[TaskStatus.CANCELLED] == 601
    await queue.retry(root)
    assert (await queue.drain()).held == await queue.release(root) == 601
    await advance(queue, clock, HOUR)

    assert await queue.result(root) == 600


@atomic_only
async def test_expiry_cancels_the_inputs_and_retry_brings_them_back(queue, clock):
    """S23.6, S23.7: except an input with a key."""
    inner = total.bind([later("a").output, later("bb", key="k").output])
    root = await queue.enqueue(echo.bind([inner.output]), expires_in=HOUR / 2)

    await advance(queue, clock, HOUR / 2)
    await advance(queue, clock, HOUR)
    assert calls == ["bb"]

    await queue.retry(root)
    assert await queue.result(root) == [3]


@atomic_only
async def test_expiry_asks_a_running_input_to_stop(queue, clock):
    """S23.7."""
    await queue.enqueue(echo.bind(patient.bind().output), expires_in=HOUR)
    await settle()

    clock.advance(HOUR)
    await settle()

    assert await statuses_of(queue, patient) == ["cancelled"]


@atomic_only
@pytest.mark.parametrize("is_successor", [False, True])
async def test_the_next_holder_of_a_key_waits_for_the_input_of_an_expired_one(
    wide_queue, clock, is_successor
):
    """S2.15, S23.7."""

    def enqueue(name, **options):
        return wide_queue.enqueue(echo.bind(gated.bind(name).output), deduplication_key="k", **options)

    await enqueue("old", expires_in=HOUR)
    await settle()
    if is_successor:
        await enqueue("new", deduplicate_running=False)
    clock.advance(HOUR)
    await settle()
    new = await enqueue("new")
    await settle()
    gates["old"].set()
    gates["new"].set()

    assert (await wide_queue.result(new), calls) == ("new", ["old", "old ended", "new", "new ended"])
