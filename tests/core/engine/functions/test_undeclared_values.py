"""Values that no annotation describes, data that looks like their tags, and sentinels."""

import os
import subprocess
import sys
from collections import namedtuple
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from durable_queue import PayloadError, TaskContext, task
from tests.architecture.sources import ROOT
from tests.core.engine.common import atomic_only, memory_only
from tests.core.engine.functions.samples import Page, echo, making, reading

MISSING = sentinel("MISSING")
OTHER = sentinel("OTHER")
Size = namedtuple("Size", "width height")  # noqa: PYI024 - it has no annotations

VALUES = [
    timedelta(seconds=30),
    b"abc",
    Decimal("9.90"),
    Path("a.txt"),
    (640, 480),
    {"due": date(2030, 1, 31)},
    {1: {2}, (3, 4): frozendict(a=range(5))},
    Page("a", 1),
    Size(640, 480),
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


@memory_only
async def test_the_path_of_an_error_shows_no_key_that_is_a_number(result_of):
    """S1.8."""
    with pytest.raises(PayloadError, match=r"^\$\.value\.\*: a value of type object"):
        await result_of(reading(Any).bind({4111: object()}))


TOOL = """
from dataclasses import dataclass
from durable_queue import BlockingQueue, task

@dataclass
class Row:
    name: str

@task
def make():
    return Row("a")

with BlockingQueue("queue.db", tasks=[make]) as queue:
    print(queue.result(queue.enqueue(make.bind().options(key="only one"))))
"""


@pytest.mark.integration
@pytest.mark.parametrize("module", ["__main__", "tool"])
@pytest.mark.parametrize("order", [1, -1], ids=["-m first", "path first"])
def test_a_script_finds_its_classes_however_it_was_started(tmp_path, module, order):
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / f"{module}.py").write_text(TOOL)
    starts = [["-m", f"app.{module}"], [f"app/{module}.py"]][::order]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}

    printed = [
        subprocess.check_output([sys.executable, *start], cwd=tmp_path, env=environment, text=True)
        for start in starts
    ]

    assert printed == ["Row(name='a')\n"] * 2
