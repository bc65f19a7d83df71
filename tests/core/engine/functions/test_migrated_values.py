"""`migrate` gets plain JSON, and the values that it keeps or moves arrive with their classes (S16.2)."""

import copy
import json
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any

import pytest

from durable_queue import TaskFailedError, task
from tests.core.engine.common import memory_only
from tests.core.engine.functions.samples import calls, making, reading

pytestmark = memory_only

DAY = date(2030, 1, 2)


class Color(Enum):
    RED = "red"


@dataclass
class Shape:
    name: str


@dataclass
class Circle(Shape):
    radius: int


@dataclass
class Row:
    at: datetime
    color: Color
    counts: dict[int, timedelta]
    data: bytes
    day: date | None
    file: Path
    ids: set[int]
    items: Sequence[int]
    price: Decimal
    scale: float
    size: tuple[int, int]


@dataclass
class Keep(Shape):
    pass


@dataclass
class Delete(Shape):
    pass


CIRCLE, CIRCLE_AS_JSON = Circle("c", 2), {"name": "c", "radius": 2}


@pytest.fixture
def migrated(make_queue):
    """Return the repr of an argument that `change` has moved from the parameter ``value`` to ``moved``."""

    async def run(declared, value, change, *others, now=None):
        def migrate(payload, _version):
            calls.append(copy.deepcopy(payload["value"]))
            return {"moved": change(payload["value"]), "value": None}

        @task(type="read", version=2, migrate=migrate)
        async def new(moved: now or declared) -> str:
            return repr(moved)

        old = reading(declared)
        task_id = await make_queue(tasks=[old, *others]).enqueue(old.bind(value))
        async with make_queue(tasks=[new, *others]) as queue:
            return await queue.result(task_id)

    return run


async def test_declared_values_are_stored_and_migrated_as_plain_json(migrated, make_queue):
    """This text also names cache entries, so it must not change."""
    row = Row(
        at=datetime(2030, 1, 2, tzinfo=UTC),
        color=Color.RED,
        counts={1: timedelta(seconds=1)},
        data=b"abc",
        day=DAY,
        file=Path("a"),
        ids={2, 1},
        items=[1],
        price=Decimal("1.10"),
        scale=3,
        size=(1, 2),
    )

    assert await migrated(Row, row, lambda stored: stored | {"items": [*stored["items"], 2]}) == repr(
        replace(row, items=[1, 2])
    )
    [record] = await make_queue().get_tasks()
    assert record.payload_text == (
        '{"value":{"at":"2030-01-02T00:00:00.000000+00:00","color":"red","counts":{"1":1000000},"data":"YWJj",'
        '"day":"2030-01-02","file":"a","ids":[1,2],"items":[1],"price":"1.10","scale":3,"size":[1,2]}}'
    )
    assert calls == [json.loads(record.payload_text)["value"]]


@pytest.mark.parametrize("is_output", [False, True], ids=["argument", "output"])
@pytest.mark.parametrize(
    ("declared", "value", "seen"),
    [
        (Sequence[int], (1, 2), [1, 2]),
        (Sequence[int], [1, 2], [1, 2]),
        (float, 3, 3),
        (date, DAY, "2030-01-02"),
        (Any, DAY, "2030-01-02"),
        (Any, {1: (DAY,)}, {1: ["2030-01-02"]}),
        (Any, {"$py.date": "2030-01-02"}, {"$py.date": "2030-01-02"}),
        (dict[str, int], Counter(a=1), {"a": 1}),
        (Shape, CIRCLE, CIRCLE_AS_JSON),
        (list[Shape], [Shape("s"), CIRCLE], [{"name": "s"}, CIRCLE_AS_JSON]),
    ],
    ids=str,
)
async def test_a_value_that_is_moved_arrives_as_it_was(migrated, declared, value, seen, is_output):
    make = making(declared, value)

    arrived = await migrated(declared, make.bind().output if is_output else value, lambda same: same, make)

    assert (arrived, repr(calls)) == (repr(value), repr([seen]))


@pytest.mark.parametrize(
    ("returns", "value", "declared"),
    [(Circle, CIRCLE, Shape), (date, DAY, Any), (tuple[date, ...], (DAY,), Sequence[date]), (int, 3, float)],
    ids=str,
)
async def test_an_output_for_a_wider_type_is_moved_with_its_own(migrated, returns, value, declared):
    make = making(returns, value)

    assert await migrated(
        declared, make.bind().output, lambda same: [same], make, now=list[declared]
    ) == repr([value])


@pytest.mark.parametrize(
    ("declared", "value", "change", "arrives"),
    [
        (Sequence[int], (1, 2), lambda items: items.append(3) or items, (1, 2, 3)),
        (Sequence[int], (1, 2), lambda items: [*items, 3], [1, 2, 3]),
        (Shape, CIRCLE, lambda shape: shape.update(radius=5) or shape, Circle("c", 5)),
        (list[Shape], [Shape("s"), CIRCLE], lambda shapes: shapes[::-1], [CIRCLE, Shape("s")]),
        (Any, DAY, lambda text: date.fromisoformat(text) + timedelta(days=1), date(2030, 1, 3)),
        (date, DAY, lambda text: date.fromisoformat(text).replace(year=2031), date(2031, 1, 2)),
        (Shape, CIRCLE, lambda shape: Circle(**shape), CIRCLE),
    ],
    ids=["tuple in place", "new list", "object in place", "reordered", "scalar", "value", "instance"],
)
async def test_migrate_may_change_a_value_or_return_a_new_one(migrated, declared, value, change, arrives):
    assert await migrated(declared, value, change) == repr(arrives)


@pytest.mark.parametrize("is_output", [False, True], ids=["argument", "output"])
@pytest.mark.parametrize("change", [dict, lambda shape: {**shape, "radius": 5}], ids=["same", "changed"])
async def test_a_subclass_that_is_copied_to_another_place_fails_the_task(migrated, change, is_output):
    """It would arrive as its base class."""
    make = making(Circle, CIRCLE)

    with pytest.raises(
        TaskFailedError, match=r"migrate has copied an object, .* change the same dict in place"
    ):
        await migrated(Shape, make.bind().output if is_output else CIRCLE, change, make)


async def test_a_subclass_that_is_copied_in_its_place_keeps_its_class(make_queue):
    old, new = reading(Shape), reading(Shape, version=3, migrate=lambda payload, _: copy.deepcopy(payload))
    task_id = await make_queue(tasks=[old]).enqueue(old.bind(CIRCLE))

    async with make_queue(tasks=[new]) as queue:
        assert await queue.result(task_id) == repr(CIRCLE)


async def migrated_in_place(make_queue, shapes, change):
    old = reading(list[Shape])
    new = reading(list[Shape], version=2, migrate=lambda payload, _: {"value": change(payload["value"])})
    task_id = await make_queue(tasks=[old]).enqueue(old.bind(shapes))
    async with make_queue(tasks=[new]) as queue:
        return await queue.result(task_id)


@pytest.mark.parametrize("pick", [slice(1, None), slice(None, None, -1)], ids=["filtered", "reordered"])
async def test_a_copy_never_takes_the_class_of_the_element_that_had_its_index(make_queue, pick):
    with pytest.raises(TaskFailedError, match="migrate has copied an object"):
        await migrated_in_place(
            make_queue, [Delete("a"), Keep("b")], lambda shapes: list(map(dict, shapes[pick]))
        )


async def test_an_element_that_is_copied_at_its_index_keeps_its_class(make_queue):
    shapes = [Delete("a"), Keep("b")]

    assert await migrated_in_place(make_queue, shapes, copy.deepcopy) == repr(shapes)


async def test_a_class_that_is_gone_fails_the_task_after_migrate_too(make_queue, monkeypatch):
    def change(shapes):
        monkeypatch.delitem(globals(), "Keep")
        return shapes

    with pytest.raises(TaskFailedError, match=r":Keep', which is not defined here"):
        await migrated_in_place(make_queue, [Keep("b")], change)


async def test_copies_with_a_changed_field_keep_their_classes_if_another_field_shows_their_order(make_queue):
    def enlarge(shapes):
        return [shape | {"radius": 9} for shape in shapes]

    arrived = await migrated_in_place(make_queue, [Circle("a", 1), Circle("b", 1)], enlarge)

    assert arrived == repr([Circle("a", 9), Circle("b", 9)])


async def test_a_deep_copy_keeps_each_class_wherever_it_is_moved(migrated):
    value = {"day": DAY, "rows": [(Path("a"), Decimal(1)), {2}, CIRCLE]}

    assert await migrated(Any, value, copy.deepcopy) == repr(value)


@pytest.mark.parametrize(
    ("value", "kind", "arrives"), [({2, 1}, list, [1, 2]), (DAY, str, "2030-01-02")], ids=str
)
async def test_a_value_may_be_converted_to_its_stored_form_in_its_place(make_queue, value, kind, arrives):
    old = reading(Any)
    new = reading(kind, version=2, migrate=lambda payload, _: {"value": kind(payload["value"])})
    task_id = await make_queue(tasks=[old]).enqueue(old.bind(value))

    async with make_queue(tasks=[new]) as queue:
        assert await queue.result(task_id) == repr(arrives)
