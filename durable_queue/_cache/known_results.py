"""Finds the hits among calls that are not stored, so that `run_each` needs no task for them."""

import functools
import os
from collections.abc import Callable, Sequence
from functools import partial
from itertools import batched, pairwise

from durable_queue._cache.by_value import KnownResult, known_result
from durable_queue._cache.cache import Cache
from durable_queue._cache.calls import CachedCall
from durable_queue._cache.entries import Result
from durable_queue._cache.lookups import Lookups, leading_results, may_have_files
from durable_queue._cache.states import State
from durable_queue._core.engine.simulation import stand_in_for
from durable_queue._core.model.tasks import StoredTask

ENOUGH_TEXT = 2 * 2**20
"""The search for hits ends once their results have more characters than this."""

_READ_TOGETHER = 64
"""A storage does not tell the size of an entry before it is read, so only this many are read at once."""


async def known_results(
    cache: Cache, drafts: Sequence[StoredTask], *, is_idle: bool
) -> dict[str, KnownResult]:
    """Return by id the results of the hits among some tasks that are not stored. Nothing is written.

    A hit that would change its entry is left out. So is a hit with files, unless all work before it is done.
    If the results have more than `ENOUGH_TEXT`, the tasks after the last hit may not have been looked up.

    Args:
        cache: that of the queue.
        drafts: the tasks, in their order.
        is_idle: whether the work before the first of them is done.
    """
    lookups = cache.lookups
    types = lookups.registry.types
    firsts = {task.type: index for index, task in reversed(list(enumerate(drafts)))}
    with_stand_in = {name for name in firsts if stand_in_for(types[name], lookups.clock)}
    plain = [task for task in drafts if not (task.type in with_stand_in or task.takes_outputs)]
    # Among these drafts, `may_hit_by_call` depends on the function alone.
    functions = {
        name
        for name, task in {one.type: one for one in plain}.items()
        if cache.hits.may_hit_by_call(task, None)
    }
    candidates = {task.id for task in plain if task.type in functions}
    with_cache_by = {task.id for task in plain if types[task.type].cache_by}
    # The globals of a function are taken at the turn of its first call, so each first call begins a new part.
    starts = {index for name, index in firsts.items() if not lookups.functions.has_taken(types[name])}
    known: dict[str, KnownResult] = {}
    size = 0
    # Only a hit needs the settings compared, because the attempt of a miss does that itself.
    is_outdated = functools.cache(lambda state: lookups.drop_outdated([state]))
    for start, end in pairwise(sorted({0, *starts, len(drafts)})):
        part = drafts[start:end]
        calls = _calls_with_turn(
            lookups, [task for task in part if task.id in candidates], part[0] if is_idle else None
        )
        for some in batched(part, _READ_TOGETHER, strict=False):
            if by_value := [task for task in some if task.id in with_cache_by]:
                known |= await lookups.by_value.known_results(by_value)
            # They are taken out of `calls`, because a call keeps all the results of its entry in memory.
            their_calls = {task.id: calls.pop(task.id) for task in some if task.id in calls}
            is_idle = await _add_known_results(
                lookups, some, their_calls, known, is_outdated, is_idle=is_idle
            )
            size += sum([known[task.id].size for task in some if task.id in known])
            if size > ENOUGH_TEXT:
                return known
    return known


def _calls_with_turn(
    lookups: Lookups, drafts: Sequence[StoredTask], first: StoredTask | None
) -> dict[str, CachedCall]:
    """Return by id the calls of the functions that have had their turn. That of the draft `first` is now."""
    calls, working_directory = {}, functools.cache(os.getcwd)
    for task in drafts:
        task_type = lookups.registry.types[task.type]
        if task is first or lookups.functions.has_taken(task_type):
            try:
                arguments = task_type.decode(task)
                calls[task.id] = lookups.functions.call_of(
                    task, task_type, arguments, None, working_directory
                )
            except Exception:  # noqa: BLE001, S112 - the attempt of such a task fails it, with the reason
                continue
    return calls


async def _add_known_results(
    lookups: Lookups,
    drafts: Sequence[StoredTask],
    calls: dict[str, CachedCall],
    known: dict[str, KnownResult],
    is_outdated: Callable[[State], bool],
    *,
    is_idle: bool,
) -> bool:
    """Add the hits among the calls of some drafts to `known`, and return whether all their work is done."""
    if calls:
        await lookups.read_entries(list(calls.values()))
    likely = [call for call in calls.values() if not (call.has_missed or is_outdated(call.state))]
    with_files = {call.task.id: call for call in likely if may_have_files(call)}
    results = await _latest_results(
        lookups, [call for call in likely if call.task.id not in with_files], has_files=False
    )
    if is_idle and with_files:
        results |= await _latest_results(lookups, list(with_files.values()), has_files=True)
    for task in drafts:
        if (result := results.get(task.id)) and (is_idle or task.id not in with_files):
            try:
                known[task.id] = known_result(lookups.registry, task, result)
            except Exception:  # noqa: BLE001 - the result is damaged or does not fit, so the call runs again
                is_idle = False
                continue
            lookups.reports.used(calls[task.id], result)
        is_idle &= task.id in known
    return is_idle


async def _latest_results(
    lookups: Lookups, calls: Sequence[CachedCall], *, has_files: bool
) -> dict[str, Result]:
    """Return by id the results that fit and already come first in their entries, up to the first miss."""
    found = zip(calls, await lookups.in_thread(partial(leading_results, calls), if_=has_files), strict=False)
    return {call.task.id: hit.result for call, hit in found if hit and hit.result is call.results[0]}
