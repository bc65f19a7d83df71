"""The latest call wins, wherever the handler runs."""

from tests.engine.common import assert_task
from tests.helpers.waiting import until
from tests.runners.every_place import stopping


def test_the_last_call_starts_when_the_running_handler_has_ended(place, tmp_path):
    """S2.17: a second slot is free all the time."""
    queue, finish = (
        place.queue,
        stopping.finish_when_async if place.name == "coroutine" else stopping.finish_when,
    )
    queue.register(finish, run_in=place.run_in, replace=True)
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
