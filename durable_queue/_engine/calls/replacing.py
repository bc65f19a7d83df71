"""`enqueue` with `replace=True`. It changes a stored task, so it is an operation, as `cancel` is."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from weakref import WeakValueDictionary

from durable_queue._core.transitions import changed
from durable_queue._engine.calls.dispatch import Dispatcher
from durable_queue._engine.calls.enqueue import ids_of
from durable_queue._engine.drafting import Drafter, Drafting, Node
from durable_queue._util.checks import check_optional_delay


class Replacer:
    """Makes the replacing calls of one queue."""

    def __init__(self, drafter: Drafter, dispatcher: Dispatcher, check_open: Callable[[], None]) -> None:
        self._drafter, self._dispatcher, self._check_open = drafter, dispatcher, check_open
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def enqueue(self, node: Node) -> str:
        """Store the call of a node, and return the id of the task that has its arguments."""
        from durable_queue._engine.calls.operations import Replace  # noqa: PLC0415 - a script rarely needs them

        self._check_open()
        max_delay = check_optional_delay(node.options.get("max_delay"), "max_delay")
        with self._drafter.enqueueing([node]) as enqueueing:
            now = self._drafter.clock.now()
            draft = next(iter(Drafting(self._drafter, [node], now, enqueueing.metadata)))
            call = changed(draft.record, created_at=self._drafter.created_at(now))
            if call.deduplication_key is None:
                raise ValueError(
                    "replace=True needs a deduplication_key, which says what the call replaces"
                    + ("; give that in place of key" if call.key else "")
                )
            if call.depends_on:
                what = "take the outputs of other calls" if draft.outputs else "have depends_on"
                raise ValueError(
                    f"a call with replace=True cannot {what}; enqueue a task function that returns this call's output"
                )
            # A call may have to begin again, or become a request. A later call of the key must not overtake it then.
            async with self._turns.setdefault(call.deduplication_key, asyncio.Lock()):
                task_id = await self._dispatcher.call(Replace(call, max_delay), self._check_open)
            enqueueing.ids = [task_id]
        return ids_of([node], {node.name: task_id})[node.name]
