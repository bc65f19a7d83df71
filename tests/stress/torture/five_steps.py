"""The program of `test_steps_killed`. It stands apart, so that the processes that run it need not import pytest."""

from durable_queue import DurableQueue
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.support import Work

NAMES = "abcde"


async def run(folder, *, only_enqueue=False):
    def effect(name, before):
        with (folder / "calls").open("a") as calls:
            calls.write(name)
        return before + name

    async def handler(task, context):
        text = ""
        for name in NAMES:
            text = await context.step(name, effect, name, text)
        return text

    async with SqliteQueueStorage(folder / "queue.db") as storage:
        queue = DurableQueue(storage, rerun_interrupted=True, id_generator=lambda: "task")
        queue.register(Work, handler)
        if only_enqueue:
            return await queue.enqueue(Work())
        async with queue:
            return await queue.result("task"), await storage.get_step_names(await queue.get_task("task"))
