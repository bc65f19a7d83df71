"""Finds many hits at once among the tasks that are next in turn.

A second run of a script is mostly hits, and a slot and a commit for each would take as long as the work. So the worker
asks for the leading hits, and completes those in one transaction. The entries that this reads also serve the attempts
of the tasks that have missed.
"""

import asyncio
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from itertools import takewhile

from durable_queue._cache.calls import CachedCall
from durable_queue._cache.lookups import Lookups, may_have_files
from durable_queue._cache.outputs_ahead import TaskWithOutputs
from durable_queue._core.engine.simulation import open_simulations, simulation_of, stand_in_for
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import Results
from durable_queue._core.rules.outcomes import Completed
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.storage.ordering import ready_key

SLOW_DISK = 1.0
"""The seconds that a transaction waits for the states of files. After a longer wait, each attempt looks for itself."""


class ReadyHits:
    """Reads the entries of ready tasks ahead."""

    def __init__(self, lookups: Lookups) -> None:
        self._lookups = lookups
        self._is_disk_slow = False
        self._prefetched: dict[str, CachedCall] = {}
        self._prefetched_ids_by_name: dict[str, list[str]] = {}

    def may_hit(self, task: StoredTask) -> bool:
        """Whether a ready task is worth a place in `leading_hits`: it can be judged alone, and has not missed."""
        return self._lookups.outputs.allows(task) and (
            self.may_hit_by_call(task, self.prefetched_for(task)) or self._lookups.by_value.may_hit(task)
        )

    def may_hit_by_call(self, task: StoredTask, call: CachedCall | None) -> bool:
        """Return what `may_hit` does for a function with `cache`, given the call if that has been read ahead."""
        task_type = self._lookups.registry.types.get(task.type)
        if task_type is None or not task_type.cache or task_type.gates:
            return False
        if task_type.cache_by is not None:
            return False
        has_missed = call is not None and (call.has_missed or self._lookups.turns.is_taken(call))
        return not (has_missed or self._is_disk_slow) and self._lookups.registry.reason_to_park(task) is None

    async def leading_hits(self, tx: Transaction, tasks: Sequence[StoredTask]) -> list[Completed]:
        """Return the outcomes of the first tasks that are hits, given the ready tasks in order.

        A hit behind any other task has to wait for its turn, because that task may write one of its files.
        """
        if (open_simulations or simulation_of(self._lookups.clock)) and not (
            tasks := self._before_stand_ins(tasks)
        ):
            return []
        by_value, outputs = self._lookups.by_value, self._lookups.outputs
        if by_value.may_hit(tasks[0]):
            asked = await outputs.read(tx, takewhile(by_value.may_hit, tasks))
            hits = await by_value.leading_hits(asked)
        else:
            asked = await outputs.read(tx, await self._likely_hits(tasks))
            hits = await self._hits_among(await _before_released(tx, await self._calls_of(asked)))
        for index, (task, _) in enumerate(asked):
            outputs.note(task, is_hit=index < len(hits))
        return hits

    async def _likely_hits(self, tasks: Sequence[StoredTask]) -> list[StoredTask]:
        """Return the first tasks that may hit. Those without outputs have their entries read ahead."""
        likely, working_directory, may_read = [], cache(os.getcwd), True
        for task in tasks:
            if not self.may_hit_by_call(task, None):
                break
            if not task.takes_outputs:
                if may_read and self.prefetched_for(task) is None:
                    await self._prefetch(tasks)
                call, may_read = self.prefetched_for(task, working_directory), False
                if call is None or not self.may_hit_by_call(task, call):
                    break
            likely.append(task)
        return likely

    async def _calls_of(self, tasks: Sequence[TaskWithOutputs]) -> list[CachedCall]:
        """Return the calls of the first tasks that may hit, each with the results of its entry."""
        calls, working_directory = [], cache(os.getcwd)
        for task, results in tasks:
            call = (
                self.prefetched_for(task, working_directory)
                if results is None
                else self._new_call(task, results, tasks[0][0], working_directory)
            )
            if call is None:
                break
            calls.append(call)
        if with_outputs := [call for call in calls if call.outputs is not None]:
            await self._lookups.read_entries(with_outputs)
        return list(takewhile(lambda call: self.may_hit_by_call(call.task, call), calls))

    async def _hits_among(self, calls: Sequence[CachedCall]) -> list[Completed]:
        """Return the outcomes of the first calls that are hits."""
        if self._lookups.drop_outdated(call.state for call in calls):
            return []
        try:
            # The caller is a transaction, for which all other writes wait.
            async with asyncio.timeout(SLOW_DISK):
                found = await self._lookups.find(calls)
        except TimeoutError:
            self._is_disk_slow = True
            return []
        hits = []
        for call, hit in zip(calls, found, strict=False):
            if hit is None or not (outcome := self._lookups.outcome_of(call, hit)):
                call.has_missed = True
                break
            hits.append(outcome)
            self._prefetched.pop(call.task.id, None)
        return hits

    def _before_stand_ins(self, tasks: Sequence[StoredTask]) -> list[StoredTask]:
        """Return the tasks up to the first one whose function has a stand-in, which bypasses the cache."""
        types = self._lookups.registry.types
        return list(
            takewhile(
                lambda task: task.type in types and not stand_in_for(types[task.type], self._lookups.clock),
                tasks,
            )
        )

    async def read_ahead(self, tasks: Sequence[StoredTask]) -> None:
        """Read the entries of the tasks that have been claimed for a call of a batched function."""
        # A function with a stand-in has never been taken.
        if self._lookups.functions.has_taken(self._lookups.registry.types[tasks[0].type]):
            await self._prefetch(tasks)

    async def _prefetch(self, tasks: Sequence[StoredTask]) -> None:
        """Read the entries that some tasks lack. If there are any, forget those of all other tasks."""
        # The directory is read once, because each system call releases the GIL. `prefetched_for` notices a change.
        calls, working_directory = {}, cache(os.getcwd)
        for task in tasks:
            if task.takes_outputs or self.prefetched_for(task) or not self.may_hit_by_call(task, None):
                continue
            if call := self._new_call(task, None, tasks[0], working_directory):
                calls[task.id] = call
        if not calls:
            return
        await self._lookups.read_entries(list(calls.values()))
        calls = {task.id: call for task in tasks if (call := calls.get(task.id) or self.prefetched_for(task))}
        self._prefetched, self._prefetched_ids_by_name = calls, {}
        for task_id, call in calls.items():
            self._prefetched_ids_by_name.setdefault(call.name, []).append(task_id)

    def _new_call(
        self,
        task: StoredTask,
        results: Results | None,
        first: StoredTask,
        working_directory: Callable[[], str],
    ) -> CachedCall | None:
        """Return the call of a task, given the task that is next in turn; None if the call cannot be made out yet."""
        task_type, functions = self._lookups.registry.types[task.type], self._lookups.functions
        if task.type != first.type and not functions.has_taken(task_type):
            # A task before it may yet set one of its globals.
            return None
        # The attempt of such a task fails it, with the reason.
        with suppress(Exception):
            return functions.call_of(
                task, task_type, task_type.decode(task, results), results, working_directory
            )
        return None

    def prefetched_for(
        self, task: StoredTask, working_directory: Callable[[], str] = os.getcwd
    ) -> CachedCall | None:
        """Return the call of a task if its entry has been read ahead, and is still the right one."""
        call = self._prefetched.get(task.id)
        if (
            call is None
            or call.state.is_dropped
            or call.task_type is not self._lookups.registry.types.get(task.type)
        ):
            return None
        # A key gives its id to the next task that has it, whose arguments may be others.
        is_same = call.task is task or _payload_of(call.task) == _payload_of(task)
        return call if is_same and (call.folder is None or call.folder == working_directory()) else None

    def take(self, task_id: str) -> CachedCall | None:
        """Remove and return the call that has been read ahead for a task."""
        return self._prefetched.pop(task_id, None)

    def drop_entry(self, name: str) -> None:
        """Forget what has been read ahead from an entry, because the entry has changed."""
        for task_id in self._prefetched_ids_by_name.pop(name, ()):
            self._prefetched.pop(task_id, None)


async def _before_released(tx: Transaction, calls: list[CachedCall]) -> list[CachedCall]:
    """Return the calls up to the first one with files that would pass a task which an earlier call makes ready."""
    if not any(map(may_have_files, calls[1:])):
        return calls
    released = await tx.decided_dependents([call.task.id for call in calls[:-1]])
    # A parent completes in the same write, and may then make any task ready.
    first = min((() if task.children else ready_key(task) for task in released), default=None)
    if first is None:
        return calls
    return [
        calls[0],
        *takewhile(lambda call: ready_key(call.task) < first or not may_have_files(call), calls[1:]),
    ]


def _payload_of(task: StoredTask) -> object:
    return task.payload_text, task.payload_facts, task.payload_version
