"""The page of the storage contract and the contract tests keep up with the interface."""

import re
import sys
from pathlib import Path

import attrs

from contract_tests import QueueStorageContract
from contract_tests._base import full_task, make_task
from durable_queue import QueueStorage, StoredTask
from durable_queue.storage import Capability

PAGE = (Path(__file__).parents[2] / "docs" / "maintainers" / "storage-contract.md").read_text("utf-8")


def names_in(heading):
    """Return the names in the tables of a section."""
    section = PAGE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return set(re.findall(r"`(\w+)[`(]", "".join(re.findall(r"^\|.*", section, re.MULTILINE))))


def test_every_member_of_the_interface_is_on_the_page():
    members = {name for name in vars(QueueStorage) if not name.startswith("_")} - {"capabilities"}
    others = names_in("Defaults") | names_in("Capabilities") | names_in("The listener")

    assert names_in("The thirteen methods") & members == QueueStorage.__abstractmethods__
    assert members - QueueStorage.__abstractmethods__ - others == set()
    assert {capability.name for capability in Capability} <= names_in("Capabilities")


def test_every_key_of_the_encoding_is_on_the_page():
    """The table of the canonical JSON has every key of a record, and no other."""
    table = PAGE.split("### Canonical JSON")[1].split("An instant is")[0]
    first_column = re.findall(r"^\| (`[^|]*) \|", table, re.MULTILINE)

    assert set(re.findall(r"`(\w+)`", " ".join(first_column))) == {
        *full_task().to_json(),
        *("startedAt", "attemptsReset", "name"),
        *("key", "limitKey", "parentId", "tolerated", "children", "cancelledWithParent", "metadata"),
        *("callForm", "payloadFacts", "resultFacts"),
        *(
            "isInput",
            "inheritsGroup",
            "turn",
            "hasTurnTime",
            "behind",
            "outlasts",
            "heldWithOwner",
            "heldSpawns",
            "runsOnce",
            "isReplacing",
            "inOrder",
            "isStrict",
            "reachedFront",
            "hasOrderedOwner",
            "tryUntil",
            "isReserve",
            "graphDigest",
            "limitsFrom",
            "lacksCall",
        ),
    }


def test_the_full_record_has_no_default():
    """The record with which the contract looks for forgotten fields differs from a bare one in each of them."""
    bare = StoredTask(id="bare", type="t", created_at=make_task().created_at)
    same = [f.name for f in attrs.fields(StoredTask) if getattr(full_task(), f.name) == getattr(bare, f.name)]

    assert same == [
        "started_at",
        "name",
        "attempts_reset",
        "key",
        "limit_key",
        "parent_id",
        "tolerated",
        "children",
        "cancelled_with_parent",
        "metadata_text",
        "call_form",
        "payload_facts",
        "result_facts",
        "is_input",
        "inherits_group",
        "turn",
        "has_turn_time",
        "behind",
        "outlasts",
        "held_with_owner",
        "held_spawns",
        "runs_once",
        "is_replacing",
        "in_order",
        "reached_front",
        "has_ordered_owner",
        "is_strict",
        "try_until",
        "is_reserve",
        "graph_digest",
        "limits_from",
        "lacks_call",
    ]


def test_every_area_explains_its_failures():
    """The areas are registered for assertion rewriting, so that a failure shows the values that differ."""
    loaders = {
        base.__module__: type(sys.modules[base.__module__].__loader__).__name__
        for base in QueueStorageContract.__mro__
        if any(name.startswith("test_") for name in vars(base))
    }

    assert set(loaders.values()) == {"AssertionRewritingHook"}
