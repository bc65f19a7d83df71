"""`BlockingQueue.as_completed` (S7.17)."""

import pytest

from durable_queue import QueueClosedError
from durable_queue._core.engine.queue_base import engine_of
from tests.helpers.support import Work
from tests.helpers.waiting import until


def test_it_is_a_plain_iterator(make_queue, storage, clock):
    """S7.17: the ids may come from a generator that uses the queue."""
    queue = make_queue(storage)
    queue.start()
    records = queue.as_completed(queue.enqueue(Work(n), delay=n) for n in (9, 0))

    assert next(records).result == 0
    clock.advance(9)
    assert [task.result for task in records] == [9]


def test_leaving_early_leaves_no_wait(queue):
    """S7.17."""
    queue.start()
    waits = engine_of(queue.asynchronous).notifier.waits
    for _ in queue.as_completed([queue.enqueue(Work(), delay=9), queue.enqueue(Work())]):
        assert waits
        break

    until(lambda: not waits)


def test_a_timeout_and_a_close_end_it(make_queue):
    """S7.17."""
    queue = make_queue(clock=None)
    queue.start()
    ids = [queue.enqueue(Work(), delay=3600), queue.enqueue(Work())]
    with pytest.raises(TimeoutError):
        list(queue.as_completed(ids, timeout=0.01))

    next(records := queue.as_completed(ids))
    queue.close()
    with pytest.raises(QueueClosedError):
        next(records)
