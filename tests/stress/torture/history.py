"""The journal of all processes over one file, read with questions about its tasks."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from datetime import datetime
from itertools import pairwise
from typing import Any

import attrs

from durable_queue import StoredTask
from tests.stress.torture.journal import Line

ENDS = {"TaskCompleted": "completed", "TaskFailed": "failed", "TaskCancelled": "cancelled"}
"""What a task is after each event that tells of an end."""

ENQUEUES = ("enqueue", "enqueue_all", "enqueue_chain", "enqueue_graph")


@attrs.define
class Ask:
    """A call of a verb.

    Attributes:
        place: the number of its line.
        verb: which.
        facts: the line.
        over: the number of the line by which it was over: its answer, or the end of its process.
        is_answered: whether there was an answer.
        answer: what was answered.
        refused: whether it was refused.
    """

    place: int
    verb: str
    facts: Line
    over: int
    is_answered: bool = False
    answer: Any = None
    refused: bool = False

    @property
    def task_id(self) -> str | None:
        """The task that it is about, if it is about one."""
        return self.facts.get("task_id")


class History:
    """What was asked and seen so far; a place is the number of a line.

    Args:
        lines: of the journal.
        stored: the records as the last process has left them; of what was not acknowledged only they tell.

    Attributes:
        needs: the dependencies of each task by its id, as they were asked for.
    """

    def __init__(self, lines: list[Line], stored: Mapping[str, StoredTask]) -> None:
        self.lines = lines
        self.asks: list[Ask] = []
        self.needs: dict[str, tuple[str, ...]] = {}
        self._crashes: list[int] = []
        self._places: defaultdict[tuple[str, str], list[int]] = defaultdict(list)
        self._reopened: defaultdict[str, list[int]] = defaultdict(list)
        self._read_lines()
        self._learn_needs(stored)
        for ask in self.about("retry"):
            for task_id in self._with_dependents(str(ask.task_id)):
                self._reopened[task_id].append(ask.over)

    def _read_lines(self) -> None:
        under_way: dict[int, Ask] = {}
        for place, line in enumerate(self.lines):
            kind = line["kind"]
            if kind in {"crash", "process run"}:
                self._crashes.append(place)
            if kind == "process run":
                for ask in under_way.values():
                    ask.over = place
                under_way.clear()
            elif kind == "ask":
                under_way[line["call"]] = ask = Ask(place, line["verb"], line, over=len(self.lines))
                self.asks.append(ask)
            elif kind in {"answer", "refusal"}:
                ask = under_way.pop(line["call"])
                ask.over, ask.answer = place, line.get("answer")
                ask.is_answered, ask.refused = kind == "answer", kind == "refusal"
            elif "task_id" in line:
                self._places[kind, line["task_id"]].append(place)

    def _learn_needs(self, stored: Mapping[str, StoredTask]) -> None:
        ids: dict[str, str] = {}
        for ask in self.about(*ENQUEUES):
            ids |= ids_of(ask)
            for node in ask.facts["nodes"] if ask.is_answered else ():
                # One that was folded onto another task has no dependency which that task lacks (S2.3).
                needs, task_id = tuple(dict.fromkeys(ids[name] for name in node["needs"])), ids[node["name"]]
                if task_id not in stored or stored[task_id].payload["name"] == node["name"]:
                    self.needs.setdefault(task_id, needs)
        for task in stored.values():
            self.needs.setdefault(task.id, task.depends_on)

    def about(self, *verbs: str, task_id: str | None = None) -> Iterator[Ask]:
        """Yield the calls of verbs that were not refused, all or those about one task."""
        for ask in self.asks:
            if ask.verb in verbs and not ask.refused and task_id in (None, ask.task_id):
                yield ask

    def places(self, task_id: str, *kinds: str) -> list[int]:
        """Return where lines of some kinds are about a task."""
        return sorted(place for kind in kinds for place in self._places[kind, task_id])

    def time_of(self, place: int) -> datetime:
        """Return the time of a line by the queue's clock."""
        return datetime.fromisoformat(self.lines[place]["at"])

    def last_end(self, task_id: str) -> int:
        """Return where the last end of a task was announced, -1 when none was."""
        return max(self.places(task_id, *ENDS), default=-1)

    def had_ended(self, task_id: str, place: int) -> bool:
        """Whether the last news of a task before a place was of an end."""
        news = [
            one for one in self.places(task_id, "TaskStarted", "TaskRetryScheduled", *ENDS) if one < place
        ]
        return bool(news) and self.lines[news[-1]]["kind"] in ENDS

    def last_reopening(self, task_id: str) -> int:
        """Return by when a retry by hand may last have reopened a task, -1 when none has."""
        return max(self._reopened[task_id], default=-1)

    def attempts(self, task_id: str) -> list[list[int]]:
        """Return the numbers of the attempts that have begun, in a list for each fresh start of the task."""
        starts = self.places(task_id, "start")
        bounds = [-1, *self._reopened[task_id], len(self.lines)]
        return [
            [self.lines[place]["attempt"] for place in starts if begin < place < end]
            for begin, end in pairwise(bounds)
        ]

    def put_backs(self, task: StoredTask) -> int:
        """Return how often a task may have been given an attempt back."""
        stops = [ask for ask in self.about("stop") if not ask.is_answered or task.id in ask.answer]
        return len(stops) + (len(self._crashes) if task.type == "rerun" else 0)

    def may_be_gone(self, task_id: str) -> bool:
        """Whether somebody has asked for a task to be deleted, or for a purge when it had, or may have, ended."""
        if any(self.about("delete", task_id=task_id)):
            return True
        end = self.last_end(task_id)
        heard = max(
            self.places(task_id, "TaskEnqueued", "TaskStarted", "TaskRetryScheduled", *ENDS), default=-1
        )
        # After a crash, or a stop that gave up a write which came through all the same, nobody was there to tell.
        silences = [*self._crashes, *(ask.over for ask in self.about("stop"))]
        for ask in self.about("purge"):
            statuses = ask.facts["options"].get("statuses", ["completed"])
            if end > -1 and ENDS[self.lines[end]["kind"]] in statuses:
                return True
            if any(heard < silence < ask.place for silence in silences):
                return True
        return False

    def _with_dependents(self, task_id: str) -> set[str]:
        found: set[str] = set()
        left = {task_id}
        while left:
            found |= left
            left = {other for other, needs in self.needs.items() if not left.isdisjoint(needs)} - found
        return found


def ids_of(ask: Ask) -> dict[str, str]:
    """Return the ids that an enqueue has answered with, by the names of the jobs."""
    ids: Collection[str] = [ask.answer] if isinstance(ask.answer, str) else ask.answer or ()
    return dict(zip([node["name"] for node in ask.facts["nodes"]], ids, strict=False))
