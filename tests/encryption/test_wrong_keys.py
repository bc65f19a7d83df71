"""Programs with other keys than their storage, or with none."""

import json

import pytest

from durable_queue import DecryptionError, EncryptionError, QueueStorageFailure, RunState, TaskStateError
from durable_queue.storage import KeysInUse
from durable_queue.testing import advance, run_until_idle
from tests.core.engine.common import HOUR, assert_task, run_all
from tests.encryption import support
from tests.encryption.support import SECRET, TASKS, both, echo, join, new, old, other, throw

pytestmark = [pytest.mark.medium, pytest.mark.parametrize("storage", ["memory", "sqlite"], indirect=True)]

wrong_keys = pytest.mark.parametrize(
    ("keys", "has"), [(None, "has no key"), (other, f"has only {other.ids[0]}")], ids=["none", "other"]
)


@pytest.fixture
def make(make_queue):
    return lambda keys, **options: make_queue(tasks=TASKS, encryption=keys, **options)


@wrong_keys
async def test_no_call_adds_contents_without_the_key(make, storage, keys, has):
    """S27.4."""
    async with make(old) as right:
        task_id = await right.enqueue(support.hand_off.bind("a"))
        await right.schedule("hourly", echo.bind("a"), every=HOUR)
        await run_until_idle(right)
    before, wrong = await storage.get_all(), make(keys)

    for call in (
        wrong.start,
        lambda: wrong.enqueue(echo.bind(SECRET)),
        lambda: wrong.schedule("hourly", echo.bind(SECRET), every=HOUR),
        lambda: wrong.schedule("hourly", lambda at: echo.bind(SECRET), every=HOUR),
        lambda: wrong.complete_hand_off(task_id, reference="reference", result=SECRET),
        lambda: wrong.fail_hand_off(task_id, SECRET, reference="reference"),
    ):
        with pytest.raises(
            EncryptionError, match=f"encrypted with the key {old.ids[0]}, and this program {has}"
        ):
            await call()

    assert (await storage.get_all(), wrong.run_state) == (before, RunState.IDLE)
    await make(old).start()


@wrong_keys
async def test_a_standby_is_refused_before_it_is_needed(make, keys, has):
    """S27.4."""
    await make(old).start()

    with pytest.raises(EncryptionError, match=has):
        await make(keys, standby=True).start()


async def test_a_consumer_needs_every_key_in_use(make):
    """S27.4."""
    await make(old).enqueue(echo.bind("a"))
    await make(both).enqueue(echo.bind("a"))

    for keys, lacks in (old, new), (new, old):
        with pytest.raises(EncryptionError, match=f"encrypted with the key {lacks.ids[0]},"):
            await make(keys).start()


async def test_encryption_does_not_begin_beside_a_consumer_without_keys(make, storage):
    """S27.4."""
    plain, producer = make(None), make(old)
    await plain.start()

    with pytest.raises(EncryptionError, match="restart that program with encryption= first"):
        await producer.enqueue(echo.bind(SECRET))

    assert await plain.result(await plain.enqueue(echo.bind("a"))) == "a"
    await plain.stop()
    assert (await storage.get(await producer.enqueue(echo.bind(SECRET)))).is_encrypted


async def test_a_producer_enqueues_with_a_key_that_the_consumer_has(make):
    """S27.4, S27.7."""
    consumer, early, late = make(old), make(both), make(old)
    await consumer.start()
    assert await consumer.result(await early.enqueue(echo.bind("a"))) == "a"

    await consumer.close()
    consumer = make(both)
    await consumer.start()
    assert await consumer.result(await late.enqueue(echo.bind("b"))) == "b"

    await consumer.reencrypt()
    assert await consumer.result(await early.enqueue(echo.bind("c"))) == "c"
    with pytest.raises(EncryptionError, match=f"encrypted with the key {new.ids[0]}"):
        await late.enqueue(echo.bind("d"))
    assert {task.result for task in await make(new).get_tasks()} == {"a", "b", "c"}


async def test_a_queue_that_once_had_the_right_key_writes_nothing_with_it_after_a_rotation(make):
    """S27.7: a storage checks only inserts."""
    stale = make(old)
    task_id = await stale.enqueue(echo.bind("a"))
    rotating = make(both)
    await rotating.reencrypt()

    with pytest.raises(EncryptionError):
        await stale.schedule("hourly", echo.bind("a"), every=HOUR)
    assert (await make(new).get_task(task_id)).payload == {"text": "a"}


@pytest.mark.parametrize("keys", [None, other], ids=["none", "other"])
async def test_a_program_without_the_key_lists_explains_retries_and_cancels(make, keys):
    """S27.5."""
    async with make(old) as right:
        failed = await right.enqueue(throw.bind(SECRET))
        done, late = (
            await right.enqueue(echo.bind(SECRET)),
            await right.enqueue(echo.bind(SECRET), delay=HOUR),
        )
        await run_until_idle(right)
    keyless = make(keys)

    explained = await keyless.explain(failed)
    await keyless.retry(failed)
    await keyless.cancel(late)

    assert ("ValueError" in str(explained), explained.failure.is_encrypted) == (True, True)
    assert SECRET not in json.dumps([task.to_json() for task in await keyless.get_tasks()])
    with pytest.raises(DecryptionError, match=r"and this program has (no key|only)"):
        await keyless.result(done)
    tasks = await make(old).get_tasks()
    assert [(task.status.value, task.payload) for task in tasks] == [
        (status, {"text": SECRET}) for status in ("pending", "completed", "cancelled")
    ]
    assert tasks[0].last_failure.error == SECRET


async def test_a_program_without_a_key_keeps_the_outputs_that_are_needed(make):
    """S27.5, S23.9."""
    async with make(old) as right:
        source = echo.bind("a").options(key="k")
        await right.enqueue(join.bind([source.output]), delay=HOUR)
        source_id = await right.enqueue(source)
        await run_until_idle(right)

    with pytest.raises(TaskStateError, match="needs its output"):
        await make(None).delete(source_id)


async def test_a_schedule_goes_on_after_a_run_is_cancelled_without_a_key(make, clock):
    """S27.2, S27.5: the payload of a run belongs to its schedule."""
    right = make(old)
    first = (await right.schedule("hourly", echo.bind(SECRET), every=HOUR)).task_id

    await make(None).cancel(first)
    await right.start()
    await advance(right, clock, 2 * HOUR)

    assert [(task.status.value, task.payload, task.result) for task in await right.get_tasks()] == [
        ("cancelled", {"text": SECRET}, None),
        ("completed", {"text": SECRET}, SECRET),
        ("pending", {"text": SECRET}, None),
    ]


async def test_the_payload_of_a_schedule_decrypts_in_no_other(make, storage):
    """S27.2."""
    right = make(old)
    runs = [(await right.schedule(name, echo.bind(name), every=HOUR)).task_id for name in "ab"]
    await make(None).cancel(runs[1])

    await support.alter(storage, runs[1], payload=(await storage.get(runs[0])).payload_text)

    assert (await right.get_task(runs[1])).is_encrypted


async def test_a_parent_whose_last_child_ends_without_a_key_completes_at_the_next_start(make):
    """S27.5."""
    right, keyless = make(old), make(None)
    parent = await right.enqueue(support.tolerant.bind(SECRET))
    await run_all(right)
    await right.stop()
    [child] = await keyless.get_tasks(name="late")

    await keyless.cancel(child.id)

    assert "is parked" in str(await keyless.explain(parent))
    assert await keyless.release(parent) == 0
    await run_all(right)
    assert_task(
        await right.get_task(parent), "completed", result=[SECRET, "none"], held=False, last_failure=None
    )


@pytest.mark.parametrize("ending", ["completed", "cancelled"])
@pytest.mark.parametrize(
    "calls", ["hold park", "park hold", "hold park release", "park hold release", "hold park release hold"]
)
async def test_a_hold_and_the_parking_of_a_parent_leave_each_other_alone(make, calls, ending):
    """S27.5, S14.7: the next start still finds the parent, and a retry would still be held."""
    right, keyless = make(old), make(None)
    parent = await right.enqueue(support.tolerant.bind(SECRET))
    await run_all(right)
    await right.stop()
    [child] = await keyless.get_tasks(name="late")

    for index, call in enumerate(calls.split()):
        answer = await (keyless.cancel(child.id) if call == "park" else getattr(keyless, call)(parent))
        # A hold reaches the child too, as long as that is not cancelled.
        assert answer == (2 if (index, call) == (0, "hold") else 1)

    assert "is parked" in str(await keyless.explain(parent))
    await (keyless.cancel(parent) if ending == "cancelled" else run_all(right))
    assert_task(await right.get_task(parent), ending, held=not calls.endswith("release"), failures=())


async def test_a_run_from_before_encryption_is_cancelled_without_a_key(make):
    """S27.5."""
    run = (await make(None).schedule("hourly", echo.bind("a"), every=HOUR)).task_id
    await make(old).enqueue(echo.bind("b"))

    await make(None).cancel(run)

    assert [schedule.task_id != run for schedule in await make(old).schedules()] == [True]


async def test_a_consumer_without_keys_that_has_missed_the_first_key_parks_what_adds_tasks(
    make, storage, clock
):
    """S27.5: it has started just as another program put that key into use."""
    plain = make(None)
    parent, other_task = await plain.enqueue_all([support.fan_out.bind("a"), echo.bind("b")])
    await plain.start(paused=True)
    await storage.set_keys_in_use(KeysInUse(frozenset(old.ids)), KeysInUse())

    await plain.resume()
    await advance(plain, clock, HOUR)

    assert_task(await plain.get_task(parent), "pending", hold_reason="parked", attempts=0)
    assert await plain.result(other_task) == "b"


async def test_a_standby_that_has_come_to_lack_a_key_names_it(make, clock, caplog):
    """S27.4."""
    consumer, standby = make(old), make(old, standby=True)
    await consumer.start()
    await standby.start()
    await consumer.stop()
    await make(both).enqueue(echo.bind("a"))

    with standby.subscribe(QueueStorageFailure) as failures:
        clock.advance(1)
        await anext(failures)

    assert f"cannot take over: the storage is encrypted with the key {new.ids[0]}" in caplog.text


@pytest.mark.parametrize("keys", [None, other, both], ids=["none", "other", "newer"])
async def test_reschedule_needs_no_key(make, storage, keys):
    """S6.12, S6.13, S6.14, S27.5: an extra run has the payload of its schedule as that is stored."""
    right, holder = make(both), make(keys)
    planned = await make(old).schedule("hourly", echo.bind(SECRET), every=HOUR)
    root = await right.enqueue(join.bind([echo.bind(SECRET).output]), delay=HOUR)

    await holder.reschedule(root, delay=0, priority=1)
    extra = await holder.reschedule(planned.task_id, delay=0)

    assert all(task.is_encrypted for task in await storage.get_all())
    await run_all(right)
    assert (await right.get_task(extra)).result == SECRET
    assert [(task.status.value, task.priority) for task in await right.get_tasks()] == [
        ("pending", 0),
        *[("completed", 1)] * 2,
        ("completed", 0),
    ]


async def test_an_extra_run_survives_a_rotation(make):
    """S6.14."""
    planned = await make(old).schedule("hourly", echo.bind(SECRET), every=HOUR)
    extra = await make(None).reschedule(planned.task_id, delay=0)

    await make(both).reencrypt()

    async with make(new) as queue:
        assert await queue.result(extra) == SECRET


async def test_no_plain_extra_run_is_added_to_an_encrypted_store(make, storage):
    """S6.14, S27.4: the schedule is older than the encryption."""
    planned = await make(None).schedule("hourly", echo.bind("a"), every=HOUR)
    await make(old).enqueue(echo.bind("b"))

    with pytest.raises(EncryptionError, match="has no key"):
        await make(None).reschedule(planned.task_id, delay=0)

    assert (await storage.get(await make(old).reschedule(planned.task_id, delay=0))).is_encrypted


@pytest.mark.parametrize(("keys", "is_outdated"), [(old, False), (None, True), (other, True)])
async def test_equal_arguments_count_as_different_without_their_key(make, keys, is_outdated):
    """S6.16."""
    ids = []
    async with make(old) as queue:
        for group in "first", "second":
            ids.append(
                await queue.enqueue(throw.bind(SECRET), deduplication_key="k", replace=True, group=group)
            )
            await queue.drain()
    operator = make(keys)

    assert (await operator.explain(ids[0])).outdated_by == (ids[1] if is_outdated else None)
    assert await operator.retry_group("first") == (0 if is_outdated else 1)


async def test_the_arguments_of_a_cancelled_task_are_compared_as_plain_text(make):
    """S22.6."""
    queue = make(old)
    await queue.cancel(task_id := await queue.enqueue(echo.bind(SECRET), key="k"))

    await queue.enqueue(echo.bind(SECRET), key="k")
    assert_task(await queue.get_task(task_id), "cancelled")

    await queue.enqueue(echo.bind("other"), key="k")
    assert_task(await queue.get_task(task_id), "pending", payload={"text": "other"})
