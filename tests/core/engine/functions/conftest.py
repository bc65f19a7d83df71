import pytest

from tests.core.engine.functions import samples


@pytest.fixture(autouse=True)
def _forget():
    for collection in samples.calls, samples.broken, samples.returns, samples.gates:
        collection.clear()


@pytest.fixture
def result_of(make_queue):
    """Return the result of a call from a new queue, which knows the function of the call and the other ones."""

    async def run(call, *others, **options):
        async with make_queue(tasks=[call.function.decorated, *others], **options) as queue:
            return await queue.result(await queue.enqueue(call))

    return run


@pytest.fixture
async def wide_queue(make_queue):
    """The same with five slots."""
    queue = make_queue(tasks=samples.ALL, max_concurrent_tasks=5)
    await queue.start()
    yield queue
    await queue.stop(grace=0)


@pytest.fixture
async def queue(make_queue):
    """A started queue with one slot and the sample functions."""
    queue = make_queue(tasks=samples.ALL)
    await queue.start()
    yield queue
    await queue.stop(grace=0)
