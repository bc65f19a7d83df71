"""A queue in the lifespan of a web server, which handles the signals too (S13.11)."""

import os
import signal
import socket
import subprocess
import sys
import tempfile

import pytest

from durable_queue import TaskStatus
from durable_queue_sqlite import SqliteQueueStorage

pytestmark = [
    pytest.mark.skipif(sys.platform == "win32", reason="a socket is handed over by its number"),
    pytest.mark.integration,
]

APP = "tests.core.engine.several_processes.web_app:app"
PATIENCE = 20.0
"""Seconds after which a server that does not stop has failed the test."""


@pytest.fixture
def listening():
    """A socket that takes connections before its server is there."""
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as made:
        made.bind(f"{folder}/web")
        made.listen()
        made.set_inheritable(True)
        yield made


def ask_and_stop(command, listening, file, number):
    """Send a signal to a server while it answers a request; return the answer once the server has ended."""
    fd = listening.fileno()
    arguments = [part.format(fd=fd) for part in command]
    environment = {**os.environ, "QUEUE_FILE": str(file)}
    with (
        subprocess.Popen([sys.executable, "-m", *arguments], pass_fds=[fd], env=environment) as server,
        socket.socket(socket.AF_UNIX) as client,
    ):
        try:
            client.settimeout(PATIENCE)
            client.connect(listening.getsockname())
            client.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            answer = b""
            while b"running" not in answer and (more := client.recv(4096)):
                answer += more
            server.send_signal(number)
            while more := client.recv(4096):
                answer += more
            server.wait(PATIENCE)
        finally:
            server.kill()
    return answer


@pytest.mark.parametrize(
    ("command", "name"),
    [
        (["uvicorn", APP, "--fd", "{fd}"], "SIGTERM"),
        (["uvicorn", APP, "--fd", "{fd}"], "SIGHUP"),
        (["hypercorn", APP, "--bind", "fd://{fd}", "--workers", "0"], "SIGTERM"),
        (["hypercorn", APP, "--bind", "fd://{fd}", "--workers", "0"], "SIGHUP"),
        (["gunicorn", APP, "--bind", "fd://{fd}", "--worker-class", "asgi"], "SIGTERM"),
    ],
    ids=lambda value: value[0] if isinstance(value, list) else value,
)
@pytest.mark.long_after_first
async def test_a_web_server_finishes_its_requests(file, command, name, listening):
    """A signal stops queue and server; a request that is under way can still enqueue, and nothing is interrupted."""
    assert b"enqueued" in ask_and_stop(command, listening, file, signal.Signals[name])
    async with SqliteQueueStorage(file) as storage:
        tasks = await storage.get_all()
    assert [(task.payload["n"], task.status, task.attempts) for task in tasks] == [
        (1, TaskStatus.PENDING, 0),
        (2, TaskStatus.PENDING, 0),
    ]
