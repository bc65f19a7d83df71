"""An enqueuer reads the encrypted arguments of a cancelled task to tell an equal call from another."""

import sqlite3
from contextlib import closing

import pytest

from durable_queue import BlockingQueue, TaskStateError, task
from durable_queue.encryption import Keys, new_key
from durable_queue_sqlite import SqliteEnqueuer


@task
def remind(text: str) -> None:
    pass


def test_a_call_with_other_arguments_is_refused_and_not_dropped(tmp_path):
    """S22.6."""
    file = tmp_path / "queue.db"
    with (
        BlockingQueue(file, tasks=[remind], encryption=Keys([new_key()])) as queue,
        closing(sqlite3.connect(file)) as db,
    ):
        queue.cancel(first := queue.enqueue(remind.bind("at 10"), key="meeting", delay=3600))

        with db:
            assert SqliteEnqueuer(db, queue).enqueue(remind.bind("at 10"), key="meeting") == first
            with pytest.raises(TaskStateError, match="delete the task first"):
                SqliteEnqueuer(db, queue).enqueue(remind.bind("at 11"), key="meeting")
