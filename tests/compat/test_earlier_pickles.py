"""An adapter may hold records that an earlier release has pickled; the files in `data` were written by those."""

import pickle
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from durable_queue import RetryPolicy, ScheduleRule, StoredTask, TaskFailure, TaskStatus
from durable_queue.tasks import kind_of

NOW = datetime(2030, 1, 1, tzinfo=UTC)
FAILURE = TaskFailure(error="no", error_type="TaskExpiredError", failed_at=NOW)


@pytest.mark.parametrize("release", ["d8ad652", "4901caf"])
def test_a_pickled_record_loads_whole(release):
    task = pickle.loads((Path(__file__).with_name("data") / f"{release}.pickle").read_bytes())

    assert task == StoredTask(
        id="a",
        type="work",
        created_at=NOW,
        payload={"n": 1},
        result=[2],
        status=TaskStatus.CANCELLED,
        last_failure=FAILURE,
        failures=[FAILURE],
        retry_policy=RetryPolicy.fixed(max_attempts=2, delay=timedelta(seconds=1)),
        schedule=ScheduleRule(name="s", every=timedelta(hours=1)),
    )
    assert (task.name, task.attempts_reset, kind_of(task.last_failure)) == (None, False, "expired")
    assert b"durable_queue._" not in pickle.dumps(task)
