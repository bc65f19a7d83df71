"""Arrays and data frames with the application's hooks, and numpy's scalars."""

from dataclasses import dataclass

import numpy as np
import pandas as pd
import pytest

from durable_queue import DurableQueue, FakeQueueClock, MemoryQueueStorage, PayloadError, task
from durable_queue.serialization import make_converter


@dataclass
class Sample:
    values: np.ndarray
    table: pd.DataFrame | None = None


@task
def double(samples: list[Sample]) -> dict[str, np.ndarray]:
    return {"doubled": 2 * samples[0].values}


@task
def tabulate(columns: dict[str, np.ndarray], other: pd.DataFrame) -> pd.DataFrame:
    return other.assign(**columns)


@task
def describe(count: int, mean: float, flags: dict[int, bool], either: int | str) -> list[str]:
    return [repr(each) for each in (count, mean, flags, either)]


@task
def total(numbers: list[int]) -> int:
    return np.sum(numbers)


@pytest.fixture
async def result_of():
    converter = make_converter()
    converter.register_unstructure_hook(np.ndarray, np.ndarray.tolist)
    converter.register_structure_hook(np.ndarray, lambda values, _: np.array(values, dtype=np.int64))
    converter.register_unstructure_hook(pd.DataFrame, lambda frame: frame.to_dict("list"))
    converter.register_structure_hook(pd.DataFrame, lambda columns, _: pd.DataFrame(columns))
    functions = [double, tabulate, describe, total]
    async with DurableQueue(MemoryQueueStorage(), tasks=functions, converter=converter) as queue:

        async def run(call):
            return await queue.result(await queue.enqueue(call))

        yield run


@pytest.mark.parametrize("length", [0, 1, 3])
async def test_arrays_and_data_frames_come_back_through_hooks(result_of, length):
    """S2.2: the columns keep their order."""
    frame = pd.DataFrame({"z": range(length), "a": range(length)})
    samples = [Sample(np.arange(length), frame)]

    result = await result_of(tabulate.bind(double.bind(samples).output, frame))

    assert list(result.to_dict("list").items()) == [
        ("z", [0, 1, 2][:length]),
        ("a", [0, 1, 2][:length]),
        ("doubled", [0, 2, 4][:length]),
    ]


async def test_scalars_pass_for_those_of_python_and_keep_their_class(result_of):
    """S2.2."""
    call = describe.bind(np.int64(3), np.float32(0.5), {np.uint8(1): np.True_}, np.int32(4))

    assert await result_of(call) == [
        "np.int64(3)",
        "np.float32(0.5)",
        "{np.uint8(1): np.True_}",
        "np.int32(4)",
    ]
    assert repr(await result_of(total.bind(list(np.arange(4))))) == "np.int64(6)"


@pytest.mark.parametrize("value", [np.float64(1.5), np.True_, np.timedelta64(5, "ns")], ids=repr)
async def test_other_scalars_are_no_integers(result_of, value):
    """S2.2."""
    with pytest.raises(PayloadError, match=r"\$\.numbers\[0\]: must be"):
        await result_of(total.bind([value]))


async def test_the_options_of_a_call_may_be_scalars_of_numpy():
    @task
    def send() -> None: ...

    async with DurableQueue(MemoryQueueStorage(), tasks=[send], clock=FakeQueueClock()) as queue:
        task_id = await queue.enqueue(send.bind().options(priority=np.int64(3)), delay=np.int32(60))
        record = await queue.get_task(task_id)

    assert (type(record.priority), record.priority) == (int, 3)
    assert (record.next_attempt_at - record.created_at).total_seconds() == 60
