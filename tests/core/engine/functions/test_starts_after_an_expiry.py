"""What has to start at once after an expiry, in cases that the walks have found."""

from tests.core.engine.common import HOUR, MINUTE, atomic_only
from tests.core.engine.functions.samples import broken, calls, echo, fetch, gated, gates
from tests.helpers.settling import settle

pytestmark = atomic_only


async def test_a_default_comes_when_a_part_of_the_failed_job_expires_above_a_running_input(wide_queue, clock):
    """S4.10."""
    broken.add("fails")
    part = echo.bind(gated.bind("slow").output).options(expires_in=MINUTE)
    job = echo.bind([fetch.bind("fails").output, part.output])
    user = await wide_queue.enqueue(echo.bind(job.output_or("default")))
    await settle()

    clock.advance(MINUTE)
    await settle()

    status = (await wide_queue.get_task(user)).status
    gates["slow"].set()
    assert status == "completed"


async def test_a_run_that_makes_up_for_an_expired_one_keeps_its_priority(queue, clock):
    """S3.1, S18.3: otherwise the backlog that a sleep has left would take all slots."""
    await queue.schedule("urgent", gated.bind("run"), every=HOUR, expires_in=HOUR, priority=1)
    await queue.enqueue_all([gated.bind("backlog")] * 2, delay=HOUR)
    await settle()

    clock.set(clock.now() + 5 * HOUR)
    await settle()

    first = calls[0]
    gates["run"].set()
    gates["backlog"].set()
    assert first == "run"
