"""Each verb as a request, compared with the same call in the consumer."""

import itertools

import pytest

from durable_queue import DeadReason, DurableQueue, FakeQueueClock, MemoryQueueStorage, TaskStatus, task
from durable_queue.testing import FAKE_START
from tests.core.engine.common import HOUR, run_all, tries
from tests.core.engine.handlers import fail, hand_off, succeed
from tests.core.engine.two_programs import POLL
from tests.helpers.support import Anything, Other, Work

pytestmark = pytest.mark.slow


@task(cache=True)
async def double(number: int) -> int:
    return 2 * number


CALLS = {
    "cancel": lambda queue: queue.cancel("later"),
    "cancel too late": lambda queue: queue.cancel("done"),
    "cancel unknown": lambda queue: queue.cancel("unknown"),
    "cancel_group": lambda queue: queue.cancel_group("g"),
    "retry": lambda queue: queue.retry("failed", retry_policy=tries(3, HOUR), dependents=True),
    "retry refused": lambda queue: queue.retry("blocked"),
    "retry_group": lambda queue: queue.retry_group("g", newer_than=HOUR),
    "replay": lambda queue: queue.replay(reason=DeadReason.ATTEMPTS),
    "hold": lambda queue: queue.hold(group="g"),
    "release": lambda queue: queue.release("held"),
    "reschedule": lambda queue: queue.reschedule("later", delay=2 * HOUR, priority=3),
    "reschedule run_at": lambda queue: queue.reschedule("held", run_at=FAKE_START),
    "reschedule refused": lambda queue: queue.reschedule("away", delay=0, priority=3),
    "delete": lambda queue: queue.delete("done"),
    "delete refused": lambda queue: queue.delete("later"),
    "purge": lambda queue: queue.purge(statuses={TaskStatus.COMPLETED, TaskStatus.FAILED}),
    "forget": lambda queue: queue.forget([double.bind(1), double.bind(2)]),
    "schedule": lambda queue: queue.schedule("hourly", Work(7), every=2 * HOUR, priority=3, expires_in=HOUR),
    "unschedule": lambda queue: queue.unschedule("hourly"),
    "complete_hand_off": lambda queue: queue.complete_hand_off("away", reference="r1", result={"é": [1]}),
    "fail_hand_off": lambda queue: queue.fail_hand_off("away", KeyError("k"), reference="r1"),
    "other reference": lambda queue: queue.fail_hand_off("away", "no", reference="r2"),
    "explain": lambda queue: queue.explain("blocked"),
    "explain unknown": lambda queue: queue.explain("unknown"),
    "explain_group": lambda queue: queue.explain_group("g"),
}


def ids():
    return itertools.chain(
        ["done", "failed", "blocked", "later", "held", "away"], map(str, itertools.count())
    ).__next__


async def fill(queue):
    for kind, handler in (Work, succeed), (Other, fail), (Anything, hand_off):
        queue.register(kind, handler)
    await queue.enqueue_all([Work(), Other()], group="g")
    await queue.enqueue(Work(), depends_on=["failed"])
    await queue.enqueue_all([Work(), Work()], delay=HOUR, group="g")
    await queue.enqueue(Anything())
    queue.register(double)
    await queue.enqueue(double.bind(1))
    await queue.hold("held")
    await queue.schedule("hourly", Work(), every=HOUR)
    await run_all(queue)
    await queue.pause()


async def outcome(call):
    try:
        return await call
    except Exception as error:  # noqa: BLE001 - compared
        return type(error), str(error), vars(error)


@pytest.mark.parametrize("name", CALLS)
async def test_a_request_does_what_a_local_call_does(programs, name):
    """S19.3: the same answer or error, the same records and events, and no row is left."""
    clock = FakeQueueClock()
    local = DurableQueue(MemoryQueueStorage(), clock=clock, id_generator=ids())
    consumer, other = await programs.open(id_generator=ids()), await programs.open()
    other.register(Work)
    other.register(double)
    await fill(local)
    await fill(consumer)
    clock.advance(POLL)
    with local.subscribe() as expected, consumer.subscribe() as events:
        assert await outcome(programs.answer(CALLS[name](other))) == await outcome(CALLS[name](local))
        assert events.take() == expected.take()
    assert await other.get_tasks() == await local.get_tasks()
    assert programs.requests() == []
    await local.close()
