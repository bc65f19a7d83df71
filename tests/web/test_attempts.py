"""The count of attempts on the pages."""

import math

from durable_queue import RetryPolicy
from tests.helpers.support import Work


def test_endless_retries_are_shown_without_their_stored_number(queue, mount):
    task_id = queue.enqueue(Work(), retry_policy=RetryPolicy.fixed(max_attempts=math.inf, delay=1))

    assert "0/inf" in mount(queue).get("task", id=task_id).text
