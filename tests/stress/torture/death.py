"""Counts the writes of a process to the database, and ends the process at one of them.

Every statement of the adapter goes through its connection, so that is where they are counted: a transaction that has
taken the write lock is one write, whoever began it, and so is a statement that writes outside of any.
"""

from __future__ import annotations

import os
import signal
import sqlite3
from collections.abc import Callable
from enum import Enum
from functools import partial
from typing import Any

import attrs


class Moment(Enum):
    """Where in a write the process dies."""

    BEFORE = "before"
    """All statements are done, and part of what they changed is in the log; the commit is not."""
    AFTER = "after"
    """The commit is done, and nobody but the connection's thread knows."""


@attrs.frozen
class Kill:
    """When to end a process.

    Attributes:
        write: at which of its writes, from 1.
        moment: where in it.
    """

    write: int
    moment: Moment

    def __str__(self) -> str:
        return f"{self.write}:{self.moment.value}"

    @classmethod
    def parse(cls, text: str) -> Kill:
        """Read what `str` has made."""
        write, moment = text.split(":")
        return cls(int(write), Moment(moment))


class Death:
    """Waits for a write.

    Args:
        kill: which one, if any.

    Attributes:
        writes: how many there have been.
        last_words: called before the end.
    """

    def __init__(self, kill: Kill | None) -> None:
        self.writes = 0
        self.last_words: Callable[[], None] = lambda: None
        self._kill = kill

    def watch(self) -> None:
        """Have every connection that this process opens from now on tell of its writes."""
        connect = partial(sqlite3.connect, factory=partial(_Watched, self))
        sqlite3.connect = connect  # type: ignore[assignment]  # the process has no other use for it

    def come_in_next_write(self, moment: Moment) -> None:
        """Choose the write, when its number cannot be known beforehand."""
        self._kill = Kill(self.writes + 1, moment)

    def passes(self, write: int, moment: Moment) -> None:
        """Die, if it is time."""
        if self._kill == Kill(write, moment):
            self.last_words()
            os.kill(os.getpid(), signal.SIGKILL)


class _Watched(sqlite3.Connection):
    """A connection that tells of its writes."""

    def __init__(self, death: Death, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._death = death
        self._writes = False
        # Another connection may begin a write before this one has ended.
        self._number = 0

    def execute(self, statement: str, *parameters: Any) -> sqlite3.Cursor:
        is_alone = not self.in_transaction and statement.lstrip().startswith(_WRITING)
        if statement == "BEGIN IMMEDIATE" or is_alone:
            self._death.writes += 1
            self._writes, self._number = True, self._death.writes
        ends = is_alone or (self._writes and statement == "COMMIT")
        if ends:
            self._death.passes(self._number, Moment.BEFORE)
        cursor = super().execute(statement, *parameters)
        if ends:
            self._death.passes(self._number, Moment.AFTER)
        if ends or statement == "ROLLBACK":
            self._writes = False
        if statement.startswith("PRAGMA cache_size"):
            # So small that a transaction has to put changed pages into the log before it is complete.
            super().execute("PRAGMA cache_size = 1").fetchall()
        elif statement.startswith("PRAGMA wal_autocheckpoint") and not statement.endswith("= 0"):
            # A log so short that it is brought into the file and begun again now and then.
            super().execute("PRAGMA wal_autocheckpoint = 200").fetchall()
        return cursor


_WRITING = ("INSERT", "UPDATE", "DELETE", "CREATE", "PRAGMA journal_mode", "PRAGMA wal_checkpoint")
