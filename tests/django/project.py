"""A project from `startproject`, with the files of `guide` and `probe` appended to its own, and its servers."""

import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from textwrap import dedent
from urllib.parse import urlencode

from durable_queue import BlockingQueue
from durable_queue.postgres import PostgresQueueStorage
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.waiting import DEADLINE, until
from tests.postgres.server import USER

_GUNICORN = "python -m gunicorn --no-control-socket --bind 127.0.0.1:{port} --workers 2"
# In a compiled uWSGI, `sys.executable` is not Python. The option makes that so for the wheel too.
_UWSGI = "uwsgi --http-socket 127.0.0.1:{port} --module mysite.wsgi --py-sys-executable /bin/false"
# At a reload, the wheel would otherwise start the Python outside the virtual environment.
_UWSGI += " --binary-path {python}"
SERVERS = {
    "runserver": "python manage.py runserver 127.0.0.1:{port}",
    "runserver --noreload": "python manage.py runserver --noreload 127.0.0.1:{port}",
    "gunicorn": f"{_GUNICORN} --threads 4 mysite.wsgi",
    "gunicorn --preload": f"{_GUNICORN} --preload mysite.wsgi",
    "gunicorn gevent": f"{_GUNICORN} -k gevent mysite.wsgi",
    "uvicorn": "python -m uvicorn --port {port} mysite.asgi:application",
    "uwsgi": f"{_UWSGI} --master --processes 2 --die-on-term",
    "uwsgi --lazy-apps": f"{_UWSGI} --master --lazy-apps --threads 2 --die-on-term",
    "run_tasks": "python manage.py run_tasks",
}

SHARED_FILE = """
OPTIONS["shared"] = True
DATABASES["default"]["OPTIONS"] = {"transaction_mode": "IMMEDIATE", "init_command": "PRAGMA journal_mode=WAL"}
"""
_IMPORTS = """
import json
from django.db import transaction
from durable_queue.django import enqueue, get_queue
from shop import jobs, tasks
"""


class Project:
    """The project in a folder, run by a Python. `queue` is its queue as another program sees it."""

    def __init__(self, folder, python=sys.executable):
        self._python = python
        self.folder = folder
        self.queue = BlockingQueue(SqliteQueueStorage(folder / "queue.sqlite3"))
        self._environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")},
            "PATH": os.pathsep.join([str(Path(python).parent), os.environ["PATH"]]),
            "PYTHONUNBUFFERED": "1",
        }

    def create(self):
        self.python("-m", "django", "startproject", "mysite", ".")
        self.manage("migrate")
        self.manage("startapp", "shop")
        for layer in Path(__file__).with_name("guide"), Path(__file__).with_name("probe"):
            for file in layer.rglob("*.py"):
                self.append(file.relative_to(layer), file.read_text())
                if file.name == "wsgi.py":
                    self.append("mysite/asgi.py", file.read_text())

    def append(self, name, text):
        with (self.folder / name).open("a") as file:
            file.write(f"\n{dedent(text)}\n")

    def configure(self, text):
        self.append("mysite/settings.py", text)

    def use_shared_file(self):
        self.configure(SHARED_FILE)
        self.queue = BlockingQueue(SqliteQueueStorage(self.folder / "db.sqlite3", shared=True))

    def use_postgres(self, server, name):
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": name, "USER": USER}
        database |= {"PASSWORD": server.password, "HOST": "127.0.0.1", "PORT": server.port}
        # Django cannot read the odd dates of the server for tests.
        database["OPTIONS"] = {"options": "-c datestyle=ISO"}
        self.configure(f"DATABASES = {{'default': {database}}}")
        self.queue = BlockingQueue(PostgresQueueStorage(server.dsn_of(database=name), migrate=False))

    def python(self, *words, status=0):
        done = subprocess.run(
            [self._python, *words],
            cwd=self.folder,
            env=self._environment,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == status, done.stdout + done.stderr
        return done

    def manage(self, *words, status=0):
        return self.python("manage.py", *words, status=status)

    def shell(self, code, status=0):
        return self.manage("shell", "-v0", "-c", _IMPORTS + dedent(code), status=status)

    def value(self, expression):
        return json.loads(self.shell(f"print(json.dumps({expression}))").stdout)

    def lines(self, name):
        file = self.folder / name
        return file.read_text().splitlines() if file.exists() else []

    def log(self):
        return "\n".join(self.lines("log"))

    def outcome(self, task_id):
        return until(lambda: self.queue.get_task(task_id), lambda task: task.status.is_terminal)

    @contextmanager
    def serve(self, name):
        """Yield a `Server` that has just been started. At the end, its processes are killed."""
        with socket.socket() as reserved, (self.folder / "log").open("a") as log:
            # Linux lets the server bind the port while it stays reserved.
            reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reserved.bind(("127.0.0.1", 0))
            port = reserved.getsockname()[1]
            process = subprocess.Popen(
                SERVERS[name].format(port=port, python=self._python).split(),
                cwd=self.folder,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
            try:
                yield Server(process, port)
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()
                text = self.log()
                # The first error may lie far before the end.
                print(text[:-10_000].partition("Traceback")[2][:10_000], text[-10_000:], sep="\n")


class Server:
    def __init__(self, process, port):
        self.process, self.port = process, port

    def request(self, path, **form):
        """Return the status of a POST with the form, or of a GET without one."""
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=DEADLINE)) as connection:
            headers = {"Content-Type": "application/x-www-form-urlencoded"}
            connection.request("POST" if form else "GET", path, urlencode(form), headers)
            response = connection.getresponse()
            response.read()
            return response.status

    def answers(self):
        assert self.process.poll() is None
        with suppress(ConnectionError):
            return self.request("/unknown") == 404

    def stop(self, *, by_ctrl_c=False):
        if by_ctrl_c:
            os.killpg(self.process.pid, signal.SIGINT)
        else:
            self.process.terminate()
        return self.process.wait(DEADLINE)
