"""What pandas and numpy give to a program either arrives, or is refused with the way out."""

import traceback
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from typing import Any, Literal

import numpy as np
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
    ("annotation", "value"),
    [
        (Any, SUMS),
        (dict, SUMS),
        (Any, [np.float16(0.1), np.uint64(2**64 - 1), np.int8(-1), np.str_("a"), np.bytes_(b"a")]),
        (Literal[3], SUMS["n"]),
        (float | None, np.float64("inf")),
        (np.float32, np.float32(0.1)),
        (Row, Row(**ROW)),
        (dict[str, Any], ROW),
        (pd.Timestamp, ROW["at"]),
        (date, ROW["at"]),
        (datetime, pd.Timestamp("2030-10-27 02:30+02:00").tz_convert("Europe/Berlin")),
        (pd.Timestamp, pd.Timestamp("2030-10-27 02:30+01:00").tz_convert("Europe/Berlin")),
        (timedelta, pd.Timedelta(seconds=5)),
        (dict[datetime, float], {ROW["at"]: np.nan}),
        (Model, Model(x=EMPTY_ROW["x"], at="2024-01-02T03:04")),
    ],
)
async def test_it_arrives_as_it_was_passed(annotation, value):
    """S2.2."""
    assert repr(await result_of(echo_of(annotation), value)) == repr(value)


async def test_a_result_without_an_annotation_may_have_scalars_and_timestamps():
    """S5.1."""
    assert repr(await result_of(task(lambda: [SUMS, ROW], type="sums"))) == repr([SUMS, ROW])


@pytest.mark.parametrize(
    ("annotation", "value", "way_out"),
    [
        (Row, Row(**EMPTY_ROW), r"\$\.value\.at: .*NaT.* use None"),
        (date, pd.NaT, "use None"),
        (int | None, pd.NA, "use None"),
        (str | None, np.nan, "not NaN; use None"),
        (Any, np.datetime64("2030-01-01"), "convert it to a datetime"),
        (datetime, ROW["at"] + pd.Timedelta(1), r'use \.round\("us"\)'),
        (list[int], TABLE["n"].unique(), r"not ndarray; .*\.tolist\(\)"),
        (Any, [TABLE["n"]], r"return the Path, or use \.tolist\(\)"),
        (Any, TABLE, "Parquet, and return the Path"),
    ],
)
async def test_it_is_refused_with_the_way_out(annotation, value, way_out):
    """S2.2."""
    with pytest.raises(PayloadError, match=way_out):
        await result_of(echo_of(annotation), value)


@pytest.mark.parametrize("annotation", [list[pd.Series], pd.DataFrame | None])
def test_the_refusal_of_an_annotation_fits_one_screen_and_names_a_file_first(annotation):
    """S2.2."""
    with pytest.raises(TypeError, match=r"write it to a file.* return the Path.*register hooks") as caught:
        DurableQueue(MemoryQueueStorage(), tasks=[echo_of(annotation)])

    assert len(traceback.format_exception(caught.value)) < 15
