"""Replaces the sleep that stands for work in the examples, so that a test decides when a task ends."""

import os
import time
from pathlib import Path

from durable_queue import StorageError
from durable_queue._engine import standby
from durable_queue_sqlite import SqliteQueueStorage


def work(context):
    """Record the call, then run for as long as the file `busy` exists."""
    with Path("calls").open("a") as calls:
        calls.write(f"{context.task_id} {os.getpid()}\n")
    time.sleep(0.02)
    while Path("busy").exists():
        context.raise_if_cancelled()
        time.sleep(0.02)


class Remote(SqliteQueueStorage):
    """Stands for a storage whose server is down for as long as the file `down` exists."""

    async def __aenter__(self):
        standby.SERVER_PATIENCE = 0
        if os.access("down", os.F_OK):
            raise StorageError("no answer", kind="unreachable")
        return await super().__aenter__()
