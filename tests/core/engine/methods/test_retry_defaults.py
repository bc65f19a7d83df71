"""What `retry`, `replay`, `retry_if` and `purge` do for a program that passes no further options."""

import pytest

from durable_queue import DeadReason, TaskStateError, task
from tests.core.engine.common import FAIL, HOUR, atomic_only, memory_only, run_all, tries
from tests.core.engine.handlers import Failing, succeed
from tests.helpers.support import Other, Work


@pytest.fixture
def queue(make_queue):
    """A queue whose first `Other` fails."""
    return make_queue(work=succeed, other=Failing(1))


async def statuses(queue, *ids):
    await queue.drain()
    return [(await queue.get_task(task_id)).status for task_id in ids]


@pytest.mark.parametrize(
    "retry",
    [
        lambda queue, task_id: queue.retry(task_id),
        lambda queue, task_id: queue.replay(task_id),
        lambda queue, _: queue.replay(reason=DeadReason.ATTEMPTS),
    ],
)
async def test_a_retry_takes_the_dependents_along(queue, retry):
    """S6.8."""
    ids = await queue.enqueue_chain([Other(), Work(), Work()])
    await run_all(queue)

    await retry(queue, ids[0])

    assert await statuses(queue, *ids) == ["completed"] * 3


async def test_a_dependent_whose_key_is_held_is_skipped(queue):
    """S6.8."""
    first = await queue.enqueue(Other())
    keyed = await queue.enqueue(Work(), depends_on=[first], deduplication_key="k")
    plain = await queue.enqueue(Work(), depends_on=[first])
    await run_all(queue)
    await queue.enqueue(Work(), deduplication_key="k", delay=HOUR)

    await queue.retry(first)

    assert await statuses(queue, first, keyed, plain) == ["completed", "cancelled", "completed"]


@pytest.mark.parametrize("has_completed", [False, True])
async def test_a_loop_over_the_dead_letters_does_not_raise_for_one_that_was_taken_along(queue, has_completed):
    """S6.3."""
    ids = await queue.enqueue_chain([Other(), Work()], on_dependency_failure=FAIL)
    await run_all(queue)
    letters = await queue.dead_letters()
    assert len(letters) == 2
    if not has_completed:
        await queue.pause()

    for letter in letters:
        await queue.retry(letter.task.id)
        if has_completed:
            await queue.drain()

    await queue.resume()
    assert await statuses(queue, *ids) == ["completed"] * 2
    with pytest.raises(TaskStateError):
        await queue.retry(ids[0], fresh=True)


@atomic_only
async def test_a_parent_with_in_order_that_was_passed_does_not_block_the_retry_of_a_shared_child(make_queue):
    """S6.8, S32.6."""
    is_down = True

    @task
    async def log_in() -> int:
        if is_down:
            raise ConnectionError
        return 1

    @task
    async def send(token: int) -> int:
        return token

    @task
    async def change() -> int:
        return send.bind(log_in.bind().options(key="login").output).output

    queue = make_queue(tasks=[log_in, send, change], work=succeed)
    login = await queue.enqueue(log_in.bind(), key="login")
    report = await queue.enqueue(Work(), depends_on=[login])
    parent = await queue.enqueue(change.bind(), group="g", in_order="skip_failed")
    await queue.enqueue(Work(), group="g", in_order="skip_failed")
    await run_all(queue)
    is_down = False

    await queue.retry(login)

    assert await statuses(queue, login, report, parent) == ["completed", "completed", "failed"]


@memory_only
async def test_a_replay_reads_the_children_of_a_wide_parent_a_few_times(make_queue, flaky, monkeypatch):
    is_down, read, get_many = True, [], flaky.get_many

    @task
    async def part() -> None:
        if is_down:
            raise ConnectionError

    @task
    async def wide() -> list[None]:
        return [part.bind().output for _ in range(100)]

    queue = make_queue(storage=flaky, tasks=[part, wide])
    parent = await queue.enqueue(wide.bind())
    await run_all(queue)
    await queue.pause()
    monkeypatch.setattr(flaky, "get_many", lambda ids: read.extend(ids) or get_many(ids))

    await queue.replay(reason=DeadReason.ATTEMPTS)

    assert len(read) < 1000
    is_down = False
    await queue.resume()
    assert await statuses(queue, parent) == ["completed"]


@atomic_only
async def test_an_outdated_task_is_neither_listed_nor_retried(queue):
    """S6.16, S16.9."""
    await queue.start()
    old = await queue.enqueue(Other(1), deduplication_key="note", replace=True)
    dependent = await queue.enqueue(Work(), depends_on=[old], on_dependency_failure=FAIL)
    await queue.drain()
    assert len(await queue.dead_letters()) == 2
    new = await queue.enqueue(Other(2), deduplication_key="note", replace=True)
    await queue.drain()

    assert await queue.dead_letters() == []
    for retry in queue.retry, queue.replay, queue.preview().retry:
        with pytest.raises(TaskStateError, match=f"outdated.*{new}"):
            await retry(old)
    with pytest.raises(TaskStateError, match="outdated"):
        await queue.retry(dependent, causes=True)
    assert await statuses(queue, old, dependent) == ["failed"] * 2


@atomic_only
async def test_of_two_expired_replacing_calls_only_the_later_is_a_dead_letter(queue, clock):
    """S16.9."""
    await queue.start(paused=True)
    for n in 1, 2:
        latest = await queue.enqueue(Work(n), deduplication_key="note", replace=True, expires_in=HOUR)
        clock.advance(HOUR)
        await queue.wait(latest)

    assert [letter.task.id for letter in await queue.dead_letters()] == [latest]


@atomic_only
async def test_a_passed_task_that_stops_its_group_is_a_dead_letter(queue):
    """S16.9, S32.10."""
    failed = await queue.enqueue(Other(), group="g", in_order=True)
    await queue.enqueue(Work(), group="g", in_order="skip_failed")

    await run_all(queue)

    assert [letter.task.id for letter in await queue.dead_letters()] == [failed]


@memory_only
@pytest.mark.parametrize(
    ("retry_if", "attempts"),
    [
        (ConnectionError, 1),
        (OSError, 3),
        ((KeyError, TimeoutError), 3),
        (KeyError | TimeoutError, 3),
        ((KeyError, ValueError), 1),
    ],
)
async def test_retry_if_takes_exception_classes(make_queue, retry_if, attempts):
    """S5.2."""

    @task(retry_policy=tries(3), retry_if=retry_if)
    async def pay() -> None:
        raise TimeoutError

    queue = make_queue(tasks=[pay])
    await queue.start()

    assert (await queue.wait(await queue.enqueue(pay.bind()))).attempts == attempts


@memory_only
@pytest.mark.parametrize("retry_if", [int, [OSError], (OSError, "ValueError"), OSError | None])
async def test_retry_if_refuses_other_classes(make_queue, retry_if):
    with pytest.raises(TypeError, match="retry_if must be an exception class"):
        make_queue().register(Work, succeed, retry_if=retry_if)


@memory_only
@pytest.mark.parametrize("option", [{"retry_if": OSError}, {"retry_delay": 5}])
async def test_a_call_that_would_get_no_retry_is_refused(make_queue, option):
    """S5.2."""
    queue = make_queue()
    queue.register(Work, succeed, **option)
    queue.register(Other, succeed, retries=0, **option)

    with pytest.raises(ValueError, match="would get no retry"):
        await queue.enqueue(Work())
    with pytest.raises(ValueError, match="would get no retry"):
        await queue.schedule("hourly", Work(), every=HOUR)

    await queue.enqueue(Work(), retry_policy=tries(2))
    await queue.enqueue(Other())
    assert len(await queue.get_tasks()) == 2


async def test_purge_keeps_what_a_failed_task_needs_for_its_retry(queue):
    """S6.4."""
    charge, ship = await queue.enqueue_chain([Work(), Other()])
    await queue.enqueue(Work())
    await run_all(queue)

    assert await queue.purge() == 1

    assert await statuses(queue, charge, ship) == ["completed", "failed"]
    assert await queue.purge(statuses={"completed", "failed"}) == 2


@atomic_only
@pytest.mark.parametrize(
    ("in_order", "status"), [(True, "waiting"), ("strict", "waiting"), ("skip_failed", "completed")]
)
async def test_in_order_stops_at_a_failure(queue, in_order, status):
    """S32.10."""
    ids = await queue.enqueue_all([Other(), Work()], group="report", in_order=in_order)

    await queue.start()

    assert await statuses(queue, *ids) == ["failed", status]
