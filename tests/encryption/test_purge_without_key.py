"""A program without the key cannot tell which of the later calls outdates a cancelled one."""

from contextlib import closing

import pytest

from durable_queue import BlockingQueue, TaskStateError, task
from durable_queue.encryption import Keys, new_key


@task
def save(text: str) -> None:
    pass


def test_its_purge_leaves_an_outdated_task_outdated(tmp_path):
    """S6.4."""
    file, keys = tmp_path / "queue.db", Keys([new_key()])
    options = {"deduplication_key": "note", "replace": True}
    with BlockingQueue(file, tasks=[save], encryption=keys) as queue:
        queue.cancel(old := queue.enqueue(save.bind("old"), delay=3600, **options))
        for text in "old", "new":
            queue.wait(queue.enqueue(save.bind(text), **options))

    with closing(BlockingQueue(file)) as keyless:
        keyless.purge()

    with (
        closing(BlockingQueue(file, encryption=keys)) as queue,
        pytest.raises(TaskStateError, match="outdated"),
    ):
        queue.retry(old)
