"""Explanations of parents and children, and how much they read (S15.10, S15.11)."""

from itertools import pairwise

import attrs
import pytest

from durable_queue import ExplanationReason, MemoryQueueStorage, ReasonKind, Save, TaskStatus
from durable_queue._core.rules.explaining import explain
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.storage.boundary import StorageBoundary
from durable_queue.storage import Children
from tests.core.rules.test_explaining import CLEAR, failure, sentence_of
from tests.core.rules.world import World, record

WAITING, COMPLETED, FAILED = TaskStatus.WAITING, TaskStatus.COMPLETED, TaskStatus.FAILED


def parent(name, ids, status=WAITING, *, tolerated=(), needs=(), **fields):
    children = Children(ids=ids, tolerated=tolerated, own_dependencies=len(needs))
    template = {"$outputs": [[one, "value"] for one in ids[:1]], "value": None}
    return record(
        name,
        *needs,
        *ids,
        status=status,
        children=children,
        result=template,
        attempts=1,
        **fields,
    )


def taking(*ids):
    return {"$outputs": [[one, "value"] for one in ids], "value": None}


def note_reads(monkeypatch):
    """Return a list that gets the number of ids in each read by id."""
    sizes, get_many = [], Transaction.get_many
    monkeypatch.setattr(Transaction, "get_many", lambda tx, ids: sizes.append(len(ids)) or get_many(tx, ids))
    return sizes


def test_a_parent_waits_only_for_its_children():
    """S15.10: not for a limit, a tolerated failure, or what it has needed itself."""
    sentence = sentence_of(
        parent("t", ["join", "bad"], tolerated=["bad"], needs=["before"]),
        record("before", status=COMPLETED, key="before"),
        record("bad", status=FAILED, parent_id="t"),
        record(
            "join",
            "shared",
            "before",
            "stranger",
            status=WAITING,
            parent_id="t",
            payload=taking("shared", "before"),
        ),
        record("shared", key="shared"),
        record("stranger", status=COMPLETED),
        obstacles=lambda task: [ExplanationReason(kind=ReasonKind.LIMIT, count=1)] * (task.id == "t"),
    )
    assert sentence == (
        "waits for 2 of 3 children, among them task 'join', and through it for task 'shared' (work), which is ready "
        "and about to start. Its children: 1 failed, 2 unfinished."
    )


@pytest.mark.parametrize(
    ("tasks", "sentence"),
    [
        (
            [
                record("t", "a", "b", payload=taking("a", "b")),
                record("a", is_input=True),
                record("b", status=COMPLETED),
            ],
            "waits for 1 of 2 inputs: task 'a'",
        ),
        (
            [
                record("t", "a", "b", payload=taking("b")),
                record("a"),
                record("b", is_input=True, status=COMPLETED),
            ],
            "waits for task 'a'",
        ),
        (
            [record("t", "a", turn=frozenset("a")), record("a")],
            "waits for its turn, which comes after task 'a'",
        ),
        (
            [record("t", held=True, held_with_owner=True)],
            "is held with the task or group that it belongs to.",
        ),
        (
            [parent("t", ["a"], held=True), record("a", parent_id="t")],
            "Besides, it is held until it is released.",
        ),
        (
            [record("t", status=TaskStatus.CANCELLED, cancelled_with_parent=True)],
            "UTC with the task or group that it belongs to.",
        ),
        (
            [
                parent("t", ["a", "b"], deduplication_key="k", outlasts=frozenset("a")),
                record("a", parent_id="t"),
                record("b", status=FAILED, parent_id="t"),
            ],
            "keeps its deduplication key while it waits for the rest of its tree: task 'a'",
        ),
    ],
)
def test_the_states_of_a_tree_are_told_apart(tasks, sentence):
    """S15.10."""
    assert sentence in sentence_of(*tasks)


async def test_a_wide_parent_is_not_read_whole(monkeypatch):
    """S15.10: the one child that is left is found although it is the first."""
    reads = note_reads(monkeypatch)
    monkeypatch.setattr("durable_queue._core.rules.explaining.MAX_COUNTED", 100)
    ids = [f"c{n}" for n in range(10_001)]
    done = record("-", status=COMPLETED)
    others = [attrs.evolve(done, id=one) for one in ids[-100:]]
    storage = MemoryQueueStorage()
    await storage.apply([Save(one) for one in (parent("t", ids), record("c0"), *others)])
    sentence = (await explain(Transaction(StorageBoundary(storage), CLEAR.now), "t", CLEAR)).sentence
    assert "waits for its 10,001 or more children, among them task 'c0' (work)" in sentence
    assert sum(reads) < 200


@pytest.mark.medium
def test_the_advice_in_a_deep_recursion_is_bounded(monkeypatch):
    """S15.11: the highest parent within reach stands for the root."""
    reads = note_reads(monkeypatch)
    ids = [f"n{n}" for n in range(2000)]
    ended = failure("DependencyFailedError", cause_task_id="leaf", kind="dependency")
    above = dict(zip([*ids[1:], "leaf"], ids, strict=True))
    chain = [
        parent(one, [child], FAILED, last_failure=ended, parent_id=above.get(one))
        for one, child in pairwise([*ids, "leaf"])
    ]
    world = World(*chain, record("leaf", status=FAILED, last_failure=failure(), parent_id=ids[-1]))
    assert world.decide(explain, "n0", CLEAR).retries == ("n0",)
    # A thousand each for the search of its causes and the trial of the retry, and a hundred above the cause.
    assert len(reads) < 2200
    assert world.decide(explain, "leaf", CLEAR).retries == ("n1900",)


def test_a_tolerated_leaf_of_a_failed_parent_is_retried_alone():
    """S15.11: a retry of the parent would pass it by."""
    ended = failure("DependencyFailedError", cause_task_id="b", kind="dependency")
    leaves = [record(one, status=FAILED, last_failure=failure(), parent_id="t") for one in "ab"]
    world = World(parent("t", ["a", "b"], FAILED, tolerated=["a"], last_failure=ended), *leaves)
    assert [world.decide(explain, one, CLEAR).retries for one in "ab"] == [("a",), ("t",)]
