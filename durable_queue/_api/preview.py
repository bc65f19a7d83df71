"""`Preview`: what calls would change, worked out by the real rules and never stored."""

from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping
from datetime import datetime
from typing import Any

from durable_queue._core.functions.enqueue_options import checked_reschedule_options
from durable_queue._core.model.tasks import StoredTask, TaskStatus
from durable_queue._core.rules import cancelling, deleting, holding
from durable_queue._core.rules.outdated import Bookmark
from durable_queue._core.rules.reopening import Chosen, retry
from durable_queue._core.rules.rescheduling import reschedule
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.rules.witnesses import Witnesses
from durable_queue._core.storage.boundary import StorageBoundary
from durable_queue._core.storage.interface import QueueStorage
from durable_queue._core.util.checks import check_id_or_group, check_name, instant_before
from durable_queue._core.util.times import Duration


class Preview:
    """A dry run, from `DurableQueue.preview`. Its methods change nothing that is stored.

    Each method returns and raises what the queue's method would, and sees the changes of the calls before it. Await the
    calls one at a time. With a `BlockingQueue`, pass them to `BlockingQueue.call`. A dry run needs neither the
    consumer's lock nor write permission.
    """

    def __init__(
        self, storage: QueueStorage, now: datetime, *, _open: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        boundary = storage if isinstance(storage, StorageBoundary) else StorageBoundary(storage)
        self._tx = Transaction(boundary, now)
        self._open = _open
        self._bookmark = Bookmark()

    @property
    def changes(self) -> Mapping[str, StoredTask | None]:
        """The records as they would be, by id, dependents included; None for one that would be deleted."""
        return self._tx.records

    async def cancel(self, task_id: str) -> bool:
        """See `DurableQueue.cancel`."""
        answer, _ = await self._try(cancelling.cancel(self._tx, check_name(task_id, "task_id")))
        return answer

    async def cancel_group(self, group: str) -> int:
        """See `DurableQueue.cancel_group`."""
        count, _ = await self._try(cancelling.cancel_group(self._tx, check_name(group, "group")))
        return count

    async def retry(
        self, task_id: str, *, dependents: bool = True, causes: bool = False, fresh: bool = False
    ) -> str:
        """See `DurableQueue.retry`."""
        check_name(task_id, "task_id")
        return await self._try(
            retry(
                self._tx,
                task_id,
                retry_policy=None,
                dependents=dependents,
                causes=causes,
                fresh=fresh,
                bookmark=self._bookmark,
            )
        )

    async def hold(self, task_id: str | None = None, *, group: str | None = None) -> int:
        """See `DurableQueue.hold`."""
        check_id_or_group(task_id, group)
        count, _ = await self._try(holding.hold(self._tx, task_id, group))
        return count

    async def release(self, task_id: str | None = None, *, group: str | None = None) -> int:
        """See `DurableQueue.release`."""
        check_id_or_group(task_id, group)
        return await self._try(holding.release(self._tx, task_id, group))

    async def reschedule(
        self,
        task_id: str,
        *,
        delay: Duration | None = None,
        run_at: datetime | None = None,
        priority: int | None = None,
    ) -> str:
        """See `DurableQueue.reschedule`. It needs no encryption key.

        The first extra run of a schedule gets the id ``"extra run"``, the next one ``"extra run 2"``, and so on.
        """
        check_name(task_id, "task_id")
        delay, run_at, priority = checked_reschedule_options(delay, run_at, priority)
        # Extra runs are the only tasks that a preview adds.
        extra_id = f"extra run {len(self._tx.new) + 1}" if self._tx.new else "extra run"
        return await self._try(
            reschedule(self._tx, task_id, delay=delay, run_at=run_at, priority=priority, extra_id=extra_id)
        )

    async def purge(
        self,
        *,
        statuses: Collection[TaskStatus | str] = frozenset({TaskStatus.COMPLETED}),
        older_than: Duration | datetime | None = None,
        cache: bool = False,  # noqa: ARG002 - cached results are not counted
    ) -> int:
        """See `DurableQueue.purge`."""
        not_after, total = instant_before(self._tx.now, older_than, "older_than"), 0
        for status in deleting.purgeable(statuses):
            after, witnesses = None, Witnesses()
            while True:
                count, after = await self._try(
                    deleting.purge_batch(self._tx, status, witnesses, not_after=not_after, after=after)
                )
                total += count
                if after is None:
                    break
        return total

    async def _try[T](self, rule: Coroutine[Any, Any, T]) -> T:
        mark = len(self._tx.journal)
        try:
            if self._open is not None:
                await self._open()
            return await rule
        except BaseException:
            # Python would warn of a rule that was never awaited because the storage did not open.
            rule.close()
            self._tx.undo(mark)
            raise


async def retry_keeping_time(
    preview: Preview,
    task_id: str,
    *,
    dependents: bool,
    causes: bool,
    fresh: bool,
    without: Collection[str] = (),
) -> None:
    """Try out the retry of a task that a filter has chosen. This is for the library's own modules.

    A cancelled task keeps its earliest start, and a task with `in_order` must not outdate an earlier failure.
    """
    tx = preview._tx  # noqa: SLF001 - the same module
    await preview._try(  # noqa: SLF001 - as above
        retry(
            tx,
            task_id,
            retry_policy=None,
            dependents=dependents,
            causes=causes,
            fresh=fresh,
            chosen=Chosen(without),
        )
    )
