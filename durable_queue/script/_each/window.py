"""The rows of `run_each` that have been read and not handed out."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Sequence
from functools import partial
from itertools import batched

from durable_queue._core.bulk_reads import Batches
from durable_queue._core.claims import HITS_PER_WRITE
from durable_queue.script._each.reading import Reader, Row
from durable_queue.script._each.steps import Steps
from durable_queue.script._parts import Parts

_USUAL_ROWS = 1000
"""How many rows the window holds by default."""

_FIRST_ROWS = 16
"""How many it holds before anything is known about the size of the results."""

_MOST_TEXT = 8 * 2**20
"""About how many characters of results are in memory at once. The results of tasks wait in the storage."""


class Window:
    """Reads rows ahead, and finds their outcomes.

    Args:
        reader: gives the rows.
        steps: stores the tasks of those that the cache cannot answer.
        parts: those of the queue.
        ahead: the argument of `run_each`.
        slots: the most calls that run at once.

    Attributes:
        rows: oldest first. The caller takes them out.
        hits: how many rows the cache has answered without a task.
        with_results: the functions of those rows. The caller adds the functions whose tasks have completed.
    """

    def __init__(self, reader: Reader, steps: Steps, parts: Parts, *, ahead: int | None, slots: int) -> None:
        self.rows: deque[Row] = deque()
        self.hits = 0
        self.with_results: set[str] = set()
        self._reader, self._steps, self._parts = reader, steps, parts
        self._ahead, self._slots = ahead, slots
        self._size = 0

    @property
    def has_room(self) -> bool:
        """Whether to read further rows. That waits until the window is half empty, so that many share a write."""
        return len(self.rows) <= self._size // 2 and not self._reader.is_at_end

    @property
    def is_just_half_empty(self) -> bool:
        """Whether the last row that was taken out has made room."""
        return len(self.rows) == self._size // 2

    def _size_for(self, wanted: int) -> int:
        if self._ahead is not None:
            return self._ahead
        pair = 2 * self._reader.batch_size
        return pair * max(self._slots, math.ceil(wanted / pair))

    def fill(self, first: Sequence[Row] = ()) -> None:
        """Read further rows. At the start, `first` is the row that has told the size of a batch."""
        if first:
            self._size = self._size_for(_FIRST_ROWS)
        room = self._size - len(self.rows) - len(first)
        # A step ends with a full batch if it can.
        beyond_batch = (self._reader.count + room) % self._reader.batch_size
        self._add([*first, *self._reader.take(room - beyond_batch if beyond_batch < room else room)])

    def _add(self, rows: list[Row]) -> None:
        largest = self._ask_cache(rows)
        if missed := [row for row in rows if not row.hit]:
            self._steps.enqueue(missed)
        self.rows += rows
        self._size = self._size_for(min(_USUAL_ROWS, _MOST_TEXT // max(largest, 1)))

    def _ask_cache(self, rows: list[Row]) -> int:
        """Give the hits their results, and return the length of the longest."""
        parts, largest = self._parts, 0
        is_idle = all(row.is_ready for row in self.rows)
        for some in batched(rows, HITS_PER_WRITE, strict=False):
            ask = partial(parts.internals.known_results, [row.draft for row in some], is_idle=is_idle)
            known = parts.waiting.patiently(ask)
            functions = set()
            for row in some:
                if found := known.get(row.draft.id):
                    row.hit = (found.value,)
                    largest = max(largest, found.size)
                    functions.add(row.draft.type)
                del row.draft
            self.hits += len(known)
            self.with_results |= functions
            is_idle &= len(known) == len(some)
            for function in filter(parts.streaks.trusts_hits, functions):
                parts.internals.in_loop(partial(parts.streaks.note_success, function))
        return largest

    def is_first_ready(self) -> bool:
        """Return whether the outcome of the first row is at hand, after a look at the storage if that is needed."""
        if not self.rows[0].is_ready:
            self._parts.waiting.patiently(partial(self._parts.queue.call_as_library, self._read_ended))
        return self.rows[0].is_ready

    async def _read_ended(self) -> None:
        """Read the records of the first rows whose tasks have ended."""
        rows = {row.task_id: row for row in self.rows if not row.is_ready}
        size = 0
        async for ids, found in Batches(self._parts.internals.storage, rows):
            for task in map(found.get, ids):
                if task is None or not task.status.is_terminal:
                    return
                rows[task.id].ended = task
                size += len(task.result_text or "")
            if size > _MOST_TEXT // 4:
                return
