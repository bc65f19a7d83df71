"""Ask about a task in every way there is, and require the same truth from each."""

from contextlib import closing

import attrs

from durable_queue import BlockingQueue, ReasonKind
from durable_queue_sqlite import SqliteQueueStorage


@attrs.frozen
class Truth:
    """What is to be said about a task of the group "g" in q.db.

    Attributes:
        words: a part of each explanation.
        is_stuck: whether it needs help, for `why`.
        is_overdue: whether work that is due waits, for `health` and ``check --max-age``.
        is_broken: whether `check` fails without any limit.
        own_words: for the queue's own explanation, where it differs.
    """

    task_id: str
    words: str
    is_stuck: bool = False
    is_overdue: bool = False
    is_broken: bool = False
    own_words: str | None = None


def assert_told(truth, service, cli):
    with closing(BlockingQueue(SqliteQueueStorage("q.db", synchronous="NORMAL"))) as other:
        for queue, words in (service, truth.own_words or truth.words), (other, truth.words):
            explanation, group, health = (
                queue.explain(truth.task_id),
                queue.explain_group("g"),
                queue.health(),
            )
            assert words in explanation.sentence
            assert group.reasons == {explanation.reasons[0].kind: 1}
            assert ReasonKind.NEXT not in group.reasons
            assert bool(health.ready or health.outage) == truth.is_overdue
    one, everything = cli(f"why q.db {truth.task_id}"), cli("why q.db")
    assert truth.words in one.out
    assert "about to start" not in one.out + everything.out
    assert (one.status, everything.status) == (truth.is_stuck, truth.is_stuck), (one, everything)
    assert ("Nothing is stuck" in everything.out) != truth.is_stuck
    for options, is_bad in ("", truth.is_broken), ("--max-age 0s", truth.is_broken or truth.is_overdue):
        checked = cli(f"check q.db {options}")
        assert (checked.status, checked.out.startswith("OK")) == (is_bad, not is_bad), checked
