"""The cache of a started queue: looks up the calls of functions with ``cache=True``, and makes their entries.

An attempt asks `Cache.look_up` before it calls its function. The answer is the outcome of a hit, or a `Miss`, from
which `Cache.remember` makes the entry afterwards.

A second run of a script is mostly hits, and a slot and a commit for each would take as long as the work. So the worker
also asks `Cache.leading_hits` for the tasks that are next in turn, and completes those in one transaction. The entries
that this reads also serve the attempts of the tasks that have missed.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import TypeVar, cast

import attrs

from durable_queue._caching.entries import Remembered
from durable_queue._caching.files import are_unchanged, paths_in, possible_file_names_in
from durable_queue._caching.watch import Watch
from durable_queue._engine import notices
from durable_queue._engine.attempts.backend import HandlerReturn
from durable_queue._engine.attempts.cached_calls import CachedCall, CachedFunctions
from durable_queue._engine.faults import Faults
from durable_queue._engine.registry import Registry
from durable_queue._engine.task_type import TaskType
from durable_queue._engine.threads import HandlerThreads
from durable_queue._util.json_text import JsonText
from durable_queue._util.templates import Results
from durable_queue.capabilities import CacheEntry
from durable_queue.clock import QueueClock
from durable_queue.outcomes import Completed, Outcome
from durable_queue.storage import QueueStorage
from durable_queue.tasks import StoredTask

T = TypeVar("T")

SLOW_DISK = 1.0
"""The seconds that a transaction waits for the states of files. After a longer wait, each attempt looks for itself."""


@attrs.frozen(eq=False, repr=False)
class Miss:
    """A call that has to run, and the watch on its files."""

    call: CachedCall
    watch: Watch


class Cache:
    """The cache of one worker.

    Attributes:
        is_used: whether any registered function is cached.
    """

    def __init__(
        self,
        storage: QueueStorage,
        registry: Registry,
        clock: QueueClock,
        *,
        faults: Faults,
        threads: HandlerThreads,
        is_started: Callable[[], bool],
    ) -> None:
        self.is_used = self._is_disk_slow = False
        self._handed_off: dict[str, Miss] = {}
        self._storage, self._registry, self._clock = storage, registry, clock
        self._faults, self._threads, self._is_started = faults, threads, is_started
        self._functions = CachedFunctions()
        self._prefetched: dict[str, CachedCall] = {}
        self._checked_for_names: set[TaskType] = set()

    def start(self) -> None:
        """Forget what an earlier start has found out: code and globals may have changed since."""
        self.is_used = any(task_type.cache for task_type in list(self._registry.types.values()))
        self._is_disk_slow = False
        self._functions = CachedFunctions()
        self._prefetched.clear()
        self._handed_off.clear()

    def note_type(self, task_type: TaskType) -> None:
        """Note that a type has been registered."""
        self.is_used |= task_type.cache

    def keep_for_hand_off(self, task_id: str, miss: Miss) -> None:
        """Keep the miss of a call that goes to a cluster, until its result comes back."""
        self._handed_off[task_id] = miss

    def take_for_hand_off(self, task_id: str) -> Miss | None:
        """Return and forget what `keep_for_hand_off` has kept."""
        return self._handed_off.pop(task_id, None)

    # One attempt

    async def look_up(
        self, task: StoredTask, task_type: TaskType, arguments: object, results: Results | None
    ) -> Completed | Miss | None:
        """Return the outcome of a hit, or what `remember` needs; None for a call that cannot be remembered."""
        call = self._prefetched_for(task)
        self._prefetched.pop(task.id, None)
        if call is None or call.task_type is not task_type:
            call = self._functions.call_of(task, task_type, arguments, results)
            await self._with_retries("get_entries", partial(self._read_entries, [call]))
        if call.stored is not None:
            [is_current] = await self._are_current([call])
            if is_current and (hit := self._outcome_of(call)):
                return hit
        if len(call.global_paths) > notices.MOST_GLOBAL_PATHS:
            task_type.notices.warn(notices.TOO_MANY_PATHS)
            return None
        if self._storage.has_steps:
            steps = await self._with_retries("get_step_names", partial(self._storage.get_step_names, task))
            if steps:
                # They are of an earlier attempt, and may have read the files when those were different.
                return None
        # One call of each function is enough for this warning, because the others usually look alike.
        texts = [] if task_type in self._checked_for_names else possible_file_names_in(vars(arguments))
        return Miss(call, Watch(call.paths, call.global_paths, texts))

    async def look_before(self, miss: Miss) -> None:
        """Look at the files of a call whose function does not get a thread of ours, in which that could be done."""
        await self._in_thread(miss.watch.look_before, if_=miss.watch.has_paths)

    async def remember(self, miss: Miss, returned: HandlerReturn, outcome: Outcome) -> None:
        """Give the outcome of a plain return its entry, unless that could lead to a stale result."""
        call, watch = miss.call, miss.watch
        if not isinstance(outcome, Completed):
            return
        if returned.has_read_dependencies:
            call.task_type.notices.warn(notices.DEPENDENCIES_ARE_NOT_CACHED)
            return
        if not watch.is_done:
            paths = paths_in(returned.value)
            await self._in_thread(
                partial(watch.look_after, paths), if_=watch.has_paths or bool(paths or watch.texts)
            )
        self._checked_for_names.add(call.task_type)
        if watch.has_file_name:
            call.task_type.notices.warn(notices.FILE_NAME_IS_NOT_WATCHED)
        if watch.has_folder:
            call.task_type.notices.warn(notices.FOLDER_IS_NOT_CACHED)
        elif watch.has_changed_file:
            call.task_type.notices.warn(notices.CHANGED_FILE_IS_NOT_RETURNED)
        elif watch.files is not None:
            stored = Remembered(call.code, watch.files, outcome.result_text, outcome.result_facts)
            outcome.entry = CacheEntry(call.name, stored.to_text(), self._clock.now())
            for task_id in [task_id for task_id, one in self._prefetched.items() if one.name == call.name]:
                del self._prefetched[task_id]

    # Many hits at once

    def may_hit(self, task: StoredTask) -> bool:
        """Whether a ready task is worth a place in `leading_hits`: it can be judged alone, and has not missed."""
        task_type = self._registry.types.get(task.type)
        if task_type is None or not task_type.cache or task_type.gates or task.takes_outputs:
            return False
        call = self._prefetched_for(task)
        has_missed = call is not None and call.stored is None
        return not (has_missed or self._is_disk_slow) and self._registry.reason_to_park(task) is None

    async def leading_hits(self, tasks: Sequence[StoredTask]) -> list[Completed]:
        """Return the outcomes of the first tasks that are hits, given the ready tasks in order.

        A hit behind any other task has to wait for its turn, because that task may write one of its files.
        """
        if self._prefetched_for(tasks[0]) is None:
            await self._prefetch(tasks)
        calls = []
        for task in takewhile(self.may_hit, tasks):
            if (call := self._prefetched_for(task)) is None:
                break
            calls.append(call)
        try:
            # The caller is a transaction, for which all other writes wait.
            async with asyncio.timeout(SLOW_DISK):
                are_current = await self._are_current(calls, until_first_miss=True)
        except TimeoutError:
            self._is_disk_slow = True
            return []
        hits = []
        for call, is_current in zip(calls, are_current, strict=False):
            if not (is_current and (hit := self._outcome_of(call))):
                call.stored = None
                break
            hits.append(hit)
            self._prefetched.pop(call.task.id, None)
        return hits

    async def _prefetch(self, tasks: Sequence[StoredTask]) -> None:
        calls = {}
        for task in filter(self.may_hit, tasks):
            task_type = self._registry.types[task.type]
            if task.type != tasks[0].type and not self._functions.has_taken(task_type):
                # A task before it may yet set one of its globals.
                continue
            # The attempt of such a task fails it, with the reason.
            with suppress(Exception):
                calls[task.id] = self._functions.call_of(task, task_type, task_type.decode(task), None)
        await self._read_entries(list(calls.values()))
        self._prefetched = calls

    def _prefetched_for(self, task: StoredTask) -> CachedCall | None:
        call = self._prefetched.get(task.id)
        if call is None or call.task_type is not self._registry.types.get(task.type):
            return None
        # A key gives its id to the next task that has it, whose arguments may be others.
        is_same = _payload_of(call.task) == _payload_of(task)
        return call if is_same and (call.folder is None or call.folder == os.getcwd()) else None  # noqa: PTH109 - as text

    # A run that may go on

    async def find_outdated(
        self, tasks: Sequence[StoredTask], results_of: Callable[[StoredTask], Awaitable[Results]]
    ) -> list[StoredTask]:
        """Return the completed tasks whose files or code have changed. Without an entry, that cannot be told."""
        # Not those of this start: the tasks that run first may yet set a global.
        functions, calls, outdated = CachedFunctions(), [], []
        for task in tasks:
            task_type = self._registry.types[task.type]
            try:
                results = await results_of(task) if task.takes_outputs else None
                calls.append(functions.call_of(task, task_type, task_type.decode(task, results), results))
            except Exception:  # noqa: BLE001 - the function does not take these arguments any more
                outdated.append(task)
        names = await self._read_entries(calls)
        for call, is_current in zip(calls, await self._are_current(calls), strict=True):
            if call.name in names and not is_current:
                outdated.append(call.task)
        return outdated

    # Shared by all three

    async def _read_entries(self, calls: Sequence[CachedCall]) -> set[str]:
        """Give each call its entry if that is of the same code; return the names that have any entry."""
        entries = await self._storage.get_entries({call.name for call in calls})
        for call in calls:
            stored = Remembered.from_text(entries[call.name].text) if call.name in entries else None
            call.stored = stored if stored and stored.code == call.code else None
        return set(entries)

    async def _are_current(
        self, calls: Sequence[CachedCall], *, until_first_miss: bool = False
    ) -> list[bool]:
        """Return for each call whether it has an entry whose files are unchanged."""
        entries = [call.stored for call in calls]

        def look() -> list[bool]:
            found: list[bool] = []
            for stored in entries:
                found.append(stored is not None and are_unchanged(stored.files))
                if until_first_miss and not found[-1]:
                    break
            return found

        return await self._in_thread(look, if_=any(stored and stored.files for stored in entries))

    def _outcome_of(self, call: CachedCall) -> Completed | None:
        """Return the outcome of a hit; None if the result is damaged, or does not fit the return annotation."""
        stored = cast(Remembered, call.stored)
        text = None if stored.result_text is None else JsonText(stored.result_text)
        try:
            self._registry.decode_result(call.task.type, text, stored.result_facts)
        except Exception:  # noqa: BLE001 - damage can have any form, and the application's hooks can raise anything
            return None
        return Completed(result_text=text, result_facts=stored.result_facts, skipped=True)

    async def _in_thread(self, look: Callable[[], T], *, if_: bool) -> T:
        """Look at files in a thread if there may be any, so that a slow disk does not block the event loop."""
        return cast(T, await self._threads.run(look)) if if_ else look()

    async def _with_retries(self, operation: str, read: Callable[[], Awaitable[T]]) -> T:
        return await self._faults.retry(operation, read, while_=self._is_started)


def _payload_of(task: StoredTask) -> object:
    return task.payload_text, task.payload_facts, task.payload_version
