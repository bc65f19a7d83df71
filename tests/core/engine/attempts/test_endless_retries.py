"""`retries=math.inf` and `max_attempts=math.inf`."""

import math
import subprocess
import sys
from datetime import timedelta

import pytest

from durable_queue import (
    BlockingQueue,
    MemoryQueueStorage,
    QueueStateError,
    RetryPolicy,
    TaskContext,
    run,
    task,
)
from durable_queue.testing import FakeQueueClock, advance, make_context

STORED = 2**31 - 1


@task(retries=math.inf, retry_if=lambda error: isinstance(error, OSError))
async def send(failures: int, then_refused: bool = False) -> int:
    if (attempt := TaskContext.current().attempt) <= failures:
        raise OSError
    if then_refused:
        raise ValueError
    return attempt


def test_the_policy_holds_an_int_and_its_waits_stay_bounded():
    """S5.2, S5.3."""
    policy = RetryPolicy.exponential(max_attempts=math.inf, initial_delay=1, max_delay=60)

    assert policy.max_attempts == make_context(max_attempts=math.inf).max_attempts == STORED
    assert policy.delay_after(STORED - 1) == timedelta(seconds=60)


@pytest.mark.parametrize("count", [3.0, -math.inf, math.nan])
def test_no_other_float_is_a_count(count):
    with pytest.raises(TypeError, match="max_attempts must be an int"):
        RetryPolicy.fixed(max_attempts=count, delay=1)
    with (
        BlockingQueue(MemoryQueueStorage()) as queue,
        pytest.raises(TypeError, match="retries must be an int"),
    ):
        queue.register(send, retries=count)


def test_no_text_has_the_stored_number(caplog):
    """S5.2."""
    clock = FakeQueueClock()
    with BlockingQueue(MemoryQueueStorage(), tasks=[send], clock=clock) as queue:
        task_id = queue.enqueue(send.bind(20, then_refused=True))
        queue.drain()
        assert "for attempt 2, after OSError" in str(queue.explain(task_id))
        advance(queue, clock, 7200)
        explained, record = queue.explain(task_id), queue.get_task(task_id)

    assert "with ValueError on attempt 21." in str(explained)
    assert "failed (attempt 21): ValueError" in caplog.text
    assert str(STORED) not in repr([explained, record, record.retry_policy])


@pytest.fixture
def stored(tmp_path):
    with BlockingQueue(tmp_path / "queue.db", tasks=[send], clock=FakeQueueClock()) as queue:
        task_id = queue.enqueue(send.bind(1))
        queue.drain()
    return tmp_path / "queue.db", task_id


@pytest.mark.slow
def test_the_command_does_not_show_the_stored_number(stored):
    def output(*arguments):
        return subprocess.check_output([sys.executable, "-m", "durable_queue", *arguments], text=True)

    assert "1/inf" in output("list", stored[0])
    assert str(STORED) not in output("show", *stored)


@pytest.mark.medium
@pytest.mark.parametrize("delay", [0, 60])
def test_run_gives_up_under_a_fake_clock(monkeypatch, delay):
    """S5.2."""
    monkeypatch.setattr("durable_queue._core.engine.client.task_log.MANY_FAILURES", 20)
    call = send.bind(STORED).options(retry_policy=RetryPolicy.fixed(max_attempts=math.inf, delay=delay))
    with pytest.raises(QueueStateError, match=r"'send' has failed 5,000 times .* OSError"):
        run(call, MemoryQueueStorage(), clock=FakeQueueClock())


@pytest.mark.medium
@pytest.mark.parametrize(("most", "is_fake"), [(math.inf, False), (100, True)])
def test_run_goes_on_with_a_real_clock_or_a_finite_count(monkeypatch, most, is_fake):
    """S5.2."""
    monkeypatch.setattr("durable_queue._core.engine.client.task_log.MANY_FAILURES", 5)
    call = send.bind(10).options(retry_policy=RetryPolicy.fixed(max_attempts=most, delay=0))

    assert run(call, MemoryQueueStorage(), clock=FakeQueueClock() if is_fake else None) == 11
