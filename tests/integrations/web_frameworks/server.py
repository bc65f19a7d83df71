"""Runs a copy of the web examples under a real server on the loopback interface."""

import json
import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection

import psutil

from durable_queue import BlockingQueue
from durable_queue_sqlite import SqliteQueueStorage
from tests.docs.pages import ROOT
from tests.docs.quiet import python_path
from tests.helpers.waiting import until

PATIENCE = 90
"""Seconds after which a wait has failed."""

_UVICORN = "-m uvicorn web_fastapi:app --port {port} --no-access-log --timeout-keep-alive 600 --ws none"
_GUNICORN = (
    "-m gunicorn -c web_gunicorn.py --bind 127.0.0.1:{port} --workers {workers} "
    # Longer than PATIENCE, so that gunicorn does not hide a worker that hangs.
    "--keep-alive 600 --timeout 600 --graceful-timeout 600"
)
COMMANDS = {
    "fastapi": _UVICORN + " --workers {workers}",
    "flask": _GUNICORN + " web_flask:app",
    "django": _GUNICORN + " --preload web_django:app",
    "django-gevent": _GUNICORN + " -k gevent --preload web_django:app",
    "fastapi-dev": _UVICORN + " --reload",
    "flask-dev": "-m flask --app web_flask run --debug --port {port}",
    "django-dev": "web_django.py runserver 127.0.0.1:{port}",
}


def edit(file, old, new):
    text = file.read_text()
    assert old in text
    # A reloader must not see half a file.
    file.with_suffix(".new").write_text(text.replace(old, new))
    file.with_suffix(".new").replace(file)


def has_exited(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@contextmanager
def serve(name, folder, *, workers=2, grace=600, is_down=False):
    """Yield a `Server` that accepts connections; its log must have no traceback at the end.

    With `is_down`, the storage cannot be opened until the file `down` is deleted.
    """
    for example in (ROOT / "docs" / "examples").glob("web_*.py"):
        (folder / example.name).write_text(example.read_text())
    for file in folder / "web_fastapi.py", folder / "web_tasks.py":
        edit(file, "import time\n", "import time\nfrom tests.integrations.web_frameworks import probe\n")
        edit(file, "time.sleep(0.1)", "probe.work(context)")
        edit(file, "GRACE = 8", f"GRACE = {grace}")
        if is_down:
            edit(file, '"reports.db"', 'storage := probe.Remote("reports.db")')
    if is_down:
        (folder / "down").touch()
        for file in folder / "web_outage.py", folder / "web_tasks.py":
            edit(file, "sleep(5)", "sleep(0.05)")
        edit(folder / "web_fastapi.py", "import json\n", "import json\nfrom web_outage import running\n")
        edit(folder / "web_fastapi.py", "with queue,", "with running(storage, queue),")
    # By default all gunicorn servers of a user share one control socket.
    edit(folder / "web_gunicorn.py", "threads =", "control_socket_disable = True\nthreads =")
    (folder / "calls").touch()
    with ExitStack() as stack:
        reserved = stack.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        if sys.platform != "linux":
            # Only Linux lets the server bind the port while it stays reserved.
            reserved.close()
        process = subprocess.Popen(
            [sys.executable, *COMMANDS[name].format(port=port, workers=workers).split()],
            cwd=folder,
            env={**os.environ, "PYTHONPATH": python_path(), "UVICORN_TIMEOUT_WORKER_HEALTHCHECK": "600"},
            stdin=subprocess.DEVNULL,
            stdout=stack.enter_context((folder / "log").open("a")),
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        try:
            server = Server(process, port, folder, stack)
            until(server.serves if is_down else server.answers)
            yield server
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            print(log := (folder / "log").read_text())
    assert "Traceback" not in log


class Server:
    """A running server; `queue` reads its file and is never started."""

    def __init__(self, process, port, folder, stack):
        self.process, self._port, self._folder, self._stack = process, port, folder, stack
        self.busy = folder / "busy"
        self.queue = stack.enter_context(closing(BlockingQueue(SqliteQueueStorage(folder / "reports.db"))))

    def _connection(self):
        return closing(HTTPConnection("127.0.0.1", self._port, timeout=PATIENCE))

    def request(self, method, path, via=None):
        """Return the status and body of a response."""
        with self._connection() as new:
            connection = via or new
            connection.request(method, path)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def answers(self, via=None):
        assert self.process.poll() is None
        with suppress(ConnectionError):
            return self.request("GET", "/reports/unknown/events", via)[0] == 404

    def serves(self):
        """Whether it answers a request that needs no queue."""
        assert self.process.poll() is None
        with suppress(ConnectionError):
            return self.request("GET", "/unknown")[0] == 404

    def post(self, path, via=None):
        status, body = self.request("POST", path, via)
        assert status == 200, body
        return json.loads(body)

    def follow(self, task_id, via=None):
        """Return an iterator over the data of a task's events, once one has shown its progress."""
        connection = via or self._stack.enter_context(self._connection())
        connection.request("GET", f"/reports/{task_id}/events", headers={"Connection": "close"})
        response = self._stack.enter_context(connection.getresponse())

        def read():
            deadline = time.monotonic() + PATIENCE
            for line in response:
                assert time.monotonic() < deadline, "the stream did not end"
                if line.startswith(b"data:"):
                    yield json.loads(line.removeprefix(b"data:"))
            connection.close()

        events = read()
        assert 1.0 in events
        return events

    def workers(self):
        """Return the child processes that have the queue's file open."""
        found = set()
        for child in psutil.Process(self.process.pid).children():
            with suppress(psutil.Error):
                if any(file.path.endswith("reports.db") for file in child.open_files()):
                    found.add(child)
        return found

    def await_workers(self, count, *, replacing=frozenset()):
        return until(lambda: len(new := self.workers() - replacing) == count and new)

    def connect(self, worker):
        """Return a connection that this worker has accepted."""

        def attempt():
            # Several at once, because one worker tends to accept all that come singly.
            connections = [self._stack.enter_context(self._connection()) for _ in range(6)]
            for connection in connections:
                connection.connect()
            assert all(self.answers(connection) for connection in connections)
            sockets = worker.net_connections() if psutil.version_info >= (6,) else worker.connections()
            peers = {accepted.raddr for accepted in sockets}
            found = next((each for each in connections if each.sock.getsockname() in peers), None)
            for connection in set(connections) - {found}:
                connection.close()
            return found

        return until(attempt)

    def calls(self):
        """Return the task id and process id of each call of the handler."""
        lines = (self._folder / "calls").read_text().splitlines()
        return [(task_id, int(pid)) for task_id, pid in map(str.split, lines)]

    def begin_task(self):
        """Return the id of a task that runs until `busy` is deleted, and the process that runs it."""
        self.busy.touch()
        task_id = self.post("/reports?pages=1")
        return task_id, psutil.Process(until(lambda: dict(self.calls()).get(task_id)))

    def outcome(self, task_id):
        return until(lambda: (task := self.queue.get_task(task_id)).status.is_terminal and task)
