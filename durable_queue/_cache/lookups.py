"""Reads the entries of cached calls, and decides which stored result a call takes.

Every way of asking the cache goes through `Lookups`: an attempt, the search for many hits, and the checks of a script.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import NamedTuple, cast

from durable_queue._cache import folders, names, sentences
from durable_queue._cache.by_value import ByValue, why_unreadable
from durable_queue._cache.calls import CachedCall, CachedFunctions, Twin
from durable_queue._cache.drift import changed_settings
from durable_queue._cache.earlier_releases import for_state, upgraded, with_files_by_role
from durable_queue._cache.entries import Result, results_in, text_of
from durable_queue._cache.equal_calls import Turns
from durable_queue._cache.files import restamped
from durable_queue._cache.outputs_ahead import OutputsAhead
from durable_queue._cache.reports import Reports
from durable_queue._cache.states import Reason, State
from durable_queue._core.engine.attempts.local import Services
from durable_queue._core.engine.notices import Notice
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import Results
from durable_queue._core.rules.forgetting import EMPTY
from durable_queue._core.rules.outcomes import Completed
from durable_queue._core.storage.capabilities import CacheEntry
from durable_queue._core.util.held_paths import paths_in
from durable_queue._core.util.json_text import JsonText


class Hit(NamedTuple):
    """A result as it was read, and as it will be stored."""

    stored: Result
    result: Result


class Lookups:
    """What the cache has found out since one start of its queue.

    Args:
        services: those of the queue's attempts.
        say: writes the lines about why calls run again; None for the log.

    Attributes:
        by_value: serves the functions with `cache_by`.
        turns: which calls run now, and which equal calls wait.
    """

    def __init__(self, services: Services, say: Callable[[str], None] | None = None) -> None:
        self.storage = services.storage
        self.registry = services.drafter.registry
        self.clock = services.clock
        self.threads = services.threads
        self.turns = Turns()
        self.outputs = OutputsAhead()
        self.by_value = ByValue(self.storage, self.registry, self.outputs, self.with_retries)
        self.functions = CachedFunctions()
        self.folders = folders.Folders()
        # The name of a file may be the user's data, which neither the log nor a queue with keys may show.
        self.reports = Reports(say, shows_files=say is not None and services.encrypting.layer is None)
        self._faults = services.faults
        self._is_started = services.is_started

    def drop_outdated(self, states: Iterable[State]) -> bool:
        """Have the globals of some states taken again if one has changed, and return whether any has."""
        outdated = list(filter(changed_settings, set(states)))
        for state in outdated:
            self.functions.drop(state)
        return bool(outdated)

    async def read_entries(self, calls: Sequence[CachedCall]) -> None:
        """Give each call the results of its entry."""
        wanted = {call.name for call in calls}
        if not self.folders.is_read and any(call.folder for call in calls):
            wanted.add(folders.ENTRY)
        entries = await self.storage.get_entries(wanted)
        if folders.ENTRY in wanted:
            self.folders.read(entries.get(folders.ENTRY))
        twins = {}
        for call in calls:
            self._give_results(call, entries.get(call.name), Twin(call.name, call.state))
            if call.name not in entries and (found := self.functions.twins_of(call)):
                twins[call] = found
        if twins:
            entries = await self.storage.get_entries(
                {twin.name for found in twins.values() for twin in found}
            )
            for call, found in twins.items():
                if twin := next((one for one in found if one.name in entries), None):
                    self._give_results(call, entries[twin.name], twin)

    def _give_results(self, call: CachedCall, entry: CacheEntry | None, twin: Twin) -> None:
        """Give a call the results of an entry, which is stored under the name of `twin`."""
        results = results_in(entry.text) if entry else []
        if twin.is_of_0_9_0:
            # A later result under that name is of a call with other classes or zones.
            results = [one for one in results if not one.is_exact]
        if call.is_refused:
            # Only the results of the earlier releases stay hits, because those did not refuse such a function.
            results = [one for one in results if not one.is_observed]
        results = [for_state(one, twin.state, call.state) for one in results]
        if twin.name != call.name and not twin.is_of_0_9_0:
            # Other code may have another default. If that code came back, this would not be the same call.
            results = [
                one if call.state.has_code_of(one) else one._replace(digest=names.UNKNOWN_CODE)
                for one in results
            ]
        call.stored_at = entry.stored_at if entry and (results or twin.name == call.name) else None
        call.results = [self._split_files(call, one) if one.has_form_of_0_4_0 else one for one in results]
        call.has_missed = not any(map(call.state.accepts, call.results)) or refusal_of(call) is not None

    def _split_files(self, call: CachedCall, result: Result) -> Result:
        if result.returned_files or result.global_files or not result.given_files:
            return result
        with suppress(Exception):
            return with_files_by_role(result, call.paths, paths_in(self._value_of(call, result)))
        return result

    async def find(self, calls: Sequence[CachedCall]) -> list[Hit | None]:
        """Return the result that each call takes, up to the first call that takes none."""
        return await self.in_thread(partial(leading_results, calls), if_=any(map(may_have_files, calls)))

    def outcome_of(self, call: CachedCall, hit: Hit) -> Completed | None:
        """Return the outcome of a hit; None if the result is damaged, or does not fit the return annotation."""
        result, last = hit.result, call.results[0]
        try:
            self._value_of(call, result)
        except Exception as error:  # noqa: BLE001 - damage can have any form, and the application's hooks can raise anything
            call.error = why_unreadable(error)
            return None
        facts = result.facts_for(call.task_type.returns)
        outcome = Completed(result_text=_text_of(result), result_facts=facts, skipped=True)
        self.reports.used(call, result)
        if hit.stored is not last:
            self.reports.went_back(call, last)
        if result is not last:
            self.attach_entry(outcome, call, result, [one for one in call.results if one is not hit.stored])
        return outcome

    def _value_of(self, call: CachedCall, result: Result) -> object:
        return self.registry.decode_result(call.task.type, _text_of(result), result.result_facts)

    def attach_entry(self, outcome: Completed, call: CachedCall, first: Result, others: list[Result]) -> None:
        """Have the write of an outcome store the entry of its call, with these results."""
        now = self.clock.now()
        outcome.entry = CacheEntry(call.name, text_of(first, others), now)
        outcome.folders_entry = self.folders.entry_with(call.folder, now)

    async def reason_for(self, call: CachedCall) -> Reason | None:
        """Return why a call has missed; None if it has not been made before."""
        if call.error is not None:
            return Reason(error=call.error)
        if call.results:
            may_look = any(one.own_files or one.shared_files for one in call.results)
            return await self.in_thread(partial(call.state.reason_against, call.results), if_=may_look)
        # An entry without results shows that the call has been made in this directory before.
        if call.folder is None or call.stored_at or not (others := self.folders.other_than(call.folder)):
            return None
        read = partial(self.storage.get_entries, list(map(call.name_in, others)))
        elsewhere = await self.with_retries("get_entries", read)
        return Reason([names.FOLDER]) if any(one.text != EMPTY for one in elsewhere.values()) else None

    async def result_by_arguments(
        self, task: StoredTask, task_type: TaskType, arguments: object, results: Results | None
    ) -> Result | None:
        """Return the result that ``cache="arguments"`` has for a call of a function which now has `cache_by`."""
        call = self.functions.call_of(task, task_type, arguments, results)
        await self.with_retries("get_entries", partial(self.read_entries, [call]))
        [found] = await self.find([call]) if call.results else [None]
        return None if found is None else found.result

    async def in_thread[T](self, look: Callable[[], T], *, if_: bool) -> T:
        """Look at files in a thread if there may be any, so that a slow disk does not block the event loop."""
        return cast(T, await self.threads.run(look)) if if_ else look()

    async def with_retries[T](self, operation: str, read: Callable[[], Awaitable[T]]) -> T:
        """Read from the storage, and wait out its failures while the queue is started."""
        return await self._faults.retry(operation, read, while_=self._is_started)


def leading_results(calls: Sequence[CachedCall]) -> list[Hit | None]:
    """Do the work of `Lookups.find`, which may look at files."""
    found: list[Hit | None] = []
    # No call runs between these, so a file that they share is looked at once.
    is_same = cache(State.is_same)
    for call in calls:
        if not (fitting := call.state.fitting(call.results, partial(is_same, call.state))):
            return [*found, None]
        best = fitting[0]
        found.append(Hit(best, upgraded(best, call.state) if best.has_form_of_0_4_0 else _restamped(best)))
    return found


def _restamped(result: Result) -> Result:
    """Return the same result, unless a large file of it has got a new time, as after a checkout."""
    lists = result.given_files, result.returned_files, result.global_files
    given, returned, shared = now = [list(map(restamped, files)) for files in lists]
    is_same = all(new == list(old) for new, old in zip(now, lists, strict=True))
    return (
        result
        if is_same
        else result._replace(given_files=given, returned_files=returned, global_files=shared)
    )


def refusal_of(call: CachedCall) -> Notice | None:
    """Return why no call of a function can be cached, or None."""
    is_unreadable = call.state.does_code_decide and not call.state.codes[0].scope.has_bytecode
    return sentences.HAS_NO_BYTECODE if is_unreadable else None


def may_have_files(call: CachedCall) -> bool:
    """Whether the look-up of a call may have to look at files."""
    results = filter(call.state.accepts, call.results)
    return any(one.own_files or one.shared_files or call.state.paths for one in results)


def _text_of(result: Result) -> JsonText | None:
    return None if result.result_text is None else JsonText(result.result_text)
