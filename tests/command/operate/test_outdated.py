"""What the commands say about a call that a newer one has replaced."""

import pytest

from tests.command.operate.support import states, store, task

pytestmark = pytest.mark.medium


@pytest.fixture(autouse=True)
def calls(folder):
    fields = {"deduplication_key": "k", "is_replacing": True, "group": "g"}
    store(*(task(name, "failed", payload={"to": name}, **fields) for name in ("old", "new")))


@pytest.mark.parametrize("choice", ["--failed", "--group g"])
def test_a_retry_of_many_says_what_it_skips(cli, choice):
    """S6.16."""
    said = cli(f"retry q.db {choice}")

    assert (said.status, said.err, states()) == (0, "", {"old": "failed", "new": "pending"})
    assert said.out.startswith("skipping 1 outdated task")


def test_why_names_the_newer_task_and_advises_only_its_retry(cli):
    said = " ".join(cli("why q.db old").out.split())

    assert "outdated, because new has a newer call" in said
    assert "retry" not in said
    assert cli("why q.db").advice == "retry q.db new"


@pytest.mark.parametrize("choice", ["old", "old --dry-run"])
def test_a_retry_by_name_is_refused(cli, choice):
    """S6.16."""
    said = cli(f"retry q.db {choice}")

    assert (said.status, states()) == (2, {"old": "failed", "new": "failed"})
    assert "old cannot be retried: it is outdated" in " ".join(said.err.split())


def test_check_counts_only_the_failure_that_a_retry_would_reopen(cli):
    """S6.16."""
    assert cli("check q.db --max-failed 1").status == 0
    assert cli("check q.db --max-failed 0").out.startswith("NOT WELL q.db: 1 failed task;")

    cli("retry q.db --failed")

    said = cli("check q.db --max-failed 0")
    assert (said.status, "1 failed" in said.out) == (0, True)
    assert "warning: not counted: 1 outdated failure" in said.out


def test_check_leaves_out_a_task_that_has_failed_because_of_an_outdated_one(cli):
    """S6.16."""
    store(
        task("after old", "failed", needs=["old"], cause="old"),
        task("after new", "failed", needs=["new"], cause="new"),
    )

    assert cli("check q.db --max-failed 1").out.startswith("NOT WELL q.db: 2 failed tasks;")
