"""The server limits the size of one statement; here the limits are small."""

import attrs
import pytest

from contract_tests import make_task
from durable_queue import StorageError, Update
from durable_queue.encryption import _rotation as rotation
from durable_queue.postgres import _rewriting, _writing
from durable_queue.serialization import JsonText
from durable_queue.storage import StoredStep
from tests.encryption.support import echo, new
from tests.helpers.support import Work


async def test_a_write_beyond_the_limit_of_the_server_is_refused(program, monkeypatch):
    monkeypatch.setattr(_writing, "MAX_WRITE_BYTES", 10_000)
    queue = await program()

    with pytest.raises(StorageError, match="fewer tasks in a call"):
        await queue.enqueue_all([Work()] * 100)

    assert len(await queue.enqueue_all([Work()] * 5)) == len(await queue.get_tasks()) == 5


async def test_a_large_payload_is_sent_only_when_it_changes(open_postgres, monkeypatch):
    tasks = [make_task(str(number), payload={"text": "x" * 6_000}) for number in range(3)]
    monkeypatch.setattr(_writing, "MAX_WRITE_BYTES", 10_000)
    async with open_postgres() as storage:
        for task in tasks:
            await storage.save(task)

        for payload in {"text": "y" * 6_000}, {}, tasks[1].payload:
            await storage.update(attrs.evolve(tasks[0], payload=payload))
            tasks = [attrs.evolve(task, attempts=task.attempts + 1) for task in tasks]
            tasks[0] = attrs.evolve(tasks[0], payload=payload)
            await storage.apply([Update(task) for task in tasks])
            assert await storage.get_all() == tasks


async def test_reencrypt_divides_large_tasks_among_its_writes(program, monkeypatch):
    """S27.7."""
    plain, encrypted = await program(tasks=[echo]), await program(tasks=[echo], encryption=new)
    await plain.enqueue_all([echo.bind("x" * 3_000)] * 10)
    async with plain:
        await plain.drain()
    tasks = await plain.get_tasks()
    monkeypatch.setattr(_writing, "MAX_WRITE_BYTES", 25_000)
    monkeypatch.setattr(rotation, "BATCH_BYTES", 10_000)

    assert await encrypted.reencrypt() == 10

    assert await encrypted.get_tasks() == tasks


async def test_large_results_are_rewritten_a_few_at_a_time(open_postgres, monkeypatch):
    """C19.7: also one that is larger than a whole batch."""
    monkeypatch.setattr(_rewriting, "BATCH_BYTES", 1_000)
    task, batches, after = make_task(), [], None
    texts = {name: f'"{name * size}"' for name, size in zip("abcde", (600, 600, 5_000, 10, 10), strict=True)}

    def rewrite(step):
        batches[-1] += step.name
        return step.result_text.upper()

    async with open_postgres() as storage:
        await storage.save(task)
        await storage.acquire_consumer()
        await storage.save_steps(
            [StoredStep(task.id, task.created_at, name, JsonText(text)) for name, text in texts.items()]
        )
        while not batches or after is not None:
            batches.append("")
            after = await storage.rewrite_results(rewrite, after)

        assert list(filter(None, batches)) == ["ab", "c", "de"]
        assert [await storage.get_step(task, name) for name in texts] == [*map(str.upper, texts.values())]
