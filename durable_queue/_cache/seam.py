"""The cache as the engine sees it; see `cache_seam` there."""

from collections.abc import Callable

from durable_queue._cache.attempt import CachedAttempt
from durable_queue._cache.cache import Cache
from durable_queue._cache.calls import CachedCall
from durable_queue._cache.lookups import Lookups, refusal_of
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.util.loops import run_sync


class EngineCache(Cache):
    """Adds the calls of the engine that other parts of the cache serve."""

    def begin_attempt(self, may_start: Callable[[], bool]) -> CachedAttempt:
        """Return the cache's part in a new attempt."""
        return CachedAttempt(self, self._services, may_start)

    def begin_known_miss(self, task: StoredTask) -> CachedAttempt | None:
        """Return the cache's part in an attempt that has missed, if the look-up is certain to need no wait."""
        call, lookups = self.hits.prefetched_for(task), self.lookups
        if call is None or not _is_certain_miss(call, lookups) or lookups.drop_outdated([call.state]):
            return None
        attempt = self.begin_attempt(lambda: True)
        run_sync(attempt.look_up_call(task, call, on_wait=lambda: None))
        return attempt

    def end_waits(self) -> None:
        """End every wait for an equal call."""
        self.lookups.turns.wake_all()

    async def remember_completed(self, tx: Transaction, task: StoredTask, *, has_new_tasks: bool) -> None:
        """Give a task with `cache_by` its entry, or warn why it gets none."""
        by_value = self.lookups.by_value
        if not has_new_tasks:
            await by_value.remember(tx, task)
        elif await by_value.call_of_finished(tx, task):
            by_value.warn_of_new_tasks(task)


def _is_certain_miss(call: CachedCall, lookups: Lookups) -> bool:
    """Whether `Cache.look_up` returns a miss for a call that was read ahead, without a read or a look at files."""
    if call.is_refused or refusal_of(call) or lookups.turns.is_taken(call) or lookups.storage.has_steps:
        return False
    if call.results:
        return not (any(map(call.state.accepts, call.results)) or lookups.reports.wants_reason(call))
    return call.folder is None or not lookups.folders.other_than(call.folder)
