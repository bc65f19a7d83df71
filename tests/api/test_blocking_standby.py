"""A blocking standby whose storage cannot be opened, because its server is down (S19.1)."""

import gc
import signal
from types import SimpleNamespace
from unittest.mock import AsyncMock, patch

import pytest

from durable_queue import FakeQueueClock, MemoryQueueStorage, RunState, StorageError
from durable_queue._api.threads.loop_thread import LoopThread


class Away(MemoryQueueStorage):
    """Its first openings fail."""

    def __init__(self, failures, kind="unreachable"):
        super().__init__()
        self.failures, self.kind, self.openings = failures, kind, 0

    async def __aenter__(self):
        self.openings += 1
        if self.openings <= self.failures:
            raise StorageError("away", kind=self.kind)
        return self

    async def __aexit__(self, *_):
        await self.close()


short_pauses = patch("durable_queue._core.engine.lifecycle.server_wait.PAUSE", 0.001)


@pytest.mark.parametrize("kind", ["unreachable", "too_many_connections"])
@short_pauses
@pytest.mark.medium
def test_the_start_waits_for_the_server_and_keeps_nothing_of_its_tries(make_queue, kind, caplog):
    def count_threads():
        gc.collect()
        return sum(type(one) is LoopThread for one in gc.get_objects())

    before = count_threads()
    queue = make_queue(Away(5, kind), standby=True)
    queue.start()
    assert queue.run_state is RunState.RUNNING
    [message] = caplog.messages
    assert message.startswith("the start waits for the storage")
    assert count_threads() <= before + 1


@pytest.mark.parametrize(
    ("kind", "standby"), [("login_refused", True), ("missing", True), ("unreachable", False)]
)
def test_other_errors_and_other_queues_raise_at_once(make_queue, kind, standby):
    with pytest.raises(StorageError):
        make_queue(Away(1, kind), standby=standby).start()


@short_pauses
def test_the_wait_ends_although_the_clock_of_the_queue_stands_still(make_queue, monkeypatch):
    monkeypatch.setattr("durable_queue._core.engine.lifecycle.server_wait.PATIENCE", 0.01)
    queue = make_queue(storage := Away(1000), standby=True)
    with pytest.raises(StorageError, match="away"):
        queue.start()
    storage.failures = 0
    queue.start()


@short_pauses
def test_the_opening_and_the_lock_share_the_time_of_one_start(make_queue, monkeypatch):
    """The time stands still, so it is the sum of the pauses: ten for each start."""
    monkeypatch.setattr("durable_queue._core.engine.lifecycle.server_wait.SystemQueueClock", FakeQueueClock)
    monkeypatch.setattr("durable_queue._core.engine.lifecycle.server_wait.PATIENCE", 0.0095)
    queue = make_queue(storage := Away(6), standby=True)
    storage.acquire_consumer = acquire = AsyncMock(side_effect=StorageError("away", kind="unreachable"))
    for tries in 5, 11:
        acquire.reset_mock()
        with pytest.raises(StorageError, match="away"):
            queue.start()
        assert acquire.await_count == tries


@pytest.mark.parametrize(
    ("end", "error"),
    [
        (lambda queue: queue.stop(), StorageError),
        (lambda queue: queue.close(), StorageError),
        (lambda _: signal.raise_signal(signal.SIGINT), KeyboardInterrupt),
    ],
    ids=["stop", "close", "ctrl_c"],
)
def test_the_wait_can_be_ended(make_queue, monkeypatch, end, error):
    queue = make_queue(Away(1), standby=True)
    monkeypatch.setattr(
        "durable_queue._core.engine.lifecycle.server_wait.ServerWait._pause_after", lambda *_: end(queue) or 0
    )
    with pytest.raises(error):
        queue.start()
    assert queue.run_state is RunState.IDLE


@short_pauses
def test_the_start_tries_for_ten_seconds(make_queue, monkeypatch):
    """By a clock that gains a second with each try."""
    storage = Away(1000)
    seconds = SimpleNamespace(monotonic=lambda: storage.openings)
    monkeypatch.setattr("durable_queue._core.engine.lifecycle.server_wait.SystemQueueClock", lambda: seconds)

    with pytest.raises(StorageError, match="away"):
        make_queue(storage, standby=True).start()

    assert storage.openings == 10
