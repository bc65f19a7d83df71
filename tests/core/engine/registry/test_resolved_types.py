"""`resolve_type`: functions that the queue finds only when it meets their tasks."""

import asyncio
import threading

import pytest

from durable_queue import RateLimit, task
from tests.helpers.settling import settle


@task(rate_limit=RateLimit(1, per=3600))
async def late() -> None:
    pass


@task
async def known() -> None:
    pass


async def statuses(queue):
    return [record.hold_reason or record.status.value for record in await queue.get_tasks()]


@pytest.fixture
async def stored(make_queue):
    await make_queue(tasks=[late, known]).enqueue_all([late.bind(), late.bind(), known.bind()])


class SlowImport:
    def __init__(self):
        self.asked, self.began, self.may_end = [], threading.Event(), threading.Event()

    def __call__(self, name):
        self.asked.append(name)
        self.began.set()
        self.may_end.wait(90)
        return late


async def test_claims_and_drain_wait_for_the_function_and_its_options_apply(make_queue, stored, caplog):
    """S16.11."""
    queue = make_queue(tasks=[known], resolve_type=(slow := SlowImport()), max_concurrent_tasks=4)
    await queue.start()
    draining = asyncio.create_task(queue.drain())
    await asyncio.to_thread(slow.began.wait, 90)
    await queue.enqueue(known.bind(), priority=1)
    await settle()
    assert (await statuses(queue), draining.done()) == (["pending"] * 4, False)

    slow.may_end.set()
    await draining

    assert await statuses(queue) == ["completed", "pending", "completed", "completed"]
    assert (slow.asked, caplog.messages) == (["late"], [])


@pytest.mark.parametrize("answer", [None, ImportError("broken"), SystemExit(1), print])
async def test_without_a_function_the_tasks_are_parked_until_the_next_start(
    make_queue, stored, caplog, answer
):
    """S16.11."""
    answers = [answer, late]

    def resolve(_):
        if isinstance(found := answers.pop(0), BaseException):
            raise found
        return found

    queue = make_queue(tasks=[known], resolve_type=resolve)
    await queue.start()
    await queue.drain()
    assert await statuses(queue) == ["parked", "parked", "completed"]
    assert caplog.messages.count("the type 'late' could not be resolved") == (answer is not None)

    await queue.stop()
    await queue.start()
    await queue.drain()

    assert await statuses(queue) == ["completed", "pending", "completed"]


@pytest.mark.parametrize(("answer", "status"), [(None, "failed"), (late, "completed")])
async def test_a_queue_that_fails_unknown_types_asks_first(make_queue, stored, answer, status):
    """S16.11."""
    async with make_queue(tasks=[known], resolve_type=lambda _: answer, on_unknown_type="fail") as queue:
        await queue.drain()

    assert (await statuses(queue))[0] == status


async def test_a_stop_does_not_wait_for_the_answer(make_queue, stored):
    """S16.11."""
    queue = make_queue(tasks=[known], resolve_type=(slow := SlowImport()))
    await queue.start()
    await asyncio.to_thread(slow.began.wait, 90)

    await queue.stop()
    assert await statuses(queue) == ["pending"] * 3

    slow.may_end.set()
    await queue.start()
    await queue.drain()
    assert (await statuses(queue), slow.asked) == (["completed", "pending", "completed"], ["late"] * 2)
