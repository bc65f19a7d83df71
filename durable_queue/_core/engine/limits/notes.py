"""The stored notes by which rates and pauses hold for the next consumer (S14.21).

The limits are decided in memory. A note is a copy of one start or one pause, which a new consumer reads at its start.
Notes join the writes that the consumer makes anyway, so they cost no further sync.

The note of a start is stored with the claim, because the program may be killed during the call. The next write
corrects its time, or deletes it if the function was never called.
"""

import heapq
import json
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from durable_queue._core.engine.limits.steady_clock import SteadyClock
from durable_queue._core.rules.transaction import Transaction

_MOST_DELETED = 1000
"""How many notes whose time is over one write deletes."""


class StartNote(NamedTuple):
    """One start of a function.

    Attributes:
        at: its steady time.
        length: for how many microseconds it counts.
        keys: by the name of each rate that it counts for, its key there.
    """

    at: int
    length: int
    keys: dict[str, str | None]


class PauseNote(NamedTuple):
    """The pause of a type, or of one of its keys.

    Attributes:
        at: the steady time at which it has begun.
        length: in microseconds.
        task_type: the name of the type.
        key: the key of `limit_by`, or None.
        asked_by: the ids of the tasks that have begun or met it with their own `RetryAfter`.
    """

    at: int
    length: int
    task_type: str
    key: str | None
    asked_by: set[str]


type Note = StartNote | PauseNote


class Notes:
    """The notes of one queue, and which of them have yet to be written.

    The name of a start is a number. A stored text is the JSON list of a note's fields, with `at` as the microseconds
    since 1970.

    Attributes:
        is_used: whether the storage keeps notes. That is known once they have been loaded.
        is_urgent: whether the stored times are wrong, so that the notes are worth a write of their own.
    """

    def __init__(self, steady: SteadyClock) -> None:
        self.is_used = self.is_urgent = False
        self._steady = steady
        self._notes: dict[str, Note] = {}
        self._ends: list[tuple[int, str]] = []  # a heap
        self._unwritten: set[str] = set()
        # The names that a transaction has taken, until it turns out to be stored.
        self._offered: set[str] = set()
        # By task id, the names of the notes of the last claims, until their attempts take them.
        self._of_claims: dict[str, str] = {}
        self._last_number = 0

    def load(self, texts: Mapping[str, str], *, only_pauses: bool) -> None:
        """Replace all notes with the stored ones, or with the pauses among those."""
        if only_pauses:
            texts = {name: text for name, text in texts.items() if not name.isdecimal()}
        self.is_used = True
        self._notes, self._ends, self._of_claims = {}, [], {}
        self._unwritten, self._offered = set(), set()
        lead, now = self._steady.wall_lead(), self._steady.now()
        for name, text in texts.items():
            if (note := _read(name, text, lead)) is None:
                self._unwritten.add(name)
                continue
            if note.at > now:
                # The clock has been set back. The next queue must not take the note for a new one again.
                note, self.is_urgent = note._replace(at=now), True
            self._keep(name, note)
        self._last_number = max((int(name) for name in texts if name.isdecimal()), default=self._last_number)

    def starts(self) -> list[StartNote]:
        """Return the notes of starts, oldest first; safe to call from any thread."""
        notes = [note for note in list(self._notes.values()) if isinstance(note, StartNote)]
        return sorted(notes, key=lambda note: note.at)

    def pauses(self) -> list[PauseNote]:
        """Return the notes of pauses, which may have ended."""
        return [note for note in self._notes.values() if isinstance(note, PauseNote)]

    # Changes

    def put(self, name: str | None, note: Note) -> str:
        """Add or replace a note, and return its name. With None, a start gets a new one."""
        if name is None:
            self._last_number += 1
            name = str(self._last_number)
        if self.is_used:
            self._keep(name, note)
            self._unwritten.add(name)
        return name

    def drop(self, name: str) -> None:
        """Delete a note, if there is one with this name."""
        if self._notes.pop(name, None) is not None:
            self._unwritten.add(name)

    def put_claims(self, claims: Iterable[tuple[str, StartNote]]) -> None:
        """Add the notes of some claims, by task id. Delete those of earlier claims that have led to no call."""
        while self._of_claims:
            self.drop(self._of_claims.popitem()[1])
        self._of_claims = {task_id: self.put(None, note) for task_id, note in claims}

    def take_claim(self, task_id: str) -> str | None:
        """Return the name of the note of a stored claim. The caller has to correct or drop that note."""
        return self._of_claims.pop(task_id, None)

    def note_set_back(self) -> None:
        """Have all notes written again, by the wall clock as it is now; safe to call from any thread."""
        self.is_urgent = self.is_used

    # Writes

    def add_to(self, tx: Transaction) -> None:
        """Put the unwritten changes into a transaction."""
        lead = self._steady.wall_lead()
        self._drop_ended()
        if self.is_urgent:
            self.is_urgent = False
            self._unwritten.update(self._notes)
        self._offered |= self._unwritten
        self._unwritten.clear()
        tx.set_limit_notes({name: _text(self._notes.get(name), lead) for name in self._offered})

    def written(self, names: Iterable[str]) -> None:
        """Take note that a transaction with some notes is stored."""
        self._offered.difference_update(names)

    def _keep(self, name: str, note: Note) -> None:
        self._notes[name] = note
        heapq.heappush(self._ends, (note.at + note.length, name))

    def _drop_ended(self) -> None:
        now, most = self._steady.now(), len(self._unwritten) + _MOST_DELETED
        while self._ends and self._ends[0][0] <= now and len(self._unwritten) < most:
            _, name = heapq.heappop(self._ends)
            # The note may have been replaced by one that ends later.
            if (note := self._notes.get(name)) is not None and note.at + note.length <= now:
                self.drop(name)


def _text(note: Note | None, lead: int) -> str | None:
    return None if note is None else json.dumps([note.at + lead, *note[1:]], default=sorted)


def _read(name: str, text: str, lead: int) -> Note | None:
    """Return the note in a stored text; None if that is damaged."""
    try:
        at, length, *rest = json.loads(text)
        if name.isdecimal():
            return StartNote(int(at) - lead, int(length), dict(*rest))
        task_type, key, asked_by = rest
        return PauseNote(int(at) - lead, int(length), task_type, key, set(asked_by))
    except ValueError, TypeError:
        return None
