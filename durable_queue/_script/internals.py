"""All that `run` needs of a queue beyond its public methods.

An application has no use for these: it neither forgets active tasks nor disowns stored ones.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import TypeVar

from durable_queue._core.outputs import argument_results
from durable_queue._core.reopening import reopen_together
from durable_queue._core.transaction import Transaction
from durable_queue.blocking import BlockingQueue
from durable_queue.queue import engine_of
from durable_queue.tasks import StoredTask

T = TypeVar("T")


class Internals:
    """The private side of a queue.

    Attributes:
        registry: its functions.
        clock: its clock.
    """

    def __init__(self, queue: BlockingQueue) -> None:
        self._queue, self._engine = queue, engine_of(queue.asynchronous)
        self.registry, self.clock = self._engine.registry, self._engine.clock

    def write_cache_lines_with(self, say: Callable[[str], None]) -> None:
        """Have the cache write why calls run again with this function, instead of to the log."""
        self._engine.services.cache.say = say

    def write(self, rule: Callable[[Transaction], Awaitable[T]]) -> T:
        """Run a rule in one transaction, and return its answer."""
        return self._queue.call(self._engine.writer.change(rule))

    def forget(self, ids: Iterable[str]) -> None:
        """Delete tasks of any status in one write."""

        async def remove(tx: Transaction) -> None:
            for task_id in ids:
                tx.remove(task_id)

        self.write(remove)

    def retry_together(self, ids: Sequence[str]) -> None:
        """Retry tasks in one write."""
        self.write(partial(reopen_together, ids=ids))

    def have_steps(self, tasks: Sequence[StoredTask]) -> bool:
        """Whether any of these tasks has a stored step."""

        async def look(tx: Transaction) -> bool:
            for task in tasks:
                if await tx.step_names(task):
                    return True
            return False

        return self.write(look)

    def find_outdated(self, tasks: Sequence[StoredTask]) -> list[StoredTask]:
        """Return those of some completed, cached tasks whose files or code have changed."""
        engine = self._engine
        return self._queue.call(
            engine.services.cache.find_outdated(tasks, partial(argument_results, engine.storage))
        )

    def notice_ctrl_c(self) -> None:
        """Tell the queue of a KeyboardInterrupt, which only the caller's thread sees."""
        self._engine.lifecycle.notice_stop()
