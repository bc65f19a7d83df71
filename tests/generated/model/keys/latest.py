"""The laws that judge what handlers get, by what their callers were told.

1. The arguments of the last acknowledged replacing call are the last to run, unless their task is cancelled or expires.
2. The functions of two tasks with one key never run at once, whichever queue has called them. This holds for any call.
3. A task that has been claimed never gets other arguments.

Arguments are told apart by their secret, which ends in the number of the call. Of a listed task only the key and the
state count here, never the payload.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from durable_queue import StoredTask, TaskStatus

DROPS = ("TaskCancelledError", "TaskExpiredError")


class _Start(NamedTuple):
    task_id: str
    secret: str


class Witness:
    """Hears the answers to the callers of one side, and sees its handlers begin and end."""

    def __init__(self) -> None:
        self._owed: dict[str, str] = {}
        """By key, the task that has to run last."""
        self._told: dict[str, set[str]] = {}
        """By id, the secret of its last acknowledged call, and those of later calls whose write may have failed."""
        self._seen: dict[str, str] = {}
        self._last_run: dict[str, str] = {}
        self._listed: dict[str, StoredTask] = {}
        self._at_work: list[tuple[str, str | None]] = []
        """The id and the key that each running function was called with."""
        self._overlaps: list[str] = []
        self._starts: list[_Start] = []

    def hear(self, key: str, secret: str, answer: str) -> None:
        """Take the answer to a replacing call: an id, or the name of an error."""
        if answer == "StorageError":
            for task in self._listed.values():
                if task.deduplication_key == key and task.id in self._told:
                    self._told[task.id].add(secret)
        elif not answer.endswith("Error"):
            assert answer not in self._seen, f"{answer} has run, and is said to have new arguments"
            self._owed[key], self._told[answer] = answer, {secret}

    @contextmanager
    def watching(self, task_id: str, key: str | None, secret: str) -> Iterator[None]:
        """Enclose a handler."""
        self._starts.append(_Start(task_id, secret))
        # An error that was raised here would only fail the task.
        self._overlaps += [
            f"{task_id} starts beside {one}" for one, its_key in self._at_work if key and key == its_key
        ]
        self._at_work.append((task_id, key))
        try:
            yield
        finally:
            self._at_work.remove((task_id, key))

    def judge(self, records: Sequence[StoredTask]) -> None:
        """Take the list of all tasks while the queue rests, and judge what has happened since the last."""
        assert not self._overlaps, f"two functions of one key overlap: {self._overlaps}"
        listed = {task.id: task for task in records if task.deduplication_key}
        self._notice_other_calls(listed)
        self._listed = listed
        starts, self._starts = self._starts, []
        for start in starts:
            if start.task_id in listed:
                self._judge_start(start)
        for key, task_id in list(self._owed.items()):
            assert task_id in listed, f"{task_id} has the last call, and is gone"
            if listed[task_id].status.is_terminal:
                self._judge_end(listed[task_id])
                del self._owed[key]

    def _notice_other_calls(self, listed: dict[str, StoredTask]) -> None:
        """A retry by hand counts as a new call, and so does a call without `replace` that was not dropped."""
        for task in listed.values():
            before = self._listed.get(task.id)
            is_new = before is None and task.id not in self._told
            if is_new or (before and before.status.is_terminal and not task.status.is_terminal):
                self._owed.pop(task.deduplication_key, None)
                if task.id in self._told:
                    self._owed[task.deduplication_key] = task.id

    def _judge_start(self, start: _Start) -> None:
        task_id, secret = start
        key = self._listed[task_id].deduplication_key
        assert self._seen.setdefault(task_id, secret) == secret, f"{task_id} starts with other arguments"
        assert secret in self._told.get(task_id, {secret}), f"{task_id} starts with an earlier call, {secret}"
        self._last_run[key] = task_id

    def _judge_end(self, task: StoredTask) -> None:
        key = task.deduplication_key
        if task.status is TaskStatus.CANCELLED and (
            task.id in self._seen or task.last_failure.error_type in DROPS
        ):
            return
        # The children of a retried parent do its work, and its handler is not called again (S23.6).
        has_run_last = task.children or self._last_run.get(key) == task.id
        assert has_run_last, f"{task.id} has the last call, and has not run last"
        left = [
            one.id
            for one in self._listed.values()
            if one.deduplication_key == key and not one.status.is_terminal
        ]
        assert not left, f"{task.id} has the last call, and has ended before {left}"
