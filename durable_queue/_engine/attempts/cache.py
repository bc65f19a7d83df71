"""The cache of a started queue: looks up the calls of functions with ``cache=True``, and makes their entries.

An attempt asks `Cache.look_up` before it calls its function. The answer is the outcome of a hit, or a `Miss` with the
states of the files before the call, from which `Cache.remember` makes the entry afterwards.

A second run of a script is mostly hits, and a slot and a commit for each would take as long as the work. So the worker
also asks `Cache.leading_hits` for the tasks that are next in turn, and completes those in one transaction. The entries
that this reads also serve the attempts of the tasks that have missed.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import TypeVar, cast

import attrs

from durable_queue._caching.entries import Remembered, entry_name
from durable_queue._caching.files import FileState, NoFileError, are_unchanged, paths_in, states_of
from durable_queue._engine import notices
from durable_queue._engine.faults import Faults
from durable_queue._engine.registry import Registry
from durable_queue._engine.task_type import TaskType
from durable_queue._engine.threads import HandlerThreads
from durable_queue._util.json_text import JsonText
from durable_queue._util.templates import Results, filled
from durable_queue.capabilities import CacheEntry
from durable_queue.clock import QueueClock
from durable_queue.errors import PayloadError
from durable_queue.outcomes import Completed, Outcome
from durable_queue.storage import QueueStorage
from durable_queue.tasks import StoredTask

T = TypeVar("T")
Item = TypeVar("Item")


@attrs.define(eq=False, repr=False)
class _Call:
    """A task of a cached function, before its files are looked at.

    Attributes:
        name: that of its entry.
        paths: those among its arguments.
        folder: the working directory that the name was made in; None if no path is relative.
        stored: what its entry says; None without one, and once it is known not to fit.
    """

    task_type: TaskType
    name: str
    paths: list[str]
    folder: str | None
    stored: Remembered | None = None


@attrs.frozen(repr=False)
class Miss:
    """A call that has to run, with the states of the files among its arguments before it did."""

    task_type: TaskType
    name: str
    code: str
    before: list[FileState]


@attrs.define(eq=False, repr=False)
class Cache:
    """The cache of one worker.

    Attributes:
        handed_off: by task id, the misses whose function runs on a cluster.
    """

    _storage: QueueStorage
    _registry: Registry
    _clock: QueueClock
    _faults: Faults
    _threads: HandlerThreads
    _is_started: Callable[[], bool]
    handed_off: dict[str, Miss] = attrs.Factory(dict)
    _codes: dict[TaskType, str] = attrs.Factory(dict)
    _ahead: dict[str, _Call] = attrs.Factory(dict)

    @property
    def is_used(self) -> bool:
        """Whether any registered function is cached."""
        return bool(self._codes)

    def start(self) -> None:
        """Take the code and the globals of each cached function, before a task can change those."""
        for collection in (self._codes, self._ahead, self.handed_off):
            collection.clear()
        for task_type in list(self._registry.types.values()):
            self.add(task_type)

    def add(self, task_type: TaskType) -> None:
        """Do the same for a type that is registered while the queue runs."""
        if task_type.cache and task_type.handler is not None and task_type not in self._codes:
            from durable_queue._caching.code import code_digest  # noqa: PLC0415 - most programs cache nothing

            self._codes[task_type] = f"{task_type.version} {code_digest(task_type.handler)}"

    # One attempt

    async def look_up(
        self, task: StoredTask, task_type: TaskType, arguments: object, results: Results | None
    ) -> Completed | Miss | None:
        """Return the outcome of a hit, or what `remember` needs; None for a call that cannot be remembered."""
        self.add(task_type)
        call = self._read_ahead(task.id, task_type)
        self._ahead.pop(task.id, None)
        if call is None:
            call = _call_of(task, task_type, arguments, results)
            await self._patiently("get_entries", partial(self._read_entries, [call]))
        fits = call.stored is not None and await self._on_disk(are_unchanged, call.stored.files)
        if fits and (hit := self._outcome_of(task, call)):
            return hit
        if self._storage.has_steps:
            steps = await self._patiently("get_step_names", partial(self._storage.get_step_names, task))
            if steps:
                # They are of an earlier attempt, and may have read the files when those were different.
                return None
        before = await self._states(call.paths, task_type)
        return None if before is None else Miss(task_type, call.name, self._codes[task_type], before)

    async def remember(self, miss: Miss, value: object, outcome: Outcome) -> None:
        """Give the outcome of a plain return its entry, unless that could lead to a stale result."""
        if not isinstance(outcome, Completed):
            return
        returned = paths_in(value)
        after = await self._states([*(state.path for state in miss.before), *returned], miss.task_type)
        if after is None:
            return
        written = {state.resolved for state in after[len(miss.before) :]}
        if any(
            new != old and new.resolved not in written for old, new in zip(miss.before, after, strict=False)
        ):
            # Such an entry would fit again only if the call's work was undone, as by deleting the file.
            miss.task_type.notices.warn(notices.CHANGED_FILE_IS_NOT_RETURNED)
            return
        stored = Remembered(miss.code, list(dict.fromkeys(after)), outcome.result_text, outcome.result_facts)
        outcome.entry = CacheEntry(miss.name, stored.to_text(), self._clock.now())
        for task_id in [task_id for task_id, call in self._ahead.items() if call.name == miss.name]:
            del self._ahead[task_id]

    # Many hits at once

    def may_hit(self, task: StoredTask) -> bool:
        """Whether a ready task is worth a place in `leading_hits`: it can be judged alone, and has not missed."""
        task_type = self._registry.types.get(task.type)
        if task_type not in self._codes or task_type is None or task_type.gates or task.takes_outputs:
            return False
        call = self._read_ahead(task.id, task_type)
        return (call is None or call.stored is not None) and self._registry.reason_to_park(task) is None

    async def leading_hits(self, tasks: Sequence[StoredTask]) -> list[Completed]:
        """Return the outcomes of the first tasks that are hits, given the ready tasks in order.

        A hit behind any other task has to wait for its turn, because that task may write one of its files.
        """
        if tasks[0].id not in self._ahead:
            await self._look_ahead(tasks)
        leading = [(task, self._ahead[task.id]) for task in takewhile(self._has_entry, tasks)]
        files = [cast(Remembered, call.stored).files for _, call in leading]
        unchanged = await self._on_disk(lambda each: list(takewhile(are_unchanged, each)), files)
        outcomes = (self._outcome_of(task, call) for task, call in leading[: len(unchanged)])
        hits = cast("list[Completed]", list(takewhile(bool, outcomes)))
        for task, _ in leading[: len(hits)]:
            self._ahead.pop(task.id, None)
        if len(hits) < len(leading):
            leading[len(hits)][1].stored = None
        return hits

    def _has_entry(self, task: StoredTask) -> bool:
        return self.may_hit(task) and self._read_ahead(task.id, self._registry.types[task.type]) is not None

    async def _look_ahead(self, tasks: Sequence[StoredTask]) -> None:
        calls = {}
        for task in filter(self.may_hit, tasks):
            task_type = self._registry.types[task.type]
            # The attempt of such a task fails it, with the reason.
            with suppress(Exception):
                calls[task.id] = _call_of(task, task_type, task_type.decode(task), None)
        await self._read_entries(list(calls.values()))
        self._ahead = calls

    def _read_ahead(self, task_id: str, task_type: TaskType) -> _Call | None:
        call = self._ahead.get(task_id)
        if call is None or call.task_type is not task_type:
            return None
        return call if call.folder is None or call.folder == os.getcwd() else None  # noqa: PTH109 - as text

    # Shared by both

    async def _read_entries(self, calls: Sequence[_Call]) -> None:
        entries = await self._storage.get_entries({call.name for call in calls})
        for call in calls:
            stored = Remembered.from_text(entries[call.name].text) if call.name in entries else None
            call.stored = stored if stored and stored.code == self._codes.get(call.task_type) else None

    def _outcome_of(self, task: StoredTask, call: _Call) -> Completed | None:
        """Return the outcome of a hit; None if the result does not fit the return annotation any more."""
        stored = cast(Remembered, call.stored)
        text = None if stored.result_text is None else JsonText(stored.result_text)
        try:
            self._registry.decode_result(task.type, text, stored.result_facts)
        except (PayloadError, ValueError):
            return None
        return Completed(result_text=text, result_facts=stored.result_facts, skipped=True)

    async def _states(self, paths: list[str], task_type: TaskType) -> list[FileState] | None:
        try:
            return await self._on_disk(states_of, paths)
        except NoFileError:
            task_type.notices.warn(notices.FOLDER_IS_NOT_CACHED)
        except (OSError, ValueError):
            # The function gets the same error if it needs the file.
            pass
        return None

    async def _on_disk(self, look: Callable[[list[Item]], T], items: list[Item]) -> T:
        """Look at files in a thread, so that a slow disk does not block the event loop."""
        return cast(T, await self._threads.run(partial(look, items))) if any(items) else look(items)

    async def _patiently(self, operation: str, read: Callable[[], Awaitable[T]]) -> T:
        return await self._faults.retry(operation, read, while_=self._is_started)


def _call_of(task: StoredTask, task_type: TaskType, arguments: object, results: Results | None) -> _Call:
    given = vars(arguments)
    parameters = task_type.signature.parameters.values() if task_type.signature else ()
    paths = paths_in([*given.values(), *(one.default for one in parameters if one.name not in given)])
    folder = None if all(map(os.path.isabs, paths)) else os.getcwd()  # noqa: PTH109 - as text
    payload = (
        (task.payload_text, task.payload_facts)
        if results is None
        else filled(task.payload_text, task.payload_facts, results)
    )
    return _Call(task_type, entry_name(task.type, task.payload_version, payload, folder), paths, folder)
