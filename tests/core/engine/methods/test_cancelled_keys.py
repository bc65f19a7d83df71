"""The warning about an enqueue whose key leads to a task that the same queue has cancelled (S22.6)."""

import pytest

from durable_queue import TaskGraph
from tests.core.engine.common import HOUR, memory_only, run_all, with_mailbox
from tests.core.engine.handlers import succeed
from tests.helpers.support import Work

WARNING = "a call of 'work' will not run, because its key belongs to a task that this queue has cancelled"


@pytest.fixture
def queue(make_queue):
    return make_queue(work=succeed)


def warnings(caplog):
    return [message.partition(";")[0] for message in caplog.messages]


@memory_only
@pytest.mark.parametrize("by_group", [False, True])
async def test_a_cancel_and_an_enqueue_with_its_key_get_one_warning(queue, caplog, by_group):
    first = await queue.enqueue(Work(), key="SECRET", group="SECRET", delay=HOUR)
    await (queue.cancel_group("SECRET") if by_group else queue.cancel(first))

    for _ in range(2):
        assert await queue.enqueue(Work(), key="SECRET", group="SECRET") == first

    assert warnings(caplog) == [WARNING]
    assert "SECRET" not in caplog.text


@memory_only
async def test_the_key_of_a_graph_counts_too(queue, caplog):
    graph = TaskGraph()
    graph.add(Work(), name="only")
    await queue.cancel((await queue.enqueue_graph(graph, key="k"))["only"])

    await queue.enqueue_graph(graph, key="k")

    assert warnings(caplog) == [WARNING]


@with_mailbox
async def test_a_queue_that_is_not_the_consumer_warns_too(make_queue, queue, caplog):
    await make_queue(work=succeed).start()
    await queue.cancel(await queue.enqueue(Work(), key="k", delay=HOUR))

    await queue.enqueue(Work(), key="k")

    assert warnings(caplog) == [WARNING]


@memory_only
@pytest.mark.parametrize("then", ["retry", "delete"])
async def test_a_task_that_is_retried_or_deleted_after_its_cancel_runs(queue, caplog, then):
    first = await queue.enqueue(Work(), key="k")
    await queue.cancel(first)
    await getattr(queue, then)(first)

    await queue.enqueue(Work(), key="k")
    await run_all(queue)
    await queue.enqueue(Work(), key="k")

    assert ((await queue.get_task(first)).status.value, caplog.messages) == ("completed", [])


@memory_only
async def test_a_deduplication_key_is_free_after_a_cancel(queue, caplog):
    first = await queue.enqueue(Work(), deduplication_key="k", group="g")
    await queue.cancel_group("g")

    assert await queue.enqueue(Work(), deduplication_key="k", group="g") != first
    assert caplog.messages == []


@memory_only
async def test_a_program_that_starts_again_is_not_warned(make_queue, queue, caplog):
    await queue.cancel(await queue.enqueue(Work(), key="k"))

    await make_queue(work=succeed).enqueue(Work(), key="k")

    assert caplog.messages == []


@memory_only
async def test_only_the_latest_cancels_are_remembered(queue, caplog, monkeypatch):
    monkeypatch.setattr("durable_queue._core.engine.advice.cancelled_keys.MOST_CANCELS", 2)
    for key in "abc":
        await queue.cancel(await queue.enqueue(Work(), key=key))

    await queue.enqueue(Work(), key="a")
    assert caplog.messages == []
    await queue.enqueue(Work(), key="b")
    assert warnings(caplog) == [WARNING]
