"""The default reference of a hand-off never repeats, on a clock that stands still (S9.3)."""

import asyncio

import attrs
import pytest

from durable_queue import HandOffError, ManualGate, StoredTask
from durable_queue.testing import crash
from tests.core.engine.common import NOW, SECOND, memory_only, tries
from tests.helpers.support import ThirteenMethodStorage, Work


class OwnColumns(ThirteenMethodStorage):
    """Stores only the fields that the contract demands."""

    async def update(self, task):
        await super().update(attrs.evolve(task, started_at=None, attempts_reset=False))


class AsJson(ThirteenMethodStorage):
    async def update(self, task):
        await super().update(StoredTask.from_json(task.to_json()))


async def check_references(make_queue, storage, how):
    """Let attempts 1 and 2 hand off, set the count back, and so on three times."""
    references, taken, gate, disturbance = [], asyncio.Event(), ManualGate(), []

    async def work(task, context):
        if disturbance == ["postpone"]:
            disturbance.clear()
            context.postpone(delay=SECOND)
            return
        references.append(context.hand_off())
        if disturbance:
            taken.set()
            if disturbance.pop() == "defer":
                raise ConnectionError
            await asyncio.Event().wait()

    async def start():
        queue = make_queue(storage=storage, rerun_interrupted=True)
        queue.add_gate("network", gate)
        queue.register(Work, work, requires=["network"], defer_on={ConnectionError: "network"})
        await queue.start()
        return queue

    async def fail():
        await queue.drain()
        for stale in references[:-1]:
            with pytest.raises(HandOffError, match="another reference"):
                await queue.complete_hand_off(task_id, reference=stale)
        assert await queue.fail_hand_off(task_id, "failed", reference=references[-1])

    queue = await start()
    task_id = await queue.enqueue(Work(), retry_policy=tries(2 if how == "retry" else 10))
    for _ in range(3):
        await fail()
        await queue.drain()
        taken.clear()
        if how != "retry":
            disturbance.append(how)
        await fail()
        if how in ("stop", "crash"):
            await taken.wait()
            await (crash(queue) if how == "crash" else queue.stop(grace=NOW))
            queue = await start()
        await queue.drain()
        gate.open()
        if how in ("retry", "postpone"):
            await queue.retry(task_id)
    assert references[:2] == [f"{task_id}:1", f"{task_id}:2"]
    assert len(set(references)) == len(references) >= 6


@pytest.mark.parametrize("how", ["retry", "postpone", "defer", "crash", "stop"])
async def test_a_stale_report_is_refused_after_attempts_were_set_back(make_queue, storage, how):
    await check_references(make_queue, storage, how)


@memory_only
@pytest.mark.parametrize(
    ("adapter", "how"),
    [(AsJson, "stop"), *((OwnColumns, how) for how in ("retry", "postpone", "defer", "crash"))],
)
async def test_on_adapters_that_encode_records_themselves(make_queue, adapter, how):
    await check_references(make_queue, adapter(), how)
