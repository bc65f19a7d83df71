"""What the engine asks about batched functions. `durable_queue._batches` implements it.

The tasks of a batched function keep their own records and attempts. They share only a call, and the slot of that call.
A *pool* collects the attempts for one call.
"""

from collections.abc import Callable, Collection, Container, Mapping, Sequence
from typing import Any, Protocol

from durable_queue._core.engine.attempts.attempt import Attempt, Owner
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.rules.claims import StartLimits, StoredReady
from durable_queue._core.rules.ready_cache import ReadyCache
from durable_queue._core.rules.transaction import Transaction


class CallKey(Protocol):
    """All that must be equal for two tasks to share a call."""

    @property
    def task_type(self) -> TaskType:
        """The function of the call."""

    @property
    def size(self) -> int:
        """How many tasks a full call has."""


class Pool(Protocol):
    """The attempts with one key that are in no call yet."""

    @property
    def key(self) -> CallKey:
        """What its tasks have in common."""

    @property
    def task(self) -> StoredTask:
        """One of its tasks, which stands for the pool in the limits."""

    @property
    def room(self) -> int:
        """How many further tasks it can take."""

    def stop_growing(self) -> None:
        """Make the next call with the tasks that it has."""

    def end_search(self) -> None:
        """Go on, because the write of the search is over."""


class Search(StartLimits, StoredReady, Protocol):
    """A search for further tasks of a pool. It takes the places of the limits and of the ready tasks in a claim."""

    @property
    def wanted(self) -> int:
        """How many tasks to claim at most."""

    def no_longer_ready(self, tx: Transaction, running: Container[str]) -> list[str]:
        """Return the ids that the storage may still name as ready, although the transaction has taken their tasks."""

    async def finish(self, tx: Transaction, found: Sequence[StoredTask]) -> None:
        """Tell the pool what the search has claimed."""


class Merging[P: Pool](Protocol):
    """The pools and the shared calls of one consumer."""

    @property
    def members(self) -> Collection[Attempt]:
        """The attempts that share a slot, until their outcomes are stored."""

    @property
    def expected(self) -> Container[str]:
        """The ids of the tasks that the write under way claims for a pool."""

    @property
    def pools(self) -> Mapping[Any, P]:
        """The pools by their keys."""

    @property
    def asking(self) -> Collection[P]:
        """The pools that wait for a search."""

    def key_of(self, task: StoredTask, task_type: TaskType) -> CallKey:
        """Return the key of the call that a ready task would join."""

    def search_for(
        self, pool: P, ready: ReadyCache, *, with_key: Callable[[StoredTask], StoredTask], has_lanes: bool
    ) -> Search:
        """Return a search for a pool that asks for one."""

    def begin_attempt(self, task: StoredTask, task_type: TaskType | None, owner: Owner) -> Attempt | None:
        """Begin the attempt of a claimed task; None if the task shares no call."""

    def holders(self, ending: Collection[Attempt]) -> list[StoredTask]:
        """Return one task for each slot that the calls take once the outcomes of some attempts are stored."""

    def drop(self) -> None:
        """Make no further call, because the queue has dropped its attempts."""
