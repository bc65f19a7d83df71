"""`Explanation.short`, the text for a label (S15.8)."""

import pickle

import attrs
import pytest

from durable_queue import ExplanationReason, ManualGate, ReasonKind, TaskStatus, task
from durable_queue._core.rules.labels import with_short
from tests.core.engine.common import HOUR, SECOND, memory_only, record_of, started, tries
from tests.core.engine.handlers import Handler, fail, succeed
from tests.helpers.support import Other, Work

pytestmark = memory_only


async def short(queue, task_id):
    return (await queue.explain(task_id)).short


async def test_a_retry_is_promised_only_if_it_can_start(make_queue, clock):
    """S15.8: a newer call with the same key says the same."""
    queue, gate, handler = make_queue(), ManualGate(), Handler()

    async def fail_when_released(task, context):
        await handler(task, context)
        await fail(task, context)

    async def labels():
        return {await short(queue, older), await short(queue, newer)}

    queue.add_gate("network", gate)
    queue.register(Work, fail_when_released, retry_policy=tries(2, 10 * SECOND), requires=["network"])
    older = await queue.enqueue(Work(1), deduplication_key="note")
    await queue.start()
    await handler.began.wait()
    newer = await queue.enqueue(Work(2), deduplication_key="note", deduplicate_running=False)
    try:
        assert await labels() == {"Running", "Waiting for an earlier task"}
    finally:
        handler.released.set()
    await queue.drain()
    clock.advance(2.5 * SECOND)
    assert await labels() == {"Retrying in 8 s"}
    gate.close()
    assert await labels() == {"Waiting for network"}
    gate.open()
    await queue.pause()
    assert await labels() == {"The queue is paused"}
    await queue.stop()
    assert await labels() == {"Waiting for the queue to start"}


async def test_tasks_that_have_ended(make_queue):
    """S15.8."""
    queue = make_queue(work=succeed, other=fail)
    ids = await queue.enqueue_all([Work(), Other()])
    ids.append(await queue.enqueue(Work(), depends_on=ids))
    await queue.start()
    await queue.drain()
    assert [await short(queue, one) for one in ids] == [
        "Completed",
        "Failed",
        "Cancelled: an earlier task failed",
    ]


async def test_the_members_of_a_group_have_rounded_delays(make_queue):
    """S15.8."""
    queue = make_queue(work=succeed)
    delays = {0.1: "1 s", 89: "89 s", 599.5: "10 min", 7190: "2 h", 3 * 86400: "3 days"}
    for delay in delays:
        await queue.enqueue(Work(), delay=delay, group="g")
    members = (await queue.explain_group("g")).members
    assert [one.short for one in members] == [f"Due in {text}" for text in delays.values()]


async def test_a_tree_has_the_label_of_its_tasks_unless_it_is_held(make_queue):
    """S15.8."""

    @task
    async def double(number: int) -> int:
        return 2 * number

    queue = make_queue(tasks=[double])
    root = await queue.enqueue(double.bind(double.bind(1).output), delay=600)
    assert await short(queue, root) == "Due in 10 min"
    assert (
        await short(queue, await queue.enqueue(double.bind(2), depends_on=[root]))
        == "Waiting for other tasks"
    )
    await queue.hold(root)
    assert await short(queue, root) == "On hold"


async def test_a_job_whose_input_has_failed_does_not_look_cancelled_by_its_user(make_queue):
    """S15.8."""

    @task
    async def invert(number: float) -> float:
        return 1 / number

    queue = make_queue(tasks=[invert])
    failing, cancelled = [await queue.enqueue(invert.bind(invert.bind(0).output)) for _ in range(2)]
    await queue.cancel(cancelled)
    await queue.start()
    await queue.wait(failing)
    assert await short(queue, failing) == "Cancelled: an earlier task failed"
    assert await short(queue, cancelled) == "Cancelled"


async def test_a_parent_is_running_while_a_child_is(make_queue):
    """S15.8."""

    @task
    async def child() -> str:
        return await short(queue, job)

    @task
    async def parent() -> list[str]:
        return [child.bind().options(delay=600).output, child.bind().options(name="now").output]

    queue = make_queue(tasks=[child, parent])
    job = await queue.enqueue(parent.bind())
    await queue.start()
    await queue.drain()
    assert [one.result for one in await queue.get_tasks(name="now")] == ["Running"]
    assert await short(queue, job) == "Due in 10 min"


async def test_a_running_task_that_was_cancelled(make_queue):
    """S15.8."""
    queue, handler = make_queue(), Handler(swallows=1)
    task_id = await started(queue, handler)
    await queue.cancel(task_id)
    try:
        assert await short(queue, task_id) == "Cancelling"
    finally:
        handler.released.set()


async def test_a_task_does_not_run_without_a_consumer(make_queue, storage):
    """S15.8."""
    await storage.save(record_of("a", TaskStatus.RUNNING, 1, attempts=1))
    assert await short(make_queue(), "a") == "Interrupted"


@pytest.mark.parametrize("kind", ReasonKind)
async def test_every_reason_has_a_label_that_is_not_compared(make_queue, clock, kind):
    """S15.8."""
    queue = make_queue(work=succeed)
    is_running = kind in (ReasonKind.RUNNING, ReasonKind.HANDED_OFF, ReasonKind.INTERRUPTED)
    plain = attrs.evolve(
        await queue.explain(await queue.enqueue(Work())),
        status=TaskStatus.RUNNING if is_running else TaskStatus.PENDING,
        reasons=(ExplanationReason(kind=kind, name="{long}" * 20, until=clock.now() + HOUR),),
        short="",
    )
    labelled = with_short(plain, clock.now(), has_consumer=True)
    assert 0 < len(pickle.loads(pickle.dumps(labelled)).short) <= 40
    assert (labelled, hash(labelled)) == (plain, hash(plain))
