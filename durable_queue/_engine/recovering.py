"""The recovery of a queue that has just become the consumer (S7.1)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial

from durable_queue._core.recovery import recover_batch
from durable_queue._core.transaction import Page, Transaction
from durable_queue._engine.loop.worker import Worker
from durable_queue._engine.loop.writer import Writer
from durable_queue.tasks import StoredTask, TaskStatus


async def recover_all(worker: Worker, writer: Writer, check_lock: Callable[[], None]) -> Counter[TaskStatus]:
    """Conclude the interrupted tasks and take on the open hand-offs; return how many tasks got each status."""

    async def recover(tx: Transaction, after: StoredTask | None) -> tuple[Page, list[TaskStatus]]:
        recovered = await recover_batch(
            tx,
            after=after,
            rule_for=worker.registry.interruption_of,
            random_fraction=worker.draw_jitter,
            keep_failures=worker.keep_failures,
        )
        # The running tasks may be those of the next consumer.
        check_lock()
        return recovered

    statuses: Counter[TaskStatus] = Counter()
    after = None
    worker.outages.clear()
    while True:
        (tasks, after), became = await writer.submit(partial(recover, after=after))
        statuses.update(became)
        for task in tasks:
            worker.timers.add_deadline(task)
            worker.outages.check_watched(
                task, worker.runners.by_type.get(task.type), is_registered=task.type in worker.registry.types
            )
        if after is None:
            return statuses
