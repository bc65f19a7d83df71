"""Models as tasks and as results of tasks and steps."""

import json
import subprocess
import sys

import pytest
from pydantic import BaseModel, computed_field

from durable_queue import DurableQueue, MemoryQueueStorage, task
from tests.architecture.sources import ROOT
from tests.helpers.payload_samples import SECRET
from tests.integrations.pydantic.samples import LOGIN, PAGE, PAGE_TEXT, Page


async def test_a_model_is_a_task_a_step_and_a_result():
    """S1.1, S5.1, S22.12: the handler gets an equal model, and results come back as JSON."""

    async def handle(task, context):
        return [task == PAGE, task, await context.step("login", lambda: LOGIN)]

    queue = DurableQueue(MemoryQueueStorage())
    queue.register(Page, handle)
    async with queue:
        result = await queue.result(await queue.enqueue(PAGE))

    assert result == [True, json.loads(PAGE_TEXT), {"note": "kept", "password": SECRET, "user_name": "ann"}]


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

    assert printed.strip() == "{'size': 1} []"


@pytest.mark.parametrize(
    ("key", "extra", "warnings"),
    [("role", None, 1), ("role", "ignore", 0), ("role", "allow", 0), ("title", None, 0)],
)
async def test_a_model_that_drops_a_key_warns_unless_it_is_told_to(caplog, key, extra, warnings):

    class User(BaseModel, extra=extra):
        name: str

        @computed_field
        def title(self) -> str:
            return self.name.title()

    @task
    def load() -> dict[str, str]:
        return {"name": "ann", key: "Ann"}

    @task
    def greet(user: User) -> str:
        return user.name

    async with DurableQueue(MemoryQueueStorage(), tasks=[load, greet]) as queue:
        assert await queue.result(await queue.enqueue(greet.bind(load.bind().output))) == "ann"

    assert caplog.text.count("loses a field") == warnings


async def test_a_model_that_ignores_extra_keys_still_warns_of_a_rename(caplog):

    class Item(BaseModel, extra="ignore"):
        count: int = 1

    @task
    def load() -> dict[str, int]:
        return {"qty": 5}

    async with DurableQueue(MemoryQueueStorage(), tasks=[load]) as queue:
        assert await queue.result(await queue.enqueue(load.bind()), as_type=Item) == Item()

    assert "renamed to 'count'" in caplog.text
