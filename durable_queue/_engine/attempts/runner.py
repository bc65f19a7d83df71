"""What `run_in` takes besides "thread": a place outside this process for plain functions."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from durable_queue.errors import QueueStateError
from durable_queue.tasks import StoredTask

if TYPE_CHECKING:
    from durable_queue._engine.attempts.local import LocalBackend
    from durable_queue._engine.registry import TaskType
    from durable_queue.queue import DurableQueue


class RaisedElsewhere(Exception):  # noqa: N818 - a wrapper, not an error
    """Carries an `error` from another process, with its `trace` there and the `place` where it was raised."""

    def __init__(self, error: BaseException, trace: str, place: str | None) -> None:
        super().__init__(type(error).__name__)
        self.error, self.trace, self.place = error, trace, place


class RemoteProcess:
    """The state of a process that runs handlers for a queue elsewhere.

    Attributes:
        is_importing: whether it is importing a handler.
        loop: the event loop of `context.call`, once there is one.
    """

    is_importing = False
    loop: asyncio.AbstractEventLoop | None = None

    @classmethod
    def check_first_use(cls, loop: asyncio.AbstractEventLoop) -> None:
        """Raise where the program would take this process's copy of a queue for the one that runs it (S21.1)."""
        if cls.is_importing:
            raise QueueStateError(
                'importing the handler uses a queue; put that code under `if __name__ == "__main__":`, '
                "or move the handler and its task class to a module of their own"
            )
        if loop is cls.loop:
            raise QueueStateError(
                "context.call cannot reach the queue from another process; "
                'use a BlockingQueue on its file, or register the type with run_in="thread"'
            )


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
        backend: LocalBackend,
        on_start: Callable[[], object],
    ) -> Any:
        """Take the place of a coroutine handler; `on_start` begins the attempt's time-out and counts for its rates."""

    def set_grace(self, grace: timedelta) -> None:  # noqa: B027 - not every runner has a use for it
        """Note that the stop that is under way may take this long from now, at most."""

    @abstractmethod
    def stop(self) -> None:
        """End at once: the queue has stopped, crashed in a test, or lost its claim. It may be called twice."""

    @abstractmethod
    async def wait_stopped(self) -> None:
        """Wait a bounded time for what `stop` has ended; a stopping queue keeps its claim until then."""
