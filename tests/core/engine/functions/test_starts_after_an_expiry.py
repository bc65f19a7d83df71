"""What has to start at once after an expiry, in cases that the walks have found."""

from tests.core.engine.common import MINUTE, atomic_only
from tests.core.engine.functions.samples import broken, echo, fetch, gated, gates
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
