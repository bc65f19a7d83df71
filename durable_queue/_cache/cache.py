"""Looks up the calls of cached functions for their attempts, and makes their entries.

An attempt takes the turn of its call, and asks `Cache.look_up` before it calls its function. The answer is the outcome
of a hit, or a `Miss`, from which `Cache.remember` makes the entry afterwards. `Cache.finish` ends the turn.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from weakref import WeakKeyDictionary

from durable_queue._cache import drift, names, sentences
from durable_queue._cache.calls import CachedCall, IdentifiedCall
from durable_queue._cache.code.lazy_names import note_lazy_imports
from durable_queue._cache.drift import Degree
from durable_queue._cache.entries import Result
from durable_queue._cache.equal_calls import AnyCall
from durable_queue._cache.lookups import Lookups, refusal_of
from durable_queue._cache.reads import hook
from durable_queue._cache.reads.callers import Function
from durable_queue._cache.reads.observation import Observation
from durable_queue._cache.reads.read import NOTHING, Observed
from durable_queue._cache.ready_hits import ReadyHits
from durable_queue._cache.states import State
from durable_queue._cache.watch import Watch
from durable_queue._core.engine.attempts.local import Services
from durable_queue._core.engine.handlers.backend import HandlerReturn
from durable_queue._core.engine.notices import Notice
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.errors import PayloadError
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import Results
from durable_queue._core.rules.outcomes import Completed, HandedOff, Outcome
from durable_queue._core.util.held_paths import paths_in


class Miss:
    """A call that has to run.

    Attributes:
        watch: decides which files its result depends on.
        obstacle: the warning that says why its result cannot be stored; None while nothing speaks against that.
        observation: that of its function, once that is called in this process.
        position: its place among the calls that share this observation.
    """

    observation: Observation | None = None
    position = 0

    def __init__(self, call: CachedCall, obstacle: Notice | None = None) -> None:
        self.call, self.watch, self.obstacle = call, Watch(call), obstacle

    def end_observation(self) -> None:
        """Note that its function has returned or raised."""
        if self.observation is not None:
            hook.end(self.observation)

    def look_after(self, value: object, elsewhere: Observed | None = None) -> None:
        """Have the watch give its verdict. This may block as long as the disk does."""
        self.end_observation()
        here = NOTHING if self.observation is None else self.observation.finish()[self.position]
        self.watch.look_after(value, elsewhere or here)


class Cache:
    """The cache of one worker.

    Attributes:
        is_used: whether any registered function is cached.
        say: writes the lines about why calls run again; None for the log. It counts from the next start.
        lookups: what it has found out since that start.
        hits: the entries of ready tasks that it has read ahead.
    """

    def __init__(self, services: Services) -> None:
        self.say: Callable[[str], None] | None = None
        self._services = services
        self.start()

    def start(self) -> None:
        """Forget what an earlier start has found out: code and globals may have changed since."""
        self.lookups = Lookups(self._services, self.say)
        self.hits = ReadyHits(self.lookups)
        self.is_used = False
        self._functions: WeakKeyDictionary[State, Function] = WeakKeyDictionary()
        self._just_compared: set[State] = set()
        for task_type in list(self.lookups.registry.types.values()):
            self.note_type(task_type)
        self._handed_off: dict[str, tuple[AnyCall, Miss | None]] = {}

    def note_type(self, task_type: TaskType) -> None:
        """Note that a type has been registered."""
        if task_type.cache and not self.is_used:
            self.is_used = True
            note_lazy_imports()

    # One attempt

    def call_of(
        self, task: StoredTask, task_type: TaskType, arguments: object, results: Results | None
    ) -> CachedCall | None:
        """Return the call of a task that is about to run; None if no call of its function can be cached."""
        # The cluster may not have been told yet that an earlier attempt of this task is over.
        self.end_hand_off(task.id)
        call = self.hits.prefetched_for(task)
        if call is None or call.task_type is not task_type:
            call = self.lookups.functions.call_of(task, task_type, arguments, results)
        if self._drop_if_outdated(call):
            call = self.lookups.functions.call_of(task, task_type, arguments, results)
        if (refusal := refusal_of(call)) is None:
            return call
        self.hits.take(task.id)
        task_type.notices.warn(refusal)
        return None

    def _drop_if_outdated(self, call: CachedCall) -> bool:
        """Do `Lookups.drop_outdated`, but only once for the items of a batched function that begin together."""
        if call.state in self._just_compared:
            return False
        if self.lookups.drop_outdated([call.state]):
            return True
        if call.task_type.batched is not None:
            # An attempt that is made from now on begins after this callback. So each task gets a comparison that is
            # later than its claim.
            asyncio.get_running_loop().call_soon(self._just_compared.clear)
            self._just_compared.add(call.state)
        return False

    async def look_up(self, call: CachedCall) -> Completed | Miss:
        """Return the outcome of a hit, or what `remember` needs.

        A relay's thread calls this without an event loop, so `_is_certain_miss` in `seam.py` has to rule out each wait.

        Raises:
            PayloadError: the function has to run, and reads something that cannot be compared.
        """
        if self.hits.take(call.task.id) is not call:
            await self.lookups.with_retries("get_entries", partial(self.lookups.read_entries, [call]))
        [found] = await self.lookups.find([call]) if call.results else [None]
        outcome = None if found is None else self.lookups.outcome_of(call, found)
        self.lookups.outputs.note(call.task, is_hit=outcome is not None)
        if outcome is not None:
            return outcome
        if call.is_refused:
            raise PayloadError(sentences.values_cannot_be_compared(call.task.type, call.state.uncompared))
        if self.lookups.reports.wants_reason(call):
            self.lookups.reports.missed(call, await self.lookups.reason_for(call))
        # The steps of an earlier attempt may have read the files when those were different.
        if await self._has_steps(call.task):
            return Miss(call, sentences.HAS_EARLIER_STEPS)
        drift.begin_call(call)
        return Miss(call)

    def observe(self, misses: Sequence[Miss]) -> None:
        """Record what the caller does from now on, for the calls that it is about to make as one."""
        call = misses[0].call
        if (function := self._functions.get(call.state)) is None:
            function = self._functions[call.state] = Function(call.task.type, call.state.codes)
        observation = Observation(function, [vars(miss.call.arguments) for miss in misses])
        for position, miss in enumerate(misses):
            miss.observation, miss.position = observation, position
        drift.share_comparisons([miss.call for miss in misses])
        hook.begin(observation)

    async def _has_steps(self, task: StoredTask) -> bool:
        read = partial(self.lookups.storage.get_step_names, task)
        return self.lookups.storage.has_steps and bool(
            await self.lookups.with_retries("get_step_names", read)
        )

    async def remember(self, miss: Miss, ran: HandlerReturn, outcome: Outcome) -> None:
        """Give the outcome of a plain return its entry, unless that could lead to a stale result."""
        call, watch, warn = miss.call, miss.watch, miss.call.task_type.notices.warn
        if isinstance(outcome, HandedOff):
            warn(sentences.HAS_HANDED_OFF)
        if not isinstance(outcome, Completed):
            return
        if ran.has_read_dependencies:
            warn(sentences.DEPENDENCIES_ARE_NOT_CACHED)
            return
        if miss.obstacle is not None:
            warn(miss.obstacle)
            return
        if (degree := drift.after_call(call, ran)) is Degree.DECISIVE:
            return
        if watch.verdict is None:
            miss.end_observation()
            has_used_disk = ran.observed is not None or not (
                miss.observation is None or miss.observation.trace.is_empty
            )
            may_look = has_used_disk or watch.has_found_files or bool(paths_in(ran.value))
            await self.lookups.in_thread(partial(miss.look_after, ran.value, ran.observed), if_=may_look)
        assert watch.verdict is not None
        if isinstance(watch.verdict, Notice):
            warn(watch.verdict)
            return
        state = call.state
        result = watch.verdict._replace(
            digest=state.digest if degree is Degree.NONE else names.UNKNOWN_CODE,
            inputs=state.inputs,
            code=state.code if degree is Degree.NONE else None,
            result_text=outcome.result_text,
            result_facts=outcome.result_facts,
            has_read_metadata=ran.has_read_metadata,
            is_exact=True,
            is_observed=True,
        )
        self.lookups.reports.used(call, result)
        # `forget` may have removed the earlier results since the look-up. `CachedAttempt.add_entry` checks that
        # again before the write, except for a call on a cluster.
        earlier = () if self.lookups.turns.was_forgotten(call) else call.results
        others = [one for one in earlier if not state.has_code_of(one) or _may_fit_again(one, result, watch)]
        self.lookups.attach_entry(outcome, call, result, others)

    def finish(self, call: AnyCall) -> None:
        """End the turn of a call, once the storage has all that this call will put into its entry."""
        self.lookups.turns.give_back(call)
        if isinstance(call, IdentifiedCall):
            return
        if call.is_running:
            drift.end_call(call, has_returned=False)
        self.hits.drop_entry(call.name)

    def note_forgotten(self, entry_names: Iterable[str]) -> None:
        """Stop relying on what has been read from some entries, because `forget` has emptied them."""
        for name in entry_names:
            self.hits.drop_entry(name)
            self.lookups.turns.note_forgotten(name)

    # A call on a cluster

    def begin_hand_off(self, call: AnyCall, miss: Miss | None) -> None:
        """Keep the miss of a call that goes to a cluster. The call keeps its turn until `end_hand_off`."""
        self._handed_off[call.task.id] = call, miss

    async def remember_hand_off(
        self, task: StoredTask, task_type: TaskType, ran: HandlerReturn, outcome: Outcome
    ) -> None:
        """Do what `remember` does, for a call that has returned on a cluster."""
        _, miss = self._handed_off.get(task.id, (None, None))
        if miss is not None:
            await self.remember(miss, ran, outcome)
        elif isinstance(outcome, Completed) and task_type.cache and task_type.cache_by is None:
            # After a restart, nobody knows what the files were before the call.
            is_explained = sentences.HAS_NO_BYTECODE.topic in task_type.notices.given
            if not is_explained:
                task_type.notices.warn(sentences.BEGAN_BEFORE_START)

    def end_hand_off(self, task_id: str) -> None:
        """Note that a task has no call on a cluster any more."""
        if kept := self._handed_off.pop(task_id, None):
            self.finish(kept[0])


def _may_fit_again(earlier: Result, new: Result, watch: Watch) -> bool:
    """Whether a result of the same code is worth keeping, because an edit of one of its inputs may be undone."""
    if watch.has_overwritten or earlier.returned_files or not earlier.is_observed:
        # The files that the earlier call has written would not come back.
        return False
    return _contents_of_inputs(earlier) != _contents_of_inputs(new)


def _contents_of_inputs(result: Result) -> set[tuple[str, str]]:
    return {(one.path, one.digest) for one in [*result.own_files, *result.shared_files]}
