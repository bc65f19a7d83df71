"""The part of `postgres` that compares the audit's `Record` with the journals. Each check yields its findings."""

from collections import Counter, defaultdict

from tests.stress.torture.postgres_audit import ACTIVE, OF_THE_CONSUMER
from tests.stress.torture.postgres_handlers import PARTS
from tests.stress.torture.postgres_order import order


def check_all(record, lines):
    """Yield all findings, each with the name of its check."""
    for check in (consumers, keys, histories, enqueues, steering, effects, order, errors):
        for finding in check(record, lines):
            yield f"{check.__name__}: {finding}"


def consumers(record, _):
    """Only the process that has taken over last changes anything, and only on its newest connection."""
    writer = None
    for change in record.changes:
        if change.verb == "take-over" or (change.verb == "reconnect" and change.member == writer.member):
            writer = change
        elif change.verb in (*OF_THE_CONSUMER, "reconnect") and (
            writer is None or (change.member, change.backend) != (writer.member, writer.backend)
        ):
            yield f"a deposed consumer wrote {change} after {writer}"


def keys(record, _):
    """No commit leaves two active tasks with one key, unless one follows another (S2.10)."""
    followed = _predecessors(record)
    holders = defaultdict(set)
    for commit in record.commits:
        added = set()
        for change in commit:
            if change.after not in ACTIVE:
                holders[change.key].discard(change.task_id)
            elif change.key and change.task_id not in holders[change.key]:
                holders[change.key].add(change.task_id)
                added.add(change.key)
        for key in added:
            if len(holders[key].difference(*(followed.get(id_, ()) for id_ in holders[key]))) > 1:
                yield f"{key} was active in {sorted(holders[key])} after change {commit[-1].number}"


def _predecessors(record):
    """Return for each task with a key the dependencies that have the same key."""
    keyed = [change for change in record.changes if change.key]
    key_of = {change.task_id: change.key for change in keyed}
    found = defaultdict(set)
    for change in keyed:
        found[change.task_id].update(id_ for id_ in change.depends_on or () if key_of.get(id_) == change.key)
    return found


def histories(record, _):
    """A task runs after its dependencies, stays completed, is deleted only then, and has ended when the run does."""
    statuses, completed, ended = {}, set(), set()
    predecessors = _predecessors(record)
    for commit in record.commits:
        ended |= {change.task_id for change in commit if change.after in ("failed", "cancelled")}
        completed |= {change.task_id for change in commit if change.after == "completed"}
        for change in commit:
            if change.verb == "delete":
                statuses.pop(change.task_id, None)
                if change.before != "completed":
                    yield f"a purge of completed tasks made {change}"
            elif change.task_id:
                statuses[change.task_id] = change.after
                if change.before == "completed" != change.after:
                    yield f"a completed task was reopened: {change}"
                # A successor starts after the last holder of its key, however that has ended (S2.10).
                passed = predecessors[change.task_id] & ended
                if change.after == "running" and not completed.issuperset(set(change.depends_on) - passed):
                    yield f"a task ran before its dependencies had completed: {change}"
    for task_id in statuses.keys() | record.statuses.keys():
        if (status := record.statuses.get(task_id)) != statuses.get(task_id):
            yield f"{task_id} is {status}, but its last change left it {statuses.get(task_id)}"
        elif status in ACTIVE:
            yield f"{task_id} is left {status}"


def enqueues(record, lines):
    """What was acknowledged is stored once; what was rolled back is not, and has not run."""
    inserts = [change for change in record.changes if change.verb == "insert"]
    stored = {(change.task_id, change.key) for change in inserts}
    ids = defaultdict(list)
    for change in inserts:
        ids[change.label].append(change.task_id)
    ran = {line["label"] for line in _of_kind(lines, "attempt")}
    answers = {line["call"]: line["ids"] for line in _of_kind(lines, "acknowledged")}
    rolled_back = {line["call"] for line in _of_kind(lines, "rollback")}
    for line in _of_kind(lines, "enqueue"):
        call, labels, options = line["call"], line["labels"], line["options"]
        may_find_another = "key" in options or "deduplication_key" in options
        found = [task_id for label in labels for task_id in ids[label]]
        if call in rolled_back and (found or ran.intersection(labels)):
            yield f"{call} was rolled back, but was stored or has run: {found}"
        if len(found) not in (0, len(labels)):
            yield f"{call} has stored {found} for {labels}"
        if line["isolation"] and bool(found) != (call in record.orders) and (found or not may_find_another):
            yield f"{call} has stored {found}, which does not fit the outcome of its transaction"
        if (answer := answers.get(call)) and answer != found:
            is_of_another = may_find_another and (answer[0], options.get("deduplication_key")) in stored
            if found or not is_of_another:
                yield f"{call} was acknowledged with {answer}, but has stored {found}"
    for label in ran:
        if not ids[label]:
            yield f"{label} has run, but was never stored"


def steering(record, lines):
    """A task is cancelled, fails or is reopened only for a reason, and a retry takes effect once."""
    calls = Counter((line["verb"], line["task"], line["outcome"]) for line in _of_kind(lines, "steer"))
    scripts = {line["label"]: line["script"] for line in _of_kind(lines, "attempt")}
    changes = [change for change in record.changes if change.task_id and change.before != change.after]
    unsuccessful = {change.task_id for change in changes if change.after in ("failed", "cancelled")}
    reopened = Counter(
        change.task_id for change in changes if change.before in ("failed", "cancelled") and change.after
    )
    failing = {change.task_id for change in changes if scripts.get(change.label) == "failing"}

    def most(verb, task_id):
        return calls[verb, task_id, "begun"] - calls[verb, task_id, "refused"]

    for change in changes:
        if change.after == "failed" and change.task_id not in failing:
            yield f"a task has failed: {change}"
        # S6.17: a dependency may have completed in spite of its cancel.
        if change.after == "cancelled" and not (
            any(most("cancel", one) for one in (change.task_id, *(change.depends_on or ())))
            or unsuccessful.intersection(change.depends_on)
        ):
            yield f"nobody has asked for {change}"
    for task_id in reopened.keys() | failing:
        # For the others, a cancel and a retry may share a write, and then a trigger sees neither.
        least = calls["retry", task_id, "done"] if task_id in failing else 0
        if not least <= reopened[task_id] <= most("retry", task_id):
            yield f"{task_id} was reopened {reopened[task_id]} times, not {least} to {most('retry', task_id)}"


def effects(record, lines):
    """No effect is there twice, and a completed task has all of its own."""
    counts = Counter(record.effects)
    for (task_id, part), count in counts.items():
        if count > 1:
            yield f"{task_id} has made the effect {part!r} {count} times"
    scripts = {line["task"]: line["script"] for line in _of_kind(lines, "attempt")}
    for task_id in {change.task_id for change in record.changes if change.after == "completed"}:
        if task_id not in scripts:
            yield f"{task_id} has completed without an attempt"
        elif missing := [part for part in PARTS[scripts[task_id]] if not counts[task_id, part]]:
            yield f"{task_id} has completed without the effects {missing}"


def errors(_, lines):
    """Calls and handlers get only the errors that an outage or a contest explains."""
    for line in _of_kind(lines, "error"):
        if not line["is_expected"]:
            yield f"{line['where']} raised {line['error']}: {line['text']}"


def _of_kind(lines, kind):
    return (line for line in lines if line["kind"] == kind)
