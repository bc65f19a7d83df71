"""Tells what the cache would find, without running a call: for a run that may go on, and for a plan."""

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from durable_queue._cache import names, sentences
from durable_queue._cache.calls import CachedCall, CachedFunctions, identify
from durable_queue._cache.entries import Result
from durable_queue._cache.lookups import Lookups, refusal_of
from durable_queue._cache.states import Reason
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.engine.simulation import stand_in_for
from durable_queue._core.errors import PayloadError, TaskNotFoundError
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import Results
from durable_queue._core.rules.outcomes import Completed


class Comparison(NamedTuple):
    """How some completed tasks compare with the cache.

    Attributes:
        outdated: by id, what has changed since a task got its result.
        without_entry: the ids of the tasks that the cache knows nothing about.
    """

    outdated: dict[str, Reason]
    without_entry: set[str]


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


async def compare(
    lookups: Lookups, tasks: Sequence[StoredTask], results_of: Callable[[StoredTask], Awaitable[Results]]
) -> Comparison:
    """Return which of some completed, cached tasks would not get the same result from the cache now."""
    # Not those of this start: the tasks that run first may yet set a global.
    functions, calls, found = CachedFunctions(), [], Comparison({}, set())
    settled = await lookups.by_value.with_entries(tasks, results_of)
    for task in (one for one in tasks if one.id not in settled):
        task_type = lookups.registry.types[task.type]
        try:
            results = await results_of(task) if task.takes_outputs else None
            calls.append(functions.call_of(task, task_type, task_type.decode(task, results), results))
        except TaskNotFoundError:
            # Its inputs were purged, so its entry cannot be found.
            found.without_entry.add(task.id)
        except Exception:  # noqa: BLE001 - the function does not take these arguments any more
            found.outdated[task.id] = Reason([names.OWN_CODE])
    await lookups.read_entries(calls, functions)
    found.without_entry.update(call.task.id for call in calls if not _has_own_entry(call))
    calls = list(filter(_has_own_entry, calls))
    verdicts = await lookups.threads.run(lambda: list(map(_result_or_reason, calls)))
    for call, verdict in zip(calls, verdicts, strict=True):
        if isinstance(verdict, Reason):
            found.outdated[call.task.id] = verdict
        else:
            lookups.reports.used(call, verdict)
    return found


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


def _has_own_entry(call: CachedCall) -> bool:
    """Whether a completed task has taken or written its entry. One that ran uncached may find an older entry."""
    task, stored_at = call.task, call.stored_at
    is_older = stored_at is not None and task.started_at is not None and stored_at < task.started_at
    return bool(call.results) and (task.skipped or not is_older)


def _result_or_reason(call: CachedCall) -> Result | Reason:
    """Return the stored result that a completed task has got, or why that result is out of date."""
    # After an edit has been undone, a result may fit that is not the one which the task has got.
    own = [one for one in call.results if one.result_text == call.task.result_text]
    if fitting := call.state.fitting(own):
        return fitting[0]
    return call.state.reason_against(own) if own else Reason([names.UNKNOWN_CODE])
