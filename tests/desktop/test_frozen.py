"""A program built with PyInstaller, which needs no option for this package."""

import subprocess
import sys

import pytest

from tests.docs.pages import ROOT

PROGRAM = """
import asyncio
from dataclasses import dataclass

from durable_queue import BlockingQueue
from durable_queue.web import dashboard
from durable_queue_sqlite import SqliteQueueStorage

@dataclass
class Add:
    task_type = "add"
    numbers: list[int]

def add(task, context):
    return sum(task.numbers)

async def status_of(page, path):
    sent = asyncio.Queue()
    scope = {"type": "http", "method": "GET", "path": path, "query_string": b"", "headers": []}
    await page(scope, asyncio.Queue().get, sent.put)
    return sent.get_nowait()["status"]

with BlockingQueue(SqliteQueueStorage("queue.db")) as queue:
    try:
        queue.register(Add, add, run_in="process")
    except TypeError as error:
        print(error)
    queue.register(Add, add)
    print(queue.wait(queue.enqueue(Add([1, 2]))).result)
    print(*(asyncio.run(status_of(dashboard(queue), path)) for path in ("/", "/static/page.css")))
"""
# Installed for other tests; their analysis would take most of the time.
UNUSED = ("distributed", "dask", "trio", "pytest", "_pytest", "setuptools")


@pytest.mark.timeout(600)
def test_a_frozen_program_runs_tasks_and_serves_the_dashboard(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYINSTALLER_CONFIG_DIR", str(tmp_path))
    (tmp_path / "app.py").write_text(PROGRAM)
    # PyInstaller does not follow an editable installation.
    options = [f"--paths={ROOT}", *(f"--exclude-module={name}" for name in UNUSED)]
    subprocess.run([sys.executable, "-m", "PyInstaller", *options, "app.py"], check=True)

    refusal, *answers = subprocess.check_output([tmp_path / "dist" / "app" / "app"], text=True).splitlines()
    assert 'use "thread" in a frozen program' in refusal
    assert answers == ["3", "200 200"]
