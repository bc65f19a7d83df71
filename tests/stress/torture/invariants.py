"""What must hold in the file whenever a process is killed, judged by the journal that outlived it."""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from itertools import pairwise
from typing import TypeAlias

from durable_queue import StoredTask
from tests.core.rules.world import RUN, expected_status, stranded
from tests.stress.torture.history import ENDS, ENQUEUES, Ask, History, ids_of
from tests.stress.torture.look import told

Stored: TypeAlias = Mapping[str, StoredTask]
DEPENDENCY = "DependencyFailedError"


def enqueued_tasks_are_there(history: History, stored: Stored) -> Iterator[str]:
    """S2.1, S2.6: what was acknowledged is stored as it was asked for; of what was not, all or nothing is."""
    for task in stored.values():
        # A successor also waits for the holders of its key that could not stand for it (S2.10).
        needs = history.needs[task.id]
        if task.depends_on[: len(needs)] != needs or set(task.depends_on) != task.behind.union(needs):
            yield f"{told(task)} depends on {task.depends_on} and not on {needs}"
        for holder in (stored[id_] for id_ in task.behind if id_ in stored):
            if task.deduplication_key is None or holder.deduplication_key != task.deduplication_key:
                yield f"{told(task)} is the successor of {told(holder)}, whose key it does not have"
    names = {task.payload["name"] for task in stored.values()}
    for ask in (ask for ask in history.asks if ask.verb in ENQUEUES):
        ids = ids_of(ask)
        for name, task_id in ids.items():
            if task_id not in stored and not history.may_be_gone(task_id):
                yield f"{name!r} was acknowledged as {task_id} and is not stored"
        # One with a key may stand for another task.
        asked = {node["name"] for node in ask.facts["nodes"] if node["key"] is None}
        if not ids and names & asked and (ask.refused or not names >= asked):
            yield f"of {ask.verb} without an answer there is {names & asked}, there is not {asked - names}"


def no_verdict_is_due(history: History, stored: Stored) -> Iterator[str]:
    """S4.7: no task waits behind dependencies that have ended."""
    for task_id in stranded(stored):
        if not _awaits_its_expiry(history, stored[task_id]):
            yield f"{told(stored[task_id])} waits although its dependencies have ended"


def _awaits_its_expiry(history: History, task: StoredTask) -> bool:
    """S8.9: a kill may come between two slices of expiries."""
    is_overdue = task.expires_at is not None and task.expires_at <= history.time_of(len(history.lines) - 1)
    return is_overdue and task.status == "waiting" and task.deduplication_key is None


def statuses_follow_from_dependencies(history: History, stored: Stored) -> Iterator[str]:
    """S4.1-S4.5: each task is what its policy says of its dependencies."""
    edges = {task.id: task.depends_on for task in stored.values()}
    policies = {task.id: task.on_dependency_failure for task in stored.values()}
    for task in stored.values():
        has_begun = task.attempts > 0 or any(history.places(task.id, "start"))
        if (_ended_by_itself(task) and not has_begun) or not stored.keys() >= set(task.depends_on):
            # Nobody had to judge it, or what it was judged by has been deleted since.
            continue
        if _awaits_its_expiry(history, task):
            continue
        fell = task.status.is_terminal and not _ended_by_itself(task)
        shown = task.status.value if fell or task.status.value == "waiting" else "pending"
        if shown == "pending" and any(
            history.last_reopening(dependency) > -1 for dependency in task.depends_on
        ):
            # Once released it stays so.
            continue
        if fell and (_may_have_been_skipped(history, stored, task) or _was_late_for_a_retry(history, task)):
            continue
        others = {other.id: other.status.value for other in stored.values() if other is not task}
        # A successor only waits for the last holder of its key to end, however that is (S2.10).
        # A task of its key that had already failed when `depends_on` named it counts like any other dependency.
        needed = (task.behind - task.tolerated).intersection(history.needs[task.id])
        others |= {id_: "completed" for id_ in task.behind - needed if stored[id_].status.is_terminal}
        insisted = [id_ for id_ in set(task.depends_on) - task.behind if _has_insisted(stored[id_])]
        expected = expected_status(task.id, edges, policies, others | dict.fromkeys(insisted, "cancelled"))
        # S6.17: only the tasks that were waiting then have ended as after a cancel.
        if shown != expected and not all(_has_waited_for(history, task, id_) for id_ in insisted):
            expected = expected_status(task.id, edges, policies, others)
        if shown != expected:
            yield f"{told(task)} should be {expected} by its dependencies"


def _was_late_for_a_retry(history: History, task: StoredTask) -> bool:
    """S8.8: the retry of a dependency leaves a dependent ended if its time is over."""
    times = [history.time_of(ask.place) for ask in history.about("retry")]
    return task.expires_at is not None and any(task.expires_at <= time for time in times)


def _may_have_been_skipped(history: History, stored: Stored, task: StoredTask) -> bool:
    """S6.8: a retry leaves a dependent ended if another task holds its key."""
    has_rival = any(
        one.deduplication_key == task.deduplication_key for one in stored.values() if one is not task
    )
    # The rival may have been deleted since.
    has_rival |= any(history.about("delete", "purge"))
    return task.deduplication_key is not None and has_rival and history.last_reopening(task.id) > -1


def _has_insisted(task: StoredTask) -> bool:
    return task.status.value == "completed" and task.cancel_requested


def _has_waited_for(history: History, task: StoredTask, dependency: str) -> bool:
    """Whether a task was stored before the handler of a dependency returned, and no retry has reached it since."""
    stored_at, returned_at = history.places(task.id, "TaskEnqueued"), history.places(dependency, "return")
    return (
        bool(stored_at and returned_at) and max(*stored_at, history.last_reopening(task.id)) < returned_at[-1]
    )


def announced_ends_are_stored(history: History, stored: Stored) -> Iterator[str]:
    """S10.4, S6.1: what was announced as ended is stored so, and is not begun again unless it was reopened."""
    for task in stored.values():
        end = history.last_end(task.id)
        if end > history.last_reopening(task.id):
            said = ENDS[history.lines[end]["kind"]]
            if task.status.value != said:
                yield f"{told(task)} was announced as {said}"
            if any(place > end for place in history.places(task.id, "start")):
                yield f"{told(task)} was begun again after its end"


def attempts_are_counted(history: History, stored: Stored) -> Iterator[str]:
    """S3.2: a start is on disk before it happens, none happens twice, and there are not more than allowed."""
    for task in stored.values():
        put_backs = history.put_backs(task)
        if task.attempts > task.retry_policy.max_attempts:
            yield f"{told(task)} has more attempts than {task.retry_policy.max_attempts}"
        series = history.attempts(task.id)
        if max(series[-1], default=0) > task.attempts + put_backs:
            yield f"{told(task)} has started attempts {series[-1]}"
        for attempts in series:
            if sum(Counter(attempts).values()) - len(set(attempts)) > put_backs:
                yield f"{told(task)} has started attempts {attempts} and was put back {put_backs} times"


def nothing_interrupted_runs_again(history: History, stored: Stored) -> Iterator[str]:
    """S7.2, S7.11: with ``rerun_interrupted=False``, only a retry by hand repeats a handler that was cut off."""
    for task in stored.values():
        if task.type == "once" and history.last_reopening(task.id) == -1:
            places = history.places(task.id, "start", "raise", "hand off")
            if ("start", "start") in pairwise(history.lines[place]["kind"] for place in places):
                yield f"{told(task)} was cut off and begun again"


def a_key_has_one_holder(_: History, stored: Stored) -> Iterator[str]:
    """S2.3: two active tasks never have the same deduplication key, unless one waits behind the other (S2.10)."""
    ids = {task.id for task in stored.values() if not task.status.is_terminal}
    active = [stored[one] for one in ids if ids.isdisjoint(stored[one].behind)]
    for key, count in Counter(task.deduplication_key for task in active).items():
        if key is not None and count > 1:
            yield f"{count} active tasks have the key {key!r}"


def cancellations_are_kept(history: History, stored: Stored) -> Iterator[str]:
    """S6.1, S6.2: what was cancelled has ended or is asked to stop, and is not claimed again."""
    cancelled = list(_answered(history, stored, "cancel"))
    for ask in history.about("cancel_group"):
        members = [task for task in stored.values() if task.group == ask.facts["options"]["group"]]
        cancelled += [
            (ask, task)
            for task in members
            if _is_kept(history, ask, task)
            and any(place < ask.place for place in history.places(task.id, "TaskEnqueued"))
        ]
    for ask, task in cancelled:
        if not task.status.is_terminal and not task.cancel_requested:
            yield f"{told(task)} was cancelled"
        if any(place > ask.over for place in history.places(task.id, "TaskStarted")):
            yield f"{told(task)} was cancelled and claimed again"


def retries_are_kept(history: History, stored: Stored) -> Iterator[str]:
    """S6.3: a task that was reopened by hand has a fresh start; a scheduled retry is due, and keeps its attempts."""
    for ask, task in _answered(history, stored, "retry"):
        begun = any(place > ask.place for place in history.places(task.id, "start"))
        news = [
            place
            for place in history.places(task.id, "start", "TaskRetryScheduled", *ENDS)
            if place < ask.place
        ]
        if task.status.value == "completed" or (news and history.lines[news[-1]]["kind"] == "start"):
            # The retry of a task that was reopened before does nothing while it is at work, or once it has completed.
            continue
        # A crash may come between the claim and the start.
        if begun or not task.attempts or _error_of(task) == "TaskInterruptedError":
            continue
        is_moved = any(move.place > ask.place for move in history.about("reschedule", task_id=task.id))
        if task.status.value == "retryScheduled" and task.next_attempt_at > task.updated_at and not is_moved:
            yield f"{told(task)} was brought forward"
        is_cancelled_since = task.status.value == "cancelled" and not history.had_ended(task.id, ask.place)
        if task.status.is_terminal and not is_cancelled_since:
            yield f"{told(task)} was reopened"


def deletions_are_kept(history: History, stored: Stored) -> Iterator[str]:
    """S6.4: what was deleted does not come back."""
    for _, task in _answered(history, stored, "delete"):
        yield f"{told(task)} was deleted"


def reports_are_kept(history: History, stored: Stored) -> Iterator[str]:
    """S9.2: work that was reported is not open any more, and has the result that it was reported with."""
    for ask, task in _answered(history, stored, "complete_hand_off", "fail_hand_off"):
        is_open = task.status.value == "running" and (
            task.hand_off_reference == ask.facts["options"]["reference"]
        )
        is_done = task.result == ask.facts["options"].get("result")
        if ask.answer is True and (is_open or (ask.verb == "complete_hand_off" and not is_done)):
            yield f"{told(task)} was reported by {ask.verb}"


def awaited_ends_are_stored(history: History, stored: Stored) -> Iterator[str]:
    """S7.15: what `wait` has answered is stored."""
    for ask, task in _answered(history, stored, "wait"):
        if task.status.value != ask.answer:
            yield f"{told(task)} was {ask.answer} by the answer of wait"


def ends_have_a_reason(history: History, stored: Stored) -> Iterator[str]:
    """S5.1, S5.2, S6.1, S7.2, S8.1: a task ends as its handler, its user, its time or its attempts say."""
    for task in stored.values():
        spent = task.attempts == task.retry_policy.max_attempts or task.interruptions > 3
        kind = _error_of(task)
        spent |= (task.type, kind) == ("once", "TaskInterruptedError")
        if task.status.value == "completed":
            returned = {history.lines[place]["result"] for place in history.places(task.id, "return")}
            expected = f"{task.payload['name']} in attempt {task.attempts}"
            if task.result not in returned & {expected} | {"reported"}:
                yield f"{told(task)} has the result {task.result!r}, returned was {returned}"
        elif task.status.value == "failed" and kind != DEPENDENCY and not spent:
            yield f"{told(task)} has failed with {kind} and has attempts left"
        elif task.status.value == "cancelled" and kind == "TaskExpiredError":
            if task.expires_at is None or task.attempts:
                yield f"{told(task)} cannot expire"
        elif task.status.value == "cancelled" and kind != DEPENDENCY:
            groups = [ask.facts["options"]["group"] for ask in history.about("cancel_group")]
            if not any(history.about("cancel", task_id=task.id)) and task.group not in groups:
                yield f"{told(task)} was cancelled with {kind}, and nobody has asked for it"


def handlers_see_their_dependencies(history: History, stored: Stored) -> Iterator[str]:
    """S4.2, S5.8: a dependent starts after its dependencies have completed, and finds their results."""
    for task in stored.values():
        if task.on_dependency_failure is not RUN and history.last_reopening(task.id) == -1:
            for place in history.places(task.id, "saw"):
                if not set(history.lines[place]["ids"]) >= stored.keys() & (
                    set(task.depends_on) - task.behind
                ):
                    yield f"{told(task)} has started and seen {history.lines[place]['ids']}"


def the_storage_never_failed(history: History, _: Stored) -> Iterator[str]:
    """S10.2: a file that was left by a killed process is no fault to the next one."""
    for line in history.lines:
        if line["kind"] == "QueueStorageFailure":
            yield f"the storage failed: {line}"


INVARIANTS: tuple[Callable[[History, Stored], Iterator[str]], ...] = (
    enqueued_tasks_are_there,
    no_verdict_is_due,
    statuses_follow_from_dependencies,
    announced_ends_are_stored,
    attempts_are_counted,
    nothing_interrupted_runs_again,
    a_key_has_one_holder,
    cancellations_are_kept,
    retries_are_kept,
    deletions_are_kept,
    reports_are_kept,
    awaited_ends_are_stored,
    ends_have_a_reason,
    handlers_see_their_dependencies,
    the_storage_never_failed,
)


def only_what_ran_changes(history: History, before: Stored, after: Stored) -> Iterator[str]:
    """S7.1, S7.2, S9.1: between two processes what has ended, and what is handed off, stays; an interruption counts."""
    for task in before.values():
        now = after.get(task.id)
        if now is None:
            yield f"{told(task)} is gone"
        elif now == task or (task.is_strict and (task.status, now.status) == ("failed", "cancelled")):
            # The next process cancels the task that has stopped a group.
            continue
        elif task.status.is_terminal:
            yield f"{told(task)} had ended and is now {told(now)}"
        elif task.status.value == "running" and task.hand_off_reference is not None:
            if not any(history.about("complete_hand_off", task_id=task.id)):
                yield f"{told(task)} was handed off and is now {told(now)}"
        elif now.interruptions != task.interruptions + _is_interrupted(task):
            yield f"{told(task)} had {task.interruptions} interruptions and has {now.interruptions}"
        elif task.cancel_requested and now.status.value != "cancelled":
            yield f"{told(task)} was asked to stop and is now {told(now)}"


def _is_interrupted(task: StoredTask) -> bool:
    """S7.12: a handler that a stop has left behind does not count."""
    was_stopped = task.last_failure is not None and task.last_failure.error_type == "TaskStoppedError"
    return task.status.value == "running" and not was_stopped


def everything_has_ended(stored: Stored) -> Iterator[str]:
    """S7.1: after a process that was not killed nothing is left."""
    for task in stored.values():
        if not task.status.is_terminal:
            yield f"{told(task)} was left behind"


def _answered(history: History, stored: Stored, *verbs: str) -> Iterator[tuple[Ask, StoredTask]]:
    """Yield the calls of verbs that were answered, with the task, unless it was reopened since."""
    for ask in history.about(*verbs):
        task = stored.get(ask.task_id or "")
        if task is not None and _is_kept(history, ask, task):
            yield ask, task


def _is_kept(history: History, ask: Ask, task: StoredTask) -> bool:
    return ask.is_answered and ask.over >= history.last_reopening(task.id)


def _error_of(task: StoredTask) -> str | None:
    return None if task.last_failure is None else task.last_failure.error_type


def _ended_by_itself(task: StoredTask) -> bool:
    fell = task.status.value != "completed" and _error_of(task) == DEPENDENCY
    return task.status.is_terminal and not fell
