"""The cache as the engine sees it; see `cache_seam` there."""

from collections.abc import Callable

from durable_queue._cache.attempt import CachedAttempt
from durable_queue._cache.cache import Cache
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.rules.transaction import Transaction


class EngineCache(Cache):
    """Adds the calls of the engine that other parts of the cache serve."""

    def begin_attempt(self, may_start: Callable[[], bool]) -> CachedAttempt:
        """Return the cache's part in a new attempt."""
        return CachedAttempt(self, self._services, may_start)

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
