"""A cluster outlives an upgrade of the queue: it keeps its scheduler."""

import sys

from tests.dask.conftest import connect
from tests.dask.jobs import Job


async def test_the_scheduler_imports_nothing_of_the_queue(make, cluster, tmp_path):
    def imported():
        return [name for name in sys.modules if name.startswith("durable_queue")]

    queue = await make()
    await queue.start()
    await queue.result(await queue.enqueue(Job(str(tmp_path))))

    async with connect(cluster) as client:
        assert await client.run_on_scheduler(imported) == []
