"""The queue's end of `StorageListener`."""

from __future__ import annotations

from collections.abc import Callable, Collection

import attrs

from durable_queue._engine.calls.dispatch import Dispatcher
from durable_queue._engine.calls.waits import Waits
from durable_queue._engine.loop.arrivals import Arrivals
from durable_queue._engine.loop.consumer_lock import ConsumerLock
from durable_queue._engine.loop.housekeeping import Housekeeping
from durable_queue._engine.loop.timers import Timers
from durable_queue._engine.run_status import RunStatus
from durable_queue._util.loops import call_in
from durable_queue.capabilities import ExternalChanges, StorageListener


@attrs.define(kw_only=True, eq=False, repr=False)
class ConsumerListener(StorageListener):
    """Carries the calls of a storage, and of other queues on the same storage object, into the consumer's loop."""

    _status: RunStatus
    _lock: ConsumerLock
    _timers: Timers
    _housekeeping: Housekeeping
    _arrivals: Arrivals
    _dispatcher: Dispatcher
    _waits: Waits
    # It calls `Lifecycle.lock_lost`, with `stays_open`.
    _on_lock_lost: Callable[[bool], Callable[[], bool]]

    def wake(self, waiting: Collection[str] = ()) -> None:
        if self._lock.loop is not None:
            call_in(self._lock.loop, self._wake, list(waiting))

    def announce(self, changes: ExternalChanges) -> None:
        # It is kept at once, so that the write which has found a task publishes the arrival before the start.
        self._arrivals.add(changes)
        if self._status.loop is not None:
            call_in(self._status.loop, self._publish, changes)

    def lock_lost(self, *, stays_open: bool = False) -> Callable[[], bool]:
        return self._on_lock_lost(stays_open)

    def reconnected(self) -> None:
        self._waits.look_again()

    def _wake(self, waiting: list[str]) -> None:
        # The poll is due also during a start, which may be past its own look at the store.
        self._timers.mark_poll_due()
        self._housekeeping.note_unseen_changes(waiting)

    def _publish(self, changes: ExternalChanges) -> None:
        if self._status.is_started:
            self._arrivals.publish()
        elif changes.has_requests and self._lock.is_ours and not self._status.is_starting:
            # A stopped queue has kept the lock for abandoned handlers. A start takes the requests itself.
            self._dispatcher.notice_requests()
