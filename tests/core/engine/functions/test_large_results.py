"""Results and numbers of outputs that are beyond the limits, or beyond the memory."""

from unittest.mock import patch

import pytest

from durable_queue import PayloadError, TaskStatus, task
from durable_queue._core.engine import drafting
from durable_queue._core.rules import outputs
from durable_queue._core.rules.bulk_reads import FIRST_BATCH
from durable_queue._core.util import json_text
from tests.core.engine.common import atomic_only

pytestmark = [pytest.mark.medium, atomic_only]

LIMIT = 20_000


@task
async def text(size: int) -> str:
    return "x" * size


@task
async def texts(count: int, size: int) -> list[str]:
    return [text.bind(size).output for _ in range(count)]


@task
async def repeated(count: int, size: int) -> list[str]:
    return [text.bind(size).output] * count


@task
async def length(parts: list[str], host: str = "") -> int:
    return sum(map(len, parts))


small_limit = patch.object(json_text, "SIZE_LIMIT", LIMIT)


@pytest.fixture
async def queue(make_queue):
    queue = make_queue(tasks=[text, texts, repeated, length])
    await queue.start()
    return queue


def note_batches(monkeypatch):
    """Return a list that gets the size of each read of results."""
    sizes, results = [], outputs._results

    class Noting:
        def __init__(self, records):
            self.records = records

        async def get_many(self, ids):
            sizes.append(len(ids))
            return await self.records.get_many(ids)

    monkeypatch.setattr(outputs, "_results", lambda one, *rest, **more: results(Noting(one), *rest, **more))
    return sizes


async def end_of(queue, call):
    return await queue.wait(await queue.enqueue(call))


@small_limit
async def test_a_parent_fails_before_all_its_results_are_read(queue, monkeypatch):
    """S23.2."""
    batches = note_batches(monkeypatch)
    parent = await end_of(queue, texts.bind(60, LIMIT // 4))

    assert (parent.status, parent.last_failure.kind) == (TaskStatus.FAILED, "payload")
    assert sum(batches) <= FIRST_BATCH


@small_limit
async def test_a_result_counts_for_each_of_its_places(queue, monkeypatch):
    """S23.2: it is not decoded for all of them first."""
    decoded, decode = [], json_text.decode
    monkeypatch.setattr(json_text, "decode", lambda one: decoded.append(one[:2]) or decode(one))

    assert (await end_of(queue, repeated.bind(60, LIMIT // 4))).status is TaskStatus.FAILED
    assert decoded.count('"x') < 10


@small_limit
async def test_a_result_of_exactly_the_limit_is_stored(queue):
    """S23.2."""
    assert len((await end_of(queue, texts.bind(1, LIMIT - 4))).result_text) == LIMIT


@small_limit
async def test_arguments_may_exceed_the_limit_and_are_read_in_small_batches(queue, monkeypatch):
    """S22.9: they are never stored as one text."""
    batches = note_batches(monkeypatch)
    call = length.bind([text.bind(LIMIT // 4).output for _ in range(30)])

    assert (await end_of(queue, call)).result == 30 * LIMIT // 4
    assert max(batches) <= FIRST_BATCH


@small_limit
async def test_few_large_results_are_in_memory_at_once(queue, storage, monkeypatch):
    """S23.2: also when the states of the children are read, and when the large ones follow small ones."""
    get_many, refused = storage.get_many, []

    async def with_little_memory(ids):
        found = await get_many(ids)
        if sum(len(one.result_text or "") for one in found.values()) > 3 * LIMIT:
            refused.append(len(ids))
            raise MemoryError
        return found

    monkeypatch.setattr(storage, "get_many", with_little_memory)
    assert "more than the limit" in (await end_of(queue, texts.bind(60, LIMIT // 4))).last_failure.error
    assert not refused

    parts = [text.bind(size).output for size in [0] * FIRST_BATCH + [LIMIT // 4] * 40]
    assert (await end_of(queue, length.bind(parts))).result == 10 * LIMIT
    assert refused


async def test_small_results_are_read_in_large_batches(make_queue, monkeypatch):
    """S23.2."""
    batches = note_batches(monkeypatch)
    queue = make_queue(tasks=[text, texts])
    await queue.start()

    assert (await end_of(queue, texts.bind(1500, 1))).status is TaskStatus.COMPLETED
    assert len(batches) <= 6


@small_limit
async def test_too_many_outputs_are_refused_before_a_child_is_built(queue, monkeypatch):
    """S23.2, S22.9: the limit counts their ids, which are longer than the names that stand for them at first."""
    built, draft = [], drafting.Draft
    monkeypatch.setattr(drafting, "Draft", lambda *parts: built.append(parts[1].type) or draft(*parts))

    for count in 380, 10_000:
        parent = await end_of(queue, texts.bind(count, 1))
        assert "too many outputs" in parent.last_failure.error
        with pytest.raises(PayloadError, match="too many outputs"):
            await queue.enqueue(length.bind([text.bind(1).output for _ in range(count)]))

    assert built == ["texts", "texts"]
    assert (await end_of(queue, texts.bind(360, 1))).status is TaskStatus.COMPLETED


async def test_short_ids_leave_room_for_more_outputs(make_queue, monkeypatch):
    """S23.2."""
    monkeypatch.setattr(json_text, "SIZE_LIMIT", LIMIT)
    queue = make_queue(tasks=[text, texts], id_generator=map(str, range(1000)).__next__)
    await queue.start()

    assert (await end_of(queue, texts.bind(450, 1))).status is TaskStatus.COMPLETED


@pytest.mark.parametrize("reader", ["parent", "arguments", "key of a limit"])
@small_limit
async def test_a_memory_error_fails_its_task_and_no_other(queue, storage, monkeypatch, reader):
    """S23.2, S22.9: unlike a failure of the storage, it is not waited out."""
    results, get_many = outputs._results, storage.get_many

    async def exhausted(ids):
        raise MemoryError

    async def without_memory(*arguments, **options):
        monkeypatch.setattr(storage, "get_many", exhausted)
        try:
            return await results(*arguments, **options)
        finally:
            monkeypatch.setattr(storage, "get_many", get_many)

    monkeypatch.setattr(outputs, "_results", without_memory)
    if reader == "key of a limit":
        queue.register(length, replace=True, limit_by=lambda host: host, max_concurrent=1)
    parts = [text.bind(1).output for _ in range(3)]

    ended = await end_of(queue, texts.bind(3, 1) if reader == "parent" else length.bind(parts))

    assert ended.status is TaskStatus.FAILED
    assert ended.last_failure.error_type == "MemoryError"
    assert (await end_of(queue, text.bind(1))).result == "x"
