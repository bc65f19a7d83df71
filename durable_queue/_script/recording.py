"""Keeps the record of a run up to date while its tasks run.

A function enters the record in the very write that stores its first finished task. So a kill cannot separate the two,
and a function whose calls have all failed is not in the record at all.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any

from durable_queue._caching.files import paths_in, states_of
from durable_queue._core.transaction import Transaction
from durable_queue._core.transitions import changed
from durable_queue._options import OWN_METADATA
from durable_queue._script.program import Program
from durable_queue._script.record import MIXED, Record
from durable_queue._script.stored_run import has_finished
from durable_queue._util import json_text
from durable_queue.calls import Call
from durable_queue.tasks import StoredTask

_MOST_FILES = 100
"""How many files of the root are compared."""


class Recorder:
    """Adds what one call of `run` does to a record.

    Args:
        record: as the last call has left it. It is changed in place.
        program: the functions of this call.
        call: that of the root.
        root_id: the task that holds the record.
        finished: the ids of the tasks that have finished before this call.
    """

    def __init__(
        self, record: Record, program: Program, call: Call[Any], root_id: str, finished: Collection[str]
    ) -> None:
        self._record, self._program = record, program
        self._root_id, self._paths, self._finished = root_id, paths_in(call.arguments), finished
        self._differences = {name: program.differences(name, record) for name in record.functions}
        record.process, record.policies = program.process, program.policies
        self._text = record.to_text()
        # By function, the task with whose write it enters the record. That write may fail, and be made again.
        self._first: dict[str, str] = {}

    async def before_write(self, tx: Transaction) -> None:
        """Add the record to a transaction if it has news, or if the transaction changes the root."""
        is_due = self._root_id in tx.records
        for task in tx.records.values():
            if task is not None and self._is_first(task):
                is_due = True
        if is_due:
            await self.store(tx)

    async def store(self, tx: Transaction) -> None:
        """Put the record into the metadata of the root, unless it is there already."""
        root = await tx.get(self._root_id)
        if root is not None and (metadata := root.metadata).get(OWN_METADATA) != self._text:
            text = json_text.encode(metadata | {OWN_METADATA: self._text}, sort_keys=True)
            tx.put(changed(root, metadata_text=text))

    def _is_first(self, task: StoredTask) -> bool:
        """Whether a task is the first of its function to finish. If so, the function is now in the record."""
        if task.type in self._first:
            return self._first[task.type] == task.id
        if not has_finished(task) or task.id in self._finished or task.type not in self._program.outlines:
            return False
        self._first[task.type] = task.id
        self._add_function(task.type)
        if task.id == self._root_id:
            self._add_files([*self._paths, *self._program.outlines[task.type].paths])
        self._text = self._record.to_text()
        return True

    def _add_function(self, name: str) -> None:
        now = self._program.record_of(name)
        now.assigned = self._program.assigned_by(name)
        if then := self._record.functions.get(name):
            now.digests |= then.digests | dict.fromkeys(self._differences[name], MIXED)
            now.was_cached &= then.was_cached
            now.assigned = then.assigned | now.assigned
        self._record.functions[name] = now

    def _add_files(self, paths: Sequence[str]) -> None:
        self._record.files = []
        for path in paths[:_MOST_FILES]:
            # The time of a folder says nothing about its files.
            with suppress(OSError, ValueError):
                self._record.files += [state for state in states_of([path]) if state.size is not None]
