import gc
import itertools
import warnings
from contextlib import AsyncExitStack

import pytest
from distributed import Client

from durable_queue import DurableQueue
from durable_queue.dask import DaskRunner
from durable_queue_sqlite import SqliteQueueStorage
from tests.dask.jobs import Job, work
from tests.dask.servers import Cluster

cuts_connections = pytest.mark.filterwarnings("ignore:unclosed <socket:ResourceWarning")
"""Dask leaves a socket to the garbage collector when a client closes while it connects."""


def connect(cluster):
    return Client(cluster.address, asynchronous=True, set_as_default=False)


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("dask")) as cluster:
        yield cluster
    with warnings.catch_warnings(action="ignore", category=ResourceWarning):
        gc.collect()


@pytest.fixture
def cluster(servers):
    servers.start(2)
    return servers


@pytest.fixture
async def client(cluster):
    """Also checks that the test leaves nothing on the cluster."""
    async with connect(cluster) as client:
        yield client
        if names := await client.list_datasets():
            await client.unpublish_dataset(list(names))
        assert not names


@pytest.fixture
def block(tmp_path):
    (file := tmp_path / "block").touch()
    yield file
    file.unlink(missing_ok=True)


@pytest.fixture
async def make(cluster, tmp_path):
    """Make an idle queue with the type `Job`, whose first tasks have the ids "a" and "b"."""
    async with AsyncExitStack() as stack:

        async def make(storage="queue.db", *, run_in=None, standby=False, slots=4, **options):
            if isinstance(storage, str):
                storage = await stack.enter_async_context(SqliteQueueStorage(tmp_path / storage))
            ids = itertools.chain("ab", map(str, itertools.count()))
            queue = DurableQueue(
                storage, id_generator=ids.__next__, max_concurrent_tasks=slots, standby=standby
            )
            stack.push_async_callback(queue.close)
            queue.register(Job, work, run_in=run_in or DaskRunner(cluster.address), **options)
            return queue

        yield make
