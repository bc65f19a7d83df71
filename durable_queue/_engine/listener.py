"""The queue's end of `StorageListener`."""

from __future__ import annotations

from collections.abc import Callable, Collection

from durable_queue._engine.loop.worker import Worker
from durable_queue._engine.loop.writer import Writer
from durable_queue._util.loops import call_in
from durable_queue.capabilities import ExternalChanges, StorageListener


class ConsumerListener(StorageListener):
    """Carries the calls of a storage, and of other queues on the same storage object, into the consumer's loop.

    Args:
        writer: publishes what is announced.
        worker: is woken.
        on_requests: takes requests while the worker is not started.
        on_lock_lost: stops consuming; its argument is `stays_open`.
        on_reconnected: reads again the tasks that are waited for.
    """

    def __init__(
        self,
        writer: Writer,
        worker: Worker,
        *,
        on_requests: Callable[[], None],
        on_lock_lost: Callable[[bool], Callable[[], bool]],
        on_reconnected: Callable[[], None],
    ) -> None:
        self._writer = writer
        self._worker = worker
        self._on_requests = on_requests
        self._on_lock_lost = on_lock_lost
        self._on_reconnected = on_reconnected

    def wake(self, waiting: Collection[str] = ()) -> None:
        if self._writer.lock.loop is not None:
            call_in(self._writer.lock.loop, self._wake, list(waiting))

    def announce(self, changes: ExternalChanges) -> None:
        # Kept at once, so that the write which has found a task publishes its arrival before its start.
        self._writer.arrivals.add(changes)
        if self._worker.status.loop is not None:
            call_in(self._worker.status.loop, self._publish, changes)

    def lock_lost(self, *, stays_open: bool = False) -> Callable[[], bool]:
        return self._on_lock_lost(stays_open)

    def reconnected(self) -> None:
        self._on_reconnected()

    def _wake(self, waiting: list[str]) -> None:
        # Also during a start, which may be past its own look at the store.
        self._worker.timers.mark_poll_due()
        self._worker.invalidate(waiting)

    def _publish(self, changes: ExternalChanges) -> None:
        if self._worker.status.is_started:
            self._writer.arrivals.publish()
        elif changes.has_requests:
            self._on_requests()
