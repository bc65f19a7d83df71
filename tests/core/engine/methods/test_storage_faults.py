"""The log, `health` and `explain` name the cause of a storage failure, and claim no more than that (S15.4, S15.7)."""

from typing import get_args

import pytest

from durable_queue import MemoryQueueStorage, ReasonKind, RunState, StorageError
from durable_queue._core.engine.storage_faults import MAX_WRITE_FAILURES
from durable_queue.errors import RecordLockedError, StorageErrorKind
from durable_queue.testing import crash
from tests.core.engine.common import HOUR, SECOND, settle, started
from tests.core.engine.fault_support import RefusingMemory
from tests.core.engine.handlers import succeed
from tests.core.engine.two_programs import POLL
from tests.helpers.support import Other, Work

CAUSES = {
    "full": "disk is full",
    "locked": "another connection holds its lock",
    "denied": "read-only, or a permission is missing",
    "damaged": "damaged",
    "missing": "is gone",
    "unreachable": "no connection to its server",
    "login_refused": "password",
    "too_many_connections": "no connection to spare",
    "other": "",
}


@pytest.fixture
def storage():
    return MemoryQueueStorage()


class LockedOutcomes(RefusingMemory):
    """Another transaction holds what the completion of a `Work` needs."""

    def _check_refusal(self, changes):
        if any((change.task.type, change.task.status.value) == ("work", "completed") for change in changes):
            raise RecordLockedError("SECRET")


async def pass_delays(clock, count):
    await settle()
    for _ in range(count):
        clock.advance(SECOND)
        await settle()


@pytest.mark.parametrize("kind", get_args(StorageErrorKind))
async def test_a_standby_says_why_it_cannot_take_over(make_queue, flaky, clock, caplog, kind):
    """Until the storage answers again, even if only to say that another queue consumes it."""
    consumer, standby = make_queue(), make_queue(storage=flaky, work=succeed, standby=True)
    await consumer.start(paused=True)
    await standby.start()
    task_id = await standby.enqueue(Work())
    flaky.fail("acquire_consumer", error=StorageError("SECRET", kind=kind))
    clock.advance(POLL)
    await settle()

    health, told = await standby.health(), await standby.explain(task_id)
    assert health.storage_fault == health.to_json()["storageFault"] == told.reasons[-1].storage_fault == kind
    for text in caplog.text, health.warning, told.sentence:
        assert CAUSES[kind] in text
        assert "SECRET" not in text
    assert "This standby has not taken over yet. The storage is failing" in told.sentence

    clock.advance(POLL)
    await settle()
    health = await standby.health()
    assert (health.run_state, health.storage_failures) == (RunState.STANDBY, 0)
    assert (health.storage_fault, health.warning) == (None, None)


async def test_a_refused_start_is_logged_with_its_cause(make_queue, flaky, caplog):
    flaky.fail("acquire_consumer", error=StorageError("SECRET", kind="login_refused"))
    with pytest.raises(StorageError):
        await make_queue(storage=flaky).start()
    assert caplog.messages == [
        "the queue was not started: StorageError: its server refuses the user or the password"
    ]


async def test_a_refused_outcome_concerns_only_its_task_and_the_dependents(make_queue, handler, clock):
    """S15.4."""
    queue = make_queue(storage=LockedOutcomes(), work=succeed, other=handler, max_concurrent_tasks=2)
    await queue.start()
    refused = await queue.enqueue(Work())
    dependent = await queue.enqueue(Other(), depends_on=[refused])
    await pass_delays(clock, MAX_WRITE_FAILURES)
    running, ready, later = [await queue.enqueue(Other(), delay=delay) for delay in (None, None, HOUR)]
    # The refusal is the latest call to the storage again.
    await pass_delays(clock, 1)

    told = await queue.explain(refused)
    refusal = "storage has not accepted the outcome yet: another transaction is still open"
    assert f"has ended attempt 1 of 1. The {refusal}" in told.sentence
    assert (told.reasons[-1].storage_fault, told.reasons[-1].is_for_task) == ("record_locked", True)
    assert f"but the {refusal}" in (await queue.explain(dependent)).sentence
    for task_id, kind in (
        (running, ReasonKind.RUNNING),
        (ready, ReasonKind.SLOTS),
        (later, ReasonKind.SCHEDULED),
    ):
        assert [reason.kind for reason in (await queue.explain(task_id)).reasons] == [kind]
    assert (await queue.health()).storage_fault == "record_locked"
    await crash(queue)


@pytest.mark.parametrize(("slots", "delays"), [(2, 0), (1, MAX_WRITE_FAILURES)])
async def test_a_refused_outcome_is_named_where_it_keeps_a_task_from_starting(
    make_queue, clock, slots, delays
):
    """During its first tries, and if it has the only slot."""
    queue = make_queue(storage=LockedOutcomes(), work=succeed, other=succeed, max_concurrent_tasks=slots)
    await queue.start()
    await queue.enqueue(Work())
    await pass_delays(clock, delays)

    told = await queue.explain(await queue.enqueue(Other()))
    assert "is ready. The storage is failing: another transaction is still open" in told.sentence
    await crash(queue)


async def test_an_outcome_behind_a_lock_is_not_called_running(make_queue, flaky, handler):
    queue = make_queue(storage=flaky)
    task_id = await started(queue, handler)
    flaky.fail_until_cleared("apply", error=StorageError(kind="locked"))
    handler.released.set()
    await settle()

    assert (await queue.explain(task_id)).sentence.endswith(
        "has ended attempt 1 of 1. The storage has not accepted the outcome yet: another connection holds its lock."
    )
    await crash(queue)


async def test_health_says_why_it_has_no_counts(make_queue, flaky):
    flaky.fail("survey", error=StorageError(kind="too_many_connections"))
    health = await make_queue(storage=flaky).health()
    assert (health.ready, health.storage_fault) == (None, "too_many_connections")
    assert health.warning == "the storage cannot be read: its server or pool has no connection to spare"


async def test_a_new_cause_is_logged_at_once(make_queue, flaky, clock, caplog):
    """S10.2: as when a server returns, and refuses the password."""
    queue = make_queue(storage=flaky, work=succeed)
    await queue.enqueue(Work())
    await queue.start(paused=True)
    flaky.fail_until_cleared(["apply"], error=StorageError("away", kind="unreachable"))
    await queue.resume()
    await pass_delays(clock, 20)
    flaky.clear()
    flaky.fail_until_cleared(["apply"], error=StorageError("refused", kind="login_refused"))

    await pass_delays(clock, 3)

    assert sum("password" in message for message in caplog.messages) == 1
    flaky.clear()
