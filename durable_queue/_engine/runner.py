"""What `run_in` takes besides "thread": a place outside this process for plain functions."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from durable_queue.tasks import StoredTask

if TYPE_CHECKING:
    from durable_queue._engine.context import TaskContext
    from durable_queue._engine.registry import TaskType
    from durable_queue.queue import DurableQueue


class RemoteTraceback(Exception):  # noqa: N818 - named as in concurrent.futures
    """The cause of an error from another process: its traceback there, and the `place` where it was raised."""

    def __init__(self, trace: str, place: str | None) -> None:
        super().__init__(f"\n{trace.rstrip()}")
        self.place = place


class Importing:
    """Whether this is a process of a pool that is importing a handler; no queue may be used meanwhile (S21.1)."""

    is_under_way = False


class Runner(ABC):
    """Runs the handlers of some types of one queue. Only the queue calls these methods."""

    watches_hand_offs = False

    @abstractmethod
    def check(self, queue: DurableQueue, task_type: TaskType) -> None:
        """Raise if a type that is about to be registered cannot run here."""

    @abstractmethod
    def start(self, queue: DurableQueue) -> None:
        """Begin, in the event loop of a queue that has become the consumer, or has registered a type as that."""

    @abstractmethod
    async def run(
        self,
        task_type: TaskType,
        record: StoredTask,
        task: object,
        context: TaskContext,
        on_start: Callable[[], object],
    ) -> Any:
        """Take the place of a coroutine handler; `on_start` begins the attempt's time-out and counts for its rates."""

    @abstractmethod
    def stop(self) -> None:
        """End at once: the queue has stopped, crashed in a test, or lost its claim. It may be called twice."""

    @abstractmethod
    async def wait_stopped(self) -> None:
        """Wait a bounded time for what `stop` has ended; a stopping queue keeps its claim until then."""
