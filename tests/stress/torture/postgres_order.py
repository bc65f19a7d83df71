"""The part of `postgres` that checks the calls with ``in_order="skip_failed"``.

Nothing can stop the handler of a consumer that is suspended or cut off. So an attempt counts only until the next
take-over.
"""

from bisect import bisect
from collections import defaultdict
from datetime import datetime
from math import inf

from tests.stress.torture.order_law import Append, Attempt, check_arrival, check_order


def order(record, lines):
    """The calls of a group run one at a time, in the order of their commits, and none is left out."""
    by_kind = defaultdict(list)
    for line in lines:
        by_kind[line["kind"]].append(line)
    labels = {change.task_id: change.label for change in record.changes if change.verb == "insert"}
    arrived = {labels.get(task_id) for task_id, _ in record.effects}
    attempts = _attempts(record, by_kind)
    for group, appends in _appends(by_kind, labels).items():
        own = [attempt for append in appends for attempt in attempts[append.text]]
        for finding in (*check_order(appends, own), *check_arrival(appends, arrived)):
            yield f"{group}: {finding}"


def _appends(lines, labels):
    """Return them by group."""
    answers = {line["call"]: line for line in lines["acknowledged"]}
    steered = {(line["verb"], labels.get(line["task"])) for line in lines["steer"]}
    failing = {line["label"] for line in lines["attempt"] if line["script"] == "failing"}
    groups = defaultdict(list)
    for line in (line for line in lines["enqueue"] if line["options"].get("in_order")):
        groups[line["options"]["group"]] += [
            Append(
                label,
                _moment(line),
                _moment(answers[line["call"]]) if line["call"] in answers else inf,
                ahead=line["labels"][:place],
                may_die=label in failing or ("cancel", label) in steered,
                is_retried=("retry", label) in steered,
            )
            for place, label in enumerate(line["labels"])
        ]
    return groups


def _attempts(record, lines):
    """Return them by label."""
    take_overs = [change for change in record.changes if change.verb == "take-over"]
    times = [*(change.time for change in take_overs), inf]
    ends = {(line["member"], line["number"]): _moment(line) for line in lines["left"]}
    attempts = defaultdict(list)
    for line in lines["attempt"]:
        begun = _moment(line)
        following = bisect(times, begun)
        if take_overs[following - 1].member == line["member"]:
            ended = min(ends.get((line["member"], line["number"]), begun), times[following])
            attempts[line["label"]].append(Attempt(line["label"], begun, ended))
    return attempts


def _moment(line):
    return datetime.fromisoformat(line["at"]).timestamp()
