"""Declare a schedule whose runs a function makes. Such a function cannot be sent to another process."""

from __future__ import annotations

import asyncio
from datetime import timedelta

from durable_queue._core import scheduling
from durable_queue._core.scheduling import TaskFactory
from durable_queue._core.transaction import Transaction
from durable_queue._engine.methods.dispatch import Dispatcher
from durable_queue._engine.methods.operation_base import Target
from durable_queue.errors import QueueInUseError
from durable_queue.schedules import ScheduleRule
from durable_queue.tasks import StoredTask

TRIES, TRY_AFTER = 20, 0.1
"""How often, and how many seconds apart, a standby looks for the schedule: both copies may have just started."""


async def schedule_function(
    target: Target,
    dispatcher: Dispatcher,
    rule: ScheduleRule,
    factory: TaskFactory,
    expires_in: timedelta | None,
) -> StoredTask:
    """Create or update the schedule, and return its next run. A standby only finds the one that the consumer has.

    Raises:
        QueueInUseError: another queue is the consumer, and this one lacks ``standby=True`` or wants other times.
    """
    for _ in range(TRIES):
        try:
            return await dispatcher.with_contents.change(
                lambda tx: scheduling.set_up(tx, rule, factory, expires_in),
                lambda _: target.consumer.housekeeping.set_factory(rule.name, factory),
            )
        except QueueInUseError as error:
            if not target.options.standby:
                raise QueueInUseError(
                    "another queue consumes this storage; a function cannot be sent there, so schedule a task"
                ) from error
        # Otherwise the schedule would repeat its last task after a take-over.
        target.consumer.housekeeping.set_factory(rule.name, factory)
        if run := await scheduling.find(Transaction(target.storage, target.clock.now()), rule, expires_in):
            return run
        await asyncio.sleep(TRY_AFTER)
    raise QueueInUseError(
        f"the consumer has no schedule {rule.name!r} with these times, and this standby cannot send it a function; "
        "schedule a task, or stop the consumer before this program declares the schedule"
    )
