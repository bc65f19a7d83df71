"""Compare checkouts by the guide's site on SQLite: ``python -m tests.django.load SECONDS CHECKOUT...``.

Each checkout serves sign-ups with four gunicorn processes, and each sign-up has a task that writes to the database.
"""

import os
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, redirect_stdout
from functools import partial
from io import StringIO
from itertools import count
from pathlib import Path

from tests.django.project import SERVERS, Project
from tests.helpers.waiting import until

CLIENTS = 4, 16
SERVERS["four processes"] = SERVERS["gunicorn"].replace("--workers 2", "--workers 4")
SETTINGS = """
DEBUG = False
LOGGING = {"version": 1, "disable_existing_loggers": False, "handlers": {"all": {"class": "logging.StreamHandler"}}}
LOGGING["root"] = {"handlers": ["all"]}
"""
WRITING_MAILER = """
def send_and_write(self, messages):
    User.objects.filter(email=messages[0].to[0]).update(first_name="welcomed")

Mailer.send_messages = send_and_write
"""
COSTS = """
import contextlib, statistics, time, uuid

def milliseconds(block, calls, repeats):
    times = []
    for _ in range(repeats):
        began = time.perf_counter()
        with block():
            if block is transaction.atomic:
                User.objects.create(username=uuid.uuid4().hex)
            for _ in range(calls):
                jobs.echo.enqueue(1)
        times.append(time.perf_counter() - began)
    return f"{statistics.median(times) * 1000:.2f} ms"

print("  enqueue alone:", milliseconds(contextlib.nullcontext, 1, 200), end="; ")
for calls, repeats in (0, 200), (1, 200), (500, 3):
    print(f"a transaction with {calls}:", milliseconds(transaction.atomic, calls, repeats), end="; ")
"""


def sign_up_until(server, numbers, end):
    statuses = Counter()
    while time.monotonic() < end:
        name = f"user{next(numbers)}"
        statuses[server.request("/sign-up", name=name, email=f"{name}@example.com")] += 1
    return statuses


def measure(project, seconds):
    project.create()
    project.configure(SETTINGS)
    project.append("shop/jobs.py", WRITING_MAILER)
    project.manage("migrate")
    numbers = count()
    for clients in CLIENTS:
        with redirect_stdout(StringIO()), project.serve("four processes") as server:
            until(server.answers)
            client = partial(sign_up_until, server, numbers, time.monotonic() + seconds)
            with ThreadPoolExecutor(clients) as pool:
                statuses = sum(
                    (one.result() for one in [pool.submit(client) for _ in range(clients)]), Counter()
                )
            server.stop()
        # A traceback has the message twice, the second time from Django.
        locked = sum(
            "database is locked" in line and not line.startswith("sqlite3.") for line in project.lines("log")
        )
        print(f"  {clients} clients: statuses {dict(statuses)}; 'database is locked' in the log: {locked}")
        (project.folder / "log").unlink()
    print(project.shell(COSTS).stdout)


def main(seconds, *checkouts):
    for checkout in checkouts:
        print(checkout)
        os.environ["PYTHONPATH"] = str(Path(checkout).resolve())
        with tempfile.TemporaryDirectory() as folder, closing((project := Project(Path(folder))).queue):
            measure(project, float(seconds))


if __name__ == "__main__":
    main(*sys.argv[1:])
