"""The buttons Start now and Run now (S15.15)."""

from datetime import timedelta

import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage, RetryPolicy, TaskStatus, task
from durable_queue.testing import FakeQueueClock, advance
from tests.core.engine.handlers import fail
from tests.helpers.support import Other, Work
from tests.helpers.waiting import until

TWICE = RetryPolicy.fixed(max_attempts=2, delay=timedelta(hours=1))


@task
def double(number: int) -> int:
    return 2 * number


def buttons(page):
    return page.find("<button class[^>]*>([^<]*)")


def action(page, verb):
    [address] = [one for one in page.actions if f"verb={verb}&" in one]
    return address


def until_it_has_failed_once(queue, task_id):
    until(lambda: queue.get_task(task_id).status is TaskStatus.RETRY_SCHEDULED)


def test_a_button_is_offered_only_where_it_starts_something(queue, mount):
    """S15.15."""
    queue.register(double)
    queue.register(Other, fail, retry_policy=TWICE)
    delayed, held = queue.enqueue_all([Work()] * 2, delay=3600)
    queue.hold(held)
    retrying = queue.enqueue(Other())
    queue.start()
    until_it_has_failed_once(queue, retrying)
    queue.pause()
    queue.schedule("nightly", Work(), every=86400)
    tree = double.bind(double.bind(1).output)
    expected = {
        delayed: ["Start now"],
        queue.enqueue(tree, delay=3600): ["Start now"],
        queue.enqueue(double.bind(double.bind(2).output), delay=3600, depends_on=[delayed]): [],
        queue.enqueue(Work(), delay=3600, depends_on=[delayed]): [],
        queue.enqueue(Work()): [],
        held: [],
        retrying: ["Retry now"],
        queue.schedules()[0].task_id: ["Run now"],
    }
    client, read_only = mount(queue, allow_changes=True), mount(queue)

    for task_id, texts in expected.items():
        assert [one for one in buttons(client.get("task", id=task_id)) if "now" in one] == texts
        assert buttons(read_only.get("task", id=task_id)) == []
    assert buttons(client.get("schedules")) == ["Run now", "Hold"]
    assert buttons(read_only.get("schedules")) == []
    queue.hold(queue.schedules()[0].task_id)
    assert buttons(client.get("schedules")) == ["Release"]


def test_they_are_protected_like_other_changes_and_take_no_selection(queue, mount):
    """S15.15."""
    delayed = queue.enqueue(Work(), delay=3600)
    queue.schedule("nightly", Work(), every=86400)
    planned, before = queue.schedules()[0].task_id, queue.get_tasks()
    client, read_only = mount(queue, allow_changes=True), mount(queue)

    for verb, task_id, other in ("startNow", delayed, planned), ("runNow", planned, delayed):
        assert read_only.post(verb=verb, id=task_id).status == 403
        assert client.get("change", {}, "POST", verb=verb, id=task_id).status == 403
        assert client.get("change", verb=verb, id=task_id).status == 405
        assert client.post(verb=verb).status == client.get("confirm", verb=verb).status == 400
        assert client.post(verb=verb, id=other).status == 409
    assert queue.get_tasks() == before


@pytest.mark.parametrize(
    ("meanwhile", "words"),
    [
        ("an attempt", "it has started already"),
        ("cancel", "it has ended"),
        ("hold", "it is held"),
        ("delete", "it is no longer stored"),
    ],
)
def test_start_now_on_a_stale_page_changes_nothing(queue, mount, meanwhile, words):
    """S15.15."""
    queue.register(Other, fail, retry_policy=TWICE)
    delayed = queue.enqueue(Other(), delay=3600)
    client = mount(queue, allow_changes=True)
    address = action(client.get("task", id=delayed), "startNow")
    if meanwhile == "an attempt":
        queue.start()
        assert client.post(address).status == 303
        until_it_has_failed_once(queue, delayed)
    elif meanwhile == "delete":
        queue.cancel(delayed)
        queue.delete(delayed)
    else:
        getattr(queue, meanwhile)(delayed)
    before = queue.get_tasks()

    answer = client.post(address)

    assert (answer.status, words in answer.text) == (409, True)
    assert queue.get_tasks() == before


def test_run_now_on_a_stale_page_does_not_start_the_retry_of_the_old_run(mount):
    """S15.15."""
    clock = FakeQueueClock()
    with BlockingQueue(MemoryQueueStorage(), clock=clock) as queue:
        queue.register(Other, fail, retry_policy=TWICE)
        queue.schedule("nightly", Other(), every=86400)
        planned = queue.schedules()[0].task_id
        client = mount(queue, allow_changes=True)
        address = action(client.get("schedules"), "runNow")
        advance(queue, clock, timedelta(days=1))
        assert queue.get_task(planned).status is TaskStatus.RETRY_SCHEDULED
        before = queue.get_tasks()

        answer = client.post(address)

        assert (answer.status, "No extra run was added" in answer.text) == (409, True)
        assert queue.get_tasks() == before
