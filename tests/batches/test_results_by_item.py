"""A batched function may return a dict by item (S35.4)."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass

import pytest

from durable_queue import batched, task
from durable_queue.testing import run_until_idle
from tests.core.engine.common import assert_task, atomic_only, memory_only
from tests.helpers.settling import settle


@dataclass(frozen=True)
class User:
    name: str


async def records_of(make_queue, function, items):
    queue = make_queue(tasks=[function])
    ids = await queue.enqueue_all([function.bind(one) for one in items])
    async with queue:
        await run_until_idle(queue)
        return [await queue.get_task(one) for one in ids]


@atomic_only
@pytest.mark.parametrize("kind", [dict, Mapping, defaultdict])
async def test_each_task_gets_the_value_of_its_item(make_queue, kind):
    """S35.4: whatever the order of the dict or of the given list, and whatever else the dict has."""

    @task
    @batched(9)
    def look_up(ids: list[int]) -> kind[int, User | KeyError]:
        ids.sort()
        return {one: User(f"user {one}") for one in [*ids, 99]}

    queue = make_queue(tasks=[look_up])
    ids = await queue.enqueue_all([look_up.bind(one) for one in (3, 1, 2, 3)])
    async with queue:
        assert [await queue.result(one) for one in ids] == [User(f"user {one}") for one in (3, 1, 2, 3)]


@memory_only
async def test_an_item_that_the_dict_lacks_fails_alone_and_without_a_retry(make_queue):
    """S35.4: an exception as a value is retried like one in a list."""

    @task(retries=2, retry_delay=0)
    @batched(9)
    def look_up(names: list[str]) -> dict[str, int | OSError]:
        return {"ada": 1, "bob": OSError()}

    found, failing, missing = await records_of(make_queue, look_up, ["ada", "bob", "secret"])

    assert_task(found, "completed", result=1)
    assert_task(failing, "failed", attempts=3, error_type="OSError")
    assert_task(missing, "failed", attempts=1, error_type="LookupError")
    assert "lacks this item" in missing.last_failure.error
    assert "secret" not in missing.last_failure.error


@memory_only
async def test_the_default_of_a_counter_is_a_result(make_queue):
    """S35.4."""
    count = task(batched(9)(lambda words: Counter("aab")), type="count")

    assert [one.result for one in await records_of(make_queue, count, "ac")] == [2, 0]


@memory_only
async def test_items_that_cannot_be_keys_need_a_list(make_queue):
    """S35.4."""

    @task(retries=2)
    @batched(9)
    def store(rows: list[dict[str, int]]) -> dict[int, bool]:
        return {row["id"]: True for row in rows}

    for record in await records_of(make_queue, store, [{"id": 1}, {"id": 2}]):
        assert_task(record, "failed", attempts=1, error_type="PayloadError")
        assert "cannot be keys; return a list" in record.last_failure.error


@memory_only
async def test_an_item_that_a_cancelled_coroutine_has_not_reached_is_retried(make_queue, clock):
    """S35.4."""

    @task(retries=1, retry_delay=60, timeout=5)
    @batched(9)
    async def look_up(ids: list[int]) -> dict[int, int]:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            return {1: 10}

    queue = make_queue(tasks=[look_up])
    first, second = await queue.enqueue_all([look_up.bind(1), look_up.bind(2)])
    await queue.start()
    await settle()
    clock.advance(5)
    await queue.drain()

    assert_task(await queue.get_task(first), "completed", result=10)
    assert_task(await queue.get_task(second), "retryScheduled", error_type="TaskTimeoutError")


def test_a_direct_call_takes_its_value_from_the_dict():
    """S35.1, S35.4."""
    look_up = task(batched(9)(lambda ids: {1: "ada"}), type="look_up")

    assert look_up(1) == "ada"
    with pytest.raises(LookupError, match="lacks this item"):
        look_up(2)
