"""Dead letters are listed in pages and replayed under the same id (S16.9, S16.10)."""

from datetime import timedelta

import attrs
import pytest

from durable_queue import (
    DeadReason,
    ReplayResult,
    TaskInterruptedError,
    TaskNotFoundError,
    TaskStatus,
    UnknownTaskTypeError,
)
from durable_queue.testing import crash
from tests.core.engine.common import FAIL, NOW, SECOND, Changed, memory_only, run_all, started, submit, tries
from tests.core.engine.handlers import Handler, fail, succeed
from tests.helpers.support import Anything, Other, Work

TWICE = tries(2)


class Switch:
    """A handler that fails until it is repaired, then records its idempotency keys."""

    def __init__(self):
        self.is_broken = True
        self.keys = []

    async def __call__(self, task, context):
        if self.is_broken:
            raise ValueError
        self.keys.append(context.idempotency_key)


async def page_of(queue, **options):
    """Return the ids and reasons of a page."""
    return [(letter.task.id, letter.reason) for letter in await queue.dead_letters(**options)]


async def test_every_reason_is_met(make_queue, clock):
    """S16.9: tasks that really ended so are listed with their reasons, oldest first; others are not."""
    before = make_queue()
    before.register(Work)
    before.register(Other)
    unknown = await before.enqueue(Other())
    payload = await before.enqueue(Work())
    queue = make_queue(on_unknown_type="fail")
    queue.register(Changed, succeed)
    await run_all(queue)
    await queue.stop()

    queue = make_queue()
    interrupted = await started(queue, Handler())
    await crash(queue)

    queue, failing = make_queue(), Switch()
    queue.register(Work, failing)
    queue.register(Other, failing, retry_if=lambda error: False)
    expired = await queue.enqueue(Work(), expires_in=timedelta(0), delay=SECOND)
    clock.advance(SECOND)
    attempts = await queue.enqueue(Work(), retry_policy=TWICE)
    refused = await queue.enqueue(Other(), retry_policy=TWICE)
    fallen = await queue.enqueue(Work(), depends_on=[attempts], on_dependency_failure=FAIL)
    await queue.enqueue(Work(), depends_on=[attempts])
    await queue.cancel(await queue.enqueue(Work()))
    await run_all(queue)
    failing.is_broken = False
    assert (await queue.wait(await queue.enqueue(Work()))).status is TaskStatus.COMPLETED

    expected = [
        (unknown, DeadReason.UNKNOWN_TYPE),
        (payload, DeadReason.PAYLOAD),
        (interrupted, DeadReason.INTERRUPTED),
        (expired, DeadReason.EXPIRED),
        (attempts, DeadReason.ATTEMPTS),
        (refused, DeadReason.REFUSED),
        (fallen, DeadReason.DEPENDENCY),
    ]
    assert await page_of(queue) == expected
    for letter in expected:
        assert await page_of(queue, reason=letter[1]) == [letter]


@memory_only
async def test_a_payload_error_of_a_handler_says_nothing_about_its_own_payload(make_queue):
    """S16.9: a handler that enqueues what cannot be stored has failed; one whose result cannot be has a bad payload."""

    async def enqueues(task, context):
        await queue.enqueue(Anything(object()))

    def reports(task, context):
        context.call(queue.complete_hand_off(context.task_id, reference="r", result=object()))

    queue = make_queue(work=enqueues, other=reports)
    queue.register(Anything, lambda task, context: object())
    ids = await queue.enqueue_all([Work(), Other(), Anything(1)])
    await run_all(queue)

    reasons = [DeadReason.ATTEMPTS, DeadReason.ATTEMPTS, DeadReason.PAYLOAD]
    assert await page_of(queue) == list(zip(ids, reasons, strict=True))


async def test_pages_follow_each_other_without_gap(make_queue):
    """S16.9: each begins behind the last letter of the one before and has as many as it may, but for the last."""
    queue, ids = make_queue(work=fail), []
    for number in range(14):
        ids.append(await queue.enqueue(Work(), expires_in=NOW if number % 3 == 2 else None))
        await queue.cancel(await queue.enqueue(Work()))
    await run_all(queue)

    for limit in (1, 2, 7, 100):
        pages = [await queue.dead_letters(limit=limit)]
        while pages[-1]:
            pages.append(await queue.dead_letters(limit=limit, after=pages[-1][-1]))
        assert [letter.task.id for page in pages for letter in page] == ids
        assert all(len(page) == limit for page in pages[:-2])


async def test_a_replay_is_a_fresh_start_under_the_same_id(make_queue):
    """S16.10, S6.3: the handler gets the same idempotency key, by which it finds what it has done already."""
    queue, handler = make_queue(), Switch()
    first = await submit(queue, handler)
    second = await queue.enqueue(Work(), idempotency_key="order 7")
    await queue.drain()
    handler.is_broken = False

    assert await queue.replay(first) == ReplayResult(replayed=1)
    assert await queue.replay(second) == ReplayResult(replayed=1)
    await queue.drain()

    assert handler.keys == [first, "order 7"]
    assert await queue.dead_letters() == []
    await queue.replay(first)
    await queue.drain()
    assert len(handler.keys) == 2
    with pytest.raises(TaskNotFoundError):
        await queue.replay("unknown")


@pytest.mark.slow
async def test_a_reason_is_replayed_as_a_whole(make_queue):
    """S16.10: more than a batch, each once, although they fail again at once; other reasons stay."""
    queue, handler = make_queue(max_concurrent_tasks=64), Switch()
    queue.register(Work, handler)
    ids = await queue.enqueue_all(Work(number) for number in range(130))
    expired = await queue.enqueue(Work(), expires_in=timedelta(0))
    await run_all(queue)

    assert await queue.replay(reason=DeadReason.ATTEMPTS) == ReplayResult(replayed=130)
    await queue.drain()
    assert len(await queue.dead_letters(limit=300)) == 131
    handler.is_broken = False
    assert await queue.replay(reason=DeadReason.ATTEMPTS) == ReplayResult(replayed=130)
    await queue.drain()

    assert handler.keys == ids
    assert await page_of(queue) == [(expired, DeadReason.EXPIRED)]
    assert await queue.replay(reason=DeadReason.EXPIRED) == ReplayResult(replayed=1)
    assert (await queue.wait(expired)).status is TaskStatus.COMPLETED


async def test_what_cannot_be_replayed_is_told_and_does_not_stop_the_rest(make_queue):
    """S16.10: a key that is held, a dependency that did not complete; the others have their fresh start."""
    queue, handler = make_queue(), Switch()
    queue.register(Work, handler)
    queue.register(Other, succeed)
    first = await queue.enqueue(Work(), deduplication_key="secret")
    await run_all(queue)
    await queue.stop()
    second = await queue.enqueue(Work(), deduplication_key="secret")
    third = await queue.enqueue(Work())
    fourth = await queue.enqueue(Work(), depends_on=[third], on_dependency_failure=FAIL)
    fifth = await queue.enqueue(Work(), depends_on=[fourth], on_dependency_failure=FAIL)
    await run_all(queue)
    await queue.stop()

    assert await queue.replay(reason=DeadReason.DEPENDENCY) == ReplayResult(
        refused=2,
        refusals={
            fourth: f"task {fourth!r} cannot be retried: its dependency {third!r} is failed; retry {third!r} first",
            fifth: f"task {fifth!r} cannot be retried: its dependency {fourth!r} is failed; retry {third!r} first",
        },
    )
    assert await queue.replay(reason=DeadReason.ATTEMPTS, dependents=False) == ReplayResult(
        replayed=2,
        refused=1,
        refusals={
            second: f"task {second!r} cannot be retried: the active task {first!r} holds its deduplication key"
        },
    )
    assert await queue.replay(reason=DeadReason.DEPENDENCY, dependents=False) == ReplayResult(replayed=2)
    handler.is_broken = False
    await run_all(queue)
    assert handler.keys == [first, third, fourth, fifth]


@pytest.mark.parametrize("dependents", [False, True])
async def test_dependents_come_back_when_asked_for(make_queue, dependents):
    """S16.10, S6.8: those that fell with a task, cancelled or failed, at any depth."""
    queue, handler = make_queue(), Switch()
    queue.register(Work, handler)
    ids = await queue.enqueue_chain([Work(1), Work(2), Work(3)])
    await run_all(queue)
    handler.is_broken = False

    assert await queue.replay(reason=DeadReason.ATTEMPTS, dependents=dependents) == ReplayResult(replayed=1)
    await queue.drain()

    assert handler.keys == (ids if dependents else ids[:1])


@memory_only
async def test_a_refusal_of_many_is_counted_and_the_first_are_explained(queue):
    """S16.10: the answer has a bounded size."""
    queue.register(Work, Switch())
    first = await queue.enqueue(Work())
    options = {"depends_on": [first], "on_dependency_failure": FAIL}
    ids = await queue.enqueue_all([Work()] * 120, **options)
    await run_all(queue)

    answer = await queue.replay(reason=DeadReason.DEPENDENCY)

    assert (answer.replayed, answer.refused) == (0, 120)
    assert list(answer.refusals) == ids[:100]


async def test_an_outage_goes_to_the_caller(make_queue, flaky):
    """S16.10, S10.3: it is no refusal of a task; called again, the replay does the rest."""
    queue = make_queue(storage=flaky, work=Switch())
    await queue.enqueue_all([Work()] * 3)
    await run_all(queue)
    await queue.stop()

    flaky.fail_until_cleared("apply")
    with pytest.raises(Exception, match="told to fail"):
        await queue.replay(reason=DeadReason.ATTEMPTS)
    flaky.clear()
    assert (await queue.replay(reason=DeadReason.ATTEMPTS)).replayed == 3


@memory_only
async def test_impossible_arguments_are_refused(queue):
    """S16.9, S16.10: with a message that names the argument."""
    for options in ({}, {"task_id": "a", "reason": DeadReason.EXPIRED}):
        with pytest.raises(TypeError, match="give the id of a task or reason=, one of them"):
            await queue.replay(**options)
    with pytest.raises(TypeError, match="reason must be a DeadReason"):
        await queue.replay(reason="expired")
    with pytest.raises(TypeError, match="reason must be a DeadReason"):
        await queue.dead_letters(reason="expired")
    with pytest.raises(ValueError, match="limit must be at least 1"):
        await queue.dead_letters(limit=0)
    with pytest.raises(TypeError, match="after must be a DeadLetter"):
        await queue.dead_letters(after=[])
    queue.register(Work, succeed)
    assert (await queue.get_task(await queue.enqueue(Work()))).status is TaskStatus.PENDING


def nested(depth):
    return nested(depth - 1) if depth else {}["missing"]


@pytest.mark.parametrize("drops_kind", [False, True])
async def test_a_migration_that_raises_far_down_is_a_payload_failure(make_queue, storage, drops_kind):
    """S16.9: the reason does not depend on which frames the stored traceback keeps, nor on the adapter's columns."""
    before = make_queue()
    before.register(Work)
    task_id = await before.enqueue(Work())
    queue = make_queue()
    queue.register(Work, succeed, version=2, migrate=lambda payload, version: nested(45))
    await run_all(queue)
    await queue.stop()
    task = await storage.get(task_id)
    assert task.last_failure.kind == "payload"
    if drops_kind:
        await storage.update(attrs.evolve(task, last_failure=attrs.evolve(task.last_failure, kind=None)))

    assert await page_of(queue) == [(task_id, DeadReason.PAYLOAD)]
    assert await queue.replay(reason=DeadReason.PAYLOAD) == ReplayResult(replayed=1)


@pytest.mark.parametrize(
    "error",
    [TaskInterruptedError("reported"), UnknownTaskTypeError("no handler is registered for the type 'work'")],
)
async def test_a_reported_error_is_not_taken_for_the_queues_own(make_queue, error):
    """S16.9: outside work may report any class with any text, and without a traceback."""
    queue = make_queue(work=lambda task, context: context.hand_off("outside"))
    task_id = await queue.enqueue(Work())
    await run_all(queue)

    await queue.fail_hand_off(task_id, error, reference="outside")

    assert await page_of(queue) == [(task_id, DeadReason.ATTEMPTS)]
