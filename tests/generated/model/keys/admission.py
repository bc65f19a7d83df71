"""The laws that say which call is stored, dropped or refused, and which task is reopened. Each judges one step."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from durable_queue import StoredTask, TaskStatus
from tests.generated.model.keys.step import (
    Enqueued,
    Purged,
    Replaced,
    Retried,
    Step,
    below,
    has_failed,
    has_fallen,
    is_active,
    is_stopping,
    last_of,
    own_parts,
)
from tests.generated.model.oracle import NEVER
from tests.generated.model.plans import CAPTURED, STORED_TYPES, Node, Plan, secret_of


def judge(step: Step) -> None:
    """Raise AssertionError if a step breaks a law."""
    for task in step.after.values():
        if task.deduplication_key and is_active(task) and not is_active(step.before.get(task.id)):
            _joins_behind_a_holder(step, task)
        assert not (task.is_reserve and is_active(task)), (
            f"the consumer has left the reserve {task.id} (S2.23)"
        )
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
            _reopens_nothing_outdated(step)
            late = [task.id for task in step.reopened if step.was_late(step.before[task.id])]
            assert act.renews or not late, f"a retry of many reopens {late}, whose time is over (S8.8)"
            if answer != "StorageError":
                _reopens_what_is_current(step, act)
            if act.with_dependents:
                _takes_the_dependents_along(step, act)
        elif isinstance(act, Purged):
            _leaves_outdated_calls_outdated(step)


def _joins_behind_a_holder(step: Step, task: StoredTask) -> None:
    """S2.10, S6.3, S23.6: a new or reopened task takes a key that others hold only as a successor."""
    key, old = task.deduplication_key, step.before.get(task.id)
    others = [one for one in step.holders(key, step.after) if one.id != task.id]
    # `kept` have held the key all along, and `fellows` have joined in this very step.
    kept = {one.id for one in others if is_active(step.before.get(one.id))}
    fellows = {one.id for one in others} - kept
    if old is None:
        may_follow = {one.id for one in step.after.values() if one.deduplication_key == key}
        fellows = {one for one in fellows if not step.are_side_by_side(task, step.after[one])}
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
    """S2.4, S2.6, S22.6: yield the errors that an enqueue has a reason for."""
    nodes, named = plan.nodes.values(), {one for node in plan.nodes.values() for one in node.depends_on}
    keys = [node.deduplication_key for node in nodes if node.deduplication_key]
    yield from ["StorageError", "NotImplementedError"]
    if named - plan.nodes.keys() - step.before.keys():
        yield "TaskNotFoundError"
    if named & plan.nodes.keys() or len(keys) > len(set(keys)) or any(node.key for node in nodes):
        yield "DependencyCycleError"
    if any(is_stopping(step.before.get(task_id)) for task_id in plan.ids.values()):
        yield "TaskStateError"


def _has_gone_on(step: Step, task_id: str) -> bool:
    """Whether the queue has accepted the outcome of a handler together with its new tasks."""
    has_returned = task_id in step.ids_of("TaskCompleted", "TaskHandedOff", "TaskPostponed")
    return has_returned or step.after[task_id].children is not None


def _is_dropped_only_for_a_holder_that_works(step: Step, act: Enqueued, answer: Any) -> None:
    """S2.3, S2.10, S2.11: a call is dropped if a holder or another task of the call does its work, and only then."""
    plan, stored = act.plan, set()
    answers = {plan.asked[0]: answer} if isinstance(answer, str) else answer or {}
    names = list(dict.fromkeys([*plan.asked, *(use.task for use in plan.returned)]))
    new = [step.after[one] for one in plan.ids.values() if step.is_new(one)]
    for name in names:
        node, task_id = plan.nodes[name], plan.ids[name]
        # Several calls with one `key` have the same id, and only the first is stored.
        is_stored = step.is_new(task_id) and task_id not in stored
        is_same_work = partial(_is_same_work, node, {answers.get(one, one) for one in node.depends_on})
        holders = list(filter(is_same_work, step.holders(node.deduplication_key, step.before)))
        working = {one.id for one in holders if _will_do_the_work(step, one, node, act.by)}
        fellows = {one.id for one in filter(is_same_work, new)} - {task_id}
        if is_stored and answers.get(name, task_id) == task_id:
            # A node that another one needs may be taken first.
            is_named = any(
                name in (*one.depends_on, *(use.task for use in one.inputs)) for one in plan.nodes.values()
            )
            assert is_named or not fellows & stored, (
                f"{name} is stored, although an earlier task of its call does that"
            )
            # A storage that notices expiry late may have ended a holder in this very step (S8.2).
            last = [one.id for one in last_of(holders)]
            is_needless = all(one in working and is_active(step.after.get(one)) for one in last)
            assert not (last and is_needless) or _has_hidden_holder(step, node), (
                f"{name} is stored, although {last} will do the work"
            )
        elif node.deduplication_key and not is_stored:
            able = working | fellows | _twins(step, act, node)
            assert able, f"{name} is dropped, although no task will do the work"
            assert name not in answers or answers[name] in able, f"{answers[name]} will not do the work"
            stand_ins = [step.after.get(one) for one in ([answers[name]] if name in answers else able)]
            assert any(_lasts_as_long(step, one, node, act.by) for one in stand_ins), (
                f"{name} is dropped for a task that expires sooner"
            )
        stored.add(task_id)
        names += dict.fromkeys(use.task for use in node.inputs if is_stored and use.task not in names)


def _twins(step: Step, act: Enqueued, node: Node) -> set[str]:
    """S2.3: return the working holders that have an equal call for each dependency that the enqueue adds."""
    nodes = act.plan.nodes
    added = [nodes[one] for one in node.depends_on if one in nodes]
    wanted = {(STORED_TYPES.get(one.type, one.type), one.secret) for one in added}
    return {
        holder.id
        for holder in step.holders(node.deduplication_key, step.before)
        if _is_same_work(node, set(node.depends_on) - nodes.keys(), holder)
        and wanted <= {(one.type, secret_of(one)) for one in map(step.before.get, holder.depends_on) if one}
        and _will_do_the_work(step, holder, node, act.by)
    }


def _has_hidden_holder(step: Step, node: Node) -> bool:
    """Whether the oldest task of a key is a successor. Two queues can number tasks so while the clock stands still.

    The search for the holders begins at the oldest, and so misses those before it.
    """
    holders = step.holders(node.deduplication_key, step.before)
    return any(one.id in holders[0].depends_on for one in holders)


def _is_same_work(node: Node, dependencies: set[str], holder: StoredTask) -> bool:
    """S2.3: whether a task has the deduplication key, the function and the dependencies of a call."""
    has_key = node.deduplication_key is not None and holder.deduplication_key == node.deduplication_key
    return (
        has_key
        and holder.type == STORED_TYPES.get(node.type, node.type)
        and dependencies <= set(holder.depends_on)
    )


def _lasts_as_long(step: Step, holder: StoredTask | None, node: Node, spawner: str | None) -> bool:
    """S2.23: whether a task can start whenever a call could. The limit of a parent bounds that of a child (S8.6)."""
    if not is_active(holder):
        return True
    bound = (spawner and step.before[spawner].try_until) or NEVER
    limit, start = (
        min(bound, step.now + span if span else NEVER) for span in (node.try_for, node.start_within)
    )
    return (holder.try_until or NEVER) >= limit and (
        holder.attempts > 0 or (holder.expires_at or NEVER) >= start
    )


def _will_do_the_work(step: Step, holder: StoredTask, node: Node, spawner: str | None) -> bool:
    """S2.10: whether a holder can stand for a call."""
    tree = below(step.before, [holder]) | {holder.id: holder}
    needed = below(
        step.before,
        [holder],
        is_active,
        lambda task: [one for one in task.output_ids if not task.tolerates(one)],
    )
    gives_up = any(one.cancel_requested or one.outlasts for one in (holder, *needed.values()))
    has_begun = any(
        one.status is TaskStatus.RUNNING or one.children or one.id in step.with_steps or not is_active(one)
        for one in tree.values()
    )
    return not (gives_up or spawner in tree or (has_begun and not node.deduplicate_running))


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


def _reopens_nothing_outdated(step: Step) -> None:
    """S6.16: a later call that was cancelled counts if it is reopened."""
    reopened = {task.id for task in step.reopened}
    for call in _outdated_calls(step, lambda later: later.id in reopened):
        # S23.14: a call that was cancelled only with its owner comes back for any task that takes its output.
        if not call.cancelled_with_parent:
            outdated = {call.id, *(one.id for one in own_parts(step.before, call) if one.parent_id)}
            assert not outdated & reopened, f"{outdated & reopened} are outdated"


def _reopens_what_is_current(step: Step, act: Retried) -> None:
    """S6.3, S6.6, S6.16: a chosen task that nothing blocks stays ended only if outdated, late or without its key."""
    calls = _outdated_calls(step, act.is_chosen)
    calls += [] if act.renews else filter(step.was_late, step.before.values())
    excused = {*below(step.before, calls), *(call.id for call in calls)}
    completed = {task.id for task in step.before.values() if task.status is TaskStatus.COMPLETED}
    for task in step.before.values():
        is_free = set(task.depends_on) <= completed | (task.behind & task.tolerated)
        if has_failed(task) and act.is_chosen(task) and is_free and task.id not in excused:
            lacks_key = step.holders(task.deduplication_key, step.after)
            assert lacks_key or not has_failed(step.after.get(task.id)), f"{task.id} is not reopened"


def _takes_the_dependents_along(step: Step, act: Retried) -> None:
    """S6.8: what fell only with a chosen task comes back with it, unless it is outdated, late or lacks its key."""
    chosen = {task.id for task in step.reopened if act.is_chosen(step.before[task.id])}
    completed = {task.id for task in step.before.values() if task.status is TaskStatus.COMPLETED}
    # A part of a tree may have to stay ended with the task that has the key.
    keyed = [task for task in step.before.values() if task.deduplication_key and has_failed(task)]
    left_out = _outdated_calls(step, act.is_chosen) + [
        task
        for task in filter(step.was_late, step.before.values())
        # S8.8: only a parent, a child or an input gets new time.
        if not (act.renews and (task.is_owned or task.children))
    ]
    excused = {*below(step.before, keyed + left_out), *(call.id for call in left_out)}
    for task in filter(has_fallen, step.before.values()):
        open_ = set(task.depends_on) - completed
        if open_ and open_ <= chosen and task.id not in excused:
            lacks_key = step.holders(task.deduplication_key, step.after)
            assert lacks_key or not has_failed(step.after.get(task.id)), f"{task.id} is not taken along"


def _leaves_outdated_calls_outdated(step: Step) -> None:
    """S6.4: of the completed calls that came after a failed or cancelled one, a purge keeps at least one."""
    calls = [task for task in step.before.values() if task.is_replacing]
    for place, call in enumerate(calls, 1):
        newer = {
            later.id
            for later in calls[place:]
            if later.deduplication_key == call.deduplication_key and later.status is TaskStatus.COMPLETED
        }
        if newer and has_failed(step.after.get(call.id)):
            assert newer & step.after.keys(), f"a purge has made {call.id} current again"


def _outdated_calls(step: Step, counts: Callable[[StoredTask], bool]) -> list[StoredTask]:
    """Return the ended replacing calls that have a later one of their key. A cancelled later one has to `count`."""
    calls = [task for task in step.before.values() if task.is_replacing]
    return [
        call
        for place, call in enumerate(calls, 1)
        for later in calls[place:]
        if later.deduplication_key == call.deduplication_key and not is_active(call)
        if later.status is not TaskStatus.CANCELLED or counts(later)
    ]
