"""The laws that say which work of a key has to wait for which other work. A step can bind the later ones."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from durable_queue import StoredTask, TaskStatus
from tests.generated.model.keys.step import (
    Enqueued,
    Replaced,
    Retried,
    Step,
    below,
    has_failed,
    has_fallen,
    is_active,
    is_stopping,
    last_of,
    needed_by,
    own_parts,
)
from tests.generated.model.plans import Node

ENDS = ("TaskCompleted", "TaskFailed", "TaskCancelled")


class _Duty(NamedTuple):
    """A task must not start until one of the tasks `after` has had one of some `events`."""

    task_id: str
    after: Collection[str]
    events: Collection[str] = ENDS


class OrderLaws:
    """Judges the steps of one side in turn."""

    def __init__(self) -> None:
        self._duties: list[_Duty] = []
        self._came_after: defaultdict[str, set[str]] = defaultdict(set)
        """By id, the holders that the task has had to wait for."""
        self._stopping: list[tuple[StoredTask, str]] = []
        """Each cancelled task, with the id of a handler in its tree that has not ended yet."""

    def judge(self, step: Step) -> None:
        """Raise AssertionError if a step breaks a law."""
        # A key brings the id of a deleted or cancelled task back.
        self._duties = [duty for duty in self._duties if duty.task_id in step.before]
        for task_id in self._came_after.keys() - step.before.keys():
            del self._came_after[task_id]
        if step.is_complete:
            self._note_retried_parents(step)
            self._starts_no_work_beside_a_cancelled_tree(step)
        self._starts_only_in_turn(step)
        for task in step.after.values():
            waits_for = [one for one in task.depends_on if is_active(step.after.get(one))]
            assert waits_for or task.status is not TaskStatus.WAITING, f"{task.id} waits for nothing"
        for task in filter(None, map(step.after.get, step.ids_of("TaskFailed", "TaskCancelled"))):
            if has_fallen(task):
                self._does_not_fall_with_a_predecessor(step, task)
                _keeps_its_key_while_its_tree_works(step, task)

    def _starts_only_in_turn(self, step: Step) -> None:
        """Go through the events, since one step may store a task, end its predecessor and start it."""
        active = {task.id: task for task in step.before.values() if is_active(task)}
        for name, task_id in step.events:
            if name == "TaskEnqueued" and step.is_new(task_id):
                task = step.after[task_id]
                self._note_new_task(step, task, active)
                active[task_id] = task
            elif name == "TaskStarted":
                left = [duty.after for duty in self._duties if duty.task_id == task_id]
                assert not left, f"{task_id} starts before {left}"
            elif name in ENDS:
                active.pop(task_id, None)
                self._duties = [
                    one for one in self._duties if not (task_id in one.after and name in one.events)
                ]

    def _note_new_task(self, step: Step, task: StoredTask, active: Mapping[str, StoredTask]) -> None:
        """S2.10, S4.3: it waits until a holder has ended, and until its other dependencies have completed."""
        holders = step.holders(task.deduplication_key, active)
        holders = [one for one in holders if not step.are_side_by_side(task, one)]
        if any(isinstance(act, Replaced) for act, _ in step.acts):
            self._put_behind(step, [task], [[one.id] for one in holders])
        elif holders:
            inputs = own_parts(step.after, task) if step.is_complete else []
            self._put_behind(step, [task, *inputs], [[one.id for one in last_of(holders)]])
        node = _node_of(step, task)
        if node and node.policy != "run" and step.is_complete:
            needed = {one for one in node.depends_on if one in active or has_failed(step.before.get(one))}
            needed -= {one.id for one in holders}
            self._duties += [_Duty(task.id, [one], ["TaskCompleted"]) for one in needed]

    def _note_retried_parents(self, step: Step) -> None:
        """S23.6: the tree of a reopened parent waits for the earlier tasks of its key, unless one of those needs it."""
        tasks = list(step.after.values())
        for parent in step.reopened if any(isinstance(act, Retried) for act, _ in step.acts) else ():
            key = parent.deduplication_key
            earlier = [one for one in tasks[: tasks.index(parent)] if key and one.deduplication_key == key]
            if parent.children and parent.id not in needed_by(step.after, earlier):
                parts = [
                    one for one in own_parts(step.after, parent) if one in step.reopened and not one.children
                ]
                self._put_behind(step, parts, [[one.id] for one in earlier if is_active(one)])

    def _put_behind(self, step: Step, tasks: Iterable[StoredTask], choices: list[list[str]]) -> None:
        """Bind some tasks to wait for one holder out of each list."""
        for task in tasks:
            self._duties += [_Duty(task.id, ids) for ids in choices]
            # A child may also need that holder, through its own `depends_on`.
            own = step.before[task.id].depends_on if task.id in step.before else ()
            self._came_after[task.id] |= set().union(*choices).difference(own)

    def _starts_no_work_beside_a_cancelled_tree(self, step: Step) -> None:
        """S2.15, S23.6: no work of a key has its first start while a handler below a cancelled holder is stopping."""
        for task in filter(None, map(step.after.get, step.ids_of("TaskCancelled"))):
            tree = below(step.after, [task]) if task.deduplication_key else {}
            self._stopping += [(task, one) for one in tree if not is_stopping(step.before.get(one))]
        self._stopping = [(task, one) for task, one in self._stopping if is_stopping(step.after.get(one))]
        for cancelled, handler in self._stopping:
            for holder in step.holders(cancelled.deduplication_key, step.after):
                work = {holder.id, *below(step.after, [holder])}
                # A parent has begun already. Its children wait only if a retry has put them behind that holder.
                if holder.children or holder.id == cancelled.id:
                    work = {one for one in work if cancelled.id in self._came_after[one]}
                first = {one for one in step.ids_of("TaskStarted") if step.after[one].attempts == 1}
                assert not work & first, f"{work & first} starts while {handler} still works for the key"

    def _does_not_fall_with_a_predecessor(self, step: Step, task: StoredTask) -> None:
        """S2.10: a successor starts however the holder has ended."""
        if task.deduplication_key or step.is_complete:
            only_after = self._came_after[task.id] - task.output_ids
            # The call that takes an output may have named the same holder as a real dependency.
            only_after -= {one for one in task.turn if not task.tolerates(one)}
            failed = step.ids_of("TaskFailed", "TaskCancelled")
            # S6.17.
            failed |= {one for one in step.ids_of("TaskCompleted") if is_stopping(step.before.get(one))}
            causes = [
                one
                for one in set(task.depends_on) - only_after
                if one in failed or one not in step.after or has_failed(step.before.get(one))
            ]
            assert causes, f"{task.id} has ended only because of {only_after}"


def _keeps_its_key_while_its_tree_works(step: Step, task: StoredTask) -> None:
    """S23.4: a dependency does not end a holder while a part of its tree is active."""
    if task.deduplication_key and step.is_complete:
        came_back = {one.id for one in step.reopened} | step.ids_of(*ENDS)
        left = [
            one.id for one in below(step.after, [task]).values() if is_active(one) and one.id not in came_back
        ]
        if any(step.after[id_].cancel_requested for id_ in step.ids_of("TaskCompleted") & step.after.keys()):
            # S6.17: the tree is cancelled instead, and the next holder waits for the handlers that are stopping.
            left = [id_ for id_ in left if not step.after[id_].cancel_requested]
        assert not left, f"{task.id} has freed its key while {left} is active"


def _node_of(step: Step, task: StoredTask) -> Node | None:
    """Return what was asked for a new task."""
    plans = [act.plan for act, _ in step.acts if isinstance(act, Enqueued)]
    nodes = [plan.nodes[name] for plan in plans for name in plan.nodes if plan.ids[name] == task.id]
    # Several calls with one `key` have the same id.
    return nodes[0] if len(nodes) == 1 else None
