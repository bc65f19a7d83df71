"""`context.step`: called once for a task, then remembered."""

import asyncio
import sqlite3
from contextlib import closing, suppress
from contextvars import Context
from datetime import date

import pytest

from durable_queue import DeadReason, PayloadError, QueueStorageFailure, StorageError, TaskStateError
from durable_queue.testing import MemoryEffects, crash
from durable_queue_sqlite import SqliteEnqueuer
from tests.core.engine.common import (
    HOUR,
    SECOND,
    assert_task,
    atomic_only,
    memory_only,
    outcome,
    run_all,
    settle,
    sqlite_only,
    submit,
    tries,
)
from tests.core.engine.effects import effects_of
from tests.core.engine.handlers import Threaded, fail, succeed
from tests.helpers.support import Work


class Order:
    """A handler of one step, after which it fails until `works` is set."""

    def __init__(self):
        self.calls, self.keys, self.works = 0, set(), False

    def charge(self):
        self.calls += 1
        return self.calls

    async def __call__(self, task, context):
        self.keys.add(context.step_key("charge"))
        charge = await context.step("charge", self.charge)
        assert self.works
        return charge


@atomic_only
async def test_each_kind_of_function_is_called_once_and_gives_its_value(queue, storage):
    """S20.1: the first attempt sees what the second does; a step that raised is called again."""
    calls, seen = [], []

    def plain(name, value=None):
        calls.append(name)
        return value

    async def coroutine(**arguments):
        return plain(**arguments)

    async def handler(task, context):
        seen.append(
            [
                await context.step("a", plain, "a", (date(2030, 1, 2), 1)),
                await context.step("b", coroutine, name="b"),
                await context.step("c", lambda: coroutine(name="c", value=0)),
            ]
        )
        return await context.step("d", lambda: 1 / plain("d", context.attempt - 1))

    task = await outcome(queue, handler, retry_policy=tries(2))
    assert (task.result, "".join(calls), seen) == (1, "abcdd", [[(date(2030, 1, 2), 1), None, 0]] * 2)
    assert await storage.get_step_names(task) == []


@atomic_only
async def test_a_plain_handler_has_steps(queue):
    assert (await outcome(queue, lambda task, context: context.call(context.step("a", abs, -2)))).result == 2


@atomic_only
@pytest.mark.parametrize("fresh", [False, True])
async def test_a_retry_by_hand_keeps_the_steps_unless_it_is_fresh(make_queue, flaky, fresh):
    """S20.4: one that fails forgets nothing."""
    queue, order = make_queue(storage=flaky), Order()
    task = await outcome(queue, order)
    flaky.fail("forget_steps")
    with pytest.raises(StorageError):
        await queue.retry(task.id, fresh=True)
    explained = await queue.explain(task.id)
    assert (explained.steps, "not repeat 1 step: 'charge'" in str(explained)) == (("charge",), True)
    order.works = True
    assert (await queue.result(await queue.retry(task.id, fresh=fresh)), len(order.keys)) == (1 + fresh, 1)
    assert (await queue.result(await queue.enqueue(Work())), len(order.keys)) == (2 + fresh, 2)


async def test_a_fresh_retry_is_a_request_too(programs):
    consumer, other, order = await programs.open(), await programs.open(), Order()
    task = await outcome(consumer, order)
    order.works = True
    assert await other.result(await programs.answer(other.retry(task.id, fresh=True))) == 2


@pytest.mark.parametrize("storage", ["thirteen"], indirect=True)
async def test_a_storage_without_steps_refuses_before_the_call(queue):
    """S20.4."""
    order = Order()
    task = await outcome(queue, order)
    assert (task.last_failure.error_type, order.calls) == ("NotImplementedError", 0)
    assert await queue.retry(task.id, fresh=True) == task.id


@memory_only
async def test_wrong_use_raises_without_a_call(queue):
    order, contexts = Order(), []

    async def handler(task, context):
        contexts.append(context)
        await context.step("a", order.charge)
        for arguments in ("a", order.charge), (" ", order.charge), ("b", 5):
            with pytest.raises((ValueError, TypeError), match="step"):
                await context.step(*arguments)

    assert_task(await outcome(queue, handler), "completed")
    with pytest.raises(TaskStateError, match="has ended"):
        await contexts[0].step("late", order.charge)
    with pytest.raises(TaskStateError, match="has ended"):
        contexts[0].postpone(delay=HOUR)
    assert order.calls == 1


@memory_only
@pytest.mark.parametrize("caught", [(), (PayloadError,)])
async def test_a_result_that_cannot_be_stored_fails_the_task(queue, caught):
    """S20.1: a retry would repeat its effect."""

    async def handler(task, context):
        with suppress(*caught):
            await context.step("a", object)

    assert_task(await outcome(queue, handler, retry_policy=tries(3)), "failed", attempts=1)
    assert [letter.reason for letter in await queue.dead_letters()] == [DeadReason.PAYLOAD]


@atomic_only
@pytest.mark.parametrize("during", ["thread", "write"])
@pytest.mark.parametrize("end", ["timeout", "force"])
async def test_a_cancelled_attempt_ends_after_its_step_is_stored(make_queue, flaky, clock, during, end):
    """S20.2."""
    queue, function, gate = make_queue(storage=flaky), Threaded(), flaky.gate("save_steps")

    async def handler(task, context):
        await context.step("a", function if during == "thread" else succeed, task, context)

    task_id = await submit(queue, handler, timeout=SECOND)
    await (function.began.wait() if during == "thread" else gate.reached())
    clock.advance(SECOND) if end == "timeout" else await queue.cancel(task_id, force=True)
    for go_on in (function.released.set, gate.release):
        await settle()
        assert (await queue.health()).slots_used == 1
        go_on()
    assert_task(await queue.wait(task_id), "failed" if end == "timeout" else "cancelled")
    assert (await queue.explain(task_id)).steps == ("a",)


@memory_only
@pytest.mark.parametrize("returns", [True, False])
async def test_an_attempt_waits_for_the_step_beside_one_that_raised(queue, handler, clock, returns):
    """S20.2: at most until its time-out."""

    async def both(task, context):
        await asyncio.gather(
            context.step("slow", handler, task, context), context.step("bad", fail, task, context)
        )

    task_id = await submit(queue, both, timeout=SECOND)
    await handler.began.wait()
    await settle()
    assert_task(await queue.get_task(task_id), "running")
    handler.released.set() if returns else clock.advance(SECOND)
    assert_task(await queue.wait(task_id), "failed", error_type="RuntimeError")
    assert (await queue.explain(task_id)).steps == ("slow",) * returns


@atomic_only
async def test_steps_side_by_side_share_a_commit_and_outlast_an_outage(make_queue, flaky, clock):
    """S20.2."""
    queue = make_queue(storage=flaky)

    async def handler(task, context):
        return await asyncio.gather(*(context.step(str(n), asyncio.sleep, 0, n) for n in range(9)))

    flaky.fail_until_cleared("save_steps")
    with queue.subscribe(QueueStorageFailure) as failures:
        task_id = await submit(queue, handler)
        # Together, then each alone.
        assert [(await anext(failures)).operation for _ in range(10)] == ["save_steps"] * 10
    await settle()
    flaky.clear()
    clock.advance(SECOND)
    assert await queue.result(task_id) == list(range(9))
    assert [flaky.calls[name] for name in ("save_steps", "get_step_names", "get_step")] == [11, 1, 0]


@atomic_only
@pytest.mark.parametrize("after_commit", [False, True])
async def test_a_crash_repeats_only_a_step_that_is_not_stored(make_queue, flaky, after_commit):
    queue, order, gate = (
        make_queue(storage=flaky),
        Order(),
        flaky.gate("save_steps", after_commit=after_commit),
    )
    order.works = True
    task_id = await submit(queue, order)
    await gate.reached()
    await crash(queue)
    gate.release()
    async with make_queue(work=order, rerun_interrupted=True) as again:
        assert await again.result(task_id) == 2 - after_commit


@atomic_only
@pytest.mark.parametrize("then", ["returns", "raises", "marks again"])
async def test_an_effect_inside_a_step_marks_the_step(queue, storage, then):
    """S20.3: with the result that was marked, and the rest of the handler still runs."""
    calls = []

    def mark(context):
        with effects_of(storage) as effects:
            return effects.done(context, "marked")

    def book(context):
        calls.append(mark(context))
        assert then != "raises"
        return mark(context) if then == "marks again" else "returned"

    async def handler(task, context):
        return [await context.step("book", book, context), "rest"]

    task = await outcome(queue, handler, retry_policy=tries(2))
    assert_task(
        task, "completed", result=["marked", "rest"], skipped=False, attempts=1 if then == "returns" else 2
    )
    assert (calls, await storage.get_step_names(task)) == (["marked"], [])


@sqlite_only
@pytest.mark.parametrize("has_step", [True, False])
async def test_a_task_with_steps_is_followed_like_a_running_one(queue, storage, has_step):
    """S20.5."""

    async def handler(task, context):
        if has_step:
            await context.step("read", int)
        context.postpone(delay=HOUR)

    options = {"deduplication_key": "k", "deduplicate_running": False}
    queue.register(Work, handler)
    first = await queue.enqueue(Work(), **options)
    await run_all(queue)
    with closing(sqlite3.connect(storage.path)) as database, database:
        second = SqliteEnqueuer(database, queue).enqueue(Work(), **options)
    assert (second != first, await queue.enqueue(Work(), **options)) == (has_step, second)
    await queue.cancel(first)
    await queue.drain()
    assert (await queue.get_task(second)).is_postponed is has_step


@atomic_only
async def test_a_queue_without_steps_makes_no_call_for_them(make_queue, flaky):
    """S20.7."""
    queue = make_queue(storage=flaky, work=fail)
    await queue.start()
    for _ in range(2):
        task_id = await queue.enqueue(
            Work(), retry_policy=tries(2, HOUR), deduplication_key="k", deduplicate_running=False
        )
        await queue.drain()
    await queue.explain(task_id)
    assert [name for name in flaky.calls if "step" in name] == []


@memory_only
async def test_the_key_of_a_step_is_the_same_in_every_release(queue):
    await submit(queue, lambda task, context: context.step_key("charge"))
    assert (
        await queue.result(await queue.enqueue(Work(), idempotency_key="k"))
        == "e5ae7e0dc2ce17d560d36e29d52abf7c"
    )


@memory_only
async def test_a_marker_that_has_lost_its_step_is_refused(queue, storage):
    """S20.3: `run_in_executor` does not carry context variables."""

    async def book(context):
        await asyncio.get_running_loop().run_in_executor(
            None, Context().run, MemoryEffects(storage).done, context
        )

    task = await outcome(queue, lambda task, context: context.step("book", book, context))
    assert ("to_thread" in task.last_failure.error, storage.has_markers) == (True, False)


@memory_only
async def test_the_steps_may_come_in_another_order_in_the_next_attempt(queue):
    """S20.1."""

    async def work(task, context):
        names = "ab" if context.attempt == 1 else "ba"
        results = [await context.step(name, str, f"{name}{context.attempt}") for name in names]
        if context.attempt == 1:
            raise ConnectionError
        return results

    assert_task(await outcome(queue, work, retry_policy=tries(2)), "completed", result=["b1", "a1"])


@memory_only
async def test_the_error_of_a_step_in_an_asyncio_task_that_nobody_awaits_fails_nothing(queue):
    """S20.1."""
    began, aside = asyncio.Event(), []

    async def refuse():
        began.set()
        raise ConnectionError

    async def work(task, context):
        aside.append(asyncio.ensure_future(context.step("charge", refuse)))
        await began.wait()

    assert_task(await outcome(queue, work), "completed", attempts=1)
    with pytest.raises(ConnectionError):
        await aside[0]
