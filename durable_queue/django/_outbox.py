"""Carries the calls of a transaction from Django's SQLite file into the queue's file, exactly once.

No commit can span the two files, so a call takes three steps:

1. Inside Django's transaction, it becomes a row of the table ``durable_queue_outbox``.
2. Just after the commit, the same thread stores its tasks in the queue's file. The same write stores a *receipt* for
   the row, and a row that has a receipt is never stored again. The id of the task could not serve as the receipt,
   because a call may be deduplicated, and a task may be deleted.
3. Every few seconds, the consumer *sweeps* the table. It does step 2 for the rows without a receipt, whose process
   may have died, and then deletes the rows.

Requests leave the deleting to the sweep, because a second commit would double the time for which they lock Django's
file. Neither file is written while the other is locked.
"""

import logging
import sqlite3
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from itertools import batched
from pathlib import Path
from typing import Any
from uuid import uuid7

from django.db import connections

from durable_queue import BlockingQueue, StorageError, SystemQueueClock
from durable_queue.errors import CorruptRecordError, EncryptionError, QueueInUseError, QueueStateError
from durable_queue.submission import CancelledKeysError, Submission, Submitter
from durable_queue_sqlite import SqliteEnqueuer

logger = logging.getLogger("durable_queue")

# The table has no model, so that `dumpdata` and `loaddata` cannot repeat a call. With AUTOINCREMENT, a row that is
# added during a sweep has a larger number than all rows that the sweep has read.
_MAKE_TABLE = """
    CREATE TABLE IF NOT EXISTS durable_queue_outbox (
        number INTEGER PRIMARY KEY AUTOINCREMENT, token TEXT NOT NULL, submission TEXT NOT NULL
    )
"""
_PREPARE_QUEUE_FILE = """
    PRAGMA synchronous = EXTRA;
    PRAGMA fullfsync = ON;
    CREATE TABLE IF NOT EXISTS django_receipts (token TEXT PRIMARY KEY, seen_at REAL NOT NULL) WITHOUT ROWID;
    CREATE INDEX IF NOT EXISTS django_receipts_age ON django_receipts (seen_at);
"""

_RECEIPT_SECONDS = 3600
"""How long a receipt outlasts its row. A slow process may still be about to store a call that the sweep has stored."""

_CALLS_PER_WRITE = 200
"""A longer write would keep the consumer waiting for the queue's file."""


class Outbox:
    """The table in Django's database, and the receipts in the queue's file.

    Args:
        database: the alias of Django's database.
        queue: the site's queue.
        path: the queue's file.
    """

    def __init__(self, database: str, queue: BlockingQueue, path: Path) -> None:
        self._database = database
        self._queue = queue
        self._submitter = Submitter(queue.asynchronous)
        self._path = path
        self._delivered_up_to = 0
        self._is_open = False

    def make_table(self) -> None:
        """Make the table in Django's database, unless it exists."""
        with connections[self._database].cursor() as cursor:
            cursor.execute(_MAKE_TABLE)

    def add(self, submission: Submission[str]) -> str:
        """Write a call into this thread's open transaction, and return the token of its row."""
        # A site may have been upgraded without `migrate`.
        self.make_table()
        token = uuid7().hex
        with connections[self._database].cursor() as cursor:
            cursor.execute(
                "INSERT INTO durable_queue_outbox (token, submission) VALUES (%s, %s)",
                [token, submission.to_text()],
            )
        return token

    def task_ids(self) -> set[str]:
        """Return the ids that the calls in the table have asked for."""
        calls = filter(None, (self._read(text) for _, _, text in self._rows()))
        return {draft.id for call in calls for draft in call.drafts}

    def deliver(self, calls: Mapping[str, Submission[str]], *, in_order: bool) -> dict[str, Exception]:
        """Store the calls of a committed transaction.

        Args:
            calls: the calls by their tokens.
            in_order: whether the calls of earlier transactions go first. Their process may have died.

        Returns:
            By token, the errors of the calls that the queue has refused.
        """
        rows = self._rows(after=self._delivered_up_to) if in_order else []
        refused = self._store({token: text for _, token, text in rows} | dict(calls))
        if rows:
            self._delivered_up_to = rows[-1][0]
        return refused

    def sweep(self) -> None:
        """Store the calls that their own processes have not stored, and empty the table."""
        began = SystemQueueClock().now().timestamp()
        if not (rows := self._rows()):
            return
        self._store({token: text for _, token, text in rows})
        with connections[self._database].cursor() as cursor:
            cursor.execute("DELETE FROM durable_queue_outbox WHERE number <= %s", [rows[-1][0]])
        with self._writing() as file:
            file.execute("DELETE FROM django_receipts WHERE seen_at < ?", [began - _RECEIPT_SECONDS])

    def _rows(self, after: int = 0) -> list[tuple[int, str, str]]:
        connection = connections[self._database]
        with connection.cursor() as cursor:
            if "durable_queue_outbox" not in connection.introspection.table_names(cursor):
                return []
            cursor.execute(
                "SELECT number, token, submission FROM durable_queue_outbox WHERE number > %s ORDER BY number",
                [after],
            )
            return list(cursor.fetchall())

    def _store(self, calls: Mapping[str, Submission[str] | str]) -> dict[str, Exception]:
        refused: dict[str, Exception] = {}
        for some in batched(calls.items(), _CALLS_PER_WRITE, strict=False):
            left = deque(some)
            while left:
                with self._writing() as file:
                    takeover = self._store_some(file, left, refused)
                if takeover is not None:
                    self._take_key_over(*takeover, refused)
        return refused

    def _store_some(
        self,
        file: sqlite3.Connection,
        left: deque[tuple[str, Submission[str] | str]],
        refused: dict[str, Exception],
    ) -> tuple[str, Submission[Any]] | None:
        """Store calls, up to one that replaces a cancelled task. Only the queue can store that one, so return it."""
        while left:
            token, call = left.popleft()
            is_new = not file.execute("SELECT 1 FROM django_receipts WHERE token = ?", [token]).fetchall()
            if is_new and (submission := self._read(call) if isinstance(call, str) else call):
                try:
                    SqliteEnqueuer(file, self._queue).store(submission)
                except CancelledKeysError:
                    return token, submission
                except Exception as error:  # noqa: BLE001 - `_note_refusal` raises it unless it is final
                    _note_refusal(token, submission, error, refused)
            _add_receipt(file, token)
        return None

    def _read(self, text: str) -> Submission[Any] | None:
        """Return the call of a row. A damaged row gives None, so that it does not hold up the rows behind it."""
        try:
            return self._submitter.from_text(text)
        except ValueError, LookupError, TypeError, CorruptRecordError:
            logger.exception("a call is lost, because its row in durable_queue_outbox cannot be read")
            return None

    def _take_key_over(self, token: str, submission: Submission[Any], refused: dict[str, Exception]) -> None:
        # After a crash before the receipt, the key keeps the call from being stored twice.
        try:
            self._queue.call(self._submitter.store(submission))
        except Exception as error:  # noqa: BLE001 - as above
            _note_refusal(token, submission, error, refused)
        with self._writing() as file:
            _add_receipt(file, token)

    @contextmanager
    def _writing(self) -> Iterator[sqlite3.Connection]:
        if not self._is_open:
            # Any read opens the storage, which makes or upgrades its file.
            self._queue.consumer()
            self._is_open = True
        address = f"{self._path.as_uri()}?mode=rw"
        with closing(sqlite3.connect(address, uri=True, isolation_level=None)) as file:
            file.executescript(_PREPARE_QUEUE_FILE)
            with file:
                file.execute("BEGIN IMMEDIATE")
                yield file


def _add_receipt(file: sqlite3.Connection, token: str) -> None:
    file.execute("REPLACE INTO django_receipts VALUES (?, ?)", [token, SystemQueueClock().now().timestamp()])


def _note_refusal(
    token: str, submission: Submission[Any], error: Exception, refused: dict[str, Exception]
) -> None:
    """Log and keep the error with which the queue refuses a call for good. Raise one that may pass."""
    may_pass = isinstance(error, StorageError | EncryptionError | QueueInUseError | QueueStateError)
    if may_pass and not isinstance(error, CorruptRecordError):
        raise error
    log_lost(submission, error)
    refused[token] = error


def log_lost(submission: Submission[object], error: Exception) -> None:
    """Log the error that has kept a call out of the queue."""
    draft = submission.drafts[0]
    logger.error(
        "task %r of type %r is lost: it was not stored after its commit", draft.id, draft.type, exc_info=error
    )
