"""Tells what the cache would find, without running a call, for a plan and for a run that may give up."""

from typing import NamedTuple

from durable_queue._cache import sentences
from durable_queue._cache.calls import identify
from durable_queue._cache.lookups import Lookups, refusal_of
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.engine.simulation import stand_in_for
from durable_queue._core.errors import PayloadError
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import Results
from durable_queue._core.rules.outcomes import Completed


class Foreseen(NamedTuple):
    """What the attempt of a task would find.

    Attributes:
        reason: why the task would run, as a clause; None if it would not.
        hit: the outcome of a hit, or None.
        entry: the name of the entry that equal calls share; None if the call is not cached.
    """

    reason: str | None = None
    hit: Completed | None = None
    entry: str | None = None


async def foresee(lookups: Lookups, task: StoredTask, results: Results | None) -> Foreseen:
    """Return what an attempt would find now, given the results that the task takes. No turn is taken."""
    if (task_type := lookups.registry.types.get(task.type)) is None:
        return Foreseen("the function is not registered, which would stop the run")
    if not task_type.cache or stand_in_for(task_type, lookups.clock):
        return Foreseen("the function has no cache")
    try:
        arguments = task_type.decode(task, results)
        if task_type.cache_by is not None:
            return await _foresee_by_value(lookups, task, task_type, arguments, results)
    except PayloadError as error:
        return Foreseen(f"of an error that would fail the call: {error.reason}")
    call = lookups.functions.call_of(task, task_type, arguments, results)
    if refusal_of(call) is not None:
        return Foreseen("the function cannot be cached")
    await lookups.read_entries([call])
    [found] = await lookups.find([call]) if call.results else [None]
    if found is not None and (hit := lookups.outcome_of(call, found)):
        return Foreseen(hit=hit, entry=call.name)
    if call.is_refused:
        refusal = sentences.values_cannot_be_compared(task.type, call.state.uncompared)
        return Foreseen(f"of an error that would fail the call: {refusal}")
    reason = await lookups.reason_for(call)
    why = (
        sentences.NO_RESULT
        if reason is None
        else sentences.why(reason, shows_files=lookups.reports.shows_files)
    )
    return Foreseen(why, entry=call.name)


async def _foresee_by_value(
    lookups: Lookups, task: StoredTask, task_type: TaskType, arguments: object, results: Results | None
) -> Foreseen:
    if (call := identify(task, task_type, results)) is None:
        return Foreseen("cache_by returns None")
    hit = await lookups.by_value.look_up(call)
    if hit is None and (earlier := await lookups.result_by_arguments(task, task_type, arguments, results)):
        hit = lookups.by_value.outcome_of(task, earlier)
    return Foreseen(None if hit else sentences.NO_RESULT, hit, call.name)
