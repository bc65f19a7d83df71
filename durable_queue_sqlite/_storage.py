"""`SqliteQueueStorage`: tasks in one SQLite file."""

import os
import re
import socket
import weakref
from asyncio.tasks import sleep
from collections.abc import Awaitable, Callable, Collection, Generator, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from datetime import datetime
from functools import cached_property, partial
from types import TracebackType
from typing import Any, Literal, Self

from durable_queue.clock import check_instant
from durable_queue.errors import CorruptRecordError, QueueInUseError, StorageClosedError
from durable_queue.serialization import JsonText
from durable_queue.storage import (
    CacheEntry,
    Capability,
    Change,
    Delete,
    ExternalChanges,
    KeyHeads,
    KeysInUse,
    QueueStorage,
    ReadyHead,
    Rewrite,
    Save,
    StoredStep,
    Survey,
    TaskFilter,
    Update,
    check_limit,
)
from durable_queue.tasks import StoredTask, TaskStatus, effect_key, from_micros, to_micros
from durable_queue_sqlite._connection import Connection
from durable_queue_sqlite._file.opening import MEMORY, identity, resolve
from durable_queue_sqlite._mailbox import SqliteMailbox, ask_to_compact
from durable_queue_sqlite._operations import encrypting, entry_rows, maintenance, reading, step_rows, writing
from durable_queue_sqlite._operations.maintenance import Backup, Checkpointer
from durable_queue_sqlite._session import Session
from durable_queue_sqlite._sql import queries, row_format
lazy from durable_queue_sqlite._file.relay_log import FileRelayLog

_SHORT_IDS = 16
"""The most records or entries of a read for `run_inline`."""

CAPABILITIES = (
    Capability.ATOMIC
    | Capability.READ_AHEAD
    | Capability.MARKERS
    | Capability.STEPS
    | Capability.SHARED
    | Capability.CHILDREN
    | Capability.METADATA
    | Capability.ENCRYPTION
    | Capability.CACHE
    | Capability.IN_ORDER
    | Capability.STRICT_ORDER
    | Capability.LIMIT_NOTES
)
_CAPABILITIES_OF_FILE = CAPABILITIES | Capability.REQUESTS | Capability.RELAY


class SqliteQueueStorage(QueueStorage):
    """Keeps tasks in a SQLite file on a local disk, so that they survive any end of the process.

    ``async with SqliteQueueStorage("queue.db") as storage`` opens and closes the storage. You can also call `open` and
    `close`. A `BlockingQueue` and `run` open and close it for you. A closed storage can be opened again, also in
    another event loop.

    A new file can be read by its owner only. Network drives and hard links to the file are not supported.

    Args:
        path: the file, or ``":memory:"`` for a database that is gone when the storage is closed. The path is resolved
            at once, so a later change of the working directory has no effect. Symlinks are followed, and ``~`` is not
            expanded.
        synchronous: with ``"FULL"``, each commit is synced to disk. With ``"NORMAL"``, a power failure may lose the
            last commits, but a crash of the program does not.
        shared: True adds the queue's tables to your application's database. Their names begin with ``durable_queue_``,
            and the journal mode is left as it is. False is for a file that only the queue uses. None accepts either
            kind of file, and creates a missing file as False does.

    Raises:
        ValueError: the path is empty or is a URI such as ``file:queue.db``, or `synchronous` has another value.
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        synchronous: Literal["FULL", "NORMAL"] = "FULL",
        shared: bool | None = False,
    ) -> None:
        if synchronous not in ("FULL", "NORMAL"):
            raise ValueError("synchronous must be 'FULL' or 'NORMAL'")
        self._path = resolve(path)
        self._synchronous = synchronous
        self._shared = shared
        self._apply_sharing_syncs: Callable[..., None] | None = None
        self._connection: Connection | None = None
        self._store_identity: str | None = None
        self._log = Checkpointer(self._path)
        self.consumer_mailbox = None if self._path == MEMORY else SqliteMailbox(self._open_connection)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._path!r})"

    @property
    def capabilities(self) -> Capability:  # type: ignore[override]  # they follow from the path
        """All of them, but ``":memory:"`` takes no requests and has no relay log."""
        return CAPABILITIES if self.consumer_mailbox is None else _CAPABILITIES_OF_FILE

    @cached_property
    def relay_log(self) -> FileRelayLog | None:  # type: ignore[override]  # mypy takes it for read-only
        """The file beside the database whose name ends with ``-relay``."""
        return None if self._path == MEMORY else FileRelayLog(self._path)

    @property
    def identity(self) -> str | None:  # type: ignore[override]  # nobody sets it
        """Names the file, once it has been opened."""
        return self._store_identity

    @property
    def path(self) -> str:
        """The resolved path of the file, or ``":memory:"``."""
        return self._path

    @classmethod
    def open(
        cls,
        path: str | os.PathLike[str],
        *,
        synchronous: Literal["FULL", "NORMAL"] = "FULL",
        shared: bool | None = False,
    ) -> _Opening:
        """Make a storage and open it: ``storage = await SqliteQueueStorage.open(path)``, or ``async with``.

        Args:
            path: see the class.
            synchronous: see the class.
            shared: see the class.

        Raises:
            SchemaTooNewError: a newer version of this package wrote the file; it is left as it is.
            StorageError: the file cannot be used; it is left as it is.
        """
        return _Opening(cls(path, synchronous=synchronous, shared=shared))

    async def __aenter__(self) -> Self:
        await self._open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def _open(self) -> None:
        if self._connection is not None and self._connection.is_closing:
            await self.close()
        if self._connection is not None:
            # Entering an open storage is what ``async with await SqliteQueueStorage.open(...)`` does.
            self._connection.check_usable()
            return
        connection = Connection(self._make_session())
        await connection.open()
        if self._connection is None:
            self._connection = connection
            self._store_identity = _name_of_store(self._path)
            # The queue is notified before the lock is released, so before another consumer can take its tasks.
            connection.on_closing = self.notify_lock_lost
        else:
            # A concurrent call has opened it.
            await connection.close()

    def _make_session(self) -> Session:
        return Session(self._path, self._synchronous, self._shared)

    async def close(self) -> None:
        """Write the log into the file, release the consumer's lock, close the file and end the storage's thread.

        The lock is kept while a task of the queue is still running. A second call does nothing. Neither does a call in
        a process that was forked after the storage was opened.
        """
        connection = self._connection
        if connection is not None:
            try:
                await connection.close()
            finally:
                if self._connection is connection and connection.is_closed:
                    self._connection = None
                    # A storage that has never consumed has no log, and need not load its module.
                    if log := vars(self).get("relay_log"):
                        log.close()

    def share_syncs(self, may_be_lost: Callable[[Sequence[Change]], bool]) -> None:
        """Let some writes return before they are synced to disk. `run` does this for cached calls if it gets a path.

        A power cut can then undo about the last 0.1 s of these writes. Every other write, and `close`, syncs them too.

        Args:
            may_be_lost: gets the changes of each `apply`, in any thread, and returns whether a power cut may undo them.
        """
        if self._synchronous == "FULL":
            self._apply_sharing_syncs = partial(writing.apply_sharing_syncs, may_be_lost)

    async def compact(self) -> int:
        """Give the space of deleted tasks back to the file system. A queue may be running, in any process.

        A database that is shared with your application is refused. Run ``VACUUM`` on it yourself, and then
        ``PRAGMA wal_checkpoint(TRUNCATE)``.

        New tasks reuse free space anyway, so call this only after a large purge. The whole file is rewritten, and the
        disk needs space for two more copies. Meanwhile the queue's calls wait, and running tasks continue. Other
        programs can read, but cannot enqueue.

        Returns:
            The number of bytes saved. The file shrinks once no reader uses an older snapshot.

        Raises:
            QueueInUseError: another queue consumes the file, and has not taken the request.
            StorageError: the database is shared, or has refused, for example because the disk is full. Or a reader
                keeps the old pages of an encrypted file. No task has changed.
        """
        while True:
            with suppress(QueueInUseError):
                return await self._consume("compact", maintenance.compact)
            if (
                self.consumer_mailbox is not None
                and (saved := await ask_to_compact(self.consumer_mailbox)) is not None
            ):
                return saved

    async def backup(self, path: str | os.PathLike[str], *, replace: bool = False) -> None:
        """Copy everything that is stored, as it is at one moment. A queue may be running.

        The copy is written beside `path`, and is moved there when it is complete. Only its owner can read it. The
        write-ahead log of the original grows meanwhile. A queue that starts on the copy treats the tasks that were
        running as interrupted.

        Args:
            path: the file to write.
            replace: whether an existing file of that name may be replaced.

        Raises:
            StorageError: the file exists already, the copy cannot be written there, or a damaged copy would replace the
                file. Nothing has changed.
            ValueError: the path is empty, or names no file.
        """
        target = resolve(path)
        if target == MEMORY:
            raise ValueError("path must name a file")
        copy = Backup(target, replace=replace)
        if self._path == MEMORY:
            await self._run("backup", lambda session: copy.copy(session.database))
        else:
            await self._run("backup", Session.check_file)
            await self._run("backup", lambda session: session.ensure_log())
            await copy.run(self._path)

    async def save(self, task: StoredTask) -> None:
        """Insert a new record."""
        await self._run("save", lambda session: writing.apply(session, [Save(task)], equal_is_saved=False))

    async def get(self, task_id: str) -> StoredTask | None:
        """Return the current record, or None."""
        return await self._run("get", reading.get, task_id, is_short=True)

    async def update(self, task: StoredTask) -> None:
        """Replace the record of an existing id."""
        await self._consume("update", writing.apply, [Update(task)])

    async def delete(self, task_id: str) -> None:
        """Remove a record, readable or not; a no-op when it is gone."""
        await self._consume("delete", writing.apply, [Delete(task_id)])

    async def apply(self, changes: Sequence[Change]) -> None:
        """Carry out all changes in their order in one transaction, or none."""
        # Not through `_consume`, which would add a coroutine to every write.
        try:
            await self._open_connection().run(
                "apply",
                self._apply_sharing_syncs or writing.apply,
                list(changes),
                is_short=writing.is_short(changes),
            )
        except QueueInUseError:
            self._give_up_lock()
            raise

    async def get_pending(self) -> list[StoredTask]:
        """Return every pending record, in order."""
        return await self.get_by_status(TaskStatus.PENDING)

    async def get_by_status(
        self, status: TaskStatus, *, limit: int | None = None, after: StoredTask | None = None
    ) -> list[StoredTask]:
        """Return the records of one status, in order."""
        check_limit(limit)
        code = row_format.STATUS_CODES[status]
        place = None if after is None else reading.place_of(after)
        return await self._run("get_by_status", reading.get_by_status, code, place, limit)

    async def get_matching(
        self,
        wanted: TaskFilter,
        *,
        newest_first: bool = False,
        limit: int | None = None,
        after: StoredTask | None = None,
    ) -> list[StoredTask]:
        """Return the records that match a filter, in order or in reverse."""
        check_limit(limit)
        is_short = limit == 1 and wanted == TaskFilter(wanted.statuses, group=wanted.group)
        return await self._run(
            "get_matching", reading.get_matching, wanted, bool(newest_first), limit, after, is_short=is_short
        )

    async def get_next_ready(self, now: datetime) -> StoredTask | None:
        """Return the first record in ready order that is eligible at `now`, or None."""
        head = await self.get_ready(now, 1)
        return head[0] if head else None

    async def get_ready(
        self, now: datetime, limit: int, *, types: Collection[str] | None = None
    ) -> list[StoredTask]:
        """Return the next records in ready order that are eligible at `now`, never walking another type's backlog."""
        check_limit(limit)
        instant = to_micros(check_instant(now, "now"))
        wanted = None if types is None else frozenset(types)
        return await self._until_staged("get_ready", reading.get_ready, instant, limit, wanted)

    async def get_ready_types(self, now: datetime) -> Collection[str]:
        """Return the type names of the records that are eligible at `now`."""
        instant = to_micros(check_instant(now, "now"))
        return await self._until_staged("get_ready_types", reading.get_ready_types, instant)

    async def get_key_heads(
        self, now: datetime, task_type: str, since: tuple[int, datetime] | None = None
    ) -> KeyHeads:
        """Return where the eligible records of each `limit_key` of a type begin."""
        instant = to_micros(check_instant(now, "now"))
        earlier = None if since is None else (since[0], to_micros(since[1]))
        return await self._until_staged("get_key_heads", reading.get_key_heads, instant, task_type, earlier)

    async def get_ready_of_keys(
        self, now: datetime, limit: int, task_type: str, keys: Collection[str]
    ) -> list[StoredTask]:
        """Return the first eligible records of each of these keys, never walking another key's backlog."""
        check_limit(limit)
        instant = to_micros(check_instant(now, "now"))
        return await self._until_staged(
            "get_ready_of_keys", reading.get_ready_of_keys, instant, limit, task_type, frozenset(keys)
        )

    async def read_ahead(self, now: datetime, limit: int) -> ReadyHead:
        """Return the records of `get_ready`, with the facts that the queue needs to cache them."""
        check_limit(limit)
        instant = to_micros(check_instant(now, "now"))
        return await self._until_staged("read_ahead", reading.read_ahead, instant, limit)

    async def read_past(
        self, now: datetime, limit: int, ids: AbstractSet[str], *, types: Collection[str] | None = None
    ) -> ReadyHead:
        """Return what `read_ahead` would if some records were not eligible. Only their ids are read."""
        check_limit(limit)
        instant = to_micros(check_instant(now, "now"))
        wanted = None if types is None else frozenset(types)
        return await self._until_staged("read_past", reading.read_past, instant, limit, ids, wanted)

    async def get_next_wake_at(self) -> datetime | None:
        """Return the earliest `next_attempt_at` among the records that can be claimed, overdue ones included."""

        def get(session: Session) -> datetime | None:
            times = [micros for micros in session.fetch(queries.NEXT_WAKE)[0] if micros is not None]
            return from_micros(min(times)) if times else None

        return await self._run("get_next_wake_at", get)

    async def get_max_sequence(self) -> int:
        """Return the largest stored `sequence`, or 0."""
        return await self._run("get_max_sequence", reading.get_max_sequence)

    async def get_all(self) -> list[StoredTask]:
        """Return every record, in order."""
        return await self._records("get_all", queries.GET_ALL)

    async def find_active_by_deduplication_key(self, key: str) -> StoredTask | None:
        """Return the first active record, in order, with this key."""
        found = await self._records(
            "find_active_by_deduplication_key", queries.GET_ACTIVE_BY_KEY, key, is_short=True
        )
        return found[0] if found else None

    async def get_waiting_dependents(self, task_id: str) -> list[StoredTask]:
        """Return the waiting records that depend on this id, in order."""
        return await self.get_waiting_dependents_of([task_id])

    async def get_by_group(self, group: str, *, status: TaskStatus | None = None) -> list[StoredTask]:
        """Return the records of a group, in order, all or those of one status."""
        if status is None:
            return await self._records("get_by_group", queries.GET_BY_GROUP, group)
        return await self._records(
            "get_by_group", queries.GET_BY_GROUP_AND_STATUS, group, row_format.STATUS_CODES[status]
        )

    async def get_many(self, ids: Collection[str]) -> dict[str, StoredTask]:
        """Return the stored records among these ids, by id."""
        wanted = frozenset(ids)
        return await self._run("get_many", reading.get_many, wanted, is_short=len(wanted) <= _SHORT_IDS)

    async def get_waiting_dependents_of(self, ids: Collection[str]) -> list[StoredTask]:
        """Return the waiting records that depend on any of these ids, each once, in order."""
        return await self._records(
            "get_waiting_dependents", queries.GET_WAITING_DEPENDENTS, reading.as_json(ids)
        )

    async def get_judgeable(self, ids: Collection[str]) -> list[StoredTask]:
        """Return exactly the waiting dependents of these ids that can be decided now."""
        ended = frozenset(ids)
        if (found := self._open_connection().cached_dependents(ended)) is not None:
            return sorted(found, key=reading.place_of)
        return await self._run(
            "get_judgeable", reading.get_judgeable, ended, is_short=len(ended) <= _SHORT_IDS
        )

    async def get_blocked_by(self, ids: Collection[str]) -> list[StoredTask]:
        """Return exactly the waiting dependents that do not tolerate the failure of one of these ids."""
        return await self._records("get_blocked_by", queries.GET_BLOCKED_BY, reading.as_json(frozenset(ids)))

    async def get_dependents(self, task_id: str) -> list[StoredTask]:
        """Return the records of any status that depend on this id, in order."""
        return await self._records("get_dependents", queries.GET_DEPENDENTS, task_id)

    async def get_dependent_ids(self, ids: Collection[str]) -> Collection[str]:
        """Return the ids of the records of any status that depend on any of these ids, each once."""
        wanted = reading.as_json(frozenset(ids))
        rows = await self._run("get_dependent_ids", Session.fetch, queries.GET_DEPENDENT_IDS, (wanted,))
        return [row[0] for row in rows]

    async def get_expired(self, now: datetime, limit: int) -> list[StoredTask]:
        """Return at most `limit` records that have not started and whose `expires_at` is not after `now`."""
        check_limit(limit)
        instant = to_micros(check_instant(now, "now"))
        return await self._run("get_expired", reading.get_expired, instant, limit)

    async def get_next_expiry_at(self) -> datetime | None:
        """Return the earliest `expires_at` of the records that have not started, or None."""

        def get(session: Session) -> datetime | None:
            micros = reading.scalar(session, queries.NEXT_EXPIRY)
            return None if micros is None else from_micros(micros)

        return await self._run("get_next_expiry_at", get)

    async def count_by_status(self) -> dict[TaskStatus, int]:
        """Return how many records there are of each status."""
        return await self._run("count_by_status", reading.count_by_status)

    async def count_group(self, group: str) -> dict[TaskStatus, int]:
        """Return how many records of a group there are of each status."""
        return row_format.counts(await self._run("count_group", Session.fetch, queries.COUNT_GROUP, (group,)))

    async def count_by_minute(self, status: TaskStatus, since: datetime, limit: int) -> dict[datetime, int]:
        """Return how many of the last records of a status have changed in each minute."""
        check_limit(limit)
        code, micros = row_format.STATUS_CODES[status], to_micros(check_instant(since, "since"))
        return await self._run("count_by_minute", reading.count_by_minute, code, micros, limit)

    async def get_groups(self, limit: int, after: str | None = None) -> list[str]:
        """Return the first names of groups after this one, with one jump in an index for each."""
        check_limit(limit)
        rows = await self._run("get_groups", Session.fetch, queries.GROUPS, (after or "", limit))
        return [row[0] for row in rows]

    async def get_ids_ending(self, suffix: str, limit: int) -> Collection[str]:
        """Return up to `limit` of the ids that end with a suffix; it scans the index of the ids."""
        pattern = "*" + re.sub(r"[*?[]", r"[\g<0>]", suffix)
        return [
            row[0]
            for row in await self._run("get_ids_ending", Session.fetch, queries.IDS_LIKE, (pattern, limit))
        ]

    async def survey(self, now: datetime) -> Survey:
        """Return how many unfinished records there are of each kind, and how large the file and its log are."""
        instant = to_micros(check_instant(now, "now"))

        def survey(session: Session) -> Survey:
            # For the warning: only a consumer polls for the writes of others.
            session.data_version()
            return reading.survey(session, instant)

        return await self._run("survey", survey)

    @property
    def has_markers(self) -> bool:
        """Whether any effect was marked as done in this file before the last write."""
        return self._connection is not None and self._connection.has_markers

    async def get_markers(self, tasks: Collection[StoredTask]) -> dict[str, JsonText | None]:
        """Return, by id, those of these tasks whose effect is marked as done, with the result."""
        wanted = reading.as_json([(task.id, task.type, effect_key(task)) for task in tasks])
        rows = await self._run("get_markers", Session.fetch, queries.GET_MARKERS, (wanted,))
        return {task_id: None if result is None else JsonText(result) for task_id, result in rows}

    @property
    def has_steps(self) -> bool:
        """Whether any step may be stored."""
        return self._connection is not None and self._connection.has_steps

    async def get_step_names(self, task: StoredTask) -> list[str]:
        """Return the names of the steps of a task, in the order in which they were stored."""
        return await self._run("get_step_names", step_rows.names, task)

    async def get_step(self, task: StoredTask, name: str) -> JsonText | None:
        """Return the result of a step, or None."""
        return await self._run("get_step", step_rows.result, task, name)

    async def save_steps(self, steps: Sequence[StoredStep]) -> None:
        """Store the steps that are new, of tasks that may still run, in one transaction."""
        await self._consume("save_steps", step_rows.save, list(steps))

    async def get_entries(self, names: Collection[str]) -> dict[str, CacheEntry]:
        """Return the stored entries among these names, by name; one that cannot be read is absent."""
        wanted = frozenset(names)
        return await self._run("get_entries", entry_rows.get, wanted, is_short=len(wanted) <= _SHORT_IDS)

    async def purge_entries(self, not_after: datetime, limit: int) -> int:
        """Delete at most `limit` of the entries that were stored by an instant, and return how many."""
        check_limit(limit)
        instant = to_micros(check_instant(not_after, "not_after"))
        return await self._consume("purge_entries", entry_rows.purge, instant, limit)

    async def list_entries(
        self, after: tuple[datetime, str], limit: int
    ) -> Sequence[tuple[datetime, str, int]] | None:
        """Return the instant, the name and the length of the next entries, the oldest first."""
        return await self._run("list_entries", entry_rows.list_after, to_micros(after[0]), after[1], limit)

    async def delete_entries(self, names: Collection[str]) -> None:
        """Delete the entries among these names."""
        await self._consume("delete_entries", entry_rows.delete, frozenset(names))

    async def get_limit_notes(self) -> dict[str, str]:
        """Return the notes about rates and pauses, by name; one that cannot be read is absent."""
        return await self._run("get_limit_notes", reading.get_limit_notes)

    async def get_keys_in_use(self) -> KeysInUse:
        """Return the ids of the keys that texts may be encrypted with."""
        return await self._run("get_keys_in_use", Session.read_keys, is_short=True)

    async def set_keys_in_use(self, keys: KeysInUse, expected: KeysInUse) -> bool:
        """Replace the keys in use if they are the expected ones; return whether they are `keys` now."""
        return await self._run(
            "set_keys_in_use",
            lambda session: session.write(lambda: encrypting.set_keys(session, keys, expected)),
        )

    async def rewrite_results(self, rewrite: Rewrite, after: str | None = None) -> str | None:
        """Replace the texts of the next steps, markers or requests; return where to go on."""
        return await self._consume("rewrite_results", encrypting.rewrite_results, rewrite, after)

    async def get_held_ids(self, error_type: str) -> Collection[str]:
        """Return the ids of the active held records whose last failure is of this type."""
        rows = await self._run("get_held_ids", Session.fetch, queries.HELD_IDS, (error_type,))
        return [row[0] for row in rows]

    async def take_unreadable(self) -> list[CorruptRecordError]:
        """Return, and forget, which records queries have had to leave out since the last call."""
        # Answered without the thread: the queue calls this after every step, and it is almost always empty.
        return self._open_connection().take_unreadable()

    async def changes_elsewhere(self) -> list[str] | None:
        """Return the ids of waiting tasks that other connections inserted; None if none of them has written."""
        log, connection = self._log, self._open_connection()
        connection.check_usable()
        connection.wake_ups.listen()
        if connection.is_quiet(log.skip_poll):
            # Yield, so that a caller that polls in a loop does not starve other tasks.
            # `sleep` comes from `asyncio.tasks`, which a test's mock of `asyncio.sleep` leaves alone.
            await sleep(0)
            return None

        def poll(session: Session) -> list[str] | None:
            session.check_file()
            session.ensure_log()
            session.consumer_lock.renew()
            # The queue asks twice a second, also when it has nothing to write.
            log.poll(session)
            return reading.changes_elsewhere(session)

        return await self._consume("changes_elsewhere", poll)

    async def acquire_consumer(self) -> None:
        """Take the consumer lock of this file, for this object alone among all processes."""
        await self._begin_consuming(is_borrowed=False)

    async def borrow_consumer(self) -> None:
        """Take the consumer lock for one call."""
        await self._begin_consuming(is_borrowed=True)

    async def release_consumer(self) -> None:
        """Release the consumer lock; a no-op without one."""
        self._open_connection().wake_ups.release_consumer()
        await self._run("release_consumer", lambda session: session.consumer_lock.release())

    async def _begin_consuming(self, *, is_borrowed: bool) -> None:
        wake_ups = self._open_connection().wake_ups
        await self._run("acquire_consumer", Session.begin_consuming, self._announcer(), is_borrowed)
        wake_ups.acquire_consumer(None if is_borrowed else partial(_wake_consumer, weakref.ref(self)))

    def _announcer(self) -> Callable[[ExternalChanges], None] | None:
        """Return what the connection's thread calls; it must not keep a dropped storage alive."""
        if self.consumer_mailbox is None:
            return None
        reference = weakref.ref(self)

        def announce(changes: ExternalChanges) -> None:
            if (storage := reference()) and (listener := storage.consumer_listener):
                listener.announce(changes)

        return announce

    async def _records(
        self, name: str, statement: str, *parameters: Any, is_short: bool = False
    ) -> list[StoredTask]:
        return await self._run(
            name, lambda session: session.records(session.fetch(statement, parameters)), is_short=is_short
        )

    async def _until_staged[*Ts, Result](
        self, name: str, query: Callable[[Session, *Ts], Result | None], *arguments: *Ts
    ) -> Result:
        """Repeat a query until all due tasks are promoted; other calls run between its batches."""
        while (found := await self._run(name, query, *arguments)) is None:
            pass
        return found

    async def _consume[*Ts, Result](
        self, name: str, operation: Callable[[Session, *Ts], Result], *arguments: *Ts
    ) -> Result:
        """Run an operation that is for the consumer, and tell the queue when another one has taken its place."""
        try:
            return await self._run(name, operation, *arguments)
        except QueueInUseError:
            self._give_up_lock()
            raise

    def _give_up_lock(self) -> None:
        is_working = self.notify_lock_lost(stays_open=True)
        if self._connection is not None:
            self._connection.wake_ups.release_consumer()
            self._connection.release_lost_lock(is_working)

    def _run[*Ts, Result](
        self,
        name: str,
        operation: Callable[[Session, *Ts], Result],
        *arguments: *Ts,
        is_short: bool = False,
    ) -> Awaitable[Result]:
        return self._open_connection().run(name, operation, *arguments, is_short=is_short)

    def _open_connection(self) -> Connection:
        if self._connection is None:
            raise StorageClosedError(
                f"{self._path}: the storage is closed; open it first, as in 'async with storage, queue'"
            )
        return self._connection


def _wake_consumer(reference: weakref.ref[SqliteQueueStorage]) -> None:
    if (storage := reference()) is not None and (listener := storage.consumer_listener) is not None:
        listener.wake()


def _name_of_store(path: str) -> str:
    # With the inode, because containers on one host can have the same name and path on different volumes.
    return (
        f"memory {os.urandom(16).hex()}"
        if path == MEMORY
        else f"{socket.gethostname()} {path} {(identity(path) or (0, 0))[1]}"
    )


class _Opening:
    """What `SqliteQueueStorage.open` returns: to be awaited, or entered by ``async with``."""

    def __init__(self, storage: SqliteQueueStorage) -> None:
        self._storage = storage

    def __await__(self) -> Generator[Any, None, SqliteQueueStorage]:
        return self._storage.__aenter__().__await__()

    async def __aenter__(self) -> SqliteQueueStorage:
        return await self._storage.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._storage.__aexit__(kind, error, trace)
