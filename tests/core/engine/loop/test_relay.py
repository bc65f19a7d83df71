"""Quick tasks that run ahead of their write end as if each had been stored by itself."""

# ruff: noqa: F811 - the fixtures are imported

import asyncio
import contextvars
import threading
from contextlib import nullcontext
from datetime import timedelta
from functools import wraps
from pathlib import Path

import attrs
import pytest

from durable_queue import (
    DurableQueue,
    FakeQueueClock,
    RateLimit,
    RetryAfter,
    RetryPolicy,
    TaskCompleted,
    TaskContext,
    TaskProgress,
    TaskStarted,
    TaskStatus,
    task,
)
from durable_queue._core.engine.loop import joining, relay
from durable_queue._core.engine.queue_base import engine_of
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue.encryption import Keys, new_key
from durable_queue.errors import StorageError
from tests.core.engine.loop.relay_support import Watched, kind, long_window, new_track  # noqa: F401
from tests.helpers.waiting import eventually, until

AT_ONCE = RetryPolicy.fixed(max_attempts=2, delay=timedelta(0))


async def stored_statuses(track, *numbers):
    """Return what another process would see."""
    return [(await track.storage.get(track.ids[one])).status.value for one in numbers]


def raising(error):
    def scene(_):
        raise error

    return scene


def wrapped(function):
    return wraps(function)(lambda *arguments: function(*arguments))  # noqa: PLW0108 - it makes a plain function


@task(cache=True)
@wrapped
async def text_of(folder: str, number: int) -> str:
    return Path(folder, f"{number}.txt").read_text("utf-8")  # noqa: ASYNC240 - the cache has to see this read


@task
def nothing() -> None: ...


# What runs


@pytest.mark.parametrize("slots", [1, 4])
async def test_quick_tasks_share_a_few_writes(new_track, slots):
    """S36.1, S36.2."""
    async with new_track(600, queue={"max_concurrent_tasks": slots}) as track:
        records = await track.finish()

        assert [one.result for one in records] == sorted(track.ran) == list(range(600))
        assert {one.attempts for one in records} == {1}
        assert all(one.created_at <= one.started_at <= one.updated_at for one in records)
        assert track.passes > 400
        if slots == 1:
            assert track.ran == list(range(600))
            assert track.storage.writes < 30


async def test_the_events_come_in_the_order_of_one_slot(new_track):
    """S36.2: and none comes before its write."""
    async with new_track(50) as track:
        seen = []
        with track.queue.subscribe(TaskStarted, TaskCompleted) as events:
            await track.queue.start()
            while len(seen) < 100:
                seen.append(event := await anext(events))
                if isinstance(event, TaskCompleted):
                    assert (await track.storage.get(event.task_id)).status is TaskStatus.COMPLETED

        expected = [(one, task_id) for task_id in track.ids for one in (TaskStarted, TaskCompleted)]
        assert [(type(one), one.task_id) for one in seen] == expected
        assert track.passes > 40


async def test_each_task_has_its_own_context(new_track):
    """S36.2."""
    variable = contextvars.ContextVar("variable", default="unset")

    def scene(context):
        before = variable.get()
        variable.set("left over")
        return [before, context.task_id, context.attempt]

    async with new_track(20) as track:
        track.scenes = dict.fromkeys(range(20), scene)
        records = await track.finish()

        assert [one.result for one in records] == [["unset", one, 1] for one in track.ids]
        assert track.passes > 15


async def test_functions_and_coroutines_take_turns(tmp_path):
    """S36.1."""
    ran = []

    @task
    def plain(number: int) -> bool:
        ran.append(number)
        return threading.current_thread() is threading.main_thread()

    @task
    async def coroutine(number: int) -> bool:
        ran.append(number)
        return threading.current_thread() is threading.main_thread()

    async with Watched(tmp_path / "queue.db") as storage:
        async with DurableQueue(storage, tasks=[plain, coroutine]) as queue:
            ids = await queue.enqueue_all(
                [(plain if one % 5 < 3 else coroutine).bind(one) for one in range(60)]
            )
            records = await queue.wait_all(ids)

        assert ran == list(range(60))
        assert [one.result for one in records] == [one % 5 >= 3 for one in range(60)]
        assert storage.relay_log.passes > 50


async def test_the_cache_sees_what_a_wrapped_coroutine_reads(tmp_path):
    """S36.2: the wrapper is called in the thread of the relay, and its coroutine in the event loop."""
    for number in range(24):
        (tmp_path / f"{number}.txt").write_text("old", "utf-8")

    async def texts():
        async with (
            Watched(tmp_path / "queue.db") as storage,
            DurableQueue(storage, tasks=[text_of, nothing]) as queue,
        ):
            # Only for two cached calls in a row are the entries read ahead, which a relay needs.
            calls = [
                text_of.bind(str(tmp_path), number) if number % 3 else nothing.bind()
                for number in range(1, 24)
            ]
            records = await queue.wait_all(await queue.enqueue_all(calls))
            return {one.result for one in records} - {None}, storage.relay_log.passes

    found, passes = await texts()
    assert found == {"old"}
    assert passes > 15
    for number in range(24):
        (tmp_path / f"{number}.txt").write_text("edited", "utf-8")
    assert (await texts())[0] == {"edited"}


# What ends a relay


async def test_errors_children_and_bad_values_end_as_usual(new_track):
    """S36.3."""
    async with new_track(60) as track:
        track.scenes = {
            10: raising(KeyError("row")),
            20: lambda _: track.work.bind(-1).output,
            30: lambda _: object(),
            40: lambda context: context.spawn(track.work.bind(-2)) and None,
            50: lambda _: "x" * 1_000_000,
        }
        records = await track.finish()

        assert track.ran == [*range(60), -1, -2]
        failed = {number: one.last_failure for number, one in enumerate(records) if one.last_failure}
        assert {number: (one.error_type, one.kind) for number, one in failed.items()} == {
            10: ("KeyError", "error"),
            30: ("PayloadError", "payload"),
        }
        assert (records[20].result, len(records[50].result)) == (-1, 1_000_000)
        assert {one.attempts for one in records} == {1}
        assert track.passes > 45


async def test_a_payload_that_does_not_fit_fails_only_its_task(new_track):
    """S36.3."""
    async with new_track(20, retries=3) as track:
        stored = await track.storage.get(track.ids[10])
        await track.storage.update(attrs.evolve(stored, payload={"number": "ten"}))
        records = await track.finish()

        assert track.ran == [*range(10), *range(11, 20)]
        assert (records[10].status, records[10].last_failure.kind) == (TaskStatus.FAILED, "payload")
        assert track.passes > 14


async def test_a_slow_task_does_not_hold_back_the_outcomes_before_it(new_track, monkeypatch):
    """S36.3."""
    monkeypatch.setattr(relay, "WINDOW", 0.2)
    may_end = asyncio.Event()
    async with new_track(20) as track:
        track.scenes[10] = lambda _: may_end.wait()
        await track.queue.start()
        await track.queue.wait(track.ids[9], timeout=60)
        await eventually(lambda: stored_statuses(track, 10, 11), ["running", "pending"].__eq__)

        assert track.passes
        may_end.set()
        assert (await track.queue.wait(track.ids[10])).attempts == 1


async def test_a_step_waits_for_the_claim_of_its_task(new_track):
    """S36.3."""
    async with new_track(20) as track:

        async def look():
            return await stored_statuses(track, 9, 10)

        track.scenes[10] = lambda context: context.step("look", look)
        records = await track.finish()

        assert records[10].result == ["completed", "running"]
        assert track.passes > 14


async def test_progress_comes_between_the_start_and_the_end(new_track):
    """S36.3."""
    async with new_track(20) as track:
        track.scenes[10] = lambda context: context.report_progress(0.5)
        seen = []
        with track.queue.subscribe(TaskStarted, TaskProgress, TaskCompleted) as events:
            await track.finish()
            while (event := await anext(events)).task_id != track.ids[12]:
                seen += [type(event)] * (event.task_id == track.ids[10])

        assert seen == [TaskStarted, TaskProgress, TaskCompleted]
        assert track.passes > 14


async def test_outside_work_may_report_before_the_claim_is_stored(new_track):
    """S36.3, S9.3."""
    reports = []

    async def report(reference):
        reporting = track.queue.complete_hand_off(track.ids[10], reference=reference, result="early")
        reports.append(asyncio.create_task(reporting, eager_start=True))

    async with new_track(20) as track:
        track.scenes[10] = lambda context: report(context.hand_off())
        records = await track.finish()

        assert await reports[0] is True
        assert records[10].result == "early"


async def test_a_task_that_runs_is_read_as_running(new_track):
    """S36.2."""

    async def own_status():
        return (await track.queue.get_task(track.ids[10])).status.value

    async with new_track(20) as track:
        track.scenes[10] = lambda _: own_status()

        assert (await track.finish())[10].result == "running"
        assert track.passes > 14


# Changes during a relay


async def test_a_change_takes_effect_before_the_next_task(new_track):
    """S36.4."""
    async with new_track(60) as track:
        queue, ids = track.queue, track.ids
        track.scenes = {
            10: lambda _: queue.cancel(ids[11]),
            20: lambda _: queue.hold(ids[21]),
            30: lambda _: queue.enqueue(track.work.bind(-1), priority=1),
            40: lambda _: queue.pause(),
        }
        await queue.start()
        await queue.wait(ids[40])
        await queue.stop()

        assert track.ran == [*range(11), *range(12, 21), *range(22, 31), -1, *range(31, 41)]
        assert track.passes > 30


async def test_a_task_that_has_run_ahead_cannot_be_cancelled(new_track):
    """S36.4."""
    async with new_track(20) as track:
        track.scenes[10] = lambda _: track.queue.cancel(track.ids[9])
        records = await track.finish()

        assert (records[9].status, records[10].result) == (TaskStatus.COMPLETED, False)


@pytest.mark.parametrize("how", ["cancel", "stop"])
async def test_the_task_that_runs_ahead_is_stopped(new_track, how):
    """S36.4."""
    async with new_track(20) as track:
        track.scenes[10] = lambda context: context.wait_cancelled()
        await track.queue.start()
        await eventually(lambda: 10 in track.ran)
        assert await stored_statuses(track, 9, 10) == ["pending", "pending"]

        if how == "cancel":
            await track.queue.cancel(track.ids[10])
            assert (await track.queue.wait(track.ids[10])).status is TaskStatus.CANCELLED
        else:
            assert await track.queue.stop(grace=0) == [track.ids[10]]
            assert await stored_statuses(track, 9, 10, 11) == ["completed", "pending", "pending"]


async def test_another_connection_is_heard(new_track, tmp_path):
    """S36.4."""
    may_end = asyncio.Event()
    async with new_track(20) as track, DurableQueue(tmp_path / "queue.db", start=False) as other:
        track.scenes[10] = lambda _: may_end.wait()
        await track.queue.start()
        await eventually(lambda: 10 in track.ran)

        assert [await other.cancel(track.ids[one]) for one in (9, 11)] == [False, True]
        may_end.set()
        await track.queue.drain()
        assert track.ran == [*range(11), *range(12, 20)]


async def test_a_task_that_becomes_due_keeps_its_place(new_track):
    """S36.4: also if no timer could fire, because a coroutine has blocked the event loop."""
    async with new_track(20) as track:
        due = await track.queue.enqueue(track.work.bind(-1), priority=1, delay=0.5)
        when = (await track.queue.get_task(due)).next_attempt_at
        track.scenes[10] = lambda context: until(lambda: context.now() > when + timedelta(seconds=0.01))
        await track.finish()

        assert track.ran.index(-1) <= 11


async def test_a_dependent_keeps_its_place(new_track):
    """S36.4."""
    async with new_track(40) as track:
        await track.queue.enqueue(track.work.bind(-1), priority=1, depends_on=[track.ids[20]])
        await track.finish()

        assert track.ran == [*range(21), -1, *range(21, 40)]
        assert track.passes > 30


async def test_the_dependencies_of_one_task_form_a_relay(new_track):
    """S36.1."""
    async with new_track(40) as track:
        await track.queue.enqueue(track.work.bind(-1), priority=1, depends_on=track.ids)
        await track.finish()

        assert track.ran == [*range(40), -1]
        assert track.passes > 30


@pytest.mark.parametrize("as_input", [False, True])
async def test_another_connection_knows_that_a_key_has_begun(new_track, tmp_path, as_input):
    """S36.1, S2.3: otherwise it would drop the call that is to follow."""

    @task
    def total(numbers: list[int]) -> None: ...

    may_end, options = asyncio.Event(), {"deduplication_key": "key", "deduplicate_running": False}
    async with new_track(20) as track:
        track.queue.register(total)
        call = (
            total.bind([track.work.bind(-one).output for one in range(1, 20)])
            if as_input
            else track.work.bind(-1)
        )
        first = await track.queue.enqueue(call, **options)
        track.scenes[-1] = lambda _: may_end.wait()
        await track.queue.start()
        await eventually(lambda: -1 in track.ran)
        async with DurableQueue(tmp_path / "queue.db", tasks=[track.work, total], start=False) as other:
            second = await other.enqueue(total.bind([]) if as_input else call, **options)
        may_end.set()

        assert second != first
        assert track.passes > 15


async def test_the_inputs_of_a_call_form_a_relay(new_track):
    """S36.1."""

    @task
    def total(numbers: list[int]) -> int:
        return sum(numbers)

    async with new_track(0) as track:
        track.queue.register(total)
        track.ids = [
            await track.queue.enqueue(total.bind([track.work.bind(one).output for one in range(40)]))
        ]

        assert (await track.finish())[0].result == sum(range(40))
        assert track.passes > 30


# Who takes part


async def test_retries_priorities_groups_and_keys_take_part(new_track):
    """S36.1."""
    async with new_track(0) as track:
        for number in range(40):
            call = track.work.bind(number)
            options = {
                "group": "all",
                "priority": 3,
                "key": f"key {number}",
                "retry_policy": AT_ONCE,
            }
            track.ids.append(await track.queue.enqueue(call, **options))
        track.scenes[20] = lambda context: 1 // (context.attempt - 1)
        records = await track.finish()

        assert track.ran == [*range(21), *range(20, 40)]
        assert [one.attempts for one in records] == [1] * 20 + [2] + [1] * 19
        assert track.passes > 35


@pytest.mark.parametrize(
    ("options", "queue"),
    [
        ({"rerun_interrupted": False}, {}),
        ({"cache_by": lambda number: f"row {number}"}, {}),
        ({"timeout": 60}, {}),
        ({"max_concurrent": 1}, {}),
        ({"rate_limit": RateLimit(1000, per=1)}, {}),
        ({}, {"relay": False}),
        ({}, {"rerun_interrupted": False}),
        ({}, {"max_interruptions": 0}),
        ({}, {"middleware": [lambda _: nullcontext()]}),
        ({}, {"encryption": Keys([new_key()])}),
        ({}, {"clock": FakeQueueClock()}),
    ],
    ids="".join,
)
async def test_these_have_each_claim_synced(new_track, tmp_path, options, queue):
    """S36.5."""
    async with new_track(20, queue=queue, **options) as track:
        await track.finish()

        assert (track.ran, track.passes) == (list(range(20)), 0)
        assert not (tmp_path / "queue.db-relay").exists()


async def test_a_task_with_a_limit_ends_the_relay_of_others(new_track):
    """S36.5."""
    async with new_track(20) as track:
        expired = await track.queue.enqueue(track.work.bind(-1), expires_in=0.2)
        await track.fill(20)
        limit = (await track.queue.get_task(expired)).expires_at
        track.scenes[19] = lambda context: until(lambda: context.now() > limit)
        await track.finish()

        assert track.ran == [*range(20), *range(20)]
        assert track.passes > 30


async def test_a_rate_of_another_type_does_not_matter(new_track):
    """S36.5."""

    @task
    def other() -> None: ...

    async with new_track(20) as track:
        track.queue.register(other)
        track.queue.add_rate_limit("others", RateLimit(1, per=60), types=[other])
        await track.finish()
        assert track.passes > 15

        before = track.passes
        track.queue.add_rate_limit("all", RateLimit(1000, per=1))
        await track.fill(20)
        await track.queue.drain()
        assert track.passes == before


async def test_a_pause_keeps_only_its_own_type_out(new_track):
    """S36.5."""

    @task(retries=1)
    def throttled(number: int) -> None:
        if number == 0 and TaskContext.current().attempt == 1:
            raise RetryAfter(0.001)

    async with new_track(0) as track:
        track.queue.register(throttled)
        track.ids = [await track.queue.enqueue(throttled.bind(0))]
        await track.finish()
        await track.queue.wait_all(
            await track.queue.enqueue_all([throttled.bind(one) for one in range(1, 20)])
        )
        assert track.passes == 0

        await track.fill(20)
        await track.queue.drain()
        assert track.passes > 15


async def test_a_hook_has_to_allow_the_relay(new_track):
    """S36.5."""

    async def hook(_): ...

    async with new_track(20) as track:
        engine_of(track.queue).writer.call_before_writes(hook)
        await track.finish()

        assert track.passes == 0


def test_only_listed_options_of_a_type_are_harmless():
    """S36.5: the names in the list are those of fields, so that a renamed option keeps the relay off."""
    assert {field.name for field in attrs.fields(TaskType)} > joining._HARMLESS_FIELDS


# Faults


@pytest.mark.parametrize("fault", ["refused", "reply lost", "locked"])
async def test_a_failed_write_repeats_nothing(new_track, fault):
    """S36.6."""
    failures = []

    async def around_write(apply, changes):
        # The write of the relay and the next two, which have its claims.
        fails = (failures or len(changes) > 5) and len(failures) < 3
        if not fails or fault == "reply lost":
            await apply(changes)
        if fails:
            failures.append(len(changes))
            raise StorageError("no", kind="locked" if fault == "locked" else "other")

    async with new_track(40, queue={"storage_retry_delay": 0.001}) as track:
        track.storage.around_write = around_write
        records = await track.finish()

        assert [one.result for one in records] == track.ran == list(range(40))
        assert {one.attempts for one in records} == {1}
        assert failures[0] > 30


async def test_what_a_stop_cannot_store_is_stored_by_the_next_start(new_track, tmp_path, monkeypatch):
    """S36.6."""
    monkeypatch.setattr(
        "durable_queue._core.engine.lifecycle.lifecycle.CLEANUP_GRACE", timedelta(seconds=0.01)
    )

    def break_storage(_):
        track.storage.around_write = refuse

    async with new_track(20, queue={"storage_retry_delay": 0.001}) as track:
        track.scenes[10] = break_storage
        await track.queue.start()
        await eventually(lambda: 19 in track.ran)
        await track.queue.stop(grace=0)
        assert await stored_statuses(track, 10) == ["pending"]

        track.storage.around_write = None
        await track.finish()
        assert track.ran == [*range(20), 19]


async def refuse(*_):
    raise StorageError("no", kind="locked")


async def test_a_read_does_not_wait_for_a_claim_that_is_refused(new_track):
    """S36.2."""
    may_end = asyncio.Event()
    async with new_track(20, queue={"storage_retry_delay": 0.001}) as track:
        track.scenes[10] = lambda _: may_end.wait()
        await track.queue.start()
        await eventually(lambda: 10 in track.ran)
        track.storage.around_write = refuse

        assert (await track.queue.get_task(track.ids[10])).status is TaskStatus.PENDING
        track.storage.around_write = None
        may_end.set()


async def test_a_cancel_after_a_failed_write_stops_no_other_task(new_track):
    """S36.6."""
    may_end = asyncio.Event()
    async with new_track(20, queue={"storage_retry_delay": 0.3}) as track:
        track.scenes[10] = lambda _: may_end.wait()
        await track.queue.start()
        await eventually(lambda: 10 in track.ran)
        track.storage.around_write = refuse
        await track.queue.get_task(track.ids[10])
        track.storage.around_write = None
        await track.queue.cancel(track.ids[9], force=True)
        may_end.set()
        await track.queue.drain()

        assert await stored_statuses(track, 9, 10, 19) == ["completed"] * 3
        assert track.ran == list(range(20))


@pytest.mark.parametrize("kind", ["plain"])
async def test_a_stopped_queue_that_keeps_the_lock_knows_what_has_run(new_track, monkeypatch):
    """S36.6."""
    monkeypatch.setattr(
        "durable_queue._core.engine.lifecycle.lifecycle.CLEANUP_GRACE", timedelta(seconds=0.01)
    )
    may_end = threading.Event()
    async with new_track(20, queue={"storage_retry_delay": 0.001}) as track:
        track.scenes[10] = lambda _: may_end.wait()
        await track.queue.start()
        await eventually(lambda: 10 in track.ran)
        track.storage.around_write = refuse
        await track.queue.stop(grace=0)
        track.storage.around_write = None
        try:
            assert await track.queue.cancel(track.ids[5]) is False
            assert await stored_statuses(track, 5, 10) == ["completed", "running"]
        finally:
            may_end.set()


async def test_a_log_that_cannot_be_made_only_costs_speed(new_track, tmp_path):
    """S36.7."""
    async with new_track(20) as track:
        await track.queue.start(paused=True)
        (tmp_path / "queue.db-relay").mkdir()
        await track.queue.resume()
        await track.queue.drain()

        assert (track.ran, track.passes) == (list(range(20)), 0)
