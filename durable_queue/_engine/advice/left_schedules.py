"""Warns if a background worker ends although a schedule has a next run."""

from __future__ import annotations

import logging

from durable_queue._core.scheduling import GROUP, next_runs
from durable_queue.storage._boundary import StorageBoundary
from durable_queue.storage._ordering import can_be_claimed
from durable_queue.tasks import TaskStatus

logger = logging.getLogger("durable_queue")

_has_warned = False


async def warn_of_left_schedules(storage: StorageBoundary) -> None:
    """Say which schedules nobody will run, once in a process."""
    global _has_warned  # noqa: PLW0603 - a worker may call `work_until_done` in a loop, also with new queues
    if _has_warned:
        return
    runs = next_runs(await storage.get_by_group(GROUP, status=TaskStatus.PENDING))
    if names := sorted({rule.name for rule, run in runs if can_be_claimed(run)}):
        _has_warned = True
        logger.warning(
            "the worker ends, so these schedules do not run on time: %s; call work_until_done(schedules=True) to "
            "stay for them, or pass schedules=False to leave them without this warning",
            ", ".join(map(repr, names)),
            extra={"task_id": None, "task_type": None},
        )
