"""The waits of a start: for a call to give the consumer lock back, and as a standby for the server or the lock."""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Awaitable, Callable
from datetime import timedelta

from durable_queue._engine.faults import Faults
from durable_queue._util.storage_faults import name_with_cause
from durable_queue.clock import QueueClock, SystemQueueClock, TimerHandle
from durable_queue.errors import EncryptionError, QueueInUseError, StorageClosedError, StorageError
from durable_queue.mailbox import REQUEST_TIMEOUT, Mailbox

logger = logging.getLogger("durable_queue")

TRY_EVERY = timedelta(milliseconds=500)

CONFIRMATIONS, CONFIRM_AFTER = 5, 0.02
"""How often in a row, and how many seconds apart, a holder must look like a consumer: it names itself only after it
has taken the lock."""

SERVER_PATIENCE, SERVER_PAUSE = 10.0, 0.25
"""For how many seconds the start of a standby tries to reach the storage's server, and how many seconds apart."""


class ServerWait:
    """Says whether the start of a queue is tried again after an error of the storage (S19.1).

    It counts real time: a server does not return by a fake clock, which nobody may be there to advance.

    Args:
        is_standby: whether the queue has ``standby=True``; no other one waits.
    """

    def __init__(self, *, is_standby: bool) -> None:
        self._is_standby = is_standby
        self._clock = SystemQueueClock()
        self._began = self._clock.monotonic()
        self._pauses = 0

    def pause_after(self, error: StorageError) -> float:
        """Return the seconds until the next try, or raise the error if there is none."""
        # The pauses count too, because freezegun can stop the time.
        waited = max(self._clock.monotonic() - self._began, self._pauses * SERVER_PAUSE)
        is_away = error.kind in ("unreachable", "too_many_connections")
        if not (self._is_standby and is_away) or waited >= SERVER_PATIENCE:
            raise error
        if not self._pauses:
            logger.warning("the start waits for the storage, which failed with %s", name_with_cause(error))
        self._pauses += 1
        return SERVER_PAUSE


async def acquire_with_retry(
    acquire: Callable[[], Awaitable[None]], mailbox: Mailbox, gives_up: Callable[[float], bool]
) -> None:
    """Take the lock, waiting while it is held for one call.

    Raises:
        QueueInUseError: a started queue holds it, or `gives_up` is true of the seconds waited.
    """
    refusals = 0
    for tries in itertools.count():
        try:
            await acquire()
            break
        except QueueInUseError:
            holder = await mailbox.consumer()
            refusals = 0 if holder is not None and holder.is_borrowed else refusals + 1
            if refusals == CONFIRMATIONS or gives_up(tries * CONFIRM_AFTER):
                raise
            if tries == round(REQUEST_TIMEOUT / CONFIRM_AFTER):
                logger.warning("the start still waits for %s to finish a call", holder)
        await asyncio.sleep(CONFIRM_AFTER)


async def acquire_after_calls(acquire: Callable[[], Awaitable[None]], mailbox: Mailbox) -> None:
    """Take the lock as a standby: wait a moment for one call, because at the next try there may be another.

    Raises:
        QueueInUseError: a started queue holds it, or calls go on doing so.
    """
    for _ in range(round(TRY_EVERY.total_seconds() / CONFIRM_AFTER)):
        try:
            return await acquire()
        except QueueInUseError:
            holder = await mailbox.consumer()
            if holder is None or not holder.is_borrowed:
                raise
        await asyncio.sleep(CONFIRM_AFTER)
    return await acquire()


class Standby:
    """Tries to take over until that succeeds (S19.1).

    Attributes:
        timer: the timer for the next try, if one is armed.
        is_paused: whether the queue takes over paused.
    """

    def __init__(self, clock: QueueClock, faults: Faults) -> None:
        self.timer: TimerHandle | None = None
        self.is_paused = self._has_named_key = False
        self._clock = clock
        self._faults = faults
        self._trying: asyncio.Task[None] | None = None

    def start(self, take_over: Callable[[], Awaitable[None]]) -> None:
        """Call `take_over` at intervals until it does not raise."""

        def fire() -> None:
            self.timer, self._trying = None, asyncio.Task(self._try(take_over), name="durable_queue standby")

        self.timer = self._clock.call_later(TRY_EVERY, fire)

    def stop(self) -> None:
        """Stop trying; a take-over that is under way gives the lock back."""
        for pending in (self.timer, self._trying):
            if pending is not None:
                pending.cancel()
        self.timer = self._trying = None

    async def _try(self, take_over: Callable[[], Awaitable[None]]) -> None:
        try:
            await take_over()
        except Exception as error:  # noqa: BLE001 - any error of an adapter is a fault of the storage
            if isinstance(error, EncryptionError) and not self._has_named_key:
                self._has_named_key = True
                logger.warning("this standby cannot take over: %s", error)
            if not isinstance(error, QueueInUseError | StorageClosedError):
                self._faults.report("start", error)
            if self._trying is asyncio.current_task():
                self.start(take_over)
        else:
            logger.info("the consumer has gone, and this standby has taken over")
