"""A task that has never started keeps its earliest start when it is reopened or resumed (S6.7)."""

import pytest

from durable_queue import DeadReason
from durable_queue.testing import advance
from tests.core.engine.common import DAY, FAIL, HOUR, TICK, atomic_only, statuses, tries
from tests.core.engine.functions.samples import broken, calls, fetch, later, returning, run, total


async def starts_in(queue, clock, span, name):
    """Check that a handler starts after exactly so long."""
    await advance(queue, clock, span - TICK)
    assert name not in calls
    await advance(queue, clock, TICK)
    assert name in calls


RETRIES = {
    "the task": lambda queue, mail, cause: queue.retry(mail),
    "causes": lambda queue, mail, cause: queue.retry(mail, causes=True),
    "dependents": lambda queue, mail, cause: queue.retry(cause, dependents=True),
    "group": lambda queue, mail, cause: queue.retry_group("mails"),
    "replay": lambda queue, mail, cause: queue.replay(reason=DeadReason.DEPENDENCY),
}


@pytest.mark.parametrize("how", RETRIES)
async def test_a_task_whose_input_has_failed_keeps_its_delay(queue, clock, how):
    """S6.7."""
    broken.add("text")
    call = total.bind([fetch.bind("text").output]).options(delay=HOUR, on_dependency_failure=FAIL)
    mail = await run(queue, call, group="mails")
    broken.clear()

    await RETRIES[how](queue, mail.id, mail.last_failure.cause_task_id)

    await starts_in(queue, clock, HOUR, "total")


async def test_retry_group_keeps_the_times_of_a_call_and_of_its_inputs(queue, clock):
    """S6.6, S6.7, S23.13."""
    await run(queue, total.bind([fetch.bind("text").output]), delay=DAY, group="mails")
    await queue.cancel_group("mails")

    assert await queue.retry_group("mails") == 2

    await starts_in(queue, clock, DAY, "text")
    assert calls == ["text", "total"]


@pytest.mark.parametrize("by", ["id", "group"])
async def test_the_retry_of_a_task_that_a_caller_has_cancelled_means_now(queue, by):
    """S6.7: for that task and for the inputs that wait for its turn, but not for a dependent."""
    mail = await run(queue, total.bind([fetch.bind("text").output]), delay=DAY, group="mails")
    reminder = await run(queue, fetch.bind("reminder"), delay=DAY, depends_on=[mail.id])
    await (queue.cancel(mail.id) if by == "id" else queue.cancel_group("mails"))

    await queue.retry(mail.id, dependents=True)
    await queue.drain()

    assert calls == ["text", "total"]
    assert await statuses(queue, [reminder.id]) == ["pending"]


@atomic_only
@pytest.mark.parametrize("which", ["parent", "child"])
async def test_a_child_that_was_cancelled_with_its_parent_keeps_its_delay(queue, clock, which):
    """S6.7, S23.14."""
    parent = await run(queue, returning(lambda: later("mail").output))
    await queue.cancel(parent.id)

    await queue.retry(parent.id if which == "parent" else parent.depends_on[0])

    await starts_in(queue, clock, HOUR, "mail")


@atomic_only
@pytest.mark.parametrize(
    ("own", "first", "second", "expected"),
    [(1, None, None, 1), (2, None, 1, 2), (1, None, 2, 2), (None, 3, 1, 1)],
)
async def test_a_task_that_a_new_user_resumes_keeps_only_its_own_time(
    queue, clock, own, first, second, expected
):
    """S23.14: the numbers are hours of delay, of the shared input and of its two users."""

    def user():
        return total.bind([fetch.bind("rate").options(key="rate", delay=own and own * HOUR).output])

    await run(queue, user(), delay=first and first * HOUR, group="first")
    await queue.cancel_group("first")

    await run(queue, user(), delay=second and second * HOUR)

    await starts_in(queue, clock, expected * HOUR, "rate")


async def test_the_wait_for_a_retry_is_not_kept(queue):
    """S6.7: that task has started."""
    broken.add("page")
    await run(queue, fetch.bind("page"), retry_policy=tries(2, DAY), group="pages")
    await queue.cancel_group("pages")

    await queue.retry_group("pages")
    await queue.drain()

    assert calls == ["page", "page"]
