"""What a killed program has left only in its relay log. A reader does not see that in the records."""

from collections.abc import Sequence

from durable_queue._core.model.tasks import TaskStatus
from durable_queue._core.rules.relay_entries import replay
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.storage.boundary import StorageBoundary
from durable_queue._core.util.times import EPOCH
from durable_queue._operator.display import describe_count, short_id


async def describe_unstored(storage: StorageBoundary, log: Sequence[bytes]) -> str | None:
    """Return a sentence about the tasks that only a log shows as completed; None without any. Nothing is written."""
    await replay(tx := Transaction(storage, EPOCH), log)
    tasks = [task for task in tx.records.values() if task is not None]
    if not (completed := sum(task.status is TaskStatus.COMPLETED for task in tasks)):
        return None
    running = ", ".join(short_id(task.id) for task in tasks if task.status is TaskStatus.RUNNING)
    return (
        f"the last program has completed {describe_count(completed, 'more task')} than the records say; the next "
        f"start or change stores that from the file that ends with -relay{running and f'. It was running {running}'}"
    )
