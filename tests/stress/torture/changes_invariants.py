"""What must hold for `enqueue(replace=True)` and `reschedule` whenever a process is killed, as in `invariants`."""

from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from math import inf

from durable_queue import StoredTask
from tests.stress.torture.history import Ask, History
from tests.stress.torture.invariants import Stored
from tests.stress.torture.jobs import TREE
from tests.stress.torture.latest_call import Attempt, Cancel, Edit, check_key
from tests.stress.torture.look import name_of, told

AT_ONCE, NEVER = datetime.min.replace(tzinfo=UTC), datetime.max.replace(tzinfo=UTC)


def the_latest_call_wins(history: History, stored: Stored) -> Iterator[str]:
    """S2.16-S2.18: the law holds for the attempts so far, followed by those of the active tasks."""
    cancels = [Cancel(str(ask.task_id), ask.over) for ask in history.about("cancel")]
    asks = [ask for ask in history.asks if _key_of(ask) is not None]
    for key in dict.fromkeys(map(_key_of, asks)):
        by_text = {ask.facts["nodes"][0]["name"]: ask for ask in asks if _key_of(ask) == key}
        edits = [
            Edit(text, ask.place, ask.over, ask.answer) for text, ask in by_text.items() if not ask.refused
        ]
        attempts = [
            _attempt_at(history, place)
            for place, line in enumerate(history.lines)
            if line["kind"] == "start" and line["name"] in by_text
        ]
        active = [task for task in _active(stored) if task.deduplication_key == key]
        ids = {task.id for task in active}
        attempts += [
            Attempt(task.id, name_of(task), task.idempotency_key or task.id, inf, inf)
            for task in sorted(active, key=lambda task: len(task.behind & ids))
        ]
        yield from check_key(edits, cancels, attempts)


def a_key_has_one_unstarted_task(history: History, stored: Stored) -> Iterator[str]:
    """S2.3, S2.16, S2.17: further calls of a function without `depends_on` find or replace the task that waits."""
    unstarted = [task for task in _active(stored) if task.started_at is None and not history.needs[task.id]]
    for (key, _), count in Counter((task.deduplication_key, task.type) for task in unstarted).items():
        if key is not None and count > 1:
            yield f"{count} unstarted tasks have the key {key!r}"


def new_times_are_kept(history: History, stored: Stored) -> Iterator[str]:
    """S2.16, S6.12: a task has the time that it was given last, and does not start before it."""
    for task in stored.values():
        # A child has a time of its own.
        asks = [] if name_of(task).startswith("child") else _changes(history, task, "delay")
        starts = history.places(task.id, "TaskStarted")
        for number, ask in enumerate(asks):
            if not ask.is_answered or history.last_reopening(task.id) > ask.place:
                continue
            start = next((place for place in starts if place > ask.over), inf)
            if any(later.is_answered and later.place < start for later in asks[number + 1 :]):
                continue
            spans = [_span(history, task, one) for one in asks[number:] if one.place < start]
            if start < inf:
                if (at := history.time_of(int(start))) < min(earliest for earliest, _ in spans):
                    yield f"{told(task)} started at {at}, before {spans[0][0]}"
            elif task.started_at is None and not task.status.is_terminal:
                due = task.next_attempt_at or AT_ONCE
                if not any(earliest <= due <= latest for earliest, latest in spans):
                    yield f"{told(task)} is due at {due}, and not from {spans[0][0]} to {spans[0][1]}"


def new_priorities_are_kept(history: History, stored: Stored) -> Iterator[str]:
    """S2.16, S6.13: an unfinished task has the priority that it was given last."""
    for task in _active(stored):
        allowed: list[int] = []
        for ask in _changes(history, task, "priority"):
            if ask.is_answered or allowed:
                allowed = [*([] if ask.is_answered else allowed), ask.facts["options"]["priority"]]
        if allowed and task.priority not in allowed:
            yield f"{told(task)} has the priority {task.priority} instead of {allowed[0]}"


def a_tree_moves_as_a_whole(_: History, stored: Stored) -> Iterator[str]:
    """S6.12, S6.13: also a call that was not acknowledged has changed all of a tree or nothing."""
    tree = [task for task in _active(stored) if task.group == TREE]
    if len({task.priority for task in tree}) > 1:
        yield f"the tree has the priorities { {name_of(task): task.priority for task in tree} }"
    times = {name_of(task): task.next_attempt_at for task in tree if task.started_at is None}
    if "root" in times and len(set(times.values())) > 1:
        yield f"the root and its inputs have the times {times}"


def an_extra_run_leaves_the_plan(history: History, stored: Stored) -> Iterator[str]:
    """S6.14: each call adds one run with an idempotency key of its own, and no planned time is lost or moved."""
    for ask in (ask for ask in history.about("schedule") if ask.is_answered):
        name, every = ask.facts["arguments"][0], timedelta(seconds=ask.facts["options"]["every"])
        runs = [task for task in stored.values() if name_of(task) == name]
        moves = [move for move in history.about("reschedule") if move.task_id in {run.id for run in runs}]
        times = [history.time_of(ask.place) + every * (number + 1) for number in range(len(runs))]
        planned = {run.id: at for run in runs if (at := _time_in_key(run)) in times}
        answers = {move.answer for move in moves if move.is_answered}
        extra = {run.id for run in runs} - planned.keys()
        if not answers <= extra or len(extra) > len(moves):
            yield f"{len(moves)} calls with the answers {answers} have made the extra runs {extra}"
        if sorted(planned.values()) != times[: len(planned)]:
            yield f"the planned times are {sorted(planned.values())}"
        for id_, at in planned.items():
            is_early = any(history.time_of(place) < at for place in history.places(id_, "TaskStarted"))
            if is_early or (stored[id_].schedule is not None and stored[id_].next_attempt_at != at):
                yield f"{told(stored[id_])} was moved from its planned time {at}"
        following = [run.id for run in _active(stored) if run.schedule is not None]
        if len(following) != 1 and not any(history.about("unschedule")):
            yield f"the schedule has the next runs {following}"


INVARIANTS = (
    the_latest_call_wins,
    a_key_has_one_unstarted_task,
    new_times_are_kept,
    new_priorities_are_kept,
    a_tree_moves_as_a_whole,
    an_extra_run_leaves_the_plan,
)


def _active(stored: Stored) -> list[StoredTask]:
    return [task for task in stored.values() if not task.status.is_terminal]


def _key_of(ask: Ask) -> str | None:
    """Return the key of a replacing call, and None for any other call."""
    return ask.facts["nodes"][0]["key"] if ask.facts.get("replace") else None


def _attempt_at(history: History, place: int) -> Attempt:
    line = history.lines[place]
    following = next((one for one in history.places(line["task_id"], "start", "left") if one > place), place)
    ended = following if history.lines[following]["kind"] == "left" else place
    return Attempt(line["task_id"], line["name"], line["idempotency_key"], place, ended)


def _changes(history: History, task: StoredTask, option: str) -> list[Ask]:
    """Return the calls that have given a task this option, or may have."""

    def is_about_it(ask: Ask) -> bool:
        if ask.verb == "reschedule":
            # The only task that is moved in a tree is its root, and a schedule's next run stays as it is.
            is_root = ask.facts["name"] == "root"
            return task.group == TREE if is_root else ask.task_id == task.id and ask.answer in (None, task.id)
        if ask.is_answered:
            return ask.answer == task.id
        return _key_of(ask) == task.deduplication_key

    asks = [ask for ask in history.about("reschedule", "enqueue") if option in ask.facts.get("options", ())]
    return list(filter(is_about_it, asks))


def _span(history: History, task: StoredTask, ask: Ask) -> tuple[datetime, datetime]:
    """Return the earliest and the latest time that a call may have given a task: the clock moves during a call."""
    options = ask.facts["options"]
    begun, delay = history.time_of(ask.place), timedelta(seconds=options["delay"])
    limit = task.created_at + timedelta(seconds=options["max_delay"]) if "max_delay" in options else NEVER
    latest = history.time_of(ask.over) + delay if ask.is_answered else NEVER
    return min(begun + delay, limit) if delay else AT_ONCE, min(latest, limit)


def _time_in_key(run: StoredTask) -> datetime | None:
    """Return the planned time in the idempotency key of a schedule's run."""
    try:
        return datetime.fromisoformat((run.idempotency_key or "").rpartition("@")[2])
    except ValueError:
        return None
