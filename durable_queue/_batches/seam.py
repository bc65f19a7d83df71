"""Batched functions as the engine sees them; see `batch_seam` there."""

from collections.abc import Callable

from durable_queue._batches.attempt import BatchedAttempt
from durable_queue._batches.keys import CallKey
from durable_queue._batches.pools import Merging, Pool
from durable_queue._batches.search import PoolSearch
from durable_queue._core.engine.attempts.attempt import Owner
from durable_queue._core.engine.attempts.local import Services
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.rules.ready_cache import ReadyCache


class EngineMerging(Merging):
    """Adds the calls by which the engine gets the attempts and the searches of the pools."""

    def __init__(self, services: Services, wake: Callable[[], None]) -> None:
        super().__init__(services, wake)
        self._services = services

    def key_of(self, task: StoredTask, task_type: TaskType) -> CallKey:
        """Return the key of the call that a ready task would join."""
        return self.keys.of(task, task_type, task.attempts + 1)

    def search_for(
        self, pool: Pool, ready: ReadyCache, *, with_key: Callable[[StoredTask], StoredTask], has_lanes: bool
    ) -> PoolSearch:
        """Return a search for a pool that asks for one."""
        hits = self._services.cache.hits if pool.key.task_type.cache else None
        return PoolSearch(pool, ready, hits, with_key=with_key, has_lanes=has_lanes)

    def begin_attempt(
        self, task: StoredTask, task_type: TaskType | None, owner: Owner
    ) -> BatchedAttempt | None:
        """Begin the attempt of a claimed task; None if the task shares no call."""
        if pool := self.expected.get(task.id):
            # The task has no slot of its own, so it joins that call even if its function was replaced during the write.
            task_type = pool.key.task_type
        if task_type is None or task_type.batched is None:
            return None
        return BatchedAttempt(task, task_type, self._services, owner, self)
