"""The latest call wins, wherever the handler runs."""

from tests.core.engine.common import assert_task
from tests.helpers.waiting import until
from tests.processes.every_place import stopping


def test_the_last_call_starts_when_the_running_handler_has_ended(place, tmp_path):
    """S2.17: a second slot is free all the time."""
    queue, finish = (
        place.queue,
        stopping.finish_when_async if place.name == "coroutine" else stopping.finish_when,
    )
    queue.register(finish, run_in=place.run_in, replace=True, rerun_interrupted=True)
    (tmp_path / "last").touch()

    def save(name):
        return queue.enqueue(
            finish.bind(str(tmp_path / name)), deduplication_key="k", replace=True, group="test"
        )

    first = save("first")
    until(lambda: queue.progress_of(first))
    [second] = {save("dropped"), save("last")}
    assert_task(queue.get_task(second), "waiting")
    (tmp_path / "first").touch()

    assert_task(place.wait(second), "completed", payload={"path": str(tmp_path / "last")})
    assert queue.get_task(first).updated_at <= queue.get_task(second).started_at


def test_two_ready_tasks_of_one_key_take_turns(place, tmp_path):
    """S2.22: a retry has lined up three tasks, and the middle one is cancelled while the first runs."""
    queue = place.queue
    finish = stopping.finish_when_async if place.name == "coroutine" else stopping.finish_when
    queue.register(finish, run_in=place.run_in, replace=True, rerun_interrupted=True)
    (tmp_path / "last").touch()
    queue.pause()
    ids = []
    for name in ("first", "middle", "last"):
        ids.append(queue.enqueue(finish.bind(str(tmp_path / name)), deduplication_key="k", group="test"))
        queue.cancel(ids[-1])
    queue.retry(queue.enqueue(finish.bind(str(tmp_path / "last")), depends_on=ids, group="test"), causes=True)
    queue.resume()
    first, middle, last = ids
    until(lambda: queue.progress_of(first))

    queue.cancel(middle)
    assert queue.explain(last).reasons[0].task_ids == (first,)
    (tmp_path / "first").touch()

    assert_task(place.wait(last), "completed")
    assert queue.get_task(first).updated_at <= queue.get_task(last).started_at
