"""Every exception of the package, in one tree under `DurableQueueError`.

Details that a program can act on are attributes; the message says what went wrong and what to do.
No message contains a payload, a result, a key or a group. The one exception is `StoredTraceback`.
"""

import math
from collections.abc import Sequence
from datetime import UTC, timedelta
from typing import Literal
lazy from email.utils import parsedate_to_datetime

StorageErrorKind = Literal[
    "full",
    "locked",
    "denied",
    "damaged",
    "missing",
    "unreachable",
    "login_refused",
    "too_many_connections",
    "other",
]
"""The values of `StorageError.kind`."""

FailureKind = Literal[
    "error",
    "payload",
    "unknown_type",
    "dependency",
    "cancelled",
    "expired",
    "interrupted",
    "stopped",
    "parked",
    "parked_and_held",
]
"""Where a `TaskFailure` comes from. "error" is what a handler raised or outside work reported, whatever its class, or a
timeout. The others are the queue's own, and "payload" includes a result or children that cannot be stored.
"parked_and_held" is that of a parked parent that is also held on request."""

# It ends the stored traceback of a "payload" failure, so that the kind is known on an adapter that drops `kind`.
PAYLOAD_NOTE = "The queue raised this while it converted the task's payload or result.\n"

STEPS_NOT_DECLARED = (
    "this storage keeps no steps; use a built-in storage, or make the steps a chain of tasks. "
    "An adapter has to declare Capability.STEPS, which needs Capability.ATOMIC"
)
"""The text of a handler's error is usually kept out of messages and the log. This one is the queue's own."""

WHY_NOT_STORED = "if the id is right, retention, purge or delete has removed the task"

WAYS_BESIDE_CONSUMER = (
    "to read or to enqueue, use a queue without starting it, which in a with block needs start=False; "
    "to run tasks, stop the other queue, or wait for its end with standby=True"
)

SHORT_ID_LENGTH = 8


def is_short_id(text: object) -> bool:
    """Whether a text looks like the end of a generated id, which is all that most messages show."""
    return isinstance(text, str) and len(text) == SHORT_ID_LENGTH and not text.strip("0123456789abcdef")


def why_not_stored(task_id: str) -> str:
    """Return the end of the message about an id that no stored task has."""
    if not is_short_id(task_id):
        return WHY_NOT_STORED
    return (
        "messages show only the end of an id, and this call needs the whole id, which "
        f"find_tasks({task_id!r}) finds; {WHY_NOT_STORED}"
    )


class DurableQueueError(Exception):
    """The base class of the library's errors."""


class QueueStateError(DurableQueueError):
    """The queue cannot do this now.

    For example, the queue is in the wrong state, or the call comes from another event loop or from inside a task.
    """


class QueueClosedError(QueueStateError):
    """The queue has been closed. To go on, make a new queue with the same storage."""


class QueueInUseError(DurableQueueError):
    """Another queue consumes this storage, so the call changes nothing.

    Either this queue cannot start, or the other queue has not taken a request.
    """


class TaskNotFoundError(DurableQueueError, LookupError):
    """No stored task has this id.

    Attributes:
        task_id: the id that was not found.
    """

    def __init__(self, task_id: str, message: str | None = None) -> None:
        super().__init__(message or f"no task with id {task_id!r} is stored; {why_not_stored(task_id)}")
        self.task_id = task_id


class TaskAlreadyExistsError(DurableQueueError, ValueError):
    """A task with this id is already stored.

    Attributes:
        task_id: the id that is taken.
    """

    def __init__(self, task_id: str) -> None:
        super().__init__(f"a task with id {task_id!r} is already stored")
        self.task_id = task_id


class TaskStateError(DurableQueueError):
    """The state of the task or of its attempt does not allow this. The message says why."""


class StoredTraceback(DurableQueueError):  # noqa: N818 - it only shows a traceback
    """The stored traceback of a task's error. It is the ``__cause__`` of a `TaskFailedError`."""


class UnknownTaskTypeError(DurableQueueError, LookupError):
    """No task class, task function or handler is registered for this type."""


class DuplicateTaskTypeError(DurableQueueError, ValueError):
    """The type name or the task class is already registered."""


class PayloadError(DurableQueueError, ValueError):
    """Arguments or a result cannot be stored, would not come back as they are, or cannot be decoded.

    Attributes:
        path: where the value is, such as ``$.items[3].price``. The error never includes the value itself.
        reason: what is wrong with the value.
    """

    def __init__(self, message: str, path: str = "$") -> None:
        super().__init__(f"{path}: {message}")
        self.path = path
        self.reason = message


class DependencyCycleError(DurableQueueError, ValueError):
    """The nodes of a graph have a circular dependency.

    Attributes:
        cycle: the names in the cycle, in order; each depends on the next and the last on the first.
    """

    def __init__(self, cycle: Sequence[str]) -> None:
        ring = " -> ".join([*cycle, cycle[0]])
        super().__init__(f"dependencies form a cycle: {ring}; nothing was stored")
        self.cycle = tuple(cycle)


class DependencyFailedError(DurableQueueError):
    """The task ended because one of its dependencies or children did not complete.

    This error is not raised to a caller. Its name appears in the task's `last_failure.error_type`.
    """


class TaskCancelledError(DurableQueueError):
    """The task was cancelled on request. A task may also raise this error to cancel itself."""


_UNIX_TIMES_ABOVE = 1e9
"""As a length this is 31 years, and as a time it lies in 2001."""


class RetryAfter(DurableQueueError):  # noqa: N818 - the name of the HTTP header
    """Raise this in a task when a server asks for a pause, as with the status 429.

    No call of the function starts until the pause has ended. With `limit_by`, only the calls of the same key wait.
    The attempt fails and uses up a retry, so the function needs `retries`. `retry_if` and `retry_delay` are not asked.
    A task that is throttled again uses up no further retry, until 25 pauses in a row have let no call through. Such
    useless pauses last at least a wait that doubles, up to a minute. A task that was refused five times in a row gets a
    short head start over the others, which `explain` shows as the limit "RetryAfter". A pause outlasts a restart.

    Args:
        seconds: a number, a timedelta, or the text of a ``Retry-After`` header, which may be an HTTP date. A number
            above 10⁹ is a Unix time. The pause is the wait of the retry policy if this is None, an unreadable text, a
            past time, negative, or the text "0". The number 0 gives no pause.

    Attributes:
        seconds: the length of the pause; None if it was given as a date or a Unix time, or is left to the policy.
        timestamp: the Unix time at which the pause ends, if that was given; otherwise None.

    Raises:
        TypeError: `seconds` is of another type.
    """

    # Both are numbers, because the report of a hand-off carries an error's attributes as plain JSON.
    seconds: float | None = None
    timestamp: float | None = None

    def __init__(self, seconds: float | timedelta | str | None = None) -> None:
        if isinstance(seconds, str):
            self.seconds = _seconds_in(seconds)
            self.timestamp = _timestamp_in(seconds) if self.seconds is None else None
        elif isinstance(seconds, timedelta):
            self.seconds = seconds.total_seconds()
        elif hasattr(seconds, "__float__") and seconds is not None:
            self.seconds = float(seconds)
        elif seconds is not None:
            raise TypeError(
                "RetryAfter takes a number of seconds, a timedelta or the text of the header, "
                f"not {type(seconds).__name__}"
            )
        if self.seconds is None or math.isnan(self.seconds) or self.seconds < 0:
            # A time that seems to have passed is most likely due to a clock that is ahead of the server's.
            self.seconds = None
        elif _UNIX_TIMES_ABOVE < self.seconds < math.inf and not isinstance(seconds, timedelta):
            self.seconds, self.timestamp = None, self.seconds
        super().__init__(self.seconds)

    def __str__(self) -> str:
        return "the server has asked for a pause" + (
            "" if self.seconds is None else f" of {self.seconds:.10g} s"
        )


def _seconds_in(header: str) -> float | None:
    try:
        seconds = float(header)
    except ValueError:
        return None
    # A server that rounds down says 0 during its last second. Without a wait, that second would use up all retries.
    return seconds if 0 < seconds < math.inf else None


def _timestamp_in(header: str) -> float | None:
    try:
        date = parsedate_to_datetime(header)
    except OverflowError, ValueError:
        return None
    return date.replace(tzinfo=date.tzinfo or UTC).timestamp()


class TaskInterruptedError(DurableQueueError):
    """The process ended while the task was running, or a stop cut off a function that must not run twice.

    This error is not raised to a caller. Its name appears in the task's `last_failure.error_type`.
    """


class TaskStoppedError(DurableQueueError):
    """The task was running and did not end when its queue was stopped. The record says so until the next start.

    This error is not raised to a caller. Its name appears in the task's `last_failure.error_type`.
    """


class TaskParkedError(DurableQueueError):
    """This program cannot run the task, so the task waits for a program that can.

    This error is not raised to a caller. Its name appears in the task's `last_failure.error_type`.
    """


class TaskExpiredError(DurableQueueError):
    """The task had not started by its expiry time, or had not succeeded by its `try_until`.

    This error is not raised to a caller. Its name appears in the task's `last_failure.error_type`.
    """


class TaskTimeoutError(DurableQueueError, TimeoutError):
    """The attempt took longer than the ``timeout`` of its function.

    This error is not raised to a caller. Its name appears in the task's `last_failure.error_type`.
    Middleware may see it.
    """


class EffectDoneError(DurableQueueError):
    """Another task has already done this effect, so your transaction must be rolled back.

    Let the error propagate from your function. The task then completes as skipped.

    Attributes:
        result_text: the other task's result as JSON, or None.
    """

    def __init__(self, task_id: str, result_text: str | None = None) -> None:
        super().__init__(
            f"the effect of task {task_id!r} has been done by another task with its type and idempotency key; "
            "roll the transaction back"
        )
        self.result_text = result_text


class EncryptionError(DurableQueueError):
    """The program lacks the keys that the storage needs, or has other keys. Nothing was lost.

    Attributes:
        task_id: the task that the error is about, or None. If an attempt of that task or of a dependent ends with this
            error, the attempt does not count, and its task is parked.
    """

    def __init__(self, message: str, task_id: str | None = None) -> None:
        super().__init__(message)
        self.task_id = task_id


class DecryptionError(EncryptionError):
    """One stored text cannot be decrypted. Its key is missing, or the text was altered or moved."""


class HandOffError(DurableQueueError):
    """The task is not handed off, or has another reference than the report gives. Or the outside work has failed."""


class HandOffExpiredError(HandOffError):
    """The deadline of a hand-off has passed without a report.

    This error is not raised to a caller. Its name appears in the task's `last_failure.error_type`.
    """


class StorageError(DurableQueueError):
    """A call to the storage has failed. The ``__cause__`` is the storage's own error, if there is one.

    A call that raises this error may have stored its change anyway.

    Args:
        args: the message, which says what has failed and what to do.
        kind: the value of the attribute `kind`.

    Attributes:
        kind: what is wrong, for programs that explain it in their own words.

            * ``"full"``: no space is left.
            * ``"locked"``: another program holds a lock.
            * ``"denied"``: a permission is missing, or the disk or the server is read-only.
            * ``"damaged"``: the stored data is damaged.
            * ``"missing"``: the file, its folder, the database or the schema is gone.
            * ``"unreachable"``: the server does not answer, or takes no connections now.
            * ``"login_refused"``: the server does not accept the user or the password.
            * ``"too_many_connections"``: the server or its pool has no connection to spare.
            * ``"other"``: anything else.
    """

    kind: StorageErrorKind = "other"

    _fault: str | None = None
    """What the log and `health` report in place of `kind`, where they can be more exact."""

    def __init__(self, *args: object, kind: StorageErrorKind | None = None) -> None:
        super().__init__(*args)
        if kind is not None:
            self.kind = kind

    @property
    def is_outage(self) -> bool:
        """Whether the server is unreachable or has no connection to spare, so that a later call may succeed.

        It is True for the kinds ``"unreachable"`` and ``"too_many_connections"``.
        """
        return self.kind in ("unreachable", "too_many_connections")


class StorageClosedError(StorageError):
    """The program has closed the storage, or has never opened it. Nothing is wrong with the storage."""


class RecordLockedError(StorageError):
    """An open transaction has locked a task or a key that this write needs.

    Nothing was stored. Other writes can still succeed.
    """

    kind: StorageErrorKind = "locked"


class LockUnavailableError(StorageError):
    """The storage cannot hold the consumer's lock, for example behind a pooler in transaction mode.

    Nothing was changed.
    """


class CorruptRecordError(StorageError):
    """One stored record cannot be read. The other records are not affected.

    Attributes:
        task_id: the id of the record, if it is known.
        field: the field or key that is malformed.
        reason: what is wrong with the field.
    """

    def __init__(self, message: str, *, task_id: str | None = None, field: str | None = None) -> None:
        where = "record" if task_id is None else f"record {task_id!r}"
        what = "" if field is None else f", field {field!r}"
        super().__init__(f"{where}{what}: {message}", kind="damaged")
        self.reason = message
        self.task_id = task_id
        self.field = field


class SchemaTooNewError(StorageError):
    """A newer version of the library has written the storage. The storage is left as it is.

    Attributes:
        found: the schema version of the storage.
        supported: the newest schema version that this version of the library reads.
    """

    def __init__(self, path: str, found: int, supported: int) -> None:
        super().__init__(
            f"{path}: schema version {found} is newer than {supported}, the newest that this version reads; "
            "upgrade durable-queue to open it"
        )
        self.found = found
        self.supported = supported


def _set_public_module() -> None:
    """Name the documented module in each class. A stored failure has the module of its error's class."""
    for value in globals().values():
        if isinstance(value, type) and value.__module__ == __name__:
            value.__module__ = "durable_queue.errors"


_set_public_module()
