"""The pauses that `RetryAfter` begins (S14.16), and whether they help (S14.18).

A pause is for a whole type, or for one of its keys of `limit_by`. To the claims it is a rate that is used up. It is
kept only in memory, like the starts of a rate.

A task is *throttled* if its last attempt has raised `RetryAfter`. Many servers let only a few requests through after a
pause, so the other throttled tasks are throttled again. They keep their retries, unless the pauses seem to be useless.
A pause *has helped* if the call of a throttled task returns after it. An accepted request takes much longer than a
refused one. So no further pause counts as useless until the calls that were under way at the last count have ended.

A pause may also be useless because quicker tasks always take the request that it has earned. So after the last pauses
that are free, a throttled task is *tried alone*: no other task starts while it runs.
"""

from __future__ import annotations

import logging
from datetime import datetime, timedelta
from typing import NamedTuple

import attrs

from durable_queue._core.transaction import Transaction
from durable_queue._engine.limits.rates import PRUNE_THRESHOLD, microseconds
from durable_queue._util.times import utc_time
from durable_queue.clock import EPOCH, QueueClock
from durable_queue.tasks import StoredTask, TaskStatus

logger = logging.getLogger("durable_queue")

MOST_USELESS = 10
"""After how many useless pauses in a row each `RetryAfter` uses up a retry."""

ALONE_AFTER = 5
"""After how many useless pauses in a row a throttled task is tried alone."""

LONG_PAUSE = timedelta(hours=1)
"""A longer pause gets a line in the log."""

_KEEPS_COUNT_FOR = timedelta(days=1)
"""How long after its last pause a key keeps its count of useless pauses at least."""

_MICROSECOND = timedelta(microseconds=1)


class Pause(NamedTuple):
    """One pause.

    Attributes:
        until: when it ends, in `microseconds`.
        ends_at: when it ends by the wall clock, at which the retry of the throttled task is due.
    """

    until: int
    ends_at: datetime


_NO_PAUSE = Pause(0, EPOCH)


@attrs.define(eq=False)
class _Server:
    """What is known of the server behind one type, or behind one of its keys.

    Attributes:
        pause: the latest one, which may have ended.
        asked_by: the ids of the tasks that have begun or met that pause with their own `RetryAfter`.
        is_logged: whether the log has a line about that pause.
        useless: how many pauses in a row have not helped.
        running: the ids of its throttled tasks that are running again.
        awaited: those of them that were running when the last useless pause was counted.
    """

    pause: Pause = _NO_PAUSE
    asked_by: set[str] = attrs.Factory(set)
    is_logged: bool = False
    useless: int = 0
    running: set[str] = attrs.Factory(set)
    awaited: set[str] = attrs.Factory(set)

    @property
    def tries_alone(self) -> bool:
        """Whether no other task may start beside a throttled one."""
        return ALONE_AFTER <= self.useless < MOST_USELESS


class Pauses:
    """The pauses of one queue. The key None stands for all tasks of a type."""

    def __init__(self, clock: QueueClock) -> None:
        self._clock = clock
        self._servers: dict[tuple[str, str | None], _Server] = {}
        # By id, for the tasks in `_Server.running`.
        self._server_of: dict[str, _Server] = {}
        self._prune_at = PRUNE_THRESHOLD
        self._early_ends = 0
        self._clock_offset = self._read_clock_offset()

    # When a pause holds

    def begin(self, task: StoredTask, key: str | None, ends_at: datetime) -> None:
        """Pause the type of a task or one of its keys, unless it has a longer pause already."""
        now, length = microseconds(self._clock), ends_at - self._clock.now()
        if len(self._servers) >= self._prune_at:
            self._prune(now)
        pause, current = Pause(now + length // _MICROSECOND, ends_at), self.get(task.type, key, now)
        server = self._servers.setdefault((task.type, key), _Server())
        if current is None:
            server.asked_by, server.is_logged = set(), False
        if current is None or pause.until > current.until:
            server.pause = pause
        server.asked_by.add(task.id)
        if length > LONG_PAUSE and not server.is_logged:
            server.is_logged = True
            _log_long_pause(task, ends_at, is_for_key=key is not None)

    def end(self, task_id: str) -> bool:
        """End the pause that a task has asked for, and return whether there was one."""
        now = microseconds(self._clock)
        for server in self._servers.values():
            if task_id in server.asked_by and self._pause_of(server, now):
                server.pause = Pause(now, self._clock.now())
                self._early_ends += 1
                return True
        return False

    def get(self, name: str, key: str | None, now: int) -> Pause | None:
        """Return the pause that was begun for exactly this type and key, unless it has ended."""
        server = self._servers.get((name, key))
        return None if server is None else self._pause_of(server, now)

    def keeps_back(self, task: StoredTask) -> bool:
        """Whether the function of a task must not be called now."""
        now = microseconds(self._clock)
        return any(self.get(task.type, key, now) for key in (None, task.limit_key))

    def count_early_ends(self) -> int:
        """Return a number that changes whenever a pause may end sooner than `get` has said."""
        offset, self._clock_offset = self._clock_offset, self._read_clock_offset()
        # The two clocks are not read at the same instant, so a smaller difference means nothing.
        if self._clock_offset > offset + 1:
            self._early_ends += 1
        return self._early_ends

    def _read_clock_offset(self) -> float:
        return self._clock.now().timestamp() - self._clock.monotonic()

    def _pause_of(self, server: _Server, now: int) -> Pause | None:
        until, ends_at = server.pause
        if until <= now:
            return None
        # The monotonic clock stops while the computer sleeps, but the server's clock goes on.
        until = min(until, now + (ends_at - self._clock.now()) // _MICROSECOND)
        return Pause(until, ends_at) if until > now else None

    def _prune(self, now: int) -> None:
        since = now - _KEEPS_COUNT_FOR // _MICROSECOND
        self._servers = {
            owner: server
            for owner, server in self._servers.items()
            if server.running or server.pause.until > (since if server.useless else now)
        }
        self._prune_at = max(PRUNE_THRESHOLD, 2 * len(self._servers))

    # Whether the pauses help

    def count_refusal(self, task: StoredTask, key: str | None) -> int | None:
        """Count an attempt that has raised `RetryAfter`. A second call for the same attempt gives the same answer.

        Returns:
            The number of useless pauses in a row, if the attempt uses up no retry; otherwise None.
        """
        if not _is_throttled(task, attempts_before=task.attempts - 1):
            return None
        server = self._servers.setdefault((task.type, key), _Server())
        self._note_running(task, server)
        if not server.awaited:
            server.useless += 1
            server.awaited = set(server.running)
        return server.useless if server.useless < MOST_USELESS else None

    def is_tried_alone(self, task: StoredTask) -> bool:
        """Whether no other task of its type or key may start once a ready task has started."""
        server = self._server_for(task)
        return (
            server is not None and server.tries_alone and _is_throttled(task, attempts_before=task.attempts)
        )

    def has_lone_call(self, name: str, key: str | None) -> bool:
        """Whether a task of exactly this type and key is being tried alone."""
        server = self._servers.get((name, key))
        return server is not None and server.tries_alone and bool(server.running)

    def observe(self, tx: Transaction) -> bool:
        """Follow the attempts of throttled tasks in a stored transaction, and return whether one has ended."""
        has_ended = False
        for task_id, task, event, _ in tx.journal:
            if task is not None and task.status is TaskStatus.RUNNING:
                is_tried_again = event == "started" and _is_throttled(task, attempts_before=task.attempts - 1)
                if is_tried_again and (server := self._server_for(task)):
                    self._note_running(task, server)
            elif server := self._server_of.pop(task_id, None):
                server.running.discard(task_id)
                server.awaited.discard(task_id)
                if task is not None and _has_returned(task):
                    server.useless = 0
                has_ended = True
        return has_ended

    def forget_attempts(self) -> None:
        """Stop waiting for the attempts that are under way, because the queue has dropped them."""
        for server in self._server_of.values():
            server.running.clear()
            server.awaited.clear()
        self._server_of.clear()

    def _server_for(self, task: StoredTask) -> _Server | None:
        return self._servers.get((task.type, task.limit_key)) or self._servers.get((task.type, None))

    def _note_running(self, task: StoredTask, server: _Server) -> None:
        self._server_of.setdefault(task.id, server).running.add(task.id)


def _is_throttled(task: StoredTask, *, attempts_before: int) -> bool:
    """Whether the last attempt of a task that has ended has raised `RetryAfter`, given the number of those."""
    # After a `retry` or a postponement, the failure belongs to an earlier series of attempts.
    return attempts_before > 0 and task.last_failure is not None and task.last_failure.is_throttled


def _has_returned(task: StoredTask) -> bool:
    """Whether the attempt that has just ended has called its function, and that has returned."""
    is_completed = task.status is TaskStatus.COMPLETED and not task.skipped
    return is_completed or task.children is not None or task.is_postponed


def _log_long_pause(task: StoredTask, ends_at: datetime, *, is_for_key: bool) -> None:
    logger.warning(
        "no task of type %r starts until %s%s, because task %r has raised RetryAfter; "
        "to end that pause, retry that task",
        task.type,
        utc_time(ends_at),
        " with the same key of limit_by" if is_for_key else "",
        task.id,
        extra={"task_id": task.id, "task_type": task.type},
    )
