"""A retry by hand never puts an old change over a newer one."""

import pytest

from durable_queue import DeadReason, TaskStateError, task
from durable_queue._operator.change import Change
from durable_queue.testing import advance
from tests.core.engine.common import DAY, FAIL, HOUR, atomic_only, statuses

pytestmark = atomic_only


async def assert_refused(queue, call, words):
    before = await queue.get_tasks()
    with pytest.raises(TaskStateError, match=words) as caught:
        await call
    assert "in_order" in str(caught.value)
    assert await queue.get_tasks() == before


async def test_a_retried_change_keeps_its_place(outbox, clock):
    """S32.5."""
    ids = [await outbox.add("a", delay=HOUR), await outbox.add("b"), await outbox.add("c")]
    await outbox.queue.cancel(ids[1])
    await outbox.queue.retry(ids[1])
    assert await outbox.sent() == ""

    clock.advance(HOUR)

    assert await outbox.sent() == "abc"


@pytest.mark.parametrize(("delay", "words"), [(0, "has completed"), (HOUR, "is at the front")])
async def test_a_change_that_was_passed_is_not_retried(outbox, delay, words):
    """S32.5."""
    [old] = await outbox.run("a", failing="a")
    new = await outbox.add("b", delay=delay)
    await outbox.queue.drain()

    await assert_refused(outbox.queue, outbox.queue.retry(old), words)

    explanation = await outbox.queue.explain(old)
    assert (explanation.outdated_by, explanation.retries) == (new, ())
    assert "later in the order" in explanation.sentence


@pytest.mark.parametrize("way", ["retry_group", "replay"])
async def test_a_retry_of_many_skips_what_was_passed(outbox, way):
    """S32.5: the children of such a task are skipped too, by `retry_group` even if they have keys."""
    await outbox.run(outbox.send_all.bind(["p"], way == "retry_group"), *"abcd", failing="pacd")

    await (
        outbox.queue.replay(reason=DeadReason.ATTEMPTS)
        if way == "replay"
        else outbox.queue.retry_group("item")
    )

    assert await outbox.sent() == "pabcdcd"


async def test_a_parent_is_retried_only_in_its_turn(outbox):
    """S32.6."""
    queue = outbox.queue
    first, parent, _ = await outbox.run("a", outbox.send_all.bind(["b"]), "c", failing="abc")
    [child] = (await queue.get_task(parent)).output_ids
    for _ in range(2):
        await assert_refused(queue, queue.retry(child, dependents=False), "cannot be retried alone")
    await assert_refused(queue, queue.retry_group("item"), "behind the earlier task")
    await queue.pause()
    await queue.retry(first)
    await assert_refused(queue, queue.retry(parent), "behind the earlier task")
    await queue.resume()
    await queue.drain()

    await queue.retry_group("item")

    assert await outbox.sent() == "abcabc"


async def test_a_fresh_retry_of_a_parent_waits_in_line(outbox):
    """S32.5."""
    ids = await outbox.run("a", outbox.send_all.bind(["b"]), failing="ab")
    await outbox.queue.pause()
    await outbox.queue.retry(ids[0])

    await outbox.queue.retry(ids[1], fresh=True)

    assert await statuses(outbox.queue, ids) == ["pending", "waiting"]
    await outbox.queue.resume()
    assert await outbox.sent() == "abab"


async def test_a_child_is_retried_only_while_its_parent_is_active(outbox):
    """S32.6."""
    queue, go_on, outbox.failing = outbox.queue, outbox.stall("a"), {"b"}
    await outbox.add(outbox.send_all.bind(["a", "b"]))
    await outbox.began["b"].wait()
    [child] = [one.id for one in await queue.get_tasks() if one.payload == {"text": "b"}]
    await queue.wait(child)

    await queue.wait(await queue.retry(child))

    go_on.set()
    assert await outbox.sent() == "abb"
    await assert_refused(queue, queue.retry(child, dependents=False), "cannot be retried alone")


@pytest.mark.parametrize("way", ["purge", "retention"])
async def test_the_change_that_has_passed_a_dead_letter_is_kept(idle_outbox, clock, way):
    """S32.7."""
    outbox = idle_outbox
    queue = outbox.queue = outbox.make_queue(retention=HOUR)
    await queue.start()

    async def kept():
        await (queue.purge() if way == "purge" else advance(queue, clock, DAY / 4))
        return "".join(one.payload["text"] for one in await queue.get_tasks())

    ids = await outbox.run(*"abcdefgh", failing="bef")
    assert await kept() == "bcefg"
    await assert_refused(queue, queue.delete(ids[2]), "delete that task first")
    await queue.delete(ids[1])
    await queue.delete(ids[5])
    assert await kept() == "eg"
    await assert_refused(queue, queue.retry(ids[4]), "has completed")
    assert await queue.preview().purge(statuses=["completed", "failed"]) == 2
    assert await queue.purge(statuses=["completed", "failed"]) == 2


@pytest.mark.parametrize("way", ["completed", "failed", "retention"])
async def test_the_way_from_a_change_to_its_active_work_is_kept(idle_outbox, clock, way):
    """S32.7: otherwise a cancel would miss that work, and the next change would start beside it."""
    outbox = idle_outbox
    queue = outbox.queue = outbox.make_queue(retention=HOUR)

    @task
    async def link(depth: int) -> list[str]:
        # Each level is older than the next, so that retention has to come back for it.
        clock.advance(1)
        return link.bind(depth - 1).output if depth else outbox.send_all.bind(["a", "b"]).output_or([])

    queue.register(link)
    await queue.start()
    outbox.failing, stalled = {"a"}, outbox.stall("b")
    root = await outbox.add(link.bind(3))
    await outbox.began["b"].wait()
    await outbox.add("c")
    assert await outbox.sent_so_far() == "ab"

    if way == "retention":
        clock.advance(DAY)
        await outbox.sent_so_far()
    else:
        await queue.purge(statuses=[way])
    await queue.cancel(root, force=False)

    assert await outbox.sent_so_far() == "ab"
    stalled.set()
    assert await outbox.sent() == "abc"
    await (advance(queue, clock, DAY / 4) if way == "retention" else queue.purge())
    links = [one for one in await queue.get_tasks(status="completed") if one.type == "link"]
    # What the cancelled task depends on stays.
    assert [one.parent_id for one in links] == [root]


async def test_the_next_change_waits_for_the_handler_that_a_fresh_retry_of_a_child_has_detached(outbox):
    """S32.1, S23.6. The walks leave this step out, because of the limit in S32.7."""
    queue = outbox.queue
    outbox.failing, stalled = {"a"}, outbox.stall("b")
    await outbox.add(outbox.try_all.bind(["a", "b"], 0))
    await outbox.began["b"].wait()
    await outbox.add("c")
    assert await outbox.sent_so_far() == "ab"
    outbox.failing = set()
    [child] = [one for one in await queue.get_tasks() if one.type == "send_all"]

    await queue.retry(child.id, fresh=True)

    assert await outbox.sent_so_far() == "ab"
    stalled.set()
    assert await outbox.sent() == "ababc"


@pytest.mark.parametrize("way", ["delete", "fresh"])
async def test_a_child_that_has_lost_its_parent_is_never_retried(outbox, way):
    """S32.6."""
    queue = outbox.queue
    [parent] = await outbox.run(outbox.send_all.bind(["a"]), failing="a")
    [child] = (await queue.get_task(parent)).output_ids
    await (queue.delete(parent) if way == "delete" else queue.retry(parent, fresh=True))
    await outbox.run("b", "c", failing="c")

    await assert_refused(queue, queue.retry(child), "cannot be retried alone")

    assert await queue.retry_group("item") == 1
    assert (await outbox.sent()).endswith("abcc")


async def test_a_tolerated_failure_does_not_block_the_retry_of_the_group(outbox):
    """S32.6."""
    await outbox.run(outbox.try_all.bind(["a"], 0), "b", failing="ab")

    assert await outbox.queue.retry_group("item") == 1

    assert await outbox.sent() == "abb"


async def test_a_fresh_retry_waits_for_the_old_child_that_is_stopping(outbox):
    """S32.1."""
    go_on, parent = outbox.stall("a"), await outbox.add(outbox.send_all.bind(["a"]))
    await outbox.began["a"].wait()
    await outbox.queue.cancel(parent, force=False)

    await outbox.queue.retry(parent, fresh=True)

    assert await outbox.sent_so_far() == "a"
    assert (await outbox.queue.get_task(parent)).attempts == 0
    go_on.set()
    assert await outbox.sent() == "aa"


async def test_a_retried_parent_waits_for_the_stopping_child_of_a_later_one(outbox):
    """S32.6."""
    [first] = await outbox.run(outbox.send_all.bind(["a"]), failing="a")
    go_on, second = outbox.stall("b"), await outbox.add(outbox.send_all.bind(["b"]))
    await outbox.began["b"].wait()
    await outbox.queue.cancel(second, force=False)

    await outbox.queue.retry(first)

    assert await outbox.sent_so_far() == "ab"
    go_on.set()
    assert await outbox.sent() == "aba"


async def test_an_outdated_dependent_does_not_block_the_retry_of_its_dependency(outbox):
    """S32.5."""
    queue, outbox.failing = outbox.queue, {"x"}
    cause = await queue.enqueue(outbox.send.bind("x"))
    await queue.enqueue(outbox.send.bind("y"), depends_on=[cause])
    outdated = await outbox.add("a", depends_on=[cause])
    await outbox.run("b", failing="x")

    await queue.retry(cause, dependents=True)

    assert (await outbox.sent(), await statuses(queue, [outdated])) == ("xbxy", ["cancelled"])


async def test_a_failure_that_the_front_has_passed_is_not_named_as_the_first(outbox):
    """S32.8."""
    ids = await outbox.run(*"abcd", failing="abcd")
    outbox.stall("b")
    await outbox.queue.retry(ids[1])

    assert (await outbox.queue.explain(ids[3])).would_pass == ids[2]


async def test_a_task_that_was_passed_names_no_earlier_failure(outbox):
    """S32.8: that failure is outdated already."""
    ids = await outbox.run(*"abc", failing="ab")

    assert (await outbox.queue.explain(ids[1])).would_pass is None


async def test_the_child_of_a_later_parent_names_the_first_failure(outbox):
    """S32.8."""
    first, second = await outbox.run(outbox.send_all.bind(["a"]), outbox.send_all.bind(["b"]), failing="ab")
    [child] = (await outbox.queue.get_task(second)).output_ids

    assert (await outbox.queue.explain(child)).would_pass == first


async def test_a_shared_child_is_not_retried_together_with_an_outdated_parent(outbox):
    """S32.5."""
    parent, _ = await outbox.run(outbox.send_all.bind(["k"], has_keys=True), "b", failing="k")
    [child] = (await outbox.queue.get_task(parent)).output_ids

    await outbox.queue.retry(child)

    assert (await outbox.queue.get_task(parent)).status == "failed"


async def test_a_shared_child_of_an_outdated_parent_comes_back_for_a_current_one(outbox):
    """S32.5."""
    parent = outbox.send_all.bind(["k"], has_keys=True)
    ids = await outbox.run(parent, "b", outbox.send_all.bind(["k", "c"], has_keys=True), failing="k")

    await outbox.queue.retry_group("item")

    await outbox.queue.drain()
    assert await statuses(outbox.queue, ids) == ["failed", "completed", "completed"]


async def test_a_new_task_with_the_key_of_a_deleted_parent_does_not_adopt_its_child(outbox):
    """S32.6: the key gives it the same id."""
    queue, outbox.failing = outbox.queue, {"a"}
    parent = await outbox.add(outbox.send_all.bind(["a"]), key="k")
    await outbox.run("b", failing="a")
    [child] = (await queue.get_task(parent)).output_ids
    await queue.delete(parent)
    assert await outbox.add(outbox.send_all.bind(["c"]), key="k", delay=HOUR) == parent

    await assert_refused(queue, queue.retry(child), "cannot be retried alone")


async def test_a_replay_warns_once_if_it_passes_a_failure_of_another_reason(outbox, caplog):
    outbox.failing = set("abc")
    broken = await outbox.queue.enqueue(outbox.send.bind("a"))
    first = await outbox.add("1", depends_on=[broken], on_dependency_failure=FAIL)
    second, _ = await outbox.run("b", "c", failing="abc")
    outbox.failing = {"a"}
    caplog.clear()

    result = await outbox.queue.replay(reason=DeadReason.ATTEMPTS, dependents=False)

    assert (result.replayed, result.refused) == (3, 0)
    [warning] = [text for text in caplog.messages if text.startswith("replay")]
    assert f"once task {second!r} has passed task {first!r}" in warning
    assert "retry_group" in warning
    assert (await outbox.sent()).replace("a", "") == "bcbc"


async def test_a_replay_of_all_failures_of_a_group_does_not_warn(outbox, caplog):
    """A failure that was passed before does not count either."""
    await outbox.run(*"abcd", failing="acd")
    caplog.clear()

    await outbox.queue.replay(reason=DeadReason.ATTEMPTS)

    assert (await outbox.sent(), caplog.messages) == ("abcdcd", [])


async def test_the_request_for_a_chosen_task_is_refused_like_its_dry_run(outbox):
    """S32.5."""
    _, second = await outbox.run("a", "b", failing="ab")
    change = Change("retry", keeps_time=True, without=frozenset({"an outdated task"}))

    for target in (outbox.queue.preview(), outbox.queue):
        await assert_refused(
            outbox.queue, change.make(target, second), "would outdate an earlier failed task"
        )
