"""A limit for each key, with hand-offs on a real cluster."""

from datetime import timedelta

from durable_queue import ReasonKind, TaskStatus
from tests.dask.conftest import cuts_connections
from tests.dask.jobs import Job
from tests.helpers.waiting import eventually

pytestmark = cuts_connections


async def test_hand_offs_count_for_their_keys(make, block, tmp_path):
    """S14.10, S21.5: also after a restart, and each leaves its place to the next."""
    queue = await make(max_concurrent=1, limit_by=lambda job: job.name)
    ids = await queue.enqueue_all([Job(str(tmp_path), name) for name in "xxxy"])
    for _ in range(2):
        await queue.stop()
        await queue.start()
        await eventually(queue.health, lambda health: health.handed_off == 2)
        await eventually(lambda: queue.explain(ids[1]), lambda found: "its key" in str(found))
        assert (await queue.explain(ids[3])).reasons[0].kind is ReasonKind.HANDED_OFF
    block.unlink()
    ended = await queue.wait_all(ids, timeout=timedelta(seconds=90))
    assert {task.status for task in ended} == {TaskStatus.COMPLETED}
