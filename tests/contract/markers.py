"""What the fixture `write_marker` returns for the two built-in storages."""

import sqlite3
from contextlib import closing

from durable_queue._core.storage.memory import Marker
from durable_queue.tasks import effect_key


async def mark_in_memory(storage, task, result_text):
    inner = getattr(storage, "inner", storage)
    inner._markers[task.type, effect_key(task)] = Marker(task.id, task.created_at, result_text)


async def mark_in_file(path, storage, task, result_text, *, prefix=""):
    """Commit through another connection, as a handler does."""
    with closing(sqlite3.connect(path)) as connection, connection:
        connection.execute(
            f"INSERT INTO {prefix}completion_markers (type, idempotency_key, task_id, made_at, result) "
            "VALUES (?, ?, ?, 0, ?)",
            (task.type, effect_key(task), task.id, result_text),
        )
