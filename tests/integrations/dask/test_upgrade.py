"""A cluster outlives an upgrade of the queue: it keeps its scheduler, and the calls of the earlier release."""

import pickle
import sys

import pytest

from durable_queue._runners.dask.call import unpack_outcome
from durable_queue._runners.remote import RemoteError
from tests.compat.releases import output_of
from tests.helpers.earlier_releases import packages_of
from tests.integrations.dask.conftest import connect
from tests.integrations.dask.jobs import Job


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


async def test_an_updated_worker_runs_a_call_of_0_5_0(cluster, tmp_path):
    """The call has arguments, a task method of a script, a trace and a key."""
    write = """
import sys
from datetime import UTC, datetime
from opentelemetry.trace import INVALID_SPAN
from durable_queue import StoredTask, task
from durable_queue._engine.arguments import Arguments
from durable_queue._runners.dask.call import ClusterCall, pack_call
from durable_queue._telemetry.current_span import CurrentSpan
from durable_queue.encryption import Keys, cipher_of, new_key

class Tool:
    @task
    def double(self, number: int) -> int:
        return 2 * number

record = StoredTask(id="a", type="double", created_at=datetime.now(UTC), payload={})
cipher = cipher_of(Keys([new_key()])).for_marker("double", "a")
arguments = Arguments({"number": 21}, (21,), {})
call = ClusterCall(Tool().double, arguments, record, {}, None, "topic", None, [CurrentSpan(INVALID_SPAN)], cipher)
sys.stdout.buffer.write(pack_call(call))
"""
    data = output_of(write, packages_of("75df17a1"), tmp_path)

    async with connect(cluster) as client:
        outcome = await client.submit(pickle.loads, data)

    assert unpack_outcome(outcome) == (42, None)
