"""The law of batched functions under kills, checked by the lines of `batch_functions` and by the stored tasks."""

import json
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping

from durable_queue import StoredTask, TaskStatus
from tests.stress.torture.batch_functions import BAD, SIZE, TYPES, plain
from tests.stress.torture.journal import Line

Item = tuple[str, str]
"""A function, and an item of it."""


class BatchLedger:
    """Judges the processes over one file, one after the other.

    Args:
        slots: their `max_concurrent_tasks`.
        final: the statuses after which an item must not be called again.
    """

    def __init__(self, slots: int, final: Collection[TaskStatus]) -> None:
        self._slots, self._final = slots, final
        self._finished: set[Item] = set()
        self._keys: dict[Item, str] = {}
        # For each process, the items that each of its calls had a result for.
        self._work: list[list[list[Item]]] = []
        self._acknowledged: set[str] = set()
        self._may_be_cancelled: set[str] = set()
        self._barred: dict[str, str] = {}

    def check(self, texts: Iterable[str], stored: Mapping[str, StoredTask]) -> list[str]:
        """Return the findings of the next process, from its lines and the tasks that it has left."""
        tasks = [task for task in stored.values() if task.type in TYPES]
        findings: list[str] = []
        self._work.append([])
        for line in map(json.loads, texts):
            if line["kind"] == "call":
                findings += self._check_call(line, tasks)
            else:
                self._note_request(line)
        self._finished |= {(task.type, task.name) for task in tasks if task.status in self._final}
        return [*findings, *self._check_repeats(), *self._check_tasks(tasks)]

    def _note_request(self, line: Line) -> None:
        match line["kind"]:
            case "enqueued":
                self._acknowledged.update(line["ids"])
            case "cancelling":
                self._may_be_cancelled.add(line["item"])
            case "cancelled" | "held":
                self._barred[line["item"]] = line["kind"]
            case "releasing":
                self._barred.pop(line["item"], None)

    def _check_call(self, call: Line, tasks: list[StoredTask]) -> Iterator[str]:
        """S35.1, S35.2, S35.7, S35.11: a call has only items that may be in it, each with its own lasting key."""
        function, names = call["function"], call["items"]
        if not 1 <= len(names) <= SIZE:
            yield f"a call has {len(names)} items: {names}"
        fitting = {one.name for one in tasks if (one.type, one.payload.get("ink")) == (function, call["ink"])}
        for name in names:
            if name not in fitting:
                yield f"{name!r} was in a call with other arguments: {call}"
            if (function, name) in self._finished:
                yield f"{name!r} was called after its outcome was stored"
            if name in self._barred:
                yield f"{name!r} was called after it was {self._barred[name]}"
        for name, key in zip(names, call["keys"], strict=True) if call["keys"] is not None else ():
            if self._keys.setdefault((function, name), key) != key:
                yield f"{name!r} has got a second key"
            if list(self._keys.values()).count(key) > 1:
                yield f"{name!r} has the key of another item"
        if not call["raises"]:
            self._work[-1].append([(function, name) for name in names if name != BAD])

    def _check_repeats(self) -> Iterator[str]:
        """S35.8, S35.10: only a kill repeats work, and at most one call a slot."""
        counts = Counter(item for call in self._work[-1] for item in call)
        if twice := [item for item, count in counts.items() if count > 1]:
            yield f"one process has worked twice on {twice}"
        for number, calls in enumerate(self._work, 1):
            later = {item for process in self._work[number:] for call in process for item in call}
            if len(repeated := [call for call in calls if later.intersection(call)]) > self._slots:
                yield f"kill {number} has repeated more calls than there are slots: {repeated}"

    def _check_tasks(self, tasks: list[StoredTask]) -> Iterator[str]:
        """S35.1, S35.8: each task ends as its plain call does, and a kill interrupts only calls that have a slot."""
        if lost := self._acknowledged - {task.id for task in tasks}:
            yield f"acknowledged tasks are gone: {sorted(lost)}"
        # A hit takes no slot, and its place may be filled before its outcome is stored.
        misses = [task for task in tasks if (task.type, task.name) not in self._finished]
        running = [task.name for task in misses if task.status is TaskStatus.RUNNING]
        if len(running) > self._slots * SIZE:
            yield f"more tasks are running than the slots have room for: {running}"
        for task in tasks:
            is_cancelled = task.status is TaskStatus.CANCELLED and task.name in self._may_be_cancelled
            if is_cancelled or not task.status.is_terminal:
                continue
            outcome = plain(task.type, task.name, task.payload.get("ink"))
            expected = (
                ("completed", outcome) if isinstance(outcome, str) else ("failed", type(outcome).__name__)
            )
            is_completed = task.status is TaskStatus.COMPLETED
            found = task.status.value, task.result if is_completed else task.last_failure.error_type
            if found != expected:
                yield f"{task.name!r} has ended as {found} instead of {expected}"
