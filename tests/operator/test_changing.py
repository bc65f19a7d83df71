"""Choosing, planning and making a change to many tasks."""

from unittest.mock import AsyncMock

import pytest

from durable_queue import DurableQueue, StorageError, TaskStatus
from durable_queue._operator import changing
from durable_queue._operator.change import Change
from durable_queue._operator.changing import call_each, change_many, choose_to_retry, plan
from durable_queue._operator.selection import Selection
from tests.command.operate.support import FUTURE, cancelled_mail, nightly, task


@pytest.mark.parametrize(
    ("verb", "status", "order"),
    [("cancel", "pending", "bac"), ("hold", "pending", "bac"), ("retry", "failed", "abc")],
)
async def test_dependents_are_stopped_first_and_started_last(queue_with, verb, status, order):
    queue = await queue_with(task("a", status), task("b", status), task("c", status, parent_id="id-a"))
    choice = await changing._choose(queue, Change(verb), Selection(), lambda _: True)
    assert choice.ids == [f"id-{one}" for one in order]


async def test_a_task_that_waits_for_its_next_attempt_is_not_chosen_for_a_retry(queue_with):
    queue = await queue_with(task("a", "failed"), task("b", "retryScheduled", next_attempt_at=FUTURE))
    assert (await choose_to_retry(queue, Change("retry"), Selection(), set())).ids == ["id-a"]


@pytest.mark.parametrize(
    ("relation", "is_planned"),
    [
        ({}, False),
        ({"needs": ["a"]}, True),
        ({"parent_id": "id-a"}, True),
        ({"is_input": True}, True),
        ({"held_with_owner": True}, True),
    ],
)
async def test_a_change_is_planned_only_if_tasks_are_related(queue_with, monkeypatch, relation, is_planned):
    tasks = [task("b", held=True, **relation), task("c", held=True)]
    queue = await queue_with(task("a", "completed"), *tasks, task("late", held=True, needs=["a"]))
    monkeypatch.setattr(changing, "plan", spy := AsyncMock(wraps=plan))

    outcome = await change_many(queue, Change("release"), Selection(), tasks[-1])

    assert (outcome.changed, spy.called) == (2, is_planned)


async def test_a_task_that_another_call_reaches_gets_no_call(queue_with):
    queue = await queue_with(*nightly())
    planned = await plan(queue.preview(), Change("retry"), ["id-upload", "id-prune"])
    assert (planned.ids, planned.refusals) == (["id-upload"], {})


async def test_a_refused_call_is_repeated_after_the_others(queue_with):
    queue = await queue_with(*nightly())
    outcome = await call_each(queue, Change("retry", dependents=False), ["id-prune", "id-upload", "id-dump"])
    assert (outcome.changed, list(outcome.refusals)) == (2, ["id-dump"])


@pytest.mark.parametrize("batch", [1, 500])
async def test_each_selected_task_counts_once_and_later_ones_stay(queue_with, monkeypatch, batch):
    monkeypatch.setattr("durable_queue._operator.changing.BATCH", batch)
    tasks = nightly()
    queue = await queue_with(*tasks, task("late", "failed"))

    outcome = await change_many(queue, Change("retry"), Selection(), tasks[-1])

    assert (outcome.changed, outcome.refusals) == (2, {})
    assert [one.name for one in await queue.get_tasks(status=TaskStatus.FAILED)] == ["late"]


async def test_a_retry_of_all_selected_tasks_keeps_their_delays(queue_with):
    """S6.7."""
    queue = await queue_with(mail := cancelled_mail())

    await change_many(queue, Change("retry"), Selection(), mail)

    [retried] = await queue.get_tasks()
    assert (retried.status, retried.next_attempt_at) == (TaskStatus.PENDING, FUTURE)


async def test_an_error_ends_the_work_and_keeps_the_count(queue_with, monkeypatch):
    tasks = [task(name) for name in "abc"]
    queue, cancel, error = await queue_with(*tasks), DurableQueue.cancel, StorageError("the disk is full")

    async def fail_for_b(self, task_id, **options):
        if task_id == "id-b":
            raise error
        return await cancel(self, task_id, **options)

    monkeypatch.setattr("durable_queue._operator.changing.BATCH", 1)
    monkeypatch.setattr(DurableQueue, "cancel", fail_for_b)
    outcome = await change_many(queue, Change("cancel"), Selection(), tasks[-1])
    assert (outcome.changed, outcome.error) == (1, error)
