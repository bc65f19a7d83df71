"""What `why` says of a task whose cause has not been retried, or cannot be."""

import pytest

from tests.command.operate.support import store, task

pytestmark = pytest.mark.medium


def test_a_dependency_that_has_completed_in_spite_of_a_cancel(cli):
    """S6.17."""
    store(task("upload", "completed", cancel_requested=True), task("announce", "cancelled", cause="upload"))

    said = cli("why q.db announce")

    assert "because of upload, which was cancelled while it ran, but completed" in " ".join(said.out.split())
    assert said.advice == "retry q.db announce"


def test_no_retry_is_advised_if_a_second_cause_is_outdated(cli):
    """S6.16."""
    fields = {"deduplication_key": "k", "is_replacing": True}
    store(
        task("first", "failed"),
        task("old", "failed", payload={"to": "old"}, **fields),
        task("join", "cancelled", needs=["first", "old"], cause="first"),
        task("new", "completed", payload={"to": "new"}, **fields),
    )

    said = " ".join(cli("why q.db join").out.split())

    assert "outdated, because new has a newer call" in said
    assert "retry" not in said
