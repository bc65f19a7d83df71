"""What pandas and numpy give to a program either arrives, or is refused with the way out."""

import traceback
from dataclasses import dataclass
from datetime import date, datetime
from typing import Any, Literal

import numpy as np
import numpy.typing as npt
import pandas as pd
import pydantic
import pytest

from durable_queue import DurableQueue, MemoryQueueStorage, PayloadError, task

TABLE = pd.DataFrame({"n": [1, 2], "x": [1.5, None], "at": pd.to_datetime(["2024-01-02 03:04", None])})
ROW, EMPTY_ROW = TABLE.to_dict("records")
SUMS = {"n": TABLE["n"].sum(), "x": [np.float32("nan"), TABLE["x"].mean()], "gaps": TABLE["x"].isna().any()}


@dataclass
class Row:
    n: int
    x: float
    at: datetime | None


class Model(pydantic.BaseModel):
    x: float
    at: datetime
    limit: float = float("nan")


def echo_of(annotation):
    def echo(value):
        return value

    echo.__annotations__ = {"value": annotation, "return": annotation}
    return task(echo)


async def result_of(function, *arguments):
    async with DurableQueue(MemoryQueueStorage(), tasks=[function]) as queue:
        return await queue.result(await queue.enqueue(function.bind(*arguments)))


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (Any, SUMS, "{'n': 3, 'x': [nan, 1.5], 'gaps': True}"),
        (dict, SUMS, "{'n': 3, 'x': [nan, 1.5], 'gaps': True}"),
        (Literal[3], SUMS["n"], "3"),
        (float | None, np.float64("inf"), "inf"),
        (Row, Row(**ROW), "Row(n=1, x=1.5, at=datetime.datetime(2024, 1, 2, 3, 4))"),
        (pd.Timestamp, ROW["at"], "Timestamp('2024-01-02 03:04:00')"),
        (dict[datetime, float], {ROW["at"]: np.nan}, "{datetime.datetime(2024, 1, 2, 3, 4): nan}"),
        (
            Model,
            Model(x=EMPTY_ROW["x"], at="2024-01-02T03:04"),
            "Model(x=nan, at=datetime.datetime(2024, 1, 2, 3, 4), limit=nan)",
        ),
    ],
)
async def test_it_arrives_as_a_value_of_python(annotation, value, expected, caplog):
    """S2.2."""
    assert repr(await result_of(echo_of(annotation), value)) == expected
    assert not caplog.text


async def test_a_result_without_an_annotation_may_have_scalars_of_numpy(caplog):
    """S5.1."""
    assert repr(await result_of(task(lambda: SUMS, type="sums"))) == "{'n': 3, 'x': [nan, 1.5], 'gaps': True}"
    assert not caplog.text


async def test_rows_without_an_annotation_are_advised_one_that_keeps_their_times(caplog):
    """S22.13: ``dict[str, str | datetime]`` would be refused."""
    await result_of(task(lambda: [ROW | {"name": "a"}], type="rows"))

    assert "annotate the function with -> list[YourTypedDict]" in caplog.text


@pytest.mark.parametrize(
    ("annotation", "value", "way_out"),
    [
        (dict[str, Any], ROW, r"\$\.value\.at: .*Timestamp.* a dataclass or a TypedDict"),
        (Row, Row(**EMPTY_ROW), r"\$\.value\.at: .*NaT.* use None"),
        (date, pd.NaT, "use None"),
        (int | None, pd.NA, "use None"),
        (str | None, np.nan, "not NaN; use None"),
        (date, ROW["at"], r"use \.date\(\)"),
        (datetime, ROW["at"] + pd.Timedelta(1), r'use \.round\("us"\)'),
        (list[int], TABLE["n"].unique(), r"return the Path, or use \.tolist\(\)"),
        (Any, [TABLE["n"]], r"return the Path, or use \.tolist\(\)"),
        (Any, TABLE, "Parquet, and return the Path"),
    ],
)
async def test_it_is_refused_with_the_way_out(annotation, value, way_out):
    """S2.2."""
    with pytest.raises(PayloadError, match=way_out):
        await result_of(echo_of(annotation), value)


@pytest.mark.parametrize("annotation", [np.ndarray, list[npt.NDArray[np.float64]], pd.DataFrame | None])
def test_the_refusal_of_an_annotation_fits_one_screen_and_names_a_file_first(annotation):
    """S2.2."""
    with pytest.raises(TypeError, match=r"write it to a file.* return the Path.*register hooks") as caught:
        DurableQueue(MemoryQueueStorage(), tasks=[echo_of(annotation)])

    assert len(traceback.format_exception(caught.value)) < 15
