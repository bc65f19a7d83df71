"""Gives a schedule's run its final time and call, just before it is claimed (S18.3, S18.7)."""

from collections.abc import Mapping
from contextlib import suppress

from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.rules import transitions
from durable_queue._core.rules.claims import claim
from durable_queue._core.rules.concluding import conclude
from durable_queue._core.rules.dependencies import settle
from durable_queue._core.rules.failures import failure_of, parked_failure
from durable_queue._core.rules.missed_times import ScheduleFunction, has_missed_more, time_to_run
from durable_queue._core.rules.outcomes import Failed
from durable_queue._core.rules.runs import has_same_call, schedule_name_of, time_of, with_call, without_call
from durable_queue._core.rules.scheduling import moved
from durable_queue._core.rules.transaction import Transaction

_NO_FUNCTION = (
    "its schedule has a function that makes each call, which this program has not passed in schedules=; "
    "if the schedule is no longer wanted, call unschedule"
)


async def prepare_run(
    functions: Mapping[str, ScheduleFunction], tx: Transaction, ready: StoredTask
) -> StoredTask | None:
    """Return the record of a ready run that is to be claimed.

    Returns:
        None if the transaction has parked or failed the run, or has given it a later time or another call. That call
        has other limits, so only the next search may claim it.
    """
    run, function = ready, functions.get(schedule_name_of(ready))
    if run.is_encrypted:
        return run
    if (rule := run.schedule) is not None and run.next_attempt_at is not None:
        # The plan of the next run reports a rule that this program cannot read (S18.9).
        with suppress(ImportError, ValueError):
            at = time_to_run(rule, function, run.next_attempt_at, tx.now)
            run = run if at == run.next_attempt_at else moved(run, rule, at, function)
            if at > tx.now:
                tx.put(transitions.changed(run, updated_at=tx.now))
                return None
            if function is None and rule.has_function and has_missed_more(rule, at, tx.now):
                # Only the function can tell whether a later time gives the same call, which would then run twice.
                # A run without a call stays parked until a program passes the function.
                run = without_call(run)
    if run.lacks_call and function is None:
        tx.put(transitions.park(run, parked_failure(run, _NO_FUNCTION, at=tx.now), tx.now))
        return None
    if run.lacks_call and function is not None:
        try:
            run = with_call(run, function.make(time_of(run)))
        except Exception as error:  # noqa: BLE001 - any error of the application's function
            running = claim(tx, run)
            outcome = Failed(failure=failure_of(error, at=tx.now, attempt=running.attempts), may_retry=False)
            await settle(tx, [conclude(tx, running, outcome, at=tx.now)])
            return None
    if has_same_call(run, ready):
        return run
    tx.put(transitions.changed(run, updated_at=tx.now))
    return None
