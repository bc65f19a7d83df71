"""Models as tasks and as results of tasks and steps."""

import json
import subprocess
import sys

import pytest
from pydantic import BaseModel

from durable_queue import DurableQueue, MemoryQueueStorage, PayloadError, task
from tests.architecture.sources import ROOT
from tests.helpers.payload_samples import SECRET
from tests.integrations.pydantic.samples import LOGIN, PAGE, PAGE_TEXT, Page


async def test_a_model_is_a_task_a_step_and_a_result():
    """S1.1, S5.1, S22.12: the handler gets an equal model, and a result without an annotation keeps its classes."""

    async def handle(task, context):
        return [task == PAGE, task, await context.step("login", lambda: LOGIN)]

    queue = DurableQueue(MemoryQueueStorage())
    queue.register(Page, handle)
    async with queue:
        record = await queue.wait(await queue.enqueue(PAGE))

        assert await queue.result(record.id) == [True, PAGE, LOGIN]
    assert record.result == [
        True,
        json.loads(PAGE_TEXT),
        {"note": "kept", "password": SECRET, "user_name": "ann"},
    ]


async def test_models_pass_between_functions():
    """S22.9, S22.12."""

    @task
    def load(login: type(LOGIN)) -> Page:
        assert login.password.get_secret_value() == SECRET
        return PAGE

    @task
    def collect(pages: list[Page]) -> dict[str, Page]:
        return {"first": pages[0], "again": load.bind(LOGIN).output}

    async with DurableQueue(MemoryQueueStorage(), tasks=[load, collect]) as queue:
        task_id = await queue.enqueue(collect.bind([load.bind(LOGIN).output]))

        assert await queue.result(task_id) == {"first": PAGE, "again": PAGE}


WITHOUT_MODELS = """
import dataclasses, sys, typing
from durable_queue import BlockingQueue, MemoryQueueStorage

Job = dataclasses.make_dataclass("Job", [("size", typing.Annotated[int, "bytes"] | None)])
queue = BlockingQueue(MemoryQueueStorage())
queue.register(Job, lambda task, context: task, type="job")
with queue:
    print(queue.result(queue.enqueue(Job(1))), [name for name in sys.modules if name.startswith("pydantic")])
"""


@pytest.mark.slow
def test_the_queue_never_imports_pydantic_first():
    printed = subprocess.check_output([sys.executable, "-c", WITHOUT_MODELS], cwd=ROOT, text=True)

    assert printed.strip() == "Job(size=1) []"


async def test_a_dict_becomes_a_model_only_with_as_type():
    """S22.9, S22.12: an output is never converted."""

    class User(BaseModel):
        name: str

    @task
    def load() -> dict[str, str]:
        return {"name": "ann", "role": "admin"}

    @task
    def greet(user: User) -> str:
        return user.name

    async with DurableQueue(MemoryQueueStorage(), tasks=[load, greet]) as queue:
        with pytest.raises(PayloadError, match=r"\$\.user: .*An output is not converted"):
            await queue.enqueue(greet.bind(load.bind().output))

        assert await queue.result(await queue.enqueue(load.bind()), as_type=User) == User(name="ann")
