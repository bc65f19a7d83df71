"""The laws that say which call is stored, dropped or refused, and which task is reopened. Each judges one step."""

from collections.abc import Callable, Iterator
from typing import Any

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
    last_of,
    needed_by,
    own_parts,
)
from tests.generated.model.plans import CAPTURED, STORED_TYPES, Node, Plan, secret_of


def judge(step: Step) -> None:
    """Raise AssertionError if a step breaks a law."""
    for task in step.after.values():
        if task.deduplication_key and is_active(task) and not is_active(step.before.get(task.id)):
            _joins_behind_a_holder(step, task)
        if (old := step.before.get(task.id)) and old.started_at:
            assert secret_of(task) == secret_of(old), (
                f"{task.id} has started, and gets other arguments (S2.17)"
            )
    # Of several handlers that end together, no promise says which one finds the keys free.
    if len(step.acts) == 1:
        [(act, answer)] = step.acts
        if isinstance(act, Enqueued) and str(answer).endswith("Error"):
            assert answer in _possible_refusals(step, act.plan), f"an enqueue is refused with {answer}"
        elif isinstance(act, Enqueued) and (act.by is None or _has_gone_on(step, act.by)):
            _is_dropped_only_for_a_holder_that_works(step, act, answer)
        elif isinstance(act, Replaced) and answer not in ("StorageError", "NotImplementedError"):
            _replaces_only_what_has_not_started(step, act, answer)
        elif isinstance(act, Retried):
            _reopens_nothing_outdated(step, act)
            if answer != "StorageError":
                _reopens_what_is_current(step, act)


def _joins_behind_a_holder(step: Step, task: StoredTask) -> None:
    """S2.10, S6.3, S23.6: a new or reopened task takes a key that others hold only as a successor."""
    key, old = task.deduplication_key, step.before.get(task.id)
    others = [one for one in step.holders(key, step.after) if one.id != task.id]
    # `kept` have held the key all along, and `fellows` have joined in this very step.
    kept = {one.id for one in others if is_active(step.before.get(one.id))}
    fellows = {one.id for one in others} - kept
    if old is None:
        may_follow = {one.id for one in step.after.values() if one.deduplication_key == key}
    else:
        earlier = list(step.after)[: list(step.after).index(task.id)]
        may_follow = fellows | kept.intersection([*old.depends_on, *(earlier if task.children else ())])
    # Of the tasks that join a free key together, one is the first.
    rivals = kept | {
        one for one in fellows if not fellows.union(kept, [task.id]) & set(step.after[one].depends_on)
    }
    is_behind = may_follow.intersection(task.depends_on)
    assert is_behind or not rivals, f"{task.id} takes the key of {rivals}, and is no successor"


def _possible_refusals(step: Step, plan: Plan) -> Iterator[str]:
    """S2.4, S2.6, S22.6, S22.11: yield the errors that an enqueue has a reason for."""
    nodes, named = plan.nodes.values(), {one for node in plan.nodes.values() for one in node.depends_on}
    keys = [node.deduplication_key for node in nodes if node.deduplication_key]
    yield from ["StorageError", "NotImplementedError"]
    if named - plan.nodes.keys() - step.before.keys():
        yield "TaskNotFoundError"
    if named & plan.nodes.keys() or len(keys) > len(set(keys)) or any(node.key for node in nodes):
        yield "DependencyCycleError"
    if any(plan.nodes[use.task].deduplication_key for node in nodes for use in node.inputs):
        yield "TaskStateError"


def _has_gone_on(step: Step, task_id: str) -> bool:
    """Whether the queue has accepted the outcome of a handler together with its new tasks."""
    has_returned = task_id in step.ids_of("TaskCompleted", "TaskHandedOff", "TaskPostponed")
    return has_returned or step.after[task_id].children is not None


def _is_dropped_only_for_a_holder_that_works(step: Step, act: Enqueued, answer: Any) -> None:
    """S2.3, S2.10, S2.11: a call is dropped if a holder or an earlier task of the call does its work, and only then."""
    plan, seen, stored = act.plan, set(), set()
    answers = {plan.asked[0]: answer} if isinstance(answer, str) else answer or {}
    names = list(dict.fromkeys([*plan.asked, *(use.task for use in plan.returned)]))
    for name in names:
        node, task_id = plan.nodes[name], plan.ids[name]
        # Several calls with one `key` have the same id, and only the first is stored.
        is_stored = step.is_new(task_id) and task_id not in stored
        stored.add(task_id)
        holders = step.holders(node.deduplication_key, step.before)
        working = {one.id for one in holders if _will_do_the_work(step, one, node, act.by)}
        if node.deduplication_key in seen:
            assert not is_stored, f"{name} is stored, although an earlier task of its call has its key"
        elif is_stored:
            # A storage that notices expiry late may have ended a holder in this very step (S8.2).
            last = [one.id for one in last_of(holders)]
            is_needless = all(one in working and is_active(step.after.get(one)) for one in last)
            assert not (last and is_needless), f"{name} is stored, although {last} will do the work"
        elif node.deduplication_key:
            assert working, f"{name} is dropped, although no task will do the work"
            assert name not in answers or answers[name] in working, f"{answers[name]} will not do the work"
        seen |= {node.deduplication_key} - {None}
        names += dict.fromkeys(use.task for use in node.inputs if is_stored and use.task not in names)


def _will_do_the_work(step: Step, holder: StoredTask, node: Node, spawner: str | None) -> bool:
    """S2.10: whether a holder can stand for a call."""
    tree = below(step.before, [holder]) | {holder.id: holder}
    needed = below(
        step.before,
        [holder],
        is_active,
        lambda task: [one for one in task.output_ids if not task.tolerates(one)],
    )
    gives_up = any(
        one.cancel_requested or one.outlasts or _gets_no_attempt(one) for one in (holder, *needed.values())
    )
    has_begun = any(
        one.status is TaskStatus.RUNNING or one.children or one.id in step.with_steps or not is_active(one)
        for one in tree.values()
    )
    return not (gives_up or spawner in tree or (has_begun and not node.deduplicate_running))


def _gets_no_attempt(task: StoredTask) -> bool:
    """S8.4: whether a task waits for a time at which it may no longer start."""
    is_waiting = is_active(task) and task.status is not TaskStatus.RUNNING and task.children is None
    times = task.next_attempt_at, task.try_until
    return is_waiting and None not in times and task.next_attempt_at >= task.try_until


def _replaces_only_what_has_not_started(step: Step, act: Replaced, answer: str) -> None:
    """S2.16, S2.17, S2.20: the call rewrites a holder that has not started, or is stored behind all holders."""
    node, holders = act.node, step.holders(act.node.deduplication_key, step.before)
    allowed = {_outcome_of_replacing(step, node, holder) for holder in holders}
    if answer not in step.before:
        allowed = {_outcome_of_replacing(step, node, holder) for holder in last_of(holders)} or {"new"}
    outcome = "new" if step.is_new(answer) else answer
    assert outcome in allowed, f"a replacing call has the outcome {outcome}, and not one of {allowed}"
    if answer == "TaskStateError":
        return
    task, old = step.after[answer], step.before.get(answer)
    options = (
        secret_of(task),
        task.name,
        task.priority,
        task.retry_policy.max_attempts,
        task.idempotency_key,
    )
    wanted = (node.secret, node.name, node.priority or 0, node.most, node.idempotency_key)
    assert options == wanted, f"{answer} has the options {options}"
    asked = node.metadata or {}
    assert task.metadata in (asked, CAPTURED | asked), f"{answer} has the metadata {task.metadata}"
    if old:
        kept = [(one.group, one.created_at, one.sequence) for one in (old, task)]
        assert kept[0] == kept[1], f"{answer} has lost its group or its place"
        assert old.held == task.held or old.type == "foreign", f"{answer} has lost its hold"
    else:
        assert {one.id for one in holders} <= set(task.depends_on), f"{answer} is not behind every holder"
    due = node.delay and step.now + node.delay
    due = due and min(due, task.created_at + act.max_delay) if act.max_delay else due
    if task.started_at is None:
        times = (due, *(span and step.now + span for span in (node.start_within, node.try_for)))
        found = (task.next_attempt_at, task.expires_at, task.try_until)
        assert found == times, f"{answer} lacks the times {times}"
    else:
        assert (due or step.now) <= step.now, f"{answer} starts before {due}"


def _outcome_of_replacing(step: Step, node: Node, holder: StoredTask) -> str:
    """Return what comes of a replacing call that finds a holder: a refusal, a "new" task, or the id of that one."""
    if holder.type != STORED_TYPES.get(node.type, node.type) and not holder.cancel_requested:
        return "TaskStateError"
    if holder.started_at is not None:
        return "new"
    named = [step.before[one] for one in set(holder.depends_on) - holder.behind if one in step.before]
    depends = holder.takes_outputs or any(one.deduplication_key != node.deduplication_key for one in named)
    return "TaskStateError" if depends else holder.id


def _reopens_nothing_outdated(step: Step, act: Retried) -> None:
    """S6.16: a later call that was cancelled counts if it is reopened."""
    reopened = {task.id for task in step.reopened}
    for call in _outdated_calls(step, act, lambda later: later.id in reopened):
        # S23.14: a call that was cancelled only with its owner comes back for any task that takes its output.
        if not call.cancelled_with_parent:
            outdated = {call.id, *(one.id for one in own_parts(step.before, call) if one.parent_id)}
            assert not outdated & reopened, f"{outdated & reopened} are outdated"


def _reopens_what_is_current(step: Step, act: Retried) -> None:
    """S6.3, S6.6, S6.16: a chosen task that nothing blocks stays ended only if it is outdated or lacks its key."""
    calls = _outdated_calls(step, act, act.is_chosen)
    excused = {*below(step.before, calls), *(call.id for call in calls)}
    # The retry is refused if a dependent that it would reopen cannot have its key.
    keyed = [task for task in step.before.values() if task.deduplication_key and has_fallen(task)]
    excused.update(needed_by(step.before, keyed) if act.with_dependents else ())
    completed = {task.id for task in step.before.values() if task.status is TaskStatus.COMPLETED}
    for task in step.before.values():
        is_free = set(task.depends_on) <= completed | (task.behind & task.tolerated)
        if has_failed(task) and act.is_chosen(task) and is_free and task.id not in excused:
            lacks_key = step.holders(task.deduplication_key, step.after)
            assert lacks_key or not has_failed(step.after.get(task.id)), f"{task.id} is not reopened"


def _outdated_calls(step: Step, act: Retried, counts: Callable[[StoredTask], bool]) -> list[StoredTask]:
    """Return the ended replacing calls that have a later one of their key. A cancelled later one has to `count`."""
    calls = [task for task in step.before.values() if task.is_replacing and act.is_bulk]
    return [
        call
        for place, call in enumerate(calls, 1)
        for later in calls[place:]
        if later.deduplication_key == call.deduplication_key and not is_active(call)
        if later.status is not TaskStatus.CANCELLED or counts(later)
    ]
