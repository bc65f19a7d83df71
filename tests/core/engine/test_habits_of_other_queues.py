"""What is right in another queue gets an error that names our way."""

import re

import pytest

from durable_queue import BlockingQueue, DurableQueue, MemoryQueueStorage, UnknownTaskTypeError, task


@task
def resize(width: int) -> None:
    pass


@pytest.mark.parametrize(
    ("mistake", "kind", "advice"),
    [
        (lambda queue: queue.enqueue(resize, 3), TypeError, "enqueue(function.bind(...))"),
        (lambda queue: queue.enqueue(resize, width=3), TypeError, "enqueue(function.bind(...))"),
        (lambda queue: queue.enqueue(resize, args=(3,)), TypeError, "enqueue(function.bind(...))"),
        (lambda queue: queue.enqueue(resize.bind(1), resize.bind(2)), TypeError, "enqueue_all"),
        (lambda queue: queue.enqueue([resize.bind(1)]), UnknownTaskTypeError, "enqueue_all"),
        (lambda queue: queue.enqueue(map(resize.bind, [1]), delay=1), UnknownTaskTypeError, "enqueue_all"),
    ],
)
def test_an_enqueue_names_bind_or_enqueue_all_and_stores_nothing(mistake, kind, advice):
    with BlockingQueue(MemoryQueueStorage(), tasks=[resize]) as queue:
        with pytest.raises(kind, match=re.escape(advice)):
            mistake(queue)

        assert queue.get_tasks() == []


def test_a_plain_with_names_both_ways():
    with pytest.raises(TypeError, match=r"async with.*BlockingQueue"), DurableQueue(MemoryQueueStorage()):
        pass
