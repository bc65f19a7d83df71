"""A queue that waits for the consumer claim."""

import asyncio
import logging
from pathlib import Path
from unittest.mock import patch

import pytest

from durable_queue import QueueInUseError, QueueStateError, QueueStorageFailure, RunState, StorageError
from durable_queue.testing import crash
from tests.core.engine.common import HOUR, assert_task, in_process, settle, started, with_mailbox
from tests.core.engine.handlers import Handler, Threaded, succeed
from tests.core.engine.two_programs import POLL
from tests.helpers.platforms import removes_open_files
from tests.helpers.support import Work
from tests.helpers.waiting import eventually

pytestmark = pytest.mark.medium


@pytest.fixture
def standby(make_queue):
    return make_queue(work=succeed, standby=True, rerun_interrupted=True)


async def test_a_standby_takes_over_and_recovers(queue, standby, handler, clock, caplog):
    """S19.1: a wait that began before goes on."""
    caplog.set_level(logging.INFO, "durable_queue")
    task_id = await started(queue, handler)
    await standby.start()
    assert standby.run_state is RunState.STANDBY
    waiting = asyncio.create_task(standby.wait(task_id))
    await settle()
    await crash(queue)
    clock.advance(POLL)
    assert_task(await waiting, "completed", interruptions=1)
    assert caplog.messages == ["the consumer has gone, and this standby has taken over"]


async def test_one_of_several_wins_and_the_others_wait_on(make_queue, clock):
    """S19.1: each as it was started, here paused."""
    queues = [make_queue(standby=True) for _ in range(3)]
    for queue in queues:
        await queue.start(paused=True)
    while queues:
        await eventually(
            lambda: all(one.background_timers or one.run_state is RunState.PAUSED for one in queues)
        )
        [winner] = [queue for queue in queues if queue.run_state is not RunState.STANDBY]
        assert winner.run_state is RunState.PAUSED
        await winner.close()
        queues.remove(winner)
        clock.advance(POLL)


async def test_the_start_of_a_standby_waits_for_the_server(make_queue, flaky, monkeypatch):
    """S19.1: in real time, and not for a server that refuses the login."""
    monkeypatch.setattr("durable_queue._core.engine.lifecycle.server_wait.PAUSE", 0.001)
    queue = make_queue(storage=flaky, standby=True)
    flaky.fail("acquire_consumer", error=StorageError("wrong password", kind="login_refused"))
    with pytest.raises(StorageError, match="wrong password"):
        await queue.start()
    flaky.fail("acquire_consumer", times=3, error=StorageError("away", kind="unreachable"))
    await queue.start()
    assert queue.run_state is RunState.RUNNING


@pytest.mark.parametrize("end", ["stop", "close"])
async def test_a_start_that_waits_for_the_server_can_be_ended(make_queue, flaky, monkeypatch, caplog, end):
    """S19.1: and no second start gets past it."""
    monkeypatch.setattr("durable_queue._core.engine.lifecycle.server_wait.PAUSE", 0.02)
    monkeypatch.setattr("durable_queue._core.engine.lifecycle.server_wait.PATIENCE", 3600)
    queue = make_queue(storage=flaky, standby=True)
    flaky.fail_until_cleared("acquire_consumer", error=StorageError("away", kind="unreachable"))
    starting = asyncio.create_task(queue.start())
    await eventually(lambda: caplog.messages)
    with pytest.raises(QueueStateError, match="being started"):
        await queue.start()
    await getattr(queue, end)()
    with pytest.raises(StorageError, match="away"):
        await starting
    assert queue.run_state is RunState.IDLE


@pytest.mark.parametrize("end", ["stop", "close"])
async def test_a_standby_ends_at_once(queue, standby, end):
    """S19.2."""
    await queue.start()
    await standby.start()
    for verb in (standby.drain, standby.pause, standby.resume, standby.start):
        with pytest.raises(QueueStateError, match="standby"):
            await verb()
    await getattr(standby, end)()
    assert (standby.run_state, standby.background_timers) == (RunState.IDLE, [])


@in_process
async def test_without_a_mailbox_a_standby_waits_but_changes_nothing(queue, standby, handler):
    task_id = await started(queue, handler)
    await standby.start()
    with pytest.raises(QueueInUseError):
        await standby.cancel(task_id)
    waiting = asyncio.create_task(standby.result(task_id))
    await settle()
    handler.released.set()
    assert await waiting == "done"


async def test_a_stop_during_a_take_over_starts_nothing(queue, make_queue, flaky, clock):
    standby = make_queue(storage=flaky, work=succeed, standby=True)
    await queue.start()
    await standby.start()
    await queue.stop()
    task_id, gate = await standby.enqueue(Work()), flaky.gate("get_by_status")
    clock.advance(POLL)
    await gate.reached()
    asyncio.get_running_loop().call_soon(gate.release)
    await standby.stop()
    assert_task(await standby.get_task(task_id), "pending")
    await queue.start()


async def test_a_take_over_that_fails_is_reported_and_repeated(queue, make_queue, flaky, clock):
    standby = make_queue(storage=flaky, work=succeed, standby=True)
    await queue.start()
    await standby.start()
    await queue.stop()
    flaky.fail("get_by_status")
    with standby.subscribe(QueueStorageFailure) as failures:
        clock.advance(POLL)
        assert ((await anext(failures)).operation, standby.run_state) == ("start", RunState.STANDBY)
    clock.advance(POLL)
    assert_task(await standby.wait(await standby.enqueue(Work())), "completed")


@removes_open_files
@pytest.mark.parametrize("was_standby", [True, False])
async def test_a_lost_claim_leads_back_to_standby(programs, clock, monkeypatch, was_standby):
    """S19.2: the second queue stands for an earlier release, which looks only at the lock file."""
    monkeypatch.setattr("durable_queue_sqlite._file.folder_lock.FolderLock.is_locked", lambda _: False)
    first, second = await programs.open(standby=was_standby), await programs.open()
    first.register(Work, succeed)
    await first.start()
    await first.drain()
    await asyncio.to_thread(Path(f"{programs.path}.lock").unlink)
    await second.start()
    with first.subscribe(QueueStorageFailure) as failures:
        clock.advance(POLL)
        assert ((await anext(failures)).is_final, first.run_state) == (False, RunState.STANDBY)
    await second.stop()
    clock.advance(POLL)
    assert_task(await first.wait(await first.enqueue(Work())), "completed")


async def test_what_a_standby_was_told_counts_after_its_take_over(queue, standby, clock):
    """S19.1: `resume` after a paused start, and the function of a schedule."""
    queue.register(Work, succeed)
    await queue.schedule("hourly", lambda at: Work(at.hour), every=HOUR)
    await queue.start()
    await standby.start(paused=True)
    await standby.resume()
    planned = await standby.schedule("hourly", lambda at: Work(at.hour), every=HOUR)
    assert await queue.schedules() == [planned]
    await queue.stop()
    clock.advance(HOUR)
    await standby.wait(planned.task_id)
    assert [task.payload["n"] for task in await standby.get_tasks()] == [1, 2]


async def test_a_standby_may_declare_a_function_before_its_start(queue, standby):
    """S19.3."""
    queue.register(Work, succeed)
    planned = await queue.schedule("hourly", lambda at: Work(), every=HOUR)
    await queue.start()

    assert await standby.schedule("hourly", lambda at: Work(), every=HOUR) == planned


async def test_a_standby_waits_a_moment_for_the_consumer_to_declare_its_schedule(queue, standby):
    """S19.3: two copies of a program start together."""
    queue.register(Work, succeed)
    await queue.start()
    await standby.start()
    declaring = asyncio.create_task(standby.schedule("hourly", lambda at: Work(), every=HOUR))
    await settle()
    assert not declaring.done()

    planned = await queue.schedule("hourly", lambda at: Work(), every=HOUR)

    assert await declaring == planned


@pytest.mark.parametrize(
    "wanted", [{"name": "other"}, {"every": 2 * HOUR}, {"expires_in": HOUR}], ids=lambda one: next(iter(one))
)
async def test_a_standby_cannot_give_a_function_other_times(queue, standby, monkeypatch, wanted):
    """S19.3."""
    monkeypatch.setattr("durable_queue._core.engine.methods.schedules.TRIES", 1)
    queue.register(Work, succeed)
    declared = {"name": "hourly", "task": lambda at: Work(), "every": HOUR}
    planned = await queue.schedule(**declared)
    await queue.start()
    await standby.start()

    with pytest.raises(QueueInUseError, match=r"the consumer has no schedule .* with these times"):
        await standby.schedule(**declared | wanted)
    assert await queue.schedules() == [planned]


@removes_open_files
@pytest.mark.parametrize("make_handler", [Threaded, lambda: Handler(swallows=1)], ids=["thread", "coroutine"])
async def test_no_take_over_while_a_handler_from_before_the_lost_lock_runs(
    programs, clock, monkeypatch, make_handler
):
    """S19.2: its task would run twice at once."""
    monkeypatch.setattr("durable_queue_sqlite._file.folder_lock.FolderLock.is_locked", lambda _: False)
    first, second = await programs.open(standby=True), await programs.open(rerun_interrupted=True)
    handler = make_handler()
    task_id = await started(first, handler, rerun_interrupted=True)
    await settle()
    await asyncio.to_thread(Path(f"{programs.path}.lock").unlink)
    await second.start(paused=True)
    clock.advance(POLL)
    await eventually(lambda: first.run_state is RunState.STANDBY)
    await second.stop()

    try:
        for _ in range(10):
            clock.advance(POLL)
            await settle()
        assert (first.run_state, len(handler.contexts)) == (RunState.STANDBY, 1)
    finally:
        handler.released.set()
    await eventually(lambda: clock.advance(POLL) or first.run_state is RunState.RUNNING)
    assert_task(await first.wait(task_id), "completed")
    assert len(handler.contexts) == 2


@with_mailbox
@pytest.mark.parametrize("looks", [0, 2], ids=["ends before the first look", "is seen twice"])
async def test_a_standby_waits_for_a_call_that_has_the_lock(queue, standby, storage, clock, looks):
    """S19.1: the clock does not move again, so this is the same try."""
    await queue.start()
    await standby.start()
    await queue.close()
    await storage.borrow_consumer()
    read_holder, holders = storage.consumer_mailbox.consumer, []

    async def look():
        if len(holders) == looks:
            await storage.release_consumer()
        holders.append(await read_holder())
        return holders[-1]

    with patch.object(storage.consumer_mailbox, "consumer", look):
        clock.advance(POLL)
        await eventually(lambda: standby.run_state is RunState.RUNNING)

    assert [holder and holder.is_borrowed for holder in holders] == [*[True] * looks, None]


@pytest.mark.parametrize("moment", ["get_by_status", "changes_elsewhere"])
async def test_a_start_that_loses_the_lock_stands_by(make_queue, queue, storage, flaky, handler, moment):
    """S19.2: it neither runs beside the next consumer nor recovers the tasks of that one."""
    first, gate = make_queue(storage=flaky, standby=True), flaky.gate(moment)
    starting = asyncio.create_task(first.start())
    await gate.reached()
    await storage.release_consumer()
    storage.notify_lock_lost(stays_open=True)
    task_id = await started(queue, handler)

    gate.release()
    await starting

    assert first.run_state is RunState.STANDBY
    assert_task(await queue.get_task(task_id), "running", interruptions=0)
    handler.released.set()
