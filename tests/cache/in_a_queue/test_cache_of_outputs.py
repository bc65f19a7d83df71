"""A cached call has the same entry whether its arguments are outputs or the values that those give."""

from dataclasses import dataclass

from durable_queue import task
from durable_queue.testing import run_until_idle
from tests.core.engine.common import memory_only


@dataclass
class Size:
    width: int
    height: int


@task
def measure() -> Size:
    return Size(4, 3)


@task
def measure_fields() -> dict[str, int]:
    return {"width": 4, "height": 3}


@task(cache=True)
def label(fields: dict[str, int], size: Size | None, unit: str) -> str:
    return f"{list(fields)} {size} {unit}"


@task
def label_outputs(has_size: bool) -> str:
    return label.bind(measure_fields.bind().output, measure.bind().output if has_size else None, "cm").output


@memory_only
async def test_an_output_and_its_value_are_one_call_and_the_order_of_a_dict_counts(make_queue):
    queue = make_queue(tasks=[measure, measure_fields, label, label_outputs])
    await queue.start()

    async def is_hit(call):
        task_id = await queue.enqueue(call)
        await run_until_idle(queue)
        return (await queue.get_task(task_id)).skipped

    for size in None, Size(4, 3):
        await is_hit(label_outputs.bind(size is not None))

        assert await is_hit(label.bind({"width": 4, "height": 3}, size, "cm"))
        assert not await is_hit(label.bind({"height": 3, "width": 4}, size, "cm"))
    await queue.stop()
