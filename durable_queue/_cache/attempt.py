"""What an attempt of a cached function does with the cache.

It takes the turn of its call, so that equal calls wait, and looks the call up. After a miss it hands the result to the
cache. It gives the turn back once the storage has all that this call will put into its entry.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

from durable_queue._cache.by_value import add_entry
from durable_queue._cache.cache import Cache, Miss
from durable_queue._cache.calls import CachedCall, IdentifiedCall, identify
from durable_queue._cache.entries import results_in, text_of
from durable_queue._cache.equal_calls import AnyCall
from durable_queue._cache.reads.hook import unobserved
from durable_queue._core.engine.attempts.local import Services
from durable_queue._core.engine.handlers.backend import HandlerReturn
from durable_queue._core.engine.notices import cache_skips_effect
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.engine.simulation import resting
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import Results
from durable_queue._core.rules.outcomes import Completed, Outcome, Requeued
from durable_queue._core.rules.transaction import Transaction

OnWait = Callable[[], None]


class CachedAttempt:
    """The cache's part of one attempt.

    Args:
        cache: that of the queue.
        services: those of the queue's attempts.
        may_start: returns whether the attempt may still call its function.

    Attributes:
        miss: for a function with `cache`, what its result is to fill; otherwise None.
        has_waited: whether it has waited for an equal call.
    """

    miss: Miss | None = None
    has_waited = _is_observer = False

    # The call whose turn it has, and the event that it waits on until it has that turn.
    _call: AnyCall | None = None
    _turn_is_free: asyncio.Event | None = None

    # For a function with `cache_by`, the name under which its result is to be stored.
    _entry_name: str | None = None

    def __init__(self, cache: Cache, services: Services, may_start: Callable[[], bool]) -> None:
        self._cache = cache
        self._services = services
        self._may_start = may_start

    @property
    def watches_files(self) -> bool:
        """Whether the call has missed, and its files have to be looked at before and after it."""
        return self.miss is not None

    async def look_up(
        self,
        task: StoredTask,
        task_type: TaskType,
        arguments: object,
        results: Results | None,
        on_wait: OnWait,
    ) -> Completed | Requeued | None:
        """Return the outcome of a hit, or of a task that is not to start any more; None if the function has to run.

        `on_wait` is called before each wait for an equal call.
        """
        if task_type.cache_by is not None:
            return await self._look_up_by_value(task, task_type, arguments, results, on_wait)
        if (call := self._cache.call_of(task, task_type, arguments, results)) is None:
            return None
        return await self.look_up_call(task, call, on_wait)

    async def look_up_call(
        self, task: StoredTask, call: CachedCall, on_wait: OnWait
    ) -> Completed | Requeued | None:
        """Do what `look_up` does for a function with `cache`, given its call."""
        task_type = call.task_type
        if not await self._take_turn(call, on_wait):
            return Requeued(has_started=False)
        if isinstance(found := await self._cache.look_up(call), Completed):
            # The enqueue can warn only of a function that is annotated to return None.
            if (
                (task.is_replacing or task.in_order)
                and found.result_text is None
                and task_type.returns is Any
            ):
                task_type.notices.warn(cache_skips_effect("in_order" if task.in_order else "replace"))
            return found
        self.miss = found
        return None

    async def _look_up_by_value(
        self,
        task: StoredTask,
        task_type: TaskType,
        arguments: object,
        results: Results | None,
        on_wait: OnWait,
    ) -> Completed | Requeued | None:
        cache, services = self._cache, self._services
        cache.end_hand_off(task.id)
        if call := identify(task, task_type, results):
            if not await self._take_turn(call, on_wait):
                return Requeued(has_started=False)
            if hit := await cache.lookups.by_value.look_up(call):
                return hit
            self._entry_name = call.name
            if earlier := await cache.lookups.result_by_arguments(task, task_type, arguments, results):
                return cache.lookups.by_value.outcome_of(task, earlier)
        # Only now, so that a call which its marker completes gets an entry too.
        if services.storage.has_markers:
            await services.raise_if_marked(task)
        return None

    async def _take_turn(self, call: AnyCall, on_wait: OnWait) -> bool:
        """Wait until no equal call runs, and take the turn; return False if the task is not to start any more."""
        turns = self._cache.lookups.turns
        while turns.is_taken(call) and self._may_start():
            self.has_waited = True
            on_wait()
            self._turn_is_free = turns.when_free(call)
            await resting(self._services.pacer, self._turn_is_free.wait())
        if turns.is_taken(call) or (self.has_waited and not self._may_start()):
            return False
        turns.take(call)
        self._call = call
        return True

    def stop_waiting(self) -> None:
        """End the wait for an equal call, because the task has been asked to stop."""
        if self._turn_is_free is not None:
            self._turn_is_free.set()

    async def look_before(self) -> None:
        """Look at the files of a call whose function does not get a thread of ours, in which that could be done."""
        if (miss := self.miss) is not None and miss.watch.has_files:
            await self._cache.lookups.in_thread(miss.watch.look_before, if_=miss.watch.has_paths)

    def observe(self, sharing: Sequence[object]) -> None:
        """Record what this context does from now on, also for the other attempts that share the call."""
        attempts = (one for one in sharing if isinstance(one, CachedAttempt))
        if misses := [one.miss for one in attempts if one.miss is not None]:
            self._is_observer = True
            self._cache.observe(misses)

    def call_watched(self, call: Callable[[], Any], is_result: Callable[[Any], bool]) -> Any:
        """Call the function in this thread, and look at its files before and after."""
        assert self.miss is not None
        if self.miss.watch.has_files:
            with unobserved():
                self.miss.watch.look_before()
        value = call()
        if is_result(value):
            self.miss.look_after(value)
        return value

    async def remember(self, returned: HandlerReturn, outcome: Outcome) -> None:
        """Give the outcome of a function with `cache` its entry, or warn why it gets none."""
        if self.miss is not None:
            await self._cache.remember(self.miss, returned, outcome)

    def warn_of_new_tasks(self) -> None:
        """Warn if `cache_by` would have remembered this call, had it not spawned or returned outputs."""
        if isinstance(self._call, IdentifiedCall):
            self._cache.lookups.by_value.warn_of_new_tasks(self._call.task)

    def add_entry(self, tx: Transaction, task: StoredTask) -> None:
        """Have the write that completes a task with `cache_by` store its result.

        If `forget` has come since the look-up, the write stores nothing that the look-up has found.
        """
        if self._entry_name is not None:
            add_entry(tx, self._entry_name, task)
        if self._call is not None and self._cache.lookups.turns.was_forgotten(self._call):
            _keep_only_new_result(tx, task)

    def hand_over(self) -> None:
        """Leave the turn to the cache, because the call goes to a cluster and outlasts its attempt."""
        if (call := self._call) is not None:
            self._call = None
            self._cache.begin_hand_off(call, self.miss)

    def end(self, outcome: Outcome | None) -> None:
        """Give the turn back now, unless the write of this outcome has an entry."""
        if self.miss is not None and self._is_observer:
            self.miss.end_observation()
        if not (isinstance(outcome, Completed) and (outcome.entry or self._entry_name)):
            self.give_turn_back()

    def give_turn_back(self) -> None:
        """Let an equal call go on."""
        if (call := self._call) is not None:
            self._call = None
            self._cache.finish(call)


def _keep_only_new_result(tx: Transaction, task: StoredTask) -> None:
    if task.skipped:
        tx.entries.pop(task.id, None)
    elif saved := tx.entries.get(task.id):
        newest, *_ = results_in(saved[-1].text)
        saved[-1] = saved[-1]._replace(text=text_of(newest, ()))
