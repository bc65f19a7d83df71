"""The state of a queue as a whole: its run state, its consumer, its load."""

from __future__ import annotations

import os
import platform
import sys
from collections.abc import Mapping
from datetime import datetime, timedelta
from enum import Enum
from pathlib import Path
from typing import TYPE_CHECKING, Any

import attrs

from durable_queue._compat.records import state_of, unpickle
from durable_queue.clock import SystemQueueClock
from durable_queue.letters import DeadLetter as DeadLetter
from durable_queue.letters import DeadReason as DeadReason
from durable_queue.letters import ReplayResult as ReplayResult
from durable_queue.tasks import format_instant

__all__ = [
    "AttemptDurations",
    "Consumer",
    "DeadLetter",
    "DeadReason",
    "DrainResult",
    "Explanation",
    "ExplanationReason",
    "GroupExplanation",
    "Outage",
    "ProgressReport",
    "QueueHealth",
    "ReasonKind",
    "RecoveryReport",
    "ReplayResult",
    "RunState",
    "Survey",
]

if TYPE_CHECKING:
    from durable_queue.explanations import Explanation, ExplanationReason, GroupExplanation, ReasonKind
else:

    def __getattr__(name: str) -> object:
        # Earlier releases had the classes of explanations here. Most programs never load them.
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from durable_queue import explanations  # noqa: PLC0415

        return getattr(explanations, name)

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__} - {"TYPE_CHECKING", "__dir__", "__getattr__"})


class RunState(Enum):
    """The lifecycle state of a queue."""

    IDLE = "idle"
    """Not started, or stopped: nothing runs."""
    RUNNING = "running"
    """Tasks start as they become ready."""
    PAUSED = "paused"
    """Running handlers continue; no new task starts."""
    STOPPING = "stopping"
    """Waiting for running handlers to end."""
    STANDBY = "standby"
    """Started while another queue consumes the storage; it takes over when that queue releases the consumer lock."""


@attrs.frozen(kw_only=True)
class Outage:
    """Why tasks that were handed off to a cluster cannot go on.

    Attributes:
        description: the cause, such as ``the Dask cluster tcp://host:8786 has no workers``.
        since: when the consumer first saw tasks wait because of it.
    """

    description: str
    since: datetime

    def to_json(self) -> dict[str, Any]:
        """Return a JSON object."""
        return {"description": self.description, "since": format_instant(self.since)}

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> Outage:
        """Return the outage that `to_json` has encoded."""
        return cls(description=data["description"], since=datetime.fromisoformat(data["since"]))


@attrs.frozen(kw_only=True)
class Consumer:
    """The process that holds the consumer lock.

    `pid`, `host`, `since` and `program` are None if the process has not recorded them, as with release 0.1.

    Attributes:
        pid: its process id.
        host: the name of its computer or container.
        since: when it acquired the lock.
        program: the name of its script, without arguments.
        is_borrowed: whether it holds a temporary lock, for one call, and runs no tasks.
        is_stopped: whether its queue has stopped, and keeps the lock until a handler ends.
        outage: as in its `QueueHealth`.
        is_confirmed: false if this user may not read the lock, so that there may be no such process.
        storage_fault: what is wrong, as in `QueueHealth`, if its last write has failed. Only SQLite tells this, and
            not of a lock.
        is_stopping: whether its queue is waiting for running tasks in order to stop. Only SQLite tells this.
    """

    pid: int | None = None
    host: str | None = None
    since: datetime | None = None
    program: str | None = None
    is_borrowed: bool = False
    is_stopped: bool = False
    outage: Outage | None = None
    is_confirmed: bool = True
    storage_fault: str | None = None
    is_stopping: bool = attrs.field(default=False, eq=False, repr=False)

    __getstate__ = state_of
    __setstate__ = unpickle

    @classmethod
    def of_this_process(cls, *, is_borrowed: bool = False) -> Consumer:
        """Return what a storage records when it takes the lock."""
        return cls(
            pid=os.getpid(),
            host=platform.node(),
            since=SystemQueueClock().now(),
            program=Path(sys.argv[0].removesuffix("__main__.py") if sys.argv else sys.executable).name,
            is_borrowed=is_borrowed,
        )

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> Consumer:
        """Return the holder that `to_json` has encoded; an unknown process if that is malformed."""
        try:
            return cls(
                pid=data["pid"],
                host=data["host"],
                since=datetime.fromisoformat(data["since"]),
                program=data["program"],
                is_borrowed=data["borrowed"],
                is_stopped=data.get("stopped", False),
                is_stopping=data.get("stopping", False),
                outage=Outage.from_json(data["outage"]) if "outage" in data else None,
                storage_fault=data.get("storageFault"),
            )
        except (ValueError, LookupError, TypeError):
            return cls()

    def __str__(self) -> str:
        if not self.is_confirmed:
            return "an unknown process, if any (this user may not read the lock)"
        if self.since is None:
            return "an unknown process"
        details = f"{self.program} on {self.host}, since {self.since:%Y-%m-%d %H:%M:%S %Z}"
        if self.is_stopped:
            details += "; its queue has stopped, but a handler still runs"
        return f"process {self.pid} ({details})"

    def to_json(self) -> dict[str, Any]:
        """Return a JSON object."""
        since = self.since and format_instant(self.since)
        return {
            "pid": self.pid,
            "host": self.host,
            "since": since,
            "program": self.program,
            "borrowed": self.is_borrowed,
            **({"stopped": True} if self.is_stopped else {}),
            **({"stopping": True} if self.is_stopping else {}),
            **({"outage": self.outage.to_json()} if self.outage else {}),
            **({} if self.is_confirmed else {"confirmed": False}),
            **({"storageFault": self.storage_fault} if self.storage_fault else {}),
        }


@attrs.frozen(kw_only=True)
class ProgressReport:
    """The latest progress that a task reported.

    Attributes:
        fraction: from 0 to 1.
        message: what it is doing, or None.
        at: when it was reported.
    """

    fraction: float
    message: str | None = attrs.field(default=None, repr=False)
    at: datetime


@attrs.frozen(kw_only=True)
class Survey:
    """Counts of a storage's unfinished tasks at an instant; see `QueueStorage.survey`.

    Attributes:
        ready: pending or retryScheduled, due, and not held.
        scheduled: pending or retryScheduled, due later, and not held.
        waiting: waiting for a dependency, held or not.
        running: running, and not handed off.
        handed_off: running, and handed off to external work.
        held: held, whatever the status.
        ready_since: when the longest-waiting ready task became ready, or None. A task becomes ready at its last
            change or at its due time, whichever is later.
        file_bytes: the size of the file, where there is one.
        log_bytes: the size of the write-ahead log beside it.
        warning: a warning about the storage for the operator, or None.
    """

    ready: int = 0
    scheduled: int = 0
    waiting: int = 0
    running: int = 0
    handed_off: int = 0
    held: int = 0
    ready_since: datetime | None = None
    file_bytes: int | None = None
    log_bytes: int | None = None
    warning: str | None = None


@attrs.frozen(kw_only=True)
class RecoveryReport:
    """How the last `start` recovered the tasks that were running when their process ended.

    Attributes:
        at: when it began.
        duration: how long it took.
        retried: how many run again, at once or later.
        failed: how many failed permanently.
        cancelled: how many were cancelled, because cancellation had been requested.
    """

    at: datetime
    duration: timedelta
    retried: int = 0
    failed: int = 0
    cancelled: int = 0

    def to_json(self) -> dict[str, Any]:
        """Return a JSON object."""
        return {
            "at": format_instant(self.at),
            "durationSeconds": self.duration.total_seconds(),
            "retried": self.retried,
            "failed": self.failed,
            "cancelled": self.cancelled,
        }


@attrs.frozen(kw_only=True)
class AttemptDurations:
    """How long the latest attempts of a type have taken.

    Attributes:
        attempts: the sample size.
        failed: how many of them failed.
        p50: the median.
        p95: the 95th percentile.
    """

    attempts: int
    failed: int
    p50: timedelta
    p95: timedelta

    def to_json(self) -> dict[str, Any]:
        """Return a JSON object."""
        return {
            "attempts": self.attempts,
            "failed": self.failed,
            "p50Seconds": self.p50.total_seconds(),
            "p95Seconds": self.p95.total_seconds(),
        }


@attrs.frozen(kw_only=True)
class QueueHealth:
    """A snapshot of a queue's health; see `DurableQueue.health`.

    Task counts come from the storage and are None if that query failed.

    Attributes:
        at: when the snapshot was taken.
        run_state: what the queue is doing.
        slots_used: how many slots are taken.
        slots_allowed: how many there are. After the number was lowered, more than these may still be taken.
        ready: how many tasks could start now if slots, limits and gates allowed it.
        scheduled: how many are due later.
        waiting: how many wait for a dependency.
        held: how many are held, whatever their status.
        handed_off: how many are handed off to external work.
        oldest_ready_age: the longest current wait of a ready task, or None. It grows when tasks arrive faster than
            they are processed.
        throughput: finished attempts per second over the last minute.
        durations: how long attempts take, by type name.
        storage_failures: how often in a row a storage operation of the worker has failed; normally 0.
        storage_fault: what is wrong with the storage, or None: the `StorageError.kind` of that failure, of the question
            to the consumer, or of the count. It is ``"record_locked"`` for a `RecordLockedError`, ``"certificate"``
            for a TLS certificate that is refused or missing, and ``"other"`` for an error of another class.
            Later releases may add values.
        recovery: what the last start has recovered; None before the first.
        file_bytes: the size of the storage's file; None where there is none.
        log_bytes: the size of the write-ahead log beside it.
        warning: a warning about the storage for the operator, or None: why the consumer gave no answer, the
            `storage_fault` in words, or a SQLite version that can corrupt a file with several writers.
        consumer: the other process that consumes the storage, if there is one. Run state, slots, throughput, durations,
            failures and recovery are then its own, unless `is_storage_only`.
        outage: why tasks on a cluster cannot go on, or None; of several, the oldest.
    """

    at: datetime
    run_state: RunState
    slots_used: int
    slots_allowed: int
    ready: int | None = None
    scheduled: int | None = None
    waiting: int | None = None
    held: int | None = None
    handed_off: int | None = None
    oldest_ready_age: timedelta | None = None
    throughput: float
    durations: Mapping[str, AttemptDurations]
    storage_failures: int
    recovery: RecoveryReport | None
    file_bytes: int | None = None
    log_bytes: int | None = None
    warning: str | None = None
    consumer: Consumer | None = None
    outage: Outage | None = None
    storage_fault: str | None = None

    @property
    def is_storage_only(self) -> bool:
        """Whether this is stored state only, because no queue that runs tasks has answered."""
        return self.run_state in (RunState.IDLE, RunState.STANDBY)

    def to_json(self) -> dict[str, Any]:
        """Return a JSON object, for a health endpoint: camelCase keys, durations in seconds."""
        age = self.oldest_ready_age
        optional: dict[str, Any] = {} if self.warning is None else {"warning": self.warning}
        if self.consumer is not None:
            optional |= {"consumer": self.consumer.to_json(), "storageOnly": self.is_storage_only}
        if self.outage is not None:
            optional["outage"] = self.outage.to_json()
        if self.storage_fault is not None:
            optional["storageFault"] = self.storage_fault
        return {
            "at": format_instant(self.at),
            "runState": self.run_state.value,
            "slotsUsed": self.slots_used,
            "slotsAllowed": self.slots_allowed,
            "ready": self.ready,
            "scheduled": self.scheduled,
            "waiting": self.waiting,
            "held": self.held,
            "handedOff": self.handed_off,
            "oldestReadySeconds": None if age is None else age.total_seconds(),
            "throughput": self.throughput,
            "durations": {name: durations.to_json() for name, durations in self.durations.items()},
            "storageFailures": self.storage_failures,
            "recovery": None if self.recovery is None else self.recovery.to_json(),
            "fileBytes": self.file_bytes,
            "logBytes": self.log_bytes,
            **optional,
        }


@attrs.frozen(kw_only=True)
class DrainResult:
    """Counts of the tasks that remain after `DurableQueue.drain`.

    Attributes:
        scheduled: tasks that are due later, or that wait for a rate limit or a gate.
        waiting: tasks that wait for a dependency.
        handed_off: tasks that wait for external work.
        held: tasks that are held, whatever their status.
    """

    scheduled: int
    waiting: int
    handed_off: int
    held: int
