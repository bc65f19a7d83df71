"""A program built with PyInstaller, which needs no option for this package."""

import subprocess
import sys
from contextlib import suppress

import psutil
import pytest

from tests.docs.pages import ROOT
from tests.helpers.waiting import until
from tests.stress.torture.pool import is_alive

PROGRAM = """
import asyncio, os, sys
from dataclasses import dataclass
from subprocess import PIPE

from durable_queue import BlockingQueue, TaskContext, run, task
from durable_queue.web import dashboard
from durable_queue_sqlite import SqliteQueueStorage

@dataclass
class Add:
    task_type = "add"
    numbers: list[int]

def add(task, context):
    return sum(task.numbers)

@task
def square(number: int) -> int:
    return number * number

@task
def squares(count: int) -> list[int]:
    return [square.bind(number).output for number in range(count)]

@task
def die() -> None:
    with TaskContext.current().popen(["sh", "-c", "echo $$; exec sleep 300"], stdout=PIPE) as child:
        print(int(child.stdout.readline()), flush=True)
        os.kill(os.getpid(), 9)

if sys.argv[1:] == ["die"]:
    run(die.bind(), "die.db", progress=False)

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
    print(queue.cancel(later := queue.enqueue(Add([]), delay=60)), queue.explain(later).status)
    print(*(asyncio.run(status_of(dashboard(queue), path)) for path in ("/", "/static/page.css")))

print(run(squares.bind(4), "script.db", progress=True))
"""
# Installed for other tests; their analysis would take most of the time.
UNUSED = ("distributed", "dask", "trio", "pytest", "_pytest", "setuptools")


def has_shared_library():
    program = """
from PyInstaller.depend.bindepend import get_python_library_path
from PyInstaller.exceptions import PythonLibraryNotFoundError
try:
    print(get_python_library_path() or "")
except PythonLibraryNotFoundError:
    pass
"""
    return bool(subprocess.check_output([sys.executable, "-c", program]).strip())


@pytest.mark.timeout(600)
@pytest.mark.long
def test_a_frozen_program_runs_tasks_and_a_script_and_serves_the_dashboard(tmp_path, monkeypatch):
    """S34.3. One test, because the build takes most of the time. tqdm and `popen` are loaded late."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYINSTALLER_CONFIG_DIR", str(tmp_path))
    if not has_shared_library():
        pytest.skip("PyInstaller needs a libpython, which this Python lacks")
    (tmp_path / "app.py").write_text(PROGRAM)
    # PyInstaller does not follow an editable installation.
    options = [f"--paths={ROOT}", *(f"--exclude-module={name}" for name in UNUSED)]
    subprocess.run([sys.executable, "-m", "PyInstaller", *options, "app.py"], check=True)

    done = subprocess.run([tmp_path / "dist" / "app" / "app"], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    refusal, *answers = done.stdout.splitlines()
    assert 'use "thread" in a frozen program' in refusal
    assert answers == ["3", "True cancelled", "200 200", "[0, 1, 4, 9]"]
    assert "5/5" in done.stderr
    killed = subprocess.run([tmp_path / "dist" / "app" / "app", "die"], stdout=subprocess.PIPE, check=False)
    with suppress(psutil.NoSuchProcess):
        program = psutil.Process(int(killed.stdout))
        until(lambda: not is_alive(program))
    bundled = {path.name for path in (tmp_path / "dist" / "app" / "_internal").iterdir()}
    assert bundled & {"IPython", "pandas", "PySide6"} == set()
