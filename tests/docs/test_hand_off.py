"""The callback of "Long work", with reports that come late."""

import sys
import types
from datetime import timedelta

import pytest

from durable_queue import BlockingQueue, FakeQueueClock, MemoryQueueStorage
from durable_queue.testing import advance
from tests.docs.pages import ROOT
from tests.docs.test_examples import program

pytestmark = pytest.mark.medium

GUIDE = ROOT / "docs" / "how-to" / "long-work.md"


@pytest.fixture
def guide(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    page = types.ModuleType("page")
    monkeypatch.setitem(sys.modules, "page", page)
    exec(program(GUIDE), vars(page))
    return page


@pytest.fixture
def queue(guide):
    """A queue whose one task has missed its deadline."""
    clock = FakeQueueClock()
    with BlockingQueue(MemoryQueueStorage(), tasks=[guide.print_page], clock=clock) as queue:
        queue.enqueue(guide.print_page.bind(1))
        queue.drain()
        advance(queue, clock, timedelta(hours=1))
        yield queue


def test_a_report_after_the_deadline_changes_nothing(guide, queue, capsys):
    [(task_id, reference)] = guide.print_jobs
    guide.on_printed(queue, task_id, reference)

    assert "ignored a repeated or late report" in capsys.readouterr().out
    assert queue.get_task(task_id).status == "failed"


def test_a_report_about_an_earlier_attempt_is_ignored(guide, queue, capsys):
    [(task_id, reference)] = guide.print_jobs
    queue.retry(task_id)
    queue.drain()

    guide.on_printed(queue, task_id, reference)
    assert "ignored a report" in capsys.readouterr().out
    assert queue.get_task(task_id).status == "running"

    guide.on_printed(queue, *guide.print_jobs[1])
    assert queue.get_task(task_id).status == "completed"


def test_a_report_about_a_deleted_task_is_ignored(guide, queue, capsys):
    [(task_id, reference)] = guide.print_jobs
    queue.delete(task_id)
    guide.on_printed(queue, task_id, reference)

    assert "ignored a report" in capsys.readouterr().out
