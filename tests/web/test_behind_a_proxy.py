"""The dashboard behind a proxy that removes the prefix `/api`, which the server or the application is told of."""

import socket
import threading
from contextlib import contextmanager

import pytest
import uvicorn
from fastapi import FastAPI

from durable_queue import TaskStatus
from durable_queue.web import dashboard
from tests.helpers.support import Work
from tests.web.support import Client


@contextmanager
def serve(app, prefix, root_path=""):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = uvicorn.Server(uvicorn.Config(app, log_config=None, ws="none", root_path=root_path))
        thread = threading.Thread(target=server.run, args=([listener],))
        thread.start()
        try:
            yield Client(f"http://127.0.0.1:{listener.getsockname()[1]}{prefix}/")
        finally:
            server.should_exit = True
            thread.join()


def check_pages(client, queue):
    task_id = queue.enqueue(Work(), name="first")
    assert client.get("tasks").names == ["first"]
    assert "Overview" in client.get().text
    assert client.get("static/page.css").status == 200
    assert client.get("unknown").status == 404
    assert "first" in client.get(client.post(verb="cancel", id=task_id).headers["Location"]).text
    assert queue.get_task(task_id).status is TaskStatus.CANCELLED


@pytest.mark.parametrize("prefix", ["", "/admin/queue", "/api-queue"])
@pytest.mark.parametrize(
    ("of_server", "of_app"), [("/api", ""), ("", "/api"), ("/api", "/api"), ("", "/api/")]
)
@pytest.mark.filterwarnings("ignore:The `root_path` parameter is deprecated")
@pytest.mark.long_after_first
def test_mounted(queue, prefix, of_server, of_app):
    app = FastAPI(root_path=of_app)
    app.mount(prefix, dashboard(queue, allow_changes=True))
    with serve(app, prefix, of_server) as client:
        check_pages(client, queue)


def test_alone_under_a_server_that_leaves_the_prefix_out_of_the_path(queue):
    page = dashboard(queue, allow_changes=True)

    async def app(scope, receive, send):
        await page({**scope, "root_path": "/api"}, receive, send)

    with serve(app, "") as client:
        check_pages(client, queue)
