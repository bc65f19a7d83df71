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
from durable_queue._cache.lookups import Lookups
from durable_queue._core.engine.simulation import open_simulations, simulation_of, stand_in_for
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.rules.outcomes import Completed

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
        return self.may_hit_by_call(task, self.prefetched_for(task)) or self._lookups.by_value.may_hit(task)

    def may_hit_by_call(self, task: StoredTask, call: CachedCall | None) -> bool:
        """Return what `may_hit` does for a function with `cache`, given the call if that has been read ahead."""
        task_type = self._lookups.registry.types.get(task.type)
        if task_type is None or not task_type.cache or task_type.gates or task.takes_outputs:
            return False
        if task_type.cache_by is not None:
            return False
        has_missed = call is not None and (call.has_missed or self._lookups.turns.is_taken(call))
        return not (has_missed or self._is_disk_slow) and self._lookups.registry.reason_to_park(task) is None

    async def leading_hits(self, tasks: Sequence[StoredTask]) -> list[Completed]:
        """Return the outcomes of the first tasks that are hits, given the ready tasks in order.

        A hit behind any other task has to wait for its turn, because that task may write one of its files.
        """
        if (open_simulations or simulation_of(self._lookups.clock)) and not (
            tasks := self._before_stand_ins(tasks)
        ):
            return []
        if self._lookups.by_value.may_hit(tasks[0]):
            return await self._lookups.by_value.leading_hits(tasks)
        if self.prefetched_for(tasks[0]) is None:
            await self._prefetch(tasks)
        calls, working_directory = [], cache(os.getcwd)
        for task in tasks:
            call = self.prefetched_for(task, working_directory)
            if call is None or not self.may_hit_by_call(task, call):
                break
            calls.append(call)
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

    async def _prefetch(self, tasks: Sequence[StoredTask]) -> None:
        # The directory is read once, because each system call releases the GIL. `prefetched_for` notices a change.
        calls, working_directory = {}, cache(os.getcwd)
        for task in tasks:
            if not self.may_hit_by_call(task, self.prefetched_for(task)):
                continue
            task_type = self._lookups.registry.types[task.type]
            if task.type != tasks[0].type and not self._lookups.functions.has_taken(task_type):
                # A task before it may yet set one of its globals.
                continue
            # The attempt of such a task fails it, with the reason.
            with suppress(Exception):
                arguments = task_type.decode(task)
                calls[task.id] = self._lookups.functions.call_of(
                    task, task_type, arguments, None, working_directory
                )
        await self._lookups.read_entries(list(calls.values()))
        self._prefetched, self._prefetched_ids_by_name = calls, {}
        for task_id, call in calls.items():
            self._prefetched_ids_by_name.setdefault(call.name, []).append(task_id)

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


def _payload_of(task: StoredTask) -> object:
    return task.payload_text, task.payload_facts, task.payload_version
