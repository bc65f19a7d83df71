"""Reads the outputs that ready tasks take, so that the worker can find their hits together with others.

A call with outputs cannot be kept for its attempt, because a retry may give one of its inputs another result. So each
look-up that does not end in a hit is wasted, and a function is read ahead only as far as its last hits suggest.
"""

from collections import Counter
from collections.abc import Iterable

from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import Results
from durable_queue._core.rules.outputs import Records, argument_results

MOST_TEXT = 2**20
"""No further outputs are read once they have more characters than this. All other writes wait for their decoding."""

type TaskWithOutputs = tuple[StoredTask, Results | None]
"""A task and the results that it takes; None if it takes no outputs."""


class OutputsAhead:
    """Counts for each function how many of its last calls with outputs were hits."""

    def __init__(self) -> None:
        self._streaks: Counter[str] = Counter()

    def note(self, task: StoredTask, *, is_hit: bool) -> None:
        """Take the outcome of a look-up."""
        if task.takes_outputs:
            self._streaks[task.type] = self._streaks[task.type] + 1 if is_hit else 0

    def allows(self, task: StoredTask) -> bool:
        """Whether a task may be looked up without an attempt, as far as its outputs are concerned."""
        return not task.takes_outputs or self._streaks[task.type] > 0

    async def read(self, records: Records, tasks: Iterable[StoredTask]) -> list[TaskWithOutputs]:
        """Return the first of some tasks with their outputs; of each function at most twice its streak."""
        found: list[TaskWithOutputs] = []
        room, size = self._streaks + self._streaks, 0
        for task in tasks:
            results = None
            if task.takes_outputs:
                if not room[task.type] or size > MOST_TEXT:
                    break
                try:
                    results = await argument_results(records, task)
                except Exception:  # noqa: BLE001 - the attempt waits for a failing storage, or fails the task
                    self.note(task, is_hit=False)
                    break
                room[task.type] -= 1
                size += sum(len(text or "") for text, _, _ in results.values())
            found.append((task, results))
        return found
