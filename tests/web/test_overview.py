"""The first page: what it shows, and what it says about figures that are not whole."""

import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from durable_queue import BlockingQueue, DurableQueue, FakeQueueClock, MemoryQueueStorage, TaskStatus, task
from durable_queue._operator.overview import read_failures
from durable_queue.web import _reports
from tests.command.operate.test_trees import Site
from tests.core.engine.handlers import hand_off
from tests.helpers.lost_outputs import delete_completed
from tests.helpers.support import Anything, Work

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
REFRESH = {"X-Refresh": "1"}


@pytest.fixture
def site(queue):
    return Site(queue)


@pytest.fixture
def errors():
    """By argument, what `send` raises once."""
    return {}


@pytest.fixture
def send(errors):
    @task
    async def send(to: str) -> int:
        if to in errors:
            raise errors.pop(to)
        return 1

    return send


def retry_the_only_row(client):
    [confirm] = client.get().find(r'href="(\./confirm[^"]*)')
    return client.post(*client.get(confirm).actions).headers["Location"]


def test_it_needs_no_consumer_and_writes_nothing(site, file, web):
    """S15.14: neither without a consumer nor beside one, although `--ask` allows questions."""
    root = site.crawl(5, slow=[0, 1])
    client = web(file, "--ask")
    assert "No program runs this queue" in client.get().text
    site.queue.start()
    site.queue.drain()
    with closing(sqlite3.connect(file)) as database:
        before = database.execute("PRAGMA data_version").fetchall()
        overview, timeline = (client.get(page, REFRESH).text for page in ("", f"timeline?id={root}"))
        assert database.execute("PRAGMA data_version").fetchall() == before
    assert f"crawl {root[-8:]} 3 of 7 · 42 %" in overview
    assert "7 tasks in" in timeline
    assert not any(words in overview for words in ("No program", "SQLite", "sample", "may be other"))


@pytest.mark.parametrize("asks", [True, False])
def test_it_says_how_to_see_the_progress_of_another_process(queue, file, mount, monkeypatch, asks):
    """S15.14."""
    monkeypatch.setattr("durable_queue.web._source.Source.asks_consumer", asks)
    queue.register(Anything, hand_off)
    queue.enqueue(Anything())
    queue.start()
    queue.drain()
    with BlockingQueue(file, start=False) as other:
        text = mount(other).get().text
    assert "The list of tasks shows progress reports" in text
    assert ("--ask" in text) is not asks


def test_each_kind_of_failure_has_its_own_retry(queue, mount, send, errors):
    @task
    async def mailing(names: list[str]) -> list[int]:
        return [send.bind(name).output for name in names]

    errors.update(a=OSError("secret"), b=OSError(), c=KeyError())
    queue.register(send)
    queue.register(mailing)
    root = queue.enqueue(mailing.bind(list("abcd")))
    queue.start()
    queue.drain()
    client = mount(queue, allow_changes=True)
    page = client.get()
    assert "2 send · OSError" in page.text
    assert "1 send · KeyError" in page.text
    assert "1 task failed only because a child or a dependency did." in page.text
    assert "secret" not in page.body
    assert "Retry…" not in mount(queue).get().text

    first, second = page.find(r'href="(\./confirm[^"]*)')
    assert client.post(*client.get(first).actions).headers["Location"] == "./?done=retry&count=2"
    queue.drain()
    page = client.get()
    assert "OSError" not in page.text
    assert "1 send · KeyError" in page.text
    client.post(*client.get(second).actions)
    assert queue.result(root, timeout=60) == [1, 1, 1, 1]


def test_a_row_does_not_retry_the_child_that_a_fresh_retry_has_replaced(site, mount):
    root = site.crawl(1, broken=[0])
    site.queue.retry(root, fresh=True)
    site.broken = {0}
    site.queue.start()
    site.queue.drain()
    site.broken = set()
    site.calls.clear()
    client = mount(site.queue, allow_changes=True)
    assert client.get().text.count("1 fetch · OSError") == 2
    assert retry_the_only_row(client) == "./?done=retry&count=1"
    site.queue.drain()
    assert (site.queue.result(root), site.calls) == (1, {0: 1, "total": 1})


@pytest.mark.parametrize("as_inputs", [False, True])
@pytest.mark.parametrize("end", ["complete", "cancel"])
def test_a_tolerated_failure_has_a_retry_only_while_its_job_is_unfinished(site, mount, end, as_inputs):
    root = site.crawl(2, broken=[0], slow=[1], tolerant=True, as_inputs=as_inputs)
    client = mount(site.queue, allow_changes=True)
    assert "Retry…" in client.get().text
    site.queue.cancel(root if end == "cancel" else site.queue.find_tasks("page 1")[0].id)
    site.queue.start()
    site.queue.drain()
    text = client.get().text
    assert "No job needs these any more." in text
    assert "Retry…" not in text
    assert (
        f"{root[-8:]} {'cancelled' if end == 'cancel' else 'completed'}"
        in text.partition("Trees that have")[2]
    )


def test_a_root_that_the_retry_of_its_cause_cannot_reopen_gets_a_row(site, mount):
    site.crawl(2, broken=[0])
    delete_completed(site.queue)
    client = mount(site.queue, allow_changes=True)
    retry_the_only_row(client)
    assert "1 crawl · DependencyFailedError" in client.get().text


def test_a_root_gets_a_row_if_a_purge_has_cut_it_off_from_its_cause(site, mount):
    site.crawl(2, broken=[0])
    site.queue.purge(statuses=[TaskStatus.CANCELLED])
    assert "1 crawl · DependencyFailedError" in mount(site.queue).get().text


def test_a_failure_whose_dependent_is_damaged_keeps_its_retry(site, file, mount):
    root = site.crawl(1, broken=[0], as_inputs=True)
    with closing(sqlite3.connect(file)) as database, database:
        database.execute("UPDATE tasks SET details = '{' WHERE id = ?", (root,))
    text = mount(site.queue, allow_changes=True).get().text
    assert "Retry…" in text
    assert "Damaged records are left out." in text


def test_the_progress_of_a_tree_counts_the_children_of_children(queue, mount):
    @task
    async def leaf() -> int:
        return 1

    @task
    async def branch(is_late: bool) -> list[int]:
        return [leaf.bind().options(delay=3600 if is_late and not n else None).output for n in range(3)]

    @task
    async def trunk() -> list[list[int]]:
        return [branch.bind(is_late).output for is_late in (False, True)]

    for function in (leaf, branch, trunk):
        queue.register(function)
    queue.enqueue(trunk.bind(), name="tree")
    queue.enqueue(Work(), group="over")
    queue.schedule("nightly", Work(), every=timedelta(days=1))
    queue.enqueue_all([Work()] * 3, group="mail")
    queue.enqueue(Work(), group="mail", delay=3600)
    queue.start()
    queue.drain()
    page = mount(queue).get()
    assert page.names == ["tree", "mail"]
    assert "tree 6 of 9 · 66 %" in page.text
    assert "mail 3 of 4 · 75 %" in page.text


def test_a_failed_tree_is_active_while_its_children_go_on(site, mount):
    root = site.crawl(4, broken=[0], slow=[1])
    delete_completed(site.queue)
    text = mount(site.queue).get().text
    assert f"crawl {root[-8:]}" in text.partition("Active trees")[2]
    assert "1 unfinished" in text


def test_the_chart_follows_the_clock_of_the_queue(mount, send, errors):
    clock = FakeQueueClock(NOON)
    errors["bad"] = OSError()
    with BlockingQueue(MemoryQueueStorage(), clock=clock, tasks=[send]) as queue:
        for names, minutes in (("a", 24 * 60), ("bc", 120), (["bad", "d"], 5), ("efg", 0)):
            queue.enqueue_all([send.bind(name) for name in names])
            queue.drain()
            clock.advance(timedelta(minutes=minutes))
        client = mount(queue)
        hour, day = client.get(), client.get(last="day")
        assert "4 completed 1 failed" in hour.text
        assert "6 completed 1 failed" in day.text
        assert hour.body.count('class="bar completed"') == 2
        assert "3 0" in hour.text.partition("From Completed Failed")[2][:30]
        clock.advance(timedelta(hours=1))
        assert "No stored task has ended in the last hour." in client.get().text
        assert client.get(last="week").status == 400


def test_it_says_which_figures_are_samples(site, mount, monkeypatch):
    """S15.14."""
    root = site.crawl(400, broken=range(5), slow=range(100, 400), tolerant=True)
    monkeypatch.setattr(_reports, "_FIRST_BUDGET", _reports._Budget(failures=3, trees=200, chart=10))
    client = mount(site.queue)
    page = client.get()
    assert "3+ fetch · OSError" in page.text
    assert "This is a sample: the newest 3 of 5 failed tasks." in page.text
    assert "The sample does not reach back into the shaded part." in page.text
    assert "at most the 10 that were enqueued last" in page.text
    assert "estimated from a sample" in page.text
    assert "there may be other trees" in page.text
    # Of the 400, the first 100 have ended. A sample of the first ones would show nearly all as completed.
    [completed] = page.find(r"about (\d+) of 402")
    assert 50 < int(completed) < 140
    assert "aria-busy" in page.body
    refreshed = client.get("", REFRESH).text
    assert "5 fetch · OSError" in refreshed
    assert f"{root[-8:]} 95 of 402" in refreshed


def test_it_names_the_retention_time_if_it_knows_it(queue, mount):
    assert "a purge or a script's next run has deleted are missing." in mount(queue).get().text
    with BlockingQueue(MemoryQueueStorage(), retention=timedelta(minutes=10)) as other:
        assert "deletes completed tasks after 10 min" in mount(other).get().text


def test_a_kept_figure_has_its_time_and_is_read_again_after_a_change(queue, mount, monkeypatch):
    monkeypatch.setattr("durable_queue.web._cache.COST_PER_SECOND", 0.001)
    first = queue.enqueue(Work(), group="one")
    client = mount(queue, allow_changes=True)
    assert "take long to count" not in client.get("", REFRESH).text
    queue.enqueue(Work(), group="two")
    page = client.get()
    assert (page.names, "take long to count" in page.text) == (["one"], True)
    client.post(verb="cancel", id=first)
    assert client.get().names == ["two"]


def test_a_damaged_record_does_not_hide_the_others(queue, file, mount, send, errors):
    errors.update(a=OSError(), b=OSError())
    queue.register(send)
    ids = queue.enqueue_all([send.bind(name) for name in "abc"])
    queue.start()
    queue.drain()
    queue.stop()
    with closing(sqlite3.connect(file)) as database, database:
        database.execute("UPDATE tasks SET details = '{' WHERE id = ?", (ids[0],))
        database.execute("UPDATE tasks SET updated_at = ? WHERE id = ?", (2**62, ids[2]))
    assert queue.counts()[TaskStatus.FAILED] == 2
    client = mount(queue, allow_changes=True)
    page = client.get()
    assert "1 send · OSError" in page.text
    assert "Damaged records are left out." in page.text
    assert retry_the_only_row(client) == "./?done=retry&count=1"


def test_a_failure_with_hundreds_of_dependents_counts_as_needed_and_leaves_other_rows_alone(
    site, queue, mount
):
    @task
    async def settings() -> int:
        raise KeyError

    @task
    async def use(value: int, number: int) -> int:
        return value

    @task
    async def job() -> list[int]:
        shared = settings.bind()
        return [use.bind(shared.output, number).output for number in range(300)]

    site.crawl(5, broken=[0, 1], tolerant=True)
    for function in (settings, use, job):
        queue.register(function)
    root = queue.enqueue(job.bind())
    queue.start()
    queue.drain()
    page = mount(queue, allow_changes=True).get()
    assert queue.get_task(root).status is TaskStatus.FAILED
    assert "No job needs these any more." in page.text
    [confirm] = page.find(r'href="(\./confirm[^"]*)')
    assert "KeyError" in confirm


async def test_many_rows_with_the_same_dependents_cost_little_more_than_one():
    @task
    async def fail(kind: int) -> int:
        raise type(f"Error{kind}", (Exception,), {})

    @task
    async def join(values: list[int]) -> int:
        return 0

    async def cost(kinds):
        call = join.bind([fail.bind(kind).output for kind in kinds])
        for _ in range(50):
            call = join.bind([call.output])
        async with DurableQueue(MemoryQueueStorage(), tasks=[fail, join]) as queue:
            await queue.enqueue(call)
            await queue.drain()
            failures = await read_failures(queue, 500)
        assert len(failures.kinds) == len(set(kinds))
        return failures.cost

    assert await cost(range(30)) < 3 * await cost([0] * 30)
