"""What a retry by hand does to `try_for` and `expires_in`, and how many tasks expire (S8.6 to S8.9)."""

import math

import pytest

from durable_queue import DeadReason, ManualGate, TaskFailedError, TaskStateError, run, task
from durable_queue._operator.change import Change
from durable_queue.testing import FAKE_START, advance, collect_events, simulate
from tests.core.engine.common import (
    DAY,
    HOUR,
    MINUTE,
    assert_task,
    atomic_only,
    run_all,
    statuses,
    tries,
)
from tests.core.engine.handlers import Counting, fail, succeed
from tests.helpers.support import Other, Work

ENDLESS = tries(math.inf, 10 * MINUTE)


async def test_a_retry_keeps_a_limit_that_is_ahead(make_queue, clock):
    """S8.7."""
    queue = make_queue(work=fail)
    task_id = await queue.enqueue(Work(), try_for=HOUR)
    await run_all(queue)
    clock.advance(20 * MINUTE)

    await queue.retry(task_id, retry_policy=ENDLESS)
    await advance(queue, clock, DAY)

    assert_task(await queue.get_task(task_id), "cancelled", updated_at=FAKE_START + HOUR)


async def test_each_retry_by_id_gives_the_same_length_again(make_queue, clock):
    """S8.7."""
    queue = make_queue(work=fail)
    task_id = await queue.enqueue(Work(), try_for=HOUR, retry_policy=ENDLESS)
    await queue.start()
    for day in range(3):
        await advance(queue, clock, DAY)
        assert_task(await queue.get_task(task_id), "cancelled", updated_at=FAKE_START + day * DAY + HOUR)
        await queue.retry(task_id)


async def test_a_task_that_expires_again_before_an_attempt_keeps_its_last_error(make_queue, clock):
    """S8.4, S8.7."""
    queue = make_queue(work=fail)
    task_id = await queue.enqueue(Work(), try_for=HOUR, retry_policy=ENDLESS)
    await queue.start()
    await advance(queue, clock, DAY)
    await queue.stop()

    await queue.retry(task_id)
    clock.advance(DAY)
    await run_all(queue)

    assert "its last error was RuntimeError" in str(await queue.explain(task_id))


async def test_a_retry_gives_new_time_to_a_task_whose_expiry_no_consumer_has_seen(make_queue, clock):
    """S8.7."""
    queue = make_queue(work=fail)
    task_id = await queue.enqueue(Work(), try_for=HOUR, retry_policy=ENDLESS)
    await run_all(queue)
    await queue.stop()
    clock.advance(DAY)

    await queue.retry(task_id)
    await run_all(queue)

    assert_task(await queue.get_task(task_id), "retryScheduled", attempts=2, try_until=clock.now() + HOUR)


@atomic_only
@pytest.mark.parametrize("has_started", [False, True])
async def test_expires_in_counts_again_only_for_a_task_that_has_not_started(make_queue, clock, has_started):
    """S8.7."""
    gate = ManualGate(is_open=has_started)
    queue = make_queue(gates={"net": gate})
    queue.register(Work, fail, requires=["net"])
    task_id = await queue.enqueue(Work(), expires_in=HOUR)
    await queue.start()
    await advance(queue, clock, DAY)
    gate.close()

    await queue.retry(task_id)

    assert (await queue.get_task(task_id)).expires_at == (None if has_started else clock.now() + HOUR)


@pytest.fixture
async def outage(make_queue, clock):
    """A day ago, `Work(0)` with a limit and `Work(1)` without one have failed. The latter has a limited dependent."""
    handler = Counting(fails={0: 1, 1: 1})
    queue = make_queue(work=handler)
    ids = [
        await queue.enqueue(Work(0), try_for=600, group="mail"),
        await queue.enqueue(Work(1), group="mail"),
    ]
    ids.append(await queue.enqueue(Work(2), try_for=600, depends_on=ids[1:]))
    await run_all(queue)
    clock.advance(DAY)
    return queue, ids


async def test_replay_leaves_out_late_tasks_and_counts_them(outage):
    """S8.8."""
    queue, ids = outage

    result = await queue.replay(reason=DeadReason.ATTEMPTS)
    await queue.drain()

    assert (result.replayed, result.refused, result.too_late) == (1, 1, 1)
    assert await statuses(queue, ids) == ["failed", "completed", "cancelled"]


async def test_retry_group_leaves_out_late_tasks_and_logs_them(outage, caplog):
    """S8.8."""
    queue, ids = outage
    caplog.clear()

    assert await queue.retry_group("mail") == 1
    await queue.drain()

    assert await statuses(queue, ids) == ["failed", "completed", "cancelled"]
    [line] = caplog.messages
    assert f"whose time is over, 1 in all, such as {ids[0]!r}" in line


async def test_a_filter_of_the_operator_refuses_a_late_task(outage):
    """S8.8."""
    queue, ids = outage

    with pytest.raises(TaskStateError, match="its time is over; retry it by its id"):
        await Change("retry", keeps_time=True).make(queue, ids[0])


async def test_a_retry_by_id_takes_no_late_dependent_along(outage):
    """S8.8."""
    queue, ids = outage

    for task_id in ids[:2]:
        await queue.retry(task_id)
    await queue.drain()

    assert await statuses(queue, ids) == ["completed", "completed", "cancelled"]


async def test_replay_of_the_expired_tasks_gives_them_new_time(make_queue, clock):
    """S8.8: it has asked for exactly those."""
    queue = make_queue(work=succeed)
    task_id = await queue.enqueue(Work(), try_for=HOUR)
    clock.advance(DAY)
    await run_all(queue)

    assert (await queue.replay(reason=DeadReason.EXPIRED)).replayed == 1
    assert_task(await queue.wait(task_id), "completed", try_until=clock.now() + HOUR)


class Outbox:
    """Changes that make their requests in children, two levels down."""

    def __init__(self):
        self.is_online, self.sent = False, []

        @task(retry_policy=ENDLESS)
        async def post(title: str) -> None:
            if not self.is_online:
                raise ConnectionError
            self.sent.append(title)

        @task
        async def reject() -> None:
            raise ValueError

        @task
        async def send(title: str) -> None:
            return post.bind(title).output

        @task
        async def rename(title: str, is_rejected: bool = False) -> list[None]:
            return [send.bind(title).output, *([reject.bind().output] if is_rejected else [])]

        self.rename, self.tasks = rename, [post, reject, send, rename]


@atomic_only
@pytest.mark.parametrize("is_rejected", [False, True])
async def test_a_parent_expires_with_its_children_unless_another_has_failed(make_queue, clock, is_rejected):
    """S8.6: so only a real failure stops its group."""
    outbox = Outbox()
    queue = make_queue(tasks=outbox.tasks)
    first = await queue.enqueue(
        outbox.rename.bind("Milk", is_rejected), group="item", in_order=True, try_for=HOUR
    )
    await queue.start()
    await advance(queue, clock, DAY)
    outbox.is_online = True

    await queue.enqueue(outbox.rename.bind("Oat milk"), group="item", in_order=True)
    await queue.drain()

    ending = ("failed", "DependencyFailedError") if is_rejected else ("cancelled", "TaskExpiredError")
    assert_task(await queue.get_task(first), ending[0], error_type=ending[1])
    assert outbox.sent == ([] if is_rejected else ["Oat milk"])


@atomic_only
@pytest.mark.parametrize("retried", ["rename", "post"])
async def test_a_retry_in_an_expired_tree_gives_all_of_it_one_new_limit(make_queue, clock, retried):
    """S8.6, S8.7: the children were made later than the parent."""
    outbox = Outbox()
    queue = make_queue(tasks=outbox.tasks)
    root = await queue.enqueue(outbox.rename.bind("Milk"), try_for=HOUR, delay=30 * MINUTE)
    await queue.start()
    await advance(queue, clock, DAY)
    outbox.is_online = True

    await queue.retry(next(one.id for one in await queue.get_tasks() if one.type.endswith(retried)))

    assert {one.try_until for one in await queue.get_tasks()} == {clock.now() + HOUR}
    assert_task(await queue.wait(root), "completed")


@atomic_only
async def test_a_parent_expires_again_after_its_children_were_retried_one_by_one(make_queue, clock):
    """S8.6, S8.7: each retry counts from its own time."""
    outbox = Outbox()

    @task
    async def rename_both() -> list[list[None]]:
        return [outbox.rename.bind(title).output for title in ("Milk", "Tea")]

    queue = make_queue(tasks=[*outbox.tasks, rename_both])
    root = await queue.enqueue(rename_both.bind(), try_for=HOUR)
    await queue.start()
    await advance(queue, clock, DAY)

    for leaf in [one for one in await queue.get_tasks() if one.children is None]:
        await queue.retry(leaf.id)
        await advance(queue, clock, MINUTE)
    assert_task(await queue.get_task(root), "waiting")
    await advance(queue, clock, DAY)

    assert_task(await queue.get_task(root), "cancelled", error_type="TaskExpiredError")


@atomic_only
async def test_a_child_that_misses_its_own_start_fails_its_parent(make_queue, clock):
    """S8.6: the parent's limit has not passed."""

    @task
    async def child() -> None: ...

    @task
    async def parent() -> None:
        return child.bind().options(delay=10, expires_in=5).output

    queue = make_queue(tasks=[parent, child])
    task_id = await queue.enqueue(parent.bind(), try_for=HOUR)
    await queue.start()
    await advance(queue, clock, MINUTE)

    assert_task(await queue.get_task(task_id), "failed", error_type="DependencyFailedError")


@atomic_only
async def test_other_work_starts_between_the_expiries_of_a_long_order(make_queue, clock):
    """S8.9: the task behind them runs too."""
    queue = make_queue(other=succeed, gates={"net": ManualGate(is_open=False)})
    queue.register(Work, succeed, requires=["net"])
    await queue.enqueue_all(map(Work, range(350)), group="outbox", in_order=True, try_for=HOUR)
    last = await queue.enqueue(Other(), group="outbox", in_order=True)
    other = await queue.enqueue(Other(), delay=HOUR)
    await run_all(queue)

    with collect_events(queue) as events:
        await advance(queue, clock, HOUR)

    assert [event.task_id for event in events].index(other) <= 101
    assert await statuses(queue, [last, other]) == ["completed"] * 2
    assert (await queue.counts())["cancelled"] == 350


@atomic_only
@pytest.mark.parametrize(("key", "is_early"), [("k", True), (None, False)])
async def test_only_an_overdue_dependent_without_a_key_is_left_to_a_later_slice(
    make_queue, clock, key, is_early
):
    """S8.9: a duplicate could extend the holder of a key, which nothing would then judge again."""
    queue = make_queue(gates={"net": ManualGate(is_open=False)})
    queue.register(Work, succeed, requires=["net"])
    first = await queue.enqueue(Work(), expires_in=MINUTE)
    await queue.enqueue_all(map(Work, range(250)), expires_in=HOUR)
    dependent = await queue.enqueue(Work(), depends_on=[first], expires_in=2 * HOUR, deduplication_key=key)
    clock.advance(2 * HOUR)

    with collect_events(queue) as events:
        await run_all(queue)

    assert ([event.task_id for event in events].index(dependent) <= 100) is is_early


@pytest.mark.medium
def test_a_new_start_of_a_script_gives_an_expired_call_the_same_length_again(tmp_path):
    """S8.8."""

    @task(retry_policy=ENDLESS)
    def notify() -> None:
        raise ConnectionError

    with simulate() as clock:
        for hours in 1, 2:
            with pytest.raises(TaskFailedError, match="TaskExpiredError"):
                run(notify.bind().options(try_for=HOUR), tmp_path / "run.db", tasks=[notify])
            assert clock.now() == FAKE_START + hours * HOUR
