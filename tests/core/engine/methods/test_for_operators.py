"""What tools need of a queue: finding tasks, their neighbours, and dry runs."""

from datetime import timedelta

import pytest

from durable_queue import TaskStateError, TaskStatus
from tests.core.engine.common import run_all
from tests.core.engine.handlers import fail, succeed
from tests.helpers.support import Other, Work


@pytest.fixture
async def queue(make_queue):
    """Idle, with "a1" completed, "b1" failed, and its dependents "ab1" and "c_%" cancelled."""
    queue = make_queue(work=succeed, other=fail, id_generator=iter(["a1", "b1", "ab1", "c_%"]).__next__)
    await queue.enqueue_all([Work(), Other()], group="g")
    await queue.enqueue_all([Work(), Work()], depends_on=["b1"], name="mail")
    await run_all(queue)
    await queue.stop()
    return queue


@pytest.mark.parametrize(
    ("text", "ids"),
    [("b1", ["b1"]), ("mail", ["c_%", "ab1"]), ("1", ["ab1", "b1", "a1"]), ("%", ["c_%"]), ("B1", [])],
)
async def test_a_task_is_found_by_id_then_name_then_the_end_of_its_id(queue, text, ids):
    assert [task.id for task in await queue.find_tasks(text)] == ids
    assert len(await queue.find_tasks(text, limit=1)) == len(ids[:1])


async def test_dependents_and_the_counts_of_a_group(queue):
    assert [task.id for task in await queue.dependents("b1")] == ["ab1", "c_%"]
    assert len(await queue.dependents("b1", limit=1)) == 1
    assert await queue.counts(group="g") == dict.fromkeys(TaskStatus, 0) | {
        TaskStatus.COMPLETED: 1,
        TaskStatus.FAILED: 1,
    }


async def test_a_preview_tells_what_the_calls_then_do(queue):
    """S6.10."""

    async def calls(target):
        with pytest.raises(TaskStateError):
            await target.retry("ab1")
        return [
            await target.retry("b1", dependents=True),
            await target.hold(group="g"),
            await target.release("b1"),
            await target.cancel("ab1"),
            await target.cancel_group("g"),
            await target.purge(),
        ]

    before, preview = await queue.get_tasks(), queue.preview()
    answers = await calls(preview)
    assert await queue.get_tasks() == before
    assert await calls(queue) == answers == ["b1", 1, 1, True, 1, 1]
    assert preview.changes == {task.id: await queue.get_task(task.id) for task in before}


async def test_a_preview_tells_what_reschedule_then_does(queue, clock):
    """S6.10."""
    await queue.retry("b1")
    before, preview = await queue.get_task("b1"), queue.preview()
    options = {"run_at": clock.now() + timedelta(hours=1), "priority": 3}

    for target in preview, queue:
        assert await queue.get_task("b1") == before
        with pytest.raises(TaskStateError, match="has completed"):
            await target.reschedule("a1", delay=0)
        with pytest.raises(ValueError, match="not both"):
            await target.reschedule("b1", delay=5, **options)
        assert await target.reschedule("b1", **options) == "b1"

    assert preview.changes == {"b1": await queue.get_task("b1")} != {"b1": before}


async def test_a_preview_keeps_each_extra_run(make_queue):
    """S6.10."""
    queue = make_queue(work=succeed)
    for name in "first", "second":
        await queue.schedule(name, Work(), every=timedelta(hours=1))
    preview = queue.preview()

    ids = [await preview.reschedule(one.task_id, delay=0) for one in await queue.schedules()]

    assert ids == list(preview.changes) == ["extra run", "extra run 2"]


async def test_held_tasks_and_the_way_to_reopen_one_are_data(queue):
    assert (await queue.explain("ab1")).retries == ("b1",)
    await queue.retry("b1", dependents=True)
    for task_id in ("ab1", "c_%"):
        await queue.hold(task_id)
    await queue.cancel("c_%")
    assert [task.id for task in await queue.get_tasks(only_held=True)] == ["ab1"]
    assert await queue.get_tasks(only_held=True, name="other") == []


async def test_a_release_also_frees_a_task_that_has_ended_while_held(queue):
    """S14.7: or its retry would wait for a second release."""
    await queue.retry("b1")
    await queue.hold(group="g")
    await queue.cancel("b1")
    assert await queue.release(group="g") == 0
    assert not (await queue.get_task(await queue.retry("b1"))).held


async def test_a_very_wide_join_is_explained_without_a_count(make_queue, monkeypatch):
    monkeypatch.setattr("durable_queue._core.rules.explaining.MAX_COUNTED", 2)
    queue = make_queue(work=succeed)
    ids = await queue.enqueue_all([Work()] * 5)
    join = await queue.enqueue(Work(), depends_on=ids)
    await queue.hold(ids[0])
    await run_all(queue)
    assert f"its many dependencies, among them task {ids[0]!r}" in str(await queue.explain(join))
