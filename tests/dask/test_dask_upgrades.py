"""A cluster outlives an upgrade of the queue: it keeps its scheduler, and the calls that were under way."""

import pickle
import sys
from datetime import timedelta

import pytest

from durable_queue import RetryPolicy
from durable_queue.dask import _watch as watch
from tests.dask.conftest import connect
from tests.dask.jobs import Job

NAMES_A_MODULE_THAT_IS_GONE = b"cdurable_queue._gone\nname\n."


async def test_the_scheduler_imports_nothing_of_the_queue(make, cluster, tmp_path):
    def imported():
        return [name for name in sys.modules if name.startswith("durable_queue")]

    queue = await make()
    await queue.start()
    await queue.result(await queue.enqueue(Job(str(tmp_path))))

    async with connect(cluster) as client:
        assert await client.run_on_scheduler(imported) == []


@pytest.mark.parametrize(
    "sent",
    [NAMES_A_MODULE_THAT_IS_GONE, pickle.dumps((NAMES_A_MODULE_THAT_IS_GONE, None))],
    ids=["call", "outcome"],
)
async def test_what_another_release_has_packed_costs_one_attempt(make, tmp_path, monkeypatch, sent):
    first, pack_call = [sent], watch.pack_call
    monkeypatch.setattr(watch, "pack_call", lambda call: first.pop() if first else pack_call(call))
    queue = await make()
    await queue.start()
    policy = RetryPolicy.fixed(max_attempts=2, delay=timedelta(0))

    ended = await queue.wait(await queue.enqueue(Job(str(tmp_path)), retry_policy=policy))

    assert (ended.status.value, ended.attempts) == ("completed", 2)
