"""A task that keeps closing a gate through `defer_on`."""

import pytest

from durable_queue import DurableQueue, ManualGate, MemoryQueueStorage, task


@task(defer_on={ConnectionError: "network"})
async def download(host: str) -> None:
    if host == "dead":
        raise ConnectionRefusedError


@task(requires={"network"})
async def upload() -> None: ...


@task(requires={"power"})
async def index() -> None: ...


@pytest.fixture
def gate():
    return ManualGate(is_open=False)


@pytest.fixture
async def queue(gate):
    gates = {"network": gate, "power": ManualGate(is_open=False)}
    async with DurableQueue(MemoryQueueStorage(), tasks=[download, upload, index], gates=gates) as queue:
        yield queue


async def reopen(queue, gate, times):
    for _ in range(times):
        gate.open()
        await queue.drain()


@pytest.mark.parametrize("other", [download.bind("alive"), upload.bind()])
async def test_the_fifth_closing_gets_the_only_warning(queue, gate, caplog, other):
    """S14.6."""
    dead = await queue.enqueue(download.bind("dead"))
    await queue.enqueue(other)
    await reopen(queue, gate, 4)
    assert not caplog.messages

    for times in 1, 6:
        await reopen(queue, gate, times)
        [line] = caplog.messages
        assert line.startswith(f"task {dead!r} of type 'download' keeps closing the gate 'network'")
        assert "expected if the gate's only server is down" in line


async def test_there_is_no_warning_until_another_task_waits_for_that_gate(queue, gate, caplog):
    """S14.6."""
    await queue.enqueue(download.bind("dead"))
    await queue.enqueue(index.bind())
    await queue.enqueue(upload.bind(), delay=3600)
    await reopen(queue, gate, 7)
    assert not caplog.messages

    await queue.enqueue(upload.bind())
    await reopen(queue, gate, 1)
    assert len(caplog.messages) == 1


async def test_explain_names_the_task_until_it_has_ended(queue, gate):
    """S14.6."""
    dead, other = await queue.enqueue(download.bind("dead")), await queue.enqueue(upload.bind())
    await reopen(queue, gate, 5)

    explained = await queue.explain(other)
    assert (explained.reasons[0].closed_by, explained.short) == (dead, "Waiting for network")
    assert f"the gate 'network', which task {dead!r} keeps closing" in str(explained)
    assert "which it keeps closing" in str(await queue.explain(dead))

    await queue.cancel(dead)
    assert str(await queue.explain(other)).endswith("waits for the gate 'network' to open.")
