"""With ``in_order="strict"``, a failed task stops the later ones until it is retried, cancelled or deleted."""

import asyncio
from contextlib import closing

import pytest

from durable_queue import (
    BlockingQueue,
    DeadReason,
    MemoryQueueStorage,
    QueueStateError,
    TaskCancelled,
    TaskContext,
    TaskFailedError,
    TaskStateError,
    task,
)
from durable_queue.encryption import Keys, new_key
from durable_queue.testing import FlakyStorage, advance, collect_events, crash, simulate
from tests.core.engine.common import FAIL, HOUR, RUN, atomic_only, counted_calls, memory_only, statuses

STRICT = {"group": "item", "in_order": "strict"}


@pytest.fixture
def idle_outbox(idle_outbox, storage):
    # pytest 8 does not see the `storage` behind an overridden fixture, and would refuse it as a parameter.
    idle_outbox.in_order = "strict"
    return idle_outbox


@pytest.mark.medium
def test_the_edit_after_a_rejected_one_is_not_sent():
    """S32.10."""
    sent = []

    @task
    def push(text: str) -> None:
        if text == "two":
            raise PermissionError("409")
        sent.append(text)

    with simulate() as clock, BlockingQueue(MemoryQueueStorage(), tasks=[push]) as queue:
        *_, last = (queue.enqueue(push.bind(text), **STRICT) for text in ("one", "two", "three"))
        advance(queue, clock, 3600)
        with pytest.raises(QueueStateError, match=r"cannot end[\s\S]*The group is stopped"):
            queue.wait(last)

    assert sent == ["one"]


@atomic_only
@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize(
    ("way", "sent"), [("retry", "abbcd"), ("retry_group", "abbcd"), ("cancel", "abcd"), ("delete", "abcd")]
)
async def test_each_way_out_lets_the_group_go_on(idle_outbox, way, sent, is_encrypted):
    """S32.10, S32.11."""
    outbox = idle_outbox
    outbox.queue = queue = outbox.make_queue(encryption=Keys([new_key()]) if is_encrypted else None)
    await queue.start()
    _, failed, _ = await outbox.run(*"abc", failing="b")
    await outbox.add("d")
    assert (await outbox.sent(), (await queue.drain()).waiting) == ("ab", 2)
    assert [letter.task.id for letter in await queue.dead_letters()] == [failed]

    await getattr(queue, way)("item" if way == "retry_group" else failed)

    assert await outbox.sent() == sent
    assert await queue.dead_letters() == []


@atomic_only
async def test_a_retry_that_fails_again_keeps_the_stop(outbox):
    """S32.11."""
    failed, _ = await outbox.run(*"ab", failing="a")
    outbox.failing = {"a"}

    await outbox.queue.retry(failed)
    assert await outbox.sent() == "aa"
    outbox.failing = set()
    await outbox.queue.replay(reason=DeadReason.ATTEMPTS)

    assert await outbox.sent() == "aaab"


async def by_a_child(outbox):
    return (await outbox.run(outbox.send_all.bind(["a"]), failing="a"))[0]


async def by_a_dependency(outbox):
    outbox.failing = {"a"}
    needed = await outbox.queue.enqueue(outbox.send.bind("a"))
    return await outbox.add("never", depends_on=[needed], on_dependency_failure=FAIL)


async def by_a_crash(outbox):
    outbox.stall("a")
    task_id = await outbox.add("a")
    await outbox.began["a"].wait()
    await crash(outbox.queue)
    outbox.queue = outbox.make_queue(max_interruptions=0)
    await outbox.queue.start()
    return task_id


async def by_a_hand_off(outbox):
    @task
    async def upload() -> None:
        outbox.calls.append("a")
        TaskContext.current().hand_off()

    outbox.queue.register(upload)
    [task_id] = await outbox.run(upload.bind())
    reference = (await outbox.queue.get_task(task_id)).hand_off_reference
    await outbox.queue.fail_hand_off(task_id, OSError(), reference=reference)
    return task_id


async def by_its_result(outbox):
    @task
    async def unstorable() -> None:
        outbox.calls.append("a")
        return object()

    outbox.queue.register(unstorable)
    return await outbox.add(unstorable.bind())


@atomic_only
@pytest.mark.parametrize("fail", [by_a_child, by_a_dependency, by_a_crash, by_a_hand_off, by_its_result])
async def test_each_kind_of_failure_stops_a_task_that_is_enqueued_later(outbox, fail):
    """S32.10, S32.11, S32.13."""
    failed = await fail(outbox)
    await outbox.queue.drain()
    error = (await outbox.queue.get_task(failed)).last_failure

    later = await outbox.add("b")
    assert await outbox.sent() == "a"
    explanation = await outbox.queue.explain(later)
    assert (explanation.cause.task_id, explanation.short) == (failed, "Stopped: an earlier task failed")
    assert "is gone" not in str(explanation)

    assert await outbox.queue.cancel(failed)
    assert await outbox.sent() == "ab"
    assert [one.error_type for one in (await outbox.queue.get_task(failed)).failures] == [error.error_type]


@atomic_only
async def test_the_retry_of_a_stopped_group_does_not_send_what_was_dismissed_before(outbox):
    """S32.11."""
    queue = outbox.queue
    refused, unwanted, _, _ = await outbox.run(*"abcd", failing="a")
    outbox.failing = {"c"}
    await queue.cancel(unwanted)
    await queue.cancel(refused)
    assert await outbox.sent() == "ac"
    outbox.failing = set()

    with pytest.raises(TaskStateError, match="in_order"):
        await queue.retry(refused)
    assert await queue.retry_group("item") == 1

    assert await outbox.sent() == "accd"


@atomic_only
async def test_a_cancel_is_announced_and_counted_and_leaves_the_dependents_cancelled(outbox):
    """S32.11."""
    queue = outbox.queue
    [failed] = await outbox.run("a", failing="a")
    dependent = await queue.enqueue(outbox.send.bind("x"), depends_on=[failed])

    with collect_events(queue) as events:
        await queue.cancel(failed)

    assert [(type(event), event.task_id) for event in events] == [(TaskCancelled, failed)]
    assert {status: count for status, count in (await queue.counts()).items() if count} == {"cancelled": 2}
    with pytest.raises(TaskFailedError, match="was cancelled"):
        await queue.result(failed)
    await queue.retry(failed, dependents=True)
    assert await queue.result(dependent) == "x"


@memory_only
async def test_a_cancel_repeats_no_error_of_the_history(idle_outbox):
    """S32.11."""
    idle_outbox.queue = queue = idle_outbox.make_queue(failure_history=5)
    await queue.start()
    [failed] = await idle_outbox.run("a", failing="a")

    await queue.cancel(failed)

    assert [one.error_type for one in (await queue.get_task(failed)).failures] == ["OSError"]


@atomic_only
async def test_cancel_group_starts_no_waiting_task_and_ends_the_stop(outbox):
    """S32.11."""
    ids = await outbox.run(*"abc", failing="a")

    assert await outbox.queue.cancel_group("item") == 3
    await outbox.add("d")

    assert await outbox.sent() == "ad"
    assert await statuses(outbox.queue, ids) == ["cancelled"] * 3


@atomic_only
async def test_only_a_strict_failure_stops_and_only_strict_tasks(outbox, clock):
    """S32.10."""
    outbox.failing = set("ad")
    plain_failure = await outbox.add("a", in_order="skip_failed")
    await outbox.add("expires", delay=2 * HOUR, expires_in=3 * HOUR)
    await outbox.queue.cancel(await outbox.add("cancelled"))
    for text, in_order in zip("bcdefg", [True, "skip_failed"] * 3, strict=True):
        await outbox.add(text, in_order=in_order)
    await outbox.add("x", group="other", delay=2 * HOUR)
    await outbox.queue.drain()
    clock.advance(4 * HOUR)

    # The last one waits for its turn behind the stopped task.
    assert (await outbox.sent()).replace("x", "", 1) == "abcde"
    assert "x" in outbox.calls
    assert not await outbox.queue.cancel(plain_failure)


@atomic_only
async def test_a_failure_that_was_passed_still_stops_and_can_only_be_given_up(outbox):
    """S32.10, S32.13."""
    [failed] = await outbox.run("a", failing="a")
    await outbox.add("b", in_order="skip_failed")
    stopped = await outbox.add("c")
    assert await outbox.sent() == "ab"

    assert str(await outbox.queue.explain(stopped)).endswith(f"{failed!r} is cancelled or deleted.")
    with pytest.raises(TaskStateError, match="has completed"):
        await outbox.queue.retry(failed)
    await outbox.queue.delete(failed)

    assert await outbox.sent() == "abc"


async def two_failures(outbox, second):
    """Return a failed task, and a later one that had failed too and is cancelled. A third task is stopped."""
    first = await outbox.add("a", delay=HOUR)
    await outbox.queue.cancel(first)
    [later] = await outbox.run(second, failing="b")
    await outbox.queue.cancel(later)
    outbox.failing = {"a"}
    await outbox.queue.retry(first)
    stopped = await outbox.add("c")
    assert await outbox.sent() == "ba"
    outbox.failing = set()
    return first, later, stopped


@atomic_only
async def test_a_task_whose_dependency_fails_stops_the_group_too(outbox):
    """S32.10."""
    upload = await outbox.add("u", group="files", in_order=False, delay=HOUR)
    await outbox.add("a", depends_on=[upload])
    await outbox.add("b")
    outbox.failing = {"u"}
    await outbox.queue.reschedule(upload, delay=0)
    assert await outbox.sent() == "u"
    outbox.failing = set()

    await outbox.queue.retry(upload, dependents=True)

    assert await outbox.sent() == "uuab"


@atomic_only
async def test_a_retried_task_waits_behind_an_earlier_failure(outbox):
    """S32.10."""
    first, second, _ = await two_failures(outbox, "b")
    assert (await outbox.queue.explain(second)).would_pass is None

    await outbox.queue.retry(second)
    assert await outbox.sent() == "ba"
    await outbox.queue.retry(first)

    assert await outbox.sent() == "baabc"


@atomic_only
async def test_the_children_of_a_retried_parent_do_not_pass_an_earlier_failure(outbox):
    """S32.10."""
    first, parent, stopped = await two_failures(outbox, outbox.send_all.bind(["b"]))

    with pytest.raises(TaskStateError, match=f"behind the failed task {first!r}"):
        await outbox.queue.retry(parent)
    await outbox.queue.cancel(stopped)
    await outbox.queue.cancel(first)
    await outbox.queue.retry(parent)

    assert await outbox.sent() == "bab"


@atomic_only
async def test_a_purge_keeps_each_failure_while_a_task_waits_behind_it(outbox):
    """S32.12: the waiting task depends only on the nearer one."""
    [first] = await outbox.run("a", failing="a")
    await outbox.add("b", depends_on=[first])
    stopped = await outbox.add("c")

    assert await outbox.queue.purge(statuses=["failed"]) == 0
    await outbox.queue.cancel(stopped)

    assert await outbox.queue.purge(statuses=["failed"]) == 2


@atomic_only
async def test_a_deletion_frees_a_task_that_also_names_the_failed_one(outbox):
    """S32.11."""
    [failed] = await outbox.run("a", failing="a")
    await outbox.add("b", depends_on=[failed], on_dependency_failure=RUN)
    assert await outbox.sent() == "a"

    await outbox.queue.delete(failed)

    assert await outbox.sent() == "ab"


@atomic_only
async def test_the_key_of_a_deleted_failure_joins_the_end(idle_outbox, clock):
    """S32.11: the new task has the id of the deleted one."""
    outbox = idle_outbox
    outbox.failing = {"a"}
    failed = await outbox.add("a", key="k")
    await outbox.add("b", depends_on=[await outbox.queue.enqueue(outbox.send.bind("x"), delay=HOUR)])
    await outbox.queue.start()
    await outbox.queue.drain()

    await outbox.queue.delete(failed)
    await outbox.add("c", key="k")
    clock.advance(HOUR)

    assert await outbox.sent() == "axbc"


@atomic_only
async def test_a_failure_that_was_committed_late_stops_the_tasks_after_it(outbox, storage):
    """S32.10: its place is before a task that has completed."""
    flaky = FlakyStorage(storage)
    gate, slow = flaky.gate("apply"), outbox.make_queue(storage=flaky)
    adding = asyncio.ensure_future(slow.enqueue(outbox.send.bind("late"), **STRICT))
    await gate.reached()
    await outbox.run(*"ab")
    await outbox.queue.stop()
    gate.release()
    await adding
    outbox.failing = {"late"}
    outbox.queue = outbox.make_queue()
    await outbox.queue.start()
    await outbox.queue.drain()

    await outbox.add("c")

    assert await outbox.sent() == "ablate"


@pytest.mark.medium
def test_a_worker_ends_in_spite_of_a_stop_and_nothing_counts_as_ready(tmp_path):
    """S32.12."""

    @task
    def divide(number: int) -> float:
        return 1 / number

    for number in range(3):
        with closing(BlockingQueue(tmp_path / "queue.db", tasks=[divide])) as queue:
            queue.enqueue(divide.bind(number), **STRICT)
            assert queue.health().ready == (number == 0)
            queue.work_until_done()
            assert [one.status for one in queue.get_tasks()] == ["failed", *["waiting"] * number]


@atomic_only
async def test_the_explanations_name_the_failed_task_and_the_ways_out(outbox):
    """S32.13."""
    queue, ways = outbox.queue, "retried with success, cancelled or deleted."
    failed, *_, last = await outbox.run(*"abc", failing="a")
    outside = await queue.enqueue(outbox.send.bind("x"), depends_on=[last])

    assert f"an earlier task of its group: task {failed!r} (send), which failed" in str(
        await queue.explain(last)
    )
    for explanation in (
        await queue.explain(last),
        await queue.explain(outside),
        await queue.explain_group("item"),
    ):
        assert str(explanation).endswith(f"The group is stopped until task {failed!r} is {ways}")
    assert str(await queue.explain(failed)).endswith(f"with in_order=True wait until it is {ways}")


@memory_only
@pytest.mark.medium
async def test_the_work_does_not_grow_with_the_waiting_or_the_completed_tasks(outbox):
    """S32.9."""
    queue = outbox.queue

    async def work_with(count):
        options = {"group": str(count), "in_order": "strict"}
        outbox.failing = {"a"}
        await queue.enqueue_all(map(outbox.send.bind, "b" * count), **options)
        await queue.drain()
        failed, *_ = await queue.enqueue_all(map(outbox.send.bind, "aa" + "b" * count), **options)
        await queue.drain()
        with counted_calls() as calls:
            await queue.explain(await outbox.add("c", **options))
            await queue.cancel(failed)
            await queue.drain()
            return calls()

    await work_with(30)
    assert await work_with(1000) < 1.2 * await work_with(100)


@memory_only
@pytest.mark.medium
async def test_a_stop_is_found_behind_many_other_failures(outbox):
    """S32.10."""
    await outbox.run("a", "b", failing="b")
    outbox.failing = {"x"}
    await outbox.queue.enqueue_all(map(outbox.send.bind, "x" * 50), group="item", in_order="skip_failed")
    await outbox.add("y", in_order="skip_failed")

    await outbox.add("c")

    assert (await outbox.sent()).endswith("xy")
