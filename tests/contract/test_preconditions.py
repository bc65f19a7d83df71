"""`Preconditions.find_conflicts` and its asynchronous twin."""

import asyncio

import pytest

from durable_queue import TaskStatus
from durable_queue.storage import KnownDependents, Preconditions

STATUSES = {"root": TaskStatus.PENDING, "waits": TaskStatus.WAITING, "done": TaskStatus.COMPLETED}
LOOKUPS = {
    "holders": lambda keys: [(key, "root") for key in keys if key == "key"],
    "statuses": lambda ids: {one: STATUSES[one] for one in ids if one in STATUSES},
    "dependents": lambda ids: ["waits", "done"] if "root" in ids else [],
}


@pytest.mark.parametrize(
    ("preconditions", "conflicts"),
    [
        (Preconditions(), set()),
        (Preconditions(holders={"key": ["root"], "free": []}), set()),
        (Preconditions(holders={"key": ["waits"]}), {"root"}),
        (Preconditions(statuses={"root": [TaskStatus.PENDING], "gone": [None]}), set()),
        (Preconditions(statuses={"root": [None], "gone": [TaskStatus.PENDING]}), {"root", "gone"}),
        (Preconditions(dependents=[KnownDependents(["root"], ["waits"])]), {"done"}),
        (Preconditions(dependents=[KnownDependents(["root"], ["waits"], only_waiting=True)]), set()),
        (Preconditions(dependents=[KnownDependents(["root"], [], only_waiting=True)]), {"waits"}),
        (
            Preconditions(holders={"key": []}, dependents=[KnownDependents(["root"], ["done"])]),
            {"root", "waits"},
        ),
    ],
)
async def test_both_find_the_same_conflicts(preconditions, conflicts):
    """C9.8: the lookups of the twin share one connection, so they must not overlap."""
    connection = asyncio.Lock()

    def awaitable(lookup):
        async def look_up(values):
            assert not connection.locked()
            async with connection:
                await asyncio.sleep(0)
                return lookup(values)

        return look_up

    twins = {name: awaitable(lookup) for name, lookup in LOOKUPS.items()}
    assert preconditions.find_conflicts(**LOOKUPS) == conflicts
    assert await preconditions.find_conflicts_async(**twins) == conflicts
