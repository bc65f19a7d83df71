"""Warns of a retry or a cancel after which old arguments of a replacing call will run (S6.17)."""

from __future__ import annotations

from durable_queue._core.outdated import OutdatedSearch
from durable_queue._core.transaction import Transaction
from durable_queue._engine.loop.parts import Parts
from durable_queue._engine.notices import Notice, Notices, earlier_call_goes_on, retry_is_outdated
from durable_queue.storage._ordering import order_key
from durable_queue.tasks import StoredTask, TaskStatus

_READS_PER_PERIOD = 50_000
"""How many records the checks of retries may read. Without a bound, a loop of retries would take quadratic time."""

_PERIOD = 60.0


class StaleCalls:
    """The warnings of one queue object."""

    def __init__(self, parts: Parts) -> None:
        self._clock = parts.clock
        # Not those of the registry, because a program can retry and cancel tasks without registering their functions.
        self._notices: dict[str, Notices] = {}
        self._reads_left, self._period_began = _READS_PER_PERIOD, parts.clock.monotonic()

    async def check_retry(self, tx: Transaction, mark: int) -> None:
        """Warn if a retry has reopened an outdated task since a mark of the journal."""
        if (now := self._clock.monotonic()) - self._period_began >= _PERIOD:
            self._reads_left, self._period_began = _READS_PER_PERIOD, now
        ids = {id_ for id_, task, _, _ in tx.journal[mark:] if task and (task.is_replacing or task.parent_id)}
        if ids and self._reads_left > 0:
            before = Transaction(tx.storage, tx.now)
            tasks, search = await before.get_many(ids), OutdatedSearch(before, budget=self._reads_left)
            if outdated := await search.among(tasks.values()):
                first = min((tasks[task_id] for task_id in outdated), key=order_key)
                self._warn(first, retry_is_outdated(first.id, outdated[first.id]))
            self._reads_left -= search.cost

    async def check_cancel(self, tx: Transaction, task_id: str) -> None:
        """Warn if a replacing call has been cancelled, and an earlier call of its key waits for its next attempt."""
        if (task := tx.records.get(task_id)) and task.is_replacing:
            for earlier in (await tx.get_many(task.own_dependencies)).values():
                if earlier.status in (TaskStatus.RETRY_SCHEDULED, TaskStatus.PENDING):
                    self._warn(task, earlier_call_goes_on(earlier.id))

    def _warn(self, task: StoredTask, notice: Notice) -> None:
        self._notices.setdefault(task.type, Notices(task.type)).warn(notice)
