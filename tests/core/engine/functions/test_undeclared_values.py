"""Values that no annotation describes, data that looks like their tags, and sentinels."""

import sys
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from durable_queue import PayloadError, TaskContext, task
from tests.core.engine.common import atomic_only, memory_only
from tests.core.engine.functions.samples import Page, echo, making, reading

MISSING = sentinel("MISSING")
OTHER = sentinel("OTHER")

VALUES = [
    timedelta(seconds=30),
    b"abc",
    Decimal("9.90"),
    Path("a.txt"),
    (640, 480),
    {"due": date(2030, 1, 31)},
    {1: {2}, (3, 4): frozendict(a=range(5))},
    Page("a", 1),
    MISSING,
]
LOOKALIKES = [
    {"$py.tuple": [1]},
    {"$$py.tuple": [1]},
    {"$py.dict": {"$py.date": "2030-01-02"}},
    {"$py.sentinel": f"{__name__}:MISSING"},
    {f"$py.{Page.__module__}:Page": {"url": "a", "words": 1}},
    {"$py.not_loaded:Thing": "x"},
    {"$py.not_loaded:Thing": "x", "$facts": {}},
    {"$facts": {"exact": []}, "value": 1},
    {"$float": "NaN"},
    {"at": "2030-07-01T09:00:00.000000+02:00[Europe/Berlin]"},
    '{"$py.tuple": [1]}',
]


@dataclass
class Holder:
    task_type = "holder"
    value: Any


async def in_each_place(make_queue, declared, value):
    """Return by place the repr of what a value arrives as, and the record of a task that has returned it."""
    make, read, steps = making(declared, value), reading(declared), []

    @task(retries=1, retry_delay=0)
    async def stepping():
        steps.append(await TaskContext.current().step("once", lambda: None if steps else value))
        if len(steps) == 1:
            raise OSError

    async with make_queue(tasks=[make, read, stepping]) as queue:
        queue.register(Holder, lambda holder, context: holder.value)

        async def result_of(call):
            return await queue.result(await queue.enqueue(call))

        await result_of(stepping.bind())
        record = await queue.wait(await queue.enqueue(make.bind()))
        return {
            "argument": await result_of(read.bind(value)),
            "result": repr(await queue.result(record.id)),
            "output": await result_of(read.bind(make.bind().output)),
            "task class": repr(await result_of(Holder(value))),
            "step": repr(steps[0]),
            "stored step": repr(steps[1]),
        }, record


@memory_only
@pytest.mark.parametrize("value", VALUES, ids=lambda value: type(value).__name__)
async def test_an_undeclared_value_arrives_as_it_was(make_queue, value):
    """S22.13."""
    arrived, _ = await in_each_place(make_queue, Any, value)

    assert arrived == dict.fromkeys(arrived, repr(value))


@atomic_only
async def test_each_storage_tells_tags_from_data_that_looks_like_them(make_queue):
    """S22.13."""
    value = [VALUES, LOOKALIKES]
    arrived, _ = await in_each_place(make_queue, Any, value)

    assert arrived == dict.fromkeys(arrived, repr(value))


@memory_only
@pytest.mark.parametrize("value", LOOKALIKES, ids=range(len(LOOKALIKES)))
async def test_data_that_looks_like_a_tag_builds_and_imports_nothing(
    make_queue, tmp_path, monkeypatch, value
):
    """S22.13: and the record shows it as it is."""
    (tmp_path / "not_loaded.py").write_text("class Thing(str): ...")
    monkeypatch.syspath_prepend(tmp_path)

    for declared in Any, dict[str, Any] | str:
        arrived, record = await in_each_place(make_queue, declared, value)

        assert arrived == dict.fromkeys(arrived, repr(value))
        assert record.result == value
    assert "not_loaded" not in sys.modules


@memory_only
async def test_a_record_shows_undeclared_values_as_plain_json(queue):
    """S1.2."""
    record = await queue.wait(await queue.enqueue(echo.bind((date(2030, 1, 31), Page("a", 1)))))

    assert record.payload["value"] == record.result == ["2030-01-31", {"url": "a", "words": 1}]


@memory_only
@pytest.mark.parametrize("value", [MISSING, 2])
async def test_a_sentinel_may_be_a_member_of_a_union(make_queue, value):
    arrived, _ = await in_each_place(make_queue, int | MISSING, value)

    assert arrived == dict.fromkeys(arrived, repr(value))


@task(cache=True)
async def area(width: int, height: int | MISSING = MISSING) -> int:
    return width * (width if height is MISSING else height)


@memory_only
async def test_a_cached_function_may_have_a_sentinel_as_a_default(make_queue, caplog):
    async with make_queue(tasks=[area]) as queue:
        bound = area.bind(3), area.bind(3, 2), area.bind(3, MISSING), area.bind(3), area.bind(3, MISSING)
        records = [await queue.wait(await queue.enqueue(call)) for call in bound]

    assert [record.result for record in records] == [9, 6, 9, 9, 9]
    assert [record.skipped for record in records[-2:]] == [True, True]
    assert caplog.messages == []


@memory_only
@pytest.mark.parametrize(
    ("declared", "value", "said"),
    [
        (int | MISSING, OTHER, "must be "),
        (int, MISSING, "must be "),
        (Any, sentinel("MISSING"), ".*MISSING is not declared here.* define it once, at the top level"),
    ],
    ids=["another one", "not declared", "a namesake"],
)
async def test_a_sentinel_that_does_not_fit_or_cannot_be_found_is_refused(result_of, declared, value, said):
    with pytest.raises(PayloadError, match=rf"^\$\.value: {said}"):
        await result_of(reading(declared).bind(value))
