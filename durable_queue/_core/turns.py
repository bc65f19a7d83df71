"""Inputs wait for the turn of the task that they are stored for (S23.13)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import NamedTuple

from durable_queue._core import transitions
from durable_queue._core.transitions import changed
from durable_queue.clock import EPOCH
from durable_queue.errors import TaskStateError
from durable_queue.tasks import StoredTask

MAX_EDGES = 1_000_000
"""How many dependencies the inputs of one call may get for their turns."""


class Turn(NamedTuple):
    """When a task may start, as far as that also holds back its inputs.

    Attributes:
        at: the earliest start, or None.
        after: the names or ids of the tasks that have to complete first.
        behind: the ids of the tasks that have to end first, however they end.
    """

    at: datetime | None = None
    after: tuple[str, ...] = ()
    behind: tuple[str, ...] = ()

    def sort_key(self) -> tuple[bool, datetime]:
        """Return a key by which the turn that is likely to come first is the smallest."""
        return bool(self.after or self.behind), self.at or EPOCH


NO_TURN = Turn()


def turns_of_inputs(
    roots: Sequence[str], turns: Mapping[str, Turn], inputs_of: Mapping[str, Sequence[str]]
) -> dict[str, Turn]:
    """Return the turn that each input waits for, by name. A shared one waits for that of its first user.

    Args:
        roots: the tasks that are no inputs, each after those that it depends on.
        turns: those that tasks have by themselves.
        inputs_of: the new inputs of each task that has some.

    Raises:
        TaskStateError: the inputs would get too many dependencies.
    """
    found: dict[str, Turn] = {}
    for root in roots:
        left = [(root, turns.get(root, NO_TURN))]
        while left:
            user, turn = left.pop()
            for name in inputs_of.get(user, ()):
                if name not in found:
                    found[name] = turn
                    left.append((name, turn._replace(behind=turn.behind + turns.get(name, NO_TURN).behind)))
    if (count := sum(len(turn.after) for turn in found.values())) > MAX_EDGES:
        raise TaskStateError(
            f"depends_on also holds back each input, which makes {count:,} dependencies, more than {MAX_EDGES:,}; "
            "enqueue a task function that returns this call's output, or give depends_on in call.options(...)"
        )
    return found


def held_back(task: StoredTask, turn: Turn) -> StoredTask:
    """Return the record of an input that waits for a turn; it does not depend on the tasks of that turn yet."""
    if turn.at is not None:
        task = changed(task, next_attempt_at=max(turn.at, task.next_attempt_at or turn.at))
    task = changed(task, depends_on=(*turn.after, *task.depends_on), turn=task.turn.union(turn.after))
    return transitions.behind(task, turn.behind)
