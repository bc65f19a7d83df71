"""The table of a queue's moves, and the rare ways through it."""

import gc
import weakref

import pytest

from durable_queue import DurableQueue, ManualGate, QueueStateError, RunState
from durable_queue._core.engine.attempts.stopping import CLEANUP_GRACE
from durable_queue._core.engine.run_status import MOVES, Move, Phase, RunStatus
from durable_queue.testing import crash
from tests.core.engine.common import NOW, assert_task, begin_stop, in_process, settle, started
from tests.core.engine.handlers import Threaded, succeed
from tests.core.engine.two_programs import POLL
from tests.helpers.support import Work


def phases_after(start, moves):
    found, left = set(), [start]
    while left:
        if (phase := left.pop()) not in found:
            found.add(phase)
            left += [MOVES[move][phase] for move in moves if phase in MOVES[move]]
    return found


def test_each_phase_can_be_reached_and_left_without_a_crash():
    moves = set(Move) - {Move.CRASH}

    assert phases_after(Phase.IDLE, moves) == set(Phase)
    assert [phase for phase in Phase if Phase.IDLE not in phases_after(phase, moves)] == []


async def test_a_move_that_is_not_in_the_table_is_refused():
    status = RunStatus()

    with pytest.raises(AssertionError, match="RUN cannot happen in the phase IDLE"):
        status.move(Move.RUN)
    assert status.phase is Phase.IDLE


async def test_what_each_phase_of_a_run_allows():
    status, seen = RunStatus(), []
    for move in (
        Move.BEGIN_START,
        Move.RUN,
        Move.PAUSE,
        Move.BEGIN_STOP,
        Move.INTERRUPT,
        Move.HALT,
        Move.END_STOP,
    ):
        status.move(move)
        seen.append((status.state.value, status.is_started, status.may_call_handlers, status.may_claim))

    assert seen == [
        ("idle", False, False, False),
        ("running", True, True, True),
        ("paused", True, True, False),
        ("stopping", True, True, False),
        ("stopping", True, False, False),
        ("stopping", False, False, False),
        ("idle", False, False, False),
    ]


@in_process
async def test_a_standby_tries_again_after_a_gate_has_raised_in_its_take_over(make_queue, queue, clock):
    class RaisesOnce(ManualGate):
        has_raised = False

        def watch(self, *arguments):
            if not self.has_raised:
                self.has_raised = True
                raise OSError("cannot subscribe")
            return super().watch(*arguments)

    gate = RaisesOnce()
    standby = make_queue(work=succeed, standby=True, gates={"network": gate})
    await queue.start()
    await standby.start()
    await queue.stop()
    for _ in range(2):
        clock.advance(POLL)
        await settle()

    assert gate.has_raised
    assert standby.run_state is RunState.RUNNING
    assert_task(await standby.wait(await standby.enqueue(Work())), "completed")


@in_process
async def test_a_queue_that_has_crashed_during_a_stop_can_start_again(queue, handler):
    await started(queue, handler)
    stopping = await begin_stop(queue)
    await crash(queue)
    await queue.start()

    assert await stopping == []
    assert queue.run_state is RunState.RUNNING
    handler.released.set()


@in_process
@pytest.mark.parametrize("moment", ["before the note", "during the note"])
async def test_a_lock_that_is_lost_during_a_stop_leaves_a_thread_abandoned(make_queue, flaky, clock, moment):
    """S7.12: otherwise the next start would run the task beside its thread."""
    queue, handler = make_queue(storage=flaky), Threaded()
    task_id = await started(queue, handler)
    note = flaky.gate("apply")
    stopping = await begin_stop(queue, NOW)
    await settle()
    if moment == "during the note":
        clock.advance(CLEANUP_GRACE)
        await note.reached()
    flaky.notify_lock_lost(stays_open=True)
    note.release()
    await flaky.release_consumer()

    try:
        assert await stopping == [task_id]
        with pytest.raises(QueueStateError, match="handlers that ignored the last stop are still running"):
            await queue.start()
    finally:
        handler.released.set()


@in_process
async def test_a_queue_is_not_collected_while_it_works(storage, clock, handler):
    queue = DurableQueue(storage, clock=clock)
    await started(queue, handler)
    reference = weakref.ref(queue)
    del queue
    gc.collect()

    assert reference() is not None
    handler.released.set()
    await reference().close()
