"""The keys of `limit_by` for records that do not have theirs."""

from __future__ import annotations

from durable_queue._core.outputs import argument_results
from durable_queue._core.transaction import Transaction
from durable_queue._engine.registry.task_type import BROKEN_KEY, TaskType
from durable_queue._util.templates import Results
from durable_queue.errors import DecryptionError, PayloadError, TaskNotFoundError
from durable_queue.tasks import StoredTask


async def find_key(tx: Transaction, task: StoredTask, task_type: TaskType) -> str:
    """Return the key of a record; tasks whose arguments cannot be decoded share one."""
    try:
        results = await argument_results(tx, task) if task.takes_outputs else None
    except (DecryptionError, MemoryError, PayloadError, TaskNotFoundError):
        return BROKEN_KEY
    return key_of(task, task_type, results)


def key_of(task: StoredTask, task_type: TaskType, results: Results | None = None) -> str:
    """Return the key of a record, given the results that it takes as arguments."""
    try:
        return task_type.limit_key(task_type.decode(task, results, with_defaults=True))
    except (KeyboardInterrupt, SystemExit):
        raise
    except BaseException:  # noqa: BLE001 - the attempt will fail with it
        return BROKEN_KEY
