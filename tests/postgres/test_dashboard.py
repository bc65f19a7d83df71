"""The dashboard of a queue on PostgreSQL, from the command and mounted."""

# ruff: noqa: F811 - imported fixtures

from contextlib import closing

import pytest

from durable_queue import BlockingQueue
from tests.command.operate.support import Mail, nightly, task
from tests.postgres.operated import role, stopped, store  # noqa: F401
from tests.web.conftest import mount, web  # noqa: F401


@pytest.fixture
def queue(open_postgres):
    with closing(BlockingQueue(open_postgres())) as queue:
        queue.register(Mail, lambda task, context: None)
        yield queue


@pytest.mark.long
def test_both_show_and_change_a_queue_across_a_restart(postgres, schema, store, queue, web, mount, capfd):
    store(*nightly())
    clients = [web(postgres.dsn, "--schema", schema), mount(queue, allow_changes=True)]
    pages = [
        client.get(page)
        for client in clients
        for page in ("", "tasks", "timeline?id=id-prune", "task?id=id-prune", "groups", "schedules")
    ]
    assert {page.status for page in pages} == {200}
    assert pages[1].names == pages[7].names == ["prune", "upload", "dump"]
    title = f"postgresql://tester@127.0.0.1:{postgres.port}/postgres, schema '{schema}'"
    assert pages[0].find("<title>.* · (.*)</title>") == [title]

    with stopped(postgres):
        errors = [client.get() for client in clients]
        errors += [client.post(verb="retry", id="id-upload") for client in clients]
    assert {(page.status, "cannot connect" in page.text) for page in errors} == {(503, True)}

    for client, verb, words in zip(clients, ("retry", "hold"), ("is ready", "is held"), strict=True):
        pages.append(client.get(client.post(verb=verb, id="id-upload").headers["Location"]))
        assert words in pages[-1].text
    for page in pages + errors:
        assert postgres.password not in page.body
        assert "file" not in page.text
    assert capfd.readouterr().err == f"Open this address to see {title}. Ctrl-C ends the server.\n"


def test_a_role_with_select_sees_the_stored_state(schema, store, queue, role, web):
    store(task("a"))
    queue.start(paused=True)
    client = web(role(), "--schema", schema)

    assert "this role may only read" in client.get("tasks", headers={"X-Refresh": "1"}).text
    assert "was not asked" in client.get("task", {"X-Refresh": "1"}, id="id-a").text
    assert "permission denied" in client.post(verb="hold", id="id-a").text
