"""The cache of the functions with `cache_by`, whose calls the user identifies.

Such a call usually has an effect, such as a mail, that must not happen twice. So nothing is compared: the name of its
entry has all that counts, and the entry says that the call has completed. A result that cannot be used fails the task,
where the rest of the cache would call the function again.

The entry is made from the completed record, and not from what the function has returned. So it does not matter how the
task has completed: by a return, by the report of a hand-off, or by an effect marker.

A version that comes with `migrate` is about the stored form of the arguments, and not about the effect. So the entries
of the earlier versions count then. A hit copies such an entry to the current version, where it outlasts `migrate`.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from itertools import takewhile
from typing import Any, NamedTuple

from durable_queue._cache.calls import BY_VALUE, IdentifiedCall, identify
from durable_queue._cache.entries import Result, results_in, text_of
from durable_queue._cache.outputs_ahead import OutputsAhead, TaskWithOutputs
from durable_queue._cache.sentences import EARLIER_VERSIONS_COUNT, HAS_NEW_TASKS
from durable_queue._core.engine.registry.registry import Registry
from durable_queue._core.errors import DecryptionError, PayloadError, TaskNotFoundError
from durable_queue._core.model.tasks import StoredTask, TaskStatus
from durable_queue._core.model.templates import Results
from durable_queue._core.rules.forgetting import EMPTY
from durable_queue._core.rules.outcomes import Completed
from durable_queue._core.rules.outputs import argument_results
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.storage.capabilities import CacheEntry
from durable_queue._core.storage.interface import QueueStorage
from durable_queue._core.util.json_text import JsonText


class KnownResult(NamedTuple):
    """The decoded result of a hit, and the length of its stored text."""

    value: object
    size: int


def known_result(registry: Registry, task: StoredTask, result: Result) -> KnownResult:
    """Decode a stored result for a task. The hooks of the application can make this raise anything."""
    text = None if result.result_text is None else JsonText(result.result_text)
    return KnownResult(registry.decode_result(task.type, text, result.result_facts), len(text or ""))


def why_unreadable(error: Exception) -> str:
    """Return what may be said of the error of reading a result. Any other text might have a value in it."""
    return str(error.__cause__ or error) if isinstance(error, PayloadError) else type(error).__name__


def add_entry(tx: Transaction, name: str, task: StoredTask) -> None:
    """Have the write that completes a task store its result under a name. Any other record gets no entry."""
    if task.status is TaskStatus.COMPLETED:
        result = Result(BY_VALUE, result_text=task.result_text, result_facts=task.result_facts, is_exact=True)
        tx.entries[task.id] = [CacheEntry(name, text_of(result, ()), tx.now)]


class ByValue:
    """Finds the entries of these calls.

    Args:
        storage: has the entries.
        registry: has the functions.
        outputs: is told of the hits of attempts.
        with_retries: makes a read of the storage, and waits out its failures.
    """

    def __init__(
        self,
        storage: QueueStorage,
        registry: Registry,
        outputs: OutputsAhead,
        with_retries: Callable[[str, Callable[[], Awaitable[Any]]], Awaitable[Any]],
    ) -> None:
        self._storage, self._registry, self._with_retries = storage, registry, with_retries
        self._outputs = outputs
        self._missed: set[str] = set()

    async def look_up(self, call: IdentifiedCall) -> Completed | None:
        """Return the outcome of a hit, or None; raise what `outcome_of` raises."""
        entries = await self._with_retries("get_entries", lambda: self._entries([call]))
        self._outputs.note(call.task, is_hit=bool(entries))
        return self._hit(call, entries[call.name]) if entries else None

    def outcome_of(self, task: StoredTask, result: Result) -> Completed:
        """Return the outcome of a task that takes a stored result.

        Raises:
            PayloadError: the result does not fit the return annotation.
        """
        text = None if result.result_text is None else JsonText(result.result_text)
        try:
            self._registry.decode_result(task.type, text, result.result_facts)
        except Exception as error:
            why = f"cannot be read ({why_unreadable(error)}). Mend that, or"
            raise self._unusable(task, why) from error
        facts = result.facts_for(self._registry.types[task.type].returns)
        return Completed(result_text=text, result_facts=facts, skipped=True)

    def _hit(self, call: IdentifiedCall, entry: CacheEntry) -> Completed:
        if not (results := results_in(entry.text)):
            raise self._unusable(call.task, "cannot be read. If the call may be repeated,")
        outcome = self.outcome_of(call.task, results[0])
        if entry.name != call.name:
            self._registry.types[call.task.type].notices.warn(EARLIER_VERSIONS_COUNT)
            outcome.entry = entry._replace(name=call.name)
        return outcome

    def _unusable(self, task: StoredTask, why: str) -> PayloadError:
        way_out = (
            "increase version= to call the function again for every value of cache_by"
            if self._registry.types[task.type].migrate is None
            else "let cache_by return another value to call the function again; with migrate=, a new version does not"
        )
        return PayloadError(
            f"this call of {task.type!r} has completed before, and its stored result {why} {way_out}. "
            "To repeat only this call, pass it to forget"
        )

    def may_hit(self, task: StoredTask) -> bool:
        """Whether a ready task can be judged without an attempt, and has not just missed."""
        task_type = self._registry.types.get(task.type)
        if task_type is None or task_type.cache_by is None or task_type.gates:
            return False
        return task.id not in self._missed and self._registry.reason_to_park(task) is None

    async def leading_hits(self, tasks: Sequence[TaskWithOutputs]) -> list[Completed]:
        """Return the outcomes of the first tasks that are hits. An error is left to the attempt of its task."""
        calls = {task.id: self._call_or_none(task, results) for task, results in tasks}
        entries = await self._entries([call for call in calls.values() if call])
        outcomes = {}
        for task_id, call in calls.items():
            if call is not None and call.name in entries:
                with suppress(PayloadError):
                    outcomes[task_id] = self._hit(call, entries[call.name])
        # Otherwise each claim of a first run would look at all the ready tasks again.
        self._missed = (calls.keys() - outcomes.keys()) or self._missed
        return [outcomes[task_id] for task_id in takewhile(outcomes.__contains__, calls)]

    async def known_results(self, tasks: Sequence[StoredTask]) -> dict[str, KnownResult]:
        """Return by id the results of the hits that need no write. An error is left to the attempt of its task."""
        calls = list(filter(None, map(self._call_or_none, filter(self.may_hit, tasks))))
        entries, known = await self._entries(calls) if calls else {}, {}
        for task, name, *_ in calls:
            if name in entries and entries[name].name == name:
                with suppress(Exception):
                    known[task.id] = known_result(self._registry, task, results_in(entries[name].text)[0])
        return known

    async def remember(self, tx: Transaction, task: StoredTask) -> None:
        """Give a task its entry, if a transaction completes it while it has no attempt that knows the name."""
        if task.status is TaskStatus.COMPLETED and (call := await self.call_of_finished(tx, task)):
            add_entry(tx, call.name, task)

    async def call_of_finished(self, tx: Transaction, task: StoredTask) -> IdentifiedCall | None:
        """Return the call of a task whose function has ended; None unless `cache_by` gives it a value."""
        task_type = self._registry.types.get(task.type)
        if task_type is None or task_type.cache_by is None:
            return None
        # The work is done, so an input that has been deleted since must not fail the write.
        with suppress(DecryptionError, TaskNotFoundError):
            return self._call_or_none(task, await argument_results(tx, task) if task.takes_outputs else None)
        return None

    def warn_of_new_tasks(self, task: StoredTask) -> None:
        """Warn that a call gets no entry, because it has spawned or returned outputs."""
        self._registry.types[task.type].notices.warn(HAS_NEW_TASKS)

    async def _entries(self, calls: Collection[IdentifiedCall]) -> dict[str, CacheEntry]:
        """Return the entry that counts for each call, by the call's name. It may be that of an earlier version."""

        async def read(names: Iterable[str]) -> dict[str, CacheEntry]:
            stored = await self._storage.get_entries(set(names))
            return {name: entry for name, entry in stored.items() if entry.text != EMPTY}

        types, found = self._registry.types, {}
        if len(calls) > 1:
            # Many calls mostly hit, and then need no other names. The one call of an attempt mostly misses.
            found = await read(call.name for call in calls)
        others = [(call, call.other_names(types[call.task.type])) for call in calls if call.name not in found]
        stored = await read(name for call, names in others for name in [call.name, *names]) if others else {}
        for call, versions in others:
            if name := next(filter(stored.__contains__, [call.name, *versions]), None):
                is_current = versions.get(name) == types[call.task.type].version
                found[call.name] = stored[name]._replace(name=call.name) if is_current else stored[name]
        return found

    def _call_or_none(self, task: StoredTask, results: Results | None = None) -> IdentifiedCall | None:
        # The hooks of the application can raise anything.
        with suppress(Exception):
            return identify(task, self._registry.types[task.type], results)
        return None
