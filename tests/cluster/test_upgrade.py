"""A cluster outlives an upgrade of the queue: it keeps its scheduler, and the calls of the earlier release."""

import pickle
import sys

import pytest

from durable_queue._runners.dask.call import unpack_outcome
from durable_queue._runners.remote import RemoteError
from tests.cluster.conftest import connect
from tests.cluster.jobs import Job


def test_an_error_that_names_the_earlier_module_keeps_its_class_and_text():
    data = pickle.dumps(RemoteError(KeyError("missing")), protocol=0)
    earlier = data.replace(b"durable_queue._runners.remote", b"durable_queue._engine.remote")
    assert earlier != data

    value, _ = unpack_outcome(earlier)

    assert repr(value.rebuild().error) == "KeyError('missing')"


def test_the_function_of_an_earlier_call_is_found_and_fails_that_call():
    run_call = pickle.loads(b"cdurable_queue._engine.cluster_call\nrun_call\n.")

    with pytest.raises(RuntimeError, match="an earlier release"):
        run_call(b"")


async def test_the_scheduler_imports_nothing_of_the_queue(make, cluster, tmp_path):
    def imported():
        return [name for name in sys.modules if name.startswith("durable_queue")]

    queue = await make()
    await queue.start()
    await queue.result(await queue.enqueue(Job(str(tmp_path))))

    async with connect(cluster) as client:
        assert await client.run_on_scheduler(imported) == []
