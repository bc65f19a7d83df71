"""An array of numpy needs no hooks, and keeps its dtype and its shape."""

import os
import subprocess
import sys
from collections.abc import Collection, Iterable
from typing import Any

import numpy as np
import numpy.typing as npt
import pytest

from durable_queue import DurableQueue, MemoryQueueStorage, TaskContext, task
from durable_queue.testing import outline
from tests.architecture.sources import ROOT
from tests.core.engine.functions.samples import reading
from tests.helpers.payload_samples import arrived, codec_of, refused, task_with, undecodable, with_hooks

GRID = np.arange(12).reshape(3, 4)
DTYPES = ["?", "i1", "u8", ">i4", "f2", "f4", "c16", "S2", "U2", "M8[D]", "m8[ns]"]
ARRAYS = {
    **{dtype: GRID.astype(dtype) for dtype in DTYPES},
    "not finite": np.array([np.nan, -np.inf, -0.0]),
    "no dimension": np.array(5),
    "empty": np.zeros((0, 3), np.int16),
    "three dimensions": GRID.reshape(2, 3, 2),
    "strided": GRID[::-1, ::2],
    "transposed": GRID.T,
    "read-only": np.broadcast_to(np.arange(2), (2, 2)),
}


def content(array):
    return type(array), array.dtype, array.shape, repr(array.tolist())


@pytest.mark.parametrize("name", ARRAYS)
def test_an_array_comes_back_the_same_and_writable(name):
    """S2.2."""
    for kind in (np.ndarray, npt.NDArray[Any] | None, Any):
        again = arrived(kind, ARRAYS[name])

        assert content(again) == content(ARRAYS[name])
        assert again.flags.writeable


def test_an_array_is_stored_as_its_bytes():
    """S1.11: as a list of numbers, this embedding would take 30 kB."""
    codec = codec_of(task_with(np.ndarray))
    embedding = np.random.default_rng(0).random(1536, np.float32)

    assert codec.encode(codec.task_class(np.array([[1, 2]], "<i2"))) == (
        '{"field":{"bytes":"AQACAA==","dtype":"<i2","shape":[1,2]}}'
    )
    assert 8192 < len(codec.encode(codec.task_class(embedding))) < 8300


async def test_an_array_is_an_argument_a_step_an_output_and_a_result():
    """S2.2, S5.1."""

    @task
    async def double(values: npt.NDArray[np.float32]) -> npt.NDArray[np.float32]:
        values *= 2
        return await TaskContext.current().step("keep", lambda: values)

    given = GRID.astype(np.float32)
    async with DurableQueue(MemoryQueueStorage(), tasks=[double]) as queue:
        result = await queue.result(await queue.enqueue(double.bind(double.bind(given).output)))

    assert content(result) == content(4 * given)


@pytest.mark.parametrize("kind", [np.ndarray, Any])
@pytest.mark.parametrize(
    ("value", "message"),
    [
        (np.array([1, None]), "use .tolist()"),
        (np.zeros(1, [("a", "i4")]), "use .tolist()"),
        (np.array(["a"], np.dtypes.StringDType()), "use .tolist()"),
        (np.ma.masked_array([1, 2], [False, True]), "MaskedArray"),
        (np.broadcast_to(0.0, 2**40), "write it to a file"),
    ],
    ids=["objects", "records", "texts of any length", "masked", "too large"],
)
def test_an_array_that_its_bytes_cannot_stand_for_is_refused(kind, value, message):
    """S2.2."""
    assert message in refused(task_with(kind)(value))


@pytest.mark.parametrize(
    ("stored", "message"),
    [
        ('{"bytes":"AAAAAAAAAAA=","dtype":"|O","shape":[1]}', "has a dtype that cannot be read"),
        ('{"bytes":"AQACAA==","dtype":"<i2","shape":[3]}', "is not a valid ndarray (ValueError)"),
        ("[1,2]", "must be an array, not a list"),
    ],
)
def test_a_damaged_array_is_refused(stored, message):
    """S1.11."""
    assert undecodable(task_with(np.ndarray), f'{{"field":{stored}}}') == f"$.field: {message}"


def test_the_hooks_of_the_application_win_as_long_as_they_keep_the_dtype():
    """S1.11, S2.2: programs have stored arrays with hooks of their own."""
    converter, kind = with_hooks(np.ndarray, np.ndarray.tolist, np.array), task_with(np.ndarray)
    codec = codec_of(kind, converter)

    assert codec.encode(kind(np.array([1, 2]))) == '{"field":[1,2]}'
    assert content(codec.decode('{"field":[1,2]}').field) == content(np.array([1, 2]))
    assert refused(kind(np.array([1, 2], np.int8)), converter).startswith("$.field: ")


IMPORTS_LATE = """
from durable_queue import run, task

@task(cache="arguments")
def mean(numbers: list[float]) -> float:
    import numpy
    print("called")
    return numpy.mean(numbers)

print(repr(run(mean.bind([1, 2]), "state.db")))
"""


def test_a_cached_result_is_read_before_its_function_has_imported_numpy(tmp_path):
    command, environment = [sys.executable, "-c", IMPORTS_LATE], os.environ | {"PYTHONPATH": str(ROOT)}

    printed = [subprocess.check_output(command, cwd=tmp_path, env=environment, text=True) for _ in range(2)]

    assert printed == ["called\nnp.float64(1.5)\n", "np.float64(1.5)\n"]


def test_the_outlines_of_calls_with_arrays_can_be_compared():
    def of(array):
        return outline(reading(Any).bind(array))

    assert of(GRID) == of(GRID.copy())
    assert of(GRID) != of(GRID.astype("f4"))


def test_a_stored_float_that_is_too_large_for_its_type_is_refused():
    assert undecodable(task_with(np.float32), '{"field":1e+308}') == "$.field: is out of the range of float32"


def test_an_empty_array_with_endless_rows_is_refused():
    text = '{"field":{"$py.numpy:ndarray": {"dtype":"<f8","shape":[1000000000000,0],"bytes":""}}}'

    assert "is an empty array with more than" in undecodable(task_with(Collection[Iterable[int]]), text)
