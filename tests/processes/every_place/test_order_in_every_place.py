"""The order of a group holds, wherever the handler runs."""

from tests.core.engine.common import assert_task
from tests.helpers.waiting import until
from tests.processes.every_place import stopping


def test_the_next_task_starts_when_the_running_handler_has_ended(place, tmp_path):
    """S32.1: a second slot is free all the time, and the task between the two is cancelled."""
    queue = place.queue
    finish = stopping.finish_when_async if place.name == "coroutine" else stopping.finish_when
    queue.register(finish, run_in=place.run_in, replace=True, rerun_interrupted=True)
    (tmp_path / "last").touch()
    calls = [finish.bind(str(tmp_path / name)) for name in ("first", "middle", "last")]

    first, middle, last = queue.enqueue_all(calls, group="test", in_order="skip_failed")
    until(lambda: queue.progress_of(first))
    queue.cancel(middle)
    assert_task(queue.get_task(last), "waiting")
    (tmp_path / "first").touch()

    assert_task(place.wait(last), "completed")
    assert queue.get_task(first).updated_at <= queue.get_task(last).started_at
