import socket
import subprocess
import sys
import threading
from contextlib import ExitStack
from datetime import timedelta

import pytest
import uvicorn
from starlette.applications import Starlette
from starlette.routing import Mount

from durable_queue import BlockingQueue
from durable_queue.web import dashboard
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.support import Work
from tests.web.support import Client


@pytest.fixture
def file(tmp_path):
    return tmp_path / "shop.db"


@pytest.fixture
def queue(file):
    """A queue that can run `Work`, not started."""
    queue = BlockingQueue(SqliteQueueStorage(file))
    queue.register(Work, lambda task, context: None)
    yield queue
    queue.close(grace=timedelta(0))


@pytest.fixture
def mount():
    """Serve a dashboard inside an application, and return its client."""
    with ExitStack() as stack:

        def start(queue, prefix="/admin/queue", lifespan=None, **options):
            app = Starlette(routes=[Mount(prefix, dashboard(queue, **options))], lifespan=lifespan)
            listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            server = uvicorn.Server(uvicorn.Config(app, log_config=None, ws="none"))
            thread = threading.Thread(target=server.run, args=([listener],))
            thread.start()
            stack.callback(thread.join)
            stack.callback(setattr, server, "should_exit", True)
            return Client(f"http://127.0.0.1:{listener.getsockname()[1]}{prefix}/")

        yield start


@pytest.fixture
def web():
    """Start ``durable-queue web``, and return its client, with the `process`."""
    with ExitStack() as stack:

        def start(*arguments):
            command = [sys.executable, "-m", "durable_queue", "web", *arguments]
            process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
            stack.callback(process.kill)
            address = process.stdout.readline().strip()
            assert address.startswith("http://127.0.0.1:")
            client = Client(address)
            client.process = process
            return client

        yield start
