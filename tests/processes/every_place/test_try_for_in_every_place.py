"""The limit of `try_for` holds, wherever the handler runs."""

import asyncio
import math

from durable_queue import task
from tests.core.engine.common import assert_task
from tests.helpers.waiting import until
from tests.processes.every_place import stopping


@task
async def fail_when_async(path: str) -> None:
    await asyncio.to_thread(stopping.fail_when, path)


def test_an_attempt_that_fails_after_the_limit_is_the_last(place, tmp_path):
    """S8.5."""
    queue = place.queue
    fail = fail_when_async if place.name == "coroutine" else stopping.fail_when
    queue.register(fail, run_in=place.run_in, retries=math.inf, retry_delay=0, replace=True)
    task_id = queue.enqueue(fail.bind(str(tmp_path / "now")), group="test", try_for=2)
    until(lambda: queue.progress_of(task_id))
    # A second task with the same limit shows when that has passed.
    limit = queue.get_task(task_id).try_until
    place.wait(queue.enqueue(fail.bind("never"), group="test", delay=3600, try_until=limit))

    (tmp_path / "now").touch()

    assert_task(expired := place.wait(task_id), "cancelled", attempts=1, error_type="TaskExpiredError")
    assert [one.error for one in expired.failures] == ["its tool has gone"]
