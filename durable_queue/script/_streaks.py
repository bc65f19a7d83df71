"""Decides when a run gives up, because the calls of a function keep failing and each of them may cost money."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable

from durable_queue._operator.display import describe_count
from durable_queue.script._stored_run import has_finished
from durable_queue.tasks import StoredTask, TaskStatus, kind_of

MOST_REFUSED = 10
"""After how many calls whose results cannot be stored a run gives up by default."""


class Streaks:
    """Counts the calls of each function that have failed for good since its last success.

    Args:
        most: `give_up_after`.
        hold_back: is called with True to let no further task start, and with False to undo that.

    Attributes:
        fatal: by function, the last failure of a streak that is too long.
    """

    def __init__(self, most: float | None, hold_back: Callable[[bool], None]) -> None:
        self.fatal: dict[str, StoredTask] = {}
        self.is_default = most is None
        self._most, self._hold_back = MOST_REFUSED if most is None else most, hold_back
        self._failed: defaultdict[str, set[str]] = defaultdict(set)
        self._last_success: dict[str, str | None] = {}
        self._refused_before: Counter[tuple[str, str]] = Counter()

    def note_earlier(self, failed: Iterable[StoredTask]) -> None:
        """Take note of the failed tasks of the last run. If they are refused in the same way again, they do not count.

        Otherwise ten bad rows at the top of a list would end every start before it reaches the others.
        """
        self._refused_before.update(filter(None, map(_refusal_of, failed)))

    def note_outcome(self, task: StoredTask, call: str | None) -> None:
        """Count the end of an attempt, in the event loop and before the claims of the same write.

        Args:
            task: its record after the outcome.
            call: stands for the call, and is the same for all tasks of a batch. None if the function was not called.
        """
        function = task.type
        if has_finished(task):
            # A hit does not show that the function still works.
            if self.is_default or not task.skipped:
                self._note_success(function, call)
        elif task.status is TaskStatus.FAILED and self._counts(task, call):
            self._failed[function].add(call or task.id)
            if len(self._failed[function]) >= self._most:
                self.fatal[function] = task
                self._hold_back(True)

    def _note_success(self, function: str, call: str | None) -> None:
        self._last_success[function] = call
        # A batch with a good item has not failed, even if its bad item was counted first.
        is_withdrawn = self.is_default or call in self._failed[function]
        if is_withdrawn or function not in self.fatal:
            self._failed[function].clear()
            self.go_on(function)

    def _counts(self, task: StoredTask, call: str | None) -> bool:
        if not self.is_default:
            return call is None or call != self._last_success.get(task.type)
        if call is None or task.type in self._last_success or (refusal := _refusal_of(task)) is None:
            return False
        self._refused_before[refusal] -= 1
        return self._refused_before[refusal] < 0

    def note_result(self, function: str) -> None:
        """Take note that a function has a stored result, so that the default never gives up on it."""
        self._note_success(function, None)

    def go_on(self, function: str) -> None:
        """Do not give up on a function now."""
        if self.fatal.pop(function, None) is not None and not self.fatal:
            self._hold_back(False)

    def advice(self) -> str:
        """Return the end of the error of a run that has given up."""
        calls = describe_count(int(self._most), "call")
        if self.is_default:
            return (
                f"The run has stopped early, because the results of {calls} of this function could not be stored, "
                "and none could. Fix the cause, and run the script again. "
                "To go on after such failures, pass give_up_after=math.inf."
            )
        return (
            f"The run has stopped early, because {calls} of this function failed in a row. "
            "Fix the cause, and run the script again. To go on after more failures, pass a higher give_up_after."
        )


def _refusal_of(task: StoredTask) -> tuple[str, str] | None:
    failure = task.last_failure
    return (task.type, failure.error) if failure and kind_of(failure) == "payload" else None
