"""The recipes of "Dependencies" for a cleanup and for the first failure."""

import sys
import threading
import types

import pytest

from durable_queue import BlockingQueue, FakeQueueClock, MemoryQueueStorage, task
from durable_queue.testing import advance, crash
from tests.docs.pages import ROOT
from tests.docs.test_examples import program
from tests.helpers.waiting import DEADLINE, until

GUIDE = ROOT / "docs" / "how-to" / "dependencies.md"


@pytest.fixture
def guide(monkeypatch):
    """The page, with parts that note their end in `log`. "slow" waits for `release`, and those in `broken` fail."""
    page = types.ModuleType("page")
    monkeypatch.setitem(sys.modules, "page", page)
    exec(program(GUIDE), vars(page))
    page.log, page.broken = [], {"broken"}
    page.has_begun, page.release = threading.Event(), threading.Event()

    @task
    def fetch(url: str) -> str:
        if url == "slow":
            page.has_begun.set()
            page.release.wait(DEADLINE)
        if url in page.broken:
            raise ConnectionError(url)
        page.log.append(url)
        return url

    @task
    def tidy() -> None:
        page.log.append("tidy")

    page.fetch, page.tidy, page.print = fetch, tidy, page.log.append
    return page


def open_queue(guide, storage, **options):
    tasks = [guide.fetch, guide.tidy, guide.fetch_all, guide.try_fetch_all, guide.alert]
    return BlockingQueue(storage, tasks=tasks, max_concurrent_tasks=4, **options)


@pytest.fixture
def clock():
    return FakeQueueClock()


@pytest.fixture
def queue(guide, clock):
    with open_queue(guide, MemoryQueueStorage(), clock=clock) as queue:
        yield queue
        guide.release.set()


def finish(guide, queue):
    """Let the slow part end, once every task that may start beside it has run."""
    until(guide.has_begun.is_set)
    queue.wait(queue.enqueue(guide.alert.bind([]), priority=-1))
    until(lambda: queue.counts()["running"] == 1)
    guide.release.set()
    queue.drain()


def test_the_cleanup_follows_a_success_and_the_job_has_its_result(guide, queue):
    job = queue.enqueue(guide.fetch_all.bind(["quick", "slow"]))
    finish(guide, queue)

    assert guide.log == ["quick", "slow", "tidy"]
    assert queue.result(job) == ["quick", "slow"]


def test_the_cleanup_follows_the_other_parts_of_a_failed_job(guide, queue):
    job = queue.enqueue(guide.fetch_all.bind(["broken", "slow"]))
    until(lambda: queue.counts()["failed"])
    finish(guide, queue)

    assert guide.log == ["slow", "tidy"]
    assert queue.get_task(job).status == "failed"


@pytest.mark.parametrize("how", ["cancel", "force", "cancel_group"])
def test_the_cleanup_follows_the_running_part_of_a_cancelled_job(guide, queue, how):
    job = queue.enqueue(guide.fetch_all.bind(["slow"]), group="job")
    until(guide.has_begun.is_set)
    if how == "cancel_group":
        queue.cancel_group("job")
    else:
        queue.cancel(job, force=how == "force")
    finish(guide, queue)

    assert guide.log == ["slow", "tidy"]
    assert queue.get_task(job).status == "cancelled"


def test_a_job_that_is_cancelled_before_its_start_has_no_parts_and_no_cleanup(guide, queue):
    queue.cancel(queue.enqueue(guide.fetch_all.bind(["quick"]), delay=60))
    queue.drain()

    assert [one.status for one in queue.get_tasks()] == ["cancelled"]


def test_a_job_whose_function_raises_has_no_parts_and_no_cleanup(guide, queue):
    del guide.fetch  # the function needs it after the spawn
    queue.wait(queue.enqueue(guide.fetch_all.bind(["quick"])))

    assert [one.status for one in queue.get_tasks()] == ["failed"]


@pytest.mark.parametrize(("fresh", "again"), [(True, ["mended", "tidy"]), (False, ["mended"])])
def test_only_a_fresh_retry_cleans_up_again(guide, queue, fresh, again):
    guide.broken.add("mended")
    job = queue.enqueue(guide.fetch_all.bind(["mended"]))
    queue.drain()
    guide.broken.clear()
    queue.retry(job, fresh=fresh)
    queue.drain()

    assert guide.log == ["tidy", *again]
    assert queue.result(job) == ["mended"]


@pytest.mark.medium
def test_the_cleanup_survives_a_crash(guide, tmp_path):
    with open_queue(guide, tmp_path / "jobs.db") as queue:
        job = queue.enqueue(guide.fetch_all.bind(["broken", "slow"]))
        until(lambda: guide.has_begun.is_set() and queue.counts()["failed"])
        crash(queue)
    guide.release.set()
    until(lambda: guide.log)  # the thread outlives a simulated crash

    with open_queue(guide, tmp_path / "jobs.db") as queue:
        queue.wait_group("cleanups")
        assert guide.log == ["slow", "slow", "tidy"]
        assert queue.get_task(job).status == "failed"


@pytest.mark.parametrize(("key", "order"), [("job", ["late", "tidy"]), (None, ["tidy", "late"])])
def test_the_cleanup_waits_for_a_delayed_part_only_if_the_job_has_a_key(guide, queue, clock, key, order):
    fetch = guide.fetch
    guide.fetch = types.SimpleNamespace(bind=lambda url: fetch.bind(url).options(delay=60 * (url == "late")))
    job = queue.enqueue(guide.fetch_all.bind(["broken", "late"]), deduplication_key=key)
    queue.drain()
    advance(queue, clock, 60)

    assert guide.log == order
    assert queue.get_task(job).status == "failed"


def test_a_cancel_after_the_first_failure_stops_the_other_parts(guide, queue):
    queue.set_max_concurrent_tasks(1)
    job = queue.enqueue(guide.fetch_all.bind(["broken", "slow", "never"]))
    assert queue.wait(job).status == "failed"
    until(guide.has_begun.is_set)
    queue.cancel(job)
    guide.release.set()
    queue.drain()

    assert guide.log == ["slow", "tidy"]
    assert queue.get_task(job).status == "failed"


def test_a_parent_in_between_lets_the_alert_start_at_once(guide, queue):
    queue.enqueue(guide.alert.bind(guide.try_fetch_all.bind(["broken", "slow"]).output))
    until(lambda: queue.counts()["failed"])
    finish(guide, queue)

    assert guide.log == ["a download has failed", "slow", "tidy"]


def test_without_that_parent_the_alert_waits(guide, queue):
    queue.enqueue(guide.alert.bind(guide.fetch_all.bind(["broken", "slow"]).output_or(None)))
    until(lambda: queue.counts()["failed"])
    finish(guide, queue)

    assert guide.log.index("slow") < guide.log.index("a download has failed")
