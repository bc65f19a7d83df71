"""`dashboard` inside an application."""

import sqlite3
from contextlib import asynccontextmanager, closing

import pytest

from durable_queue import DurableQueue, MemoryQueueStorage, TaskStatus, task
from durable_queue.web import dashboard
from tests.encryption.support import echo
from tests.helpers.support import ThirteenMethodStorage, Work
from tests.web.support import failed_branch


def test_by_default_nothing_changes_and_no_payload_is_shown(queue, mount):
    upload = failed_branch(queue)["upload"]
    client = mount(queue)

    for page in (
        client.get(),
        client.get("tasks"),
        client.get("timeline", id=upload),
        client.get("task", id=upload),
    ):
        assert "ConnectionError" in page.text
        assert page.find('secret|987654321|method="post"|confirm') == []
        assert "default-src 'none'" in page.headers["Content-Security-Policy"]
    assert client.get("payload", id=upload).status == 403
    assert client.post(verb="retry", id=upload).status == 403
    assert queue.get_task(upload).status is TaskStatus.FAILED


@pytest.mark.parametrize("prefix", ["", "/task/static"])
def test_a_queue_of_the_same_loop_with_a_minimal_adapter(mount, prefix):
    queue = DurableQueue(ThirteenMethodStorage())
    queue.register(Work)

    @asynccontextmanager
    async def lifespan(app):
        await queue.enqueue_chain([Work(), Work()])
        yield
        await queue.close()

    client = mount(queue, prefix, lifespan, allow_changes=True)

    links = set(client.get("tasks").find('(?:href|src)="([^"#]+)"'))
    assert len(links) > 10
    assert {client.get(link).status for link in links} == {200}
    assert "Cancelled 2 tasks." in client.get(client.change_all("cancel").headers["Location"]).text


def test_filters_combine_and_a_page_outlasts_the_task_before_it(queue, mount):
    failed_branch(queue)
    ids = [queue.enqueue(Work(), name=f"n{number}", group="many") for number in range(52)]
    queue.drain()
    client = mount(queue)

    assert client.get("tasks", type="other").names == ["upload"]
    assert client.get("tasks", status="cancelled", type="work", group="shop", name=" ").names == [
        "notify",
        "publish",
    ]
    assert "Completed 13 Failed 1 Cancelled 2" in client.get("tasks", group="shop").text
    assert "No task matches" in client.get("tasks", name="upload", group="many").text
    assert client.get("tasks", name=ids[0]).headers["Location"] == f"./task?id={ids[0]}"
    first = client.get("tasks", group="many")
    assert first.names == [f"n{number}" for number in range(51, 1, -1)]
    queue.delete(ids[2])
    assert client.get(*first.find('id="older"[^>]*href="([^"]*)')).names == ["n1", "n0"]


def test_a_change_needs_a_post_from_the_same_origin(queue, mount):
    task = queue.enqueue(Work())
    client = mount(queue, allow_changes=True)
    own = {"Origin": f"http://{client.host}"}

    for headers in (
        {},
        {"Origin": "null"},
        {"Origin": "http://127.0.0.1:1"},
        {**own, "Sec-Fetch-Site": "same-site"},
    ):
        assert client.get("change", headers, "POST", verb="hold", id=task).status == 403
    assert client.get("change", own, verb="hold", id=task).status == 405
    assert not queue.get_task(task).held
    proxied = {"Origin": "https://shop.example", "Sec-Fetch-Site": "same-origin"}
    assert client.get("change", proxied, "POST", verb="hold", id=task).status == 303
    assert queue.get_task(task).held


def test_a_change_to_all_takes_what_matched_at_the_confirmation(queue, mount):
    outside = queue.enqueue(Work())
    queue.enqueue_all([Work()] * 510, group="g")
    queue.start(paused=True)
    client = mount(queue, allow_changes=True)
    confirmation = client.get("confirm", verb="hold", group="g")
    assert "Hold 510 tasks?" in confirmation.text
    late = queue.enqueue(Work(), group="g")

    client.post(*confirmation.actions)

    assert [task.id for task in queue.get_tasks() if not task.held] == [outside, late]
    assert client.change_all("release").headers["Location"] == "./tasks?done=release&count=510"
    assert queue.health().held == 0


def test_retrying_all_reports_refusals_and_counts_dependents_once(queue, mount):
    failed_branch(queue)
    client = mount(queue, allow_changes=True)

    refused = client.change_all("retry", status="cancelled")
    assert refused.status == 409
    assert "Retried 0 tasks 2 tasks could not be changed" in refused.text
    assert client.change_all("retry").headers["Location"] == "./tasks?done=retry&count=3"
    queue.drain()
    assert queue.counts()[TaskStatus.COMPLETED] == 16


def test_cancelling_all_is_undone_by_retrying_all(queue, mount):
    queue.enqueue_chain([Work()] * 20)
    client = mount(queue, allow_changes=True)

    for verb in ("cancel", "retry"):
        assert client.change_all(verb).headers["Location"] == f"./tasks?done={verb}&count=20"
    assert queue.counts()[TaskStatus.WAITING] == 19


def test_a_schedule_is_held_and_released(queue, mount):
    queue.schedule("nightly", Work(), cron="0 3 * * *", timezone="Europe/Berlin")
    client = mount(queue, allow_changes=True)
    page = client.get("schedules")

    for is_held in (True, False):
        page = client.get(client.post(page.actions[-1]).headers["Location"])
        assert "0 3 * * * Europe/Berlin" in page.text
        assert queue.schedules()[0].held is is_held


def test_what_cannot_be_done_is_explained(queue, mount, file):
    task = queue.enqueue(Work())
    damaged = queue.enqueue(Work(), depends_on=[task])
    with closing(sqlite3.connect(file)) as database, database:
        database.execute("UPDATE tasks SET attempts = -1 WHERE id = ?", [damaged])
    client = mount(queue, allow_changes=True)

    for answer, status, text in [
        (client.get("tasks"), 200, "A record on this page cannot be read"),
        (client.get("task", id=task), 200, "is ready"),
        (client.get("task", id=damaged), 503, "attempts"),
        (client.get("tasks", status="done"), 400, "status must be one of pending, "),
        (client.get("tasks", group="a\0"), 400, "group must not contain a NUL"),
        (client.get("tasks", after="2026-01-01,1,x"), 400, "after is not a place"),
        (client.get(done="hold", count="many"), 400, "count must be a number"),
        (client.get("task"), 400, "id must not be blank"),
        (client.get("task", id="gone"), 404, "No task has the id gone"),
        (client.post(verb="purge", id=task), 400, "verb must be one of"),
        (client.post(verb="cancel", id=""), 400, "newest is not a place"),
        (client.post(verb="cancel", id="gone"), 404, "gone"),
        (client.post(verb="retry", id=task), 409, "is pending"),
    ]:
        assert text in answer.text
        assert answer.status == status
    queue.close()
    assert "the queue is closed" in client.get().text


def test_wrong_arguments_are_named(queue):
    with pytest.raises(TypeError, match="BlockingQueue, not MemoryQueueStorage"):
        dashboard(MemoryQueueStorage())
    with pytest.raises(TypeError, match="allow_changes must be True or False"):
        dashboard(queue, allow_changes="false")


def test_a_task_is_found_by_the_short_id_that_the_list_shows(queue, mount):
    task = queue.enqueue(Work())
    client = mount(queue)
    assert client.get("tasks", name=task[-8:]).headers["Location"] == f"./task?id={task}"
    queue.enqueue(Work(), name=task[-8:])
    assert client.get("tasks", name=task[-8:]).names == [task[-8:]]


def test_held_tasks_are_listed_and_changed_apart_from_the_others(queue, mount):
    held, free = (queue.enqueue(Work(), name=name) for name in ("held", "free"))
    queue.hold(held)
    client = mount(queue, allow_changes=True)

    page = client.get(*client.get("tasks").find('id="held"[^>]*href="([^"]*)'))
    assert page.names == ["held"]
    assert client.get(*page.find('class="pending" href="([^"]*)')).names == ["free", "held"]
    confirmation = client.get(*page.find('id="all-cancel"[^>]*href="([^"]*)'))
    assert "the status held" in confirmation.text
    client.post(*confirmation.actions)
    assert [queue.get_task(one).status for one in (held, free)] == [TaskStatus.CANCELLED, TaskStatus.PENDING]


def test_the_list_has_short_arguments_only_with_payloads(queue, mount):
    queue.register(echo)
    queue.enqueue(Work(987654321))
    queue.enqueue(echo.bind(echo.bind("<b>\n").output))
    queue.enqueue(echo.bind(f"/{'folder/' * 50}last.txt"))
    queue.enqueue(echo.bind(f"first{'x' * 300_000}last"))

    page = mount(queue, show_payloads=True).get("tasks")

    huge, path, markup, reader, work = page.find('<td colspan="7"><code>([^<]*)')
    assert ("first" in huge, "last" in huge, len(huge)) == (True, False, 200)
    assert (path.endswith("/last.txt'"), len(path.partition("=")[2])) == (True, 120)
    assert "='<output of " in reader
    assert markup.endswith("='<b>\\n'")
    assert work.endswith("=987654321")
    assert mount(queue).get("tasks").find("987654321|folder/|xxx|output of") == []


@pytest.mark.parametrize(
    "text", ['{"a":', "[1]", "[" * 9000, '{"$outputs":[["a"'], ids=["cut", "list", "deep", "outputs"]
)
def test_the_list_shows_the_beginning_of_a_damaged_payload(queue, file, mount, text):
    queue.enqueue_chain([Work(), Work()])
    with closing(sqlite3.connect(file)) as database, database:
        database.execute("UPDATE payloads SET text = ?", [text])

    assert text[:100] in mount(queue, show_payloads=True).get("tasks").text


def test_the_list_does_not_show_the_stored_form_of_many_outputs(queue, mount):
    @task
    def add(parts: list[str]) -> None: ...

    queue.register(echo)
    queue.register(add)
    queue.enqueue(add.bind([echo.bind("a").output] * 600))

    assert "(too long for the list)" in mount(queue, show_payloads=True).get("tasks").text
