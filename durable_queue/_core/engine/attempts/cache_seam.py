"""What the engine asks of the cache of results. `durable_queue._cache` implements it."""

import threading
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Protocol

from durable_queue._core.engine.handlers.backend import HandlerReturn
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import Results
from durable_queue._core.rules.claims import Hits
from durable_queue._core.rules.outcomes import Completed, Outcome, Requeued
from durable_queue._core.rules.transaction import Transaction


class CacheUse:
    """Keeps the thread of a relay out of the cache, which is not thread-safe, while the event loop is inside.

    The loop cannot hold a lock across an await, so it counts its users instead. A thread may use the cache if it holds
    `lock` and finds no `users`.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.users = 0

    def __enter__(self) -> None:
        with self.lock:
            self.users += 1

    def __exit__(self, *_: object) -> None:
        with self.lock:
            self.users -= 1


class CachedAttempt(Protocol):
    """The cache's part in one attempt of a cached function. Its methods stand in the order of their use."""

    @property
    def has_waited(self) -> bool:
        """Whether the attempt has waited for an equal call."""

    @property
    def watches_files(self) -> bool:
        """Whether the call has missed, and its files have to be looked at before and after it."""

    async def look_up(
        self,
        task: StoredTask,
        task_type: TaskType,
        arguments: object,
        results: Results | None,
        on_wait: Callable[[], None],
    ) -> Completed | Requeued | None:
        """Return the outcome of an attempt that need not call its function; otherwise None."""

    def stop_waiting(self) -> None:
        """End the wait for an equal call, because the task has been asked to stop."""

    async def look_before(self) -> None:
        """Look at the files of a call that will not go through `call_watched`."""

    def observe(self, sharing: Sequence[CachedAttempt | None]) -> None:
        """Record what the call reads, for all attempts that share it. The call follows at once, in this context."""

    def call_watched(self, call: Callable[[], Any], is_result: Callable[[Any], bool]) -> Any:
        """Call the function in this thread, and look at its files before and after."""

    async def remember(self, returned: HandlerReturn, outcome: Outcome) -> None:
        """Give an outcome its entry."""

    def warn_of_new_tasks(self) -> None:
        """Note that the call gets no entry, because it has spawned or returned outputs."""

    def hand_over(self) -> None:
        """Note that the call goes on in a cluster, until `Cache.end_hand_off`."""

    def end(self, outcome: Outcome | None) -> None:
        """Note that the attempt has ended."""

    def add_entry(self, tx: Transaction, task: StoredTask) -> None:
        """Put the entry into the transaction that concludes the task."""

    def give_turn_back(self) -> None:
        """Let an equal call go on, because the outcome is stored."""


class Cache(Protocol):
    """The cache of one consumer."""

    @property
    def is_used(self) -> bool:
        """Whether any registered function is cached."""

    @property
    def hits(self) -> Hits:
        """Finds the ready tasks that can be completed without an attempt."""

    def note_type(self, task_type: TaskType) -> None:
        """Note that a type has been registered."""

    def start(self) -> None:
        """Note that the queue starts."""

    def end_waits(self) -> None:
        """End every wait for an equal call, because the queue stops."""

    def begin_attempt(self, may_start: Callable[[], bool]) -> CachedAttempt:
        """Return its part in a new attempt. `may_start` tells whether that attempt may still call its function."""

    def begin_known_miss(self, task: StoredTask) -> CachedAttempt | None:
        """Do `begin_attempt` and `look_up` for a task that is certain to miss without a read; else return None."""

    async def remember_completed(self, tx: Transaction, task: StoredTask, *, has_new_tasks: bool) -> None:
        """Put the entry into a transaction that concludes a task without an attempt."""

    async def remember_hand_off(
        self, task: StoredTask, task_type: TaskType, ran: HandlerReturn, outcome: Outcome
    ) -> None:
        """Give the outcome of a call on a cluster its entry."""

    def end_hand_off(self, task_id: str) -> None:
        """Note that a task has no call on a cluster any more."""

    def note_forgotten(self, entry_names: Iterable[str]) -> None:
        """Note that `forget` has emptied some entries."""
