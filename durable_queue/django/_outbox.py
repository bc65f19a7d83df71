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
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from itertools import batched
from pathlib import Path
from uuid import uuid7

from django.db import connections

from durable_queue import BlockingQueue, StorageError
from durable_queue.errors import CorruptRecordError, EncryptionError
from durable_queue.submission import Submission, Submitter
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
        self._path = path
        self._delivered_up_to = 0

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
        began = time.time()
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
            with self._writing() as file:
                for token, call in some:
                    is_new = not file.execute(
                        "SELECT 1 FROM django_receipts WHERE token = ?", [token]
                    ).fetchall()
                    file.execute("REPLACE INTO django_receipts VALUES (?, ?)", [token, time.time()])
                    if is_new and (error := self._store_one(file, call)):
                        refused[token] = error
        return refused

    def _store_one(self, file: sqlite3.Connection, call: Submission[str] | str) -> Exception | None:
        """Store a call, or return the error with which the queue refuses it for good."""
        submission = Submitter(self._queue.asynchronous).from_text(call) if isinstance(call, str) else call
        try:
            SqliteEnqueuer(file, self._queue).store(submission)
        except Exception as error:
            if isinstance(error, StorageError | EncryptionError) and not isinstance(
                error, CorruptRecordError
            ):
                raise
            log_lost(submission, error)
            return error
        return None

    @contextmanager
    def _writing(self) -> Iterator[sqlite3.Connection]:
        # Any read opens the storage, which makes or upgrades its file.
        self._queue.consumer()
        address = f"{self._path.as_uri()}?mode=rw"
        with closing(sqlite3.connect(address, uri=True, isolation_level=None)) as file:
            file.executescript(_PREPARE_QUEUE_FILE)
            with file:
                file.execute("BEGIN IMMEDIATE")
                yield file


def log_lost(submission: Submission[object], error: Exception) -> None:
    """Log the error that has kept a call out of the queue."""
    draft = submission.drafts[0]
    logger.error(
        "task %r of type %r is lost: it was not stored after its commit", draft.id, draft.type, exc_info=error
    )
