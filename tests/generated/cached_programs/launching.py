"""Runs a script, in this process or in one of its own, and collects what it has done."""

import io
import json
import os
import runpy
import subprocess
import sys
from contextlib import chdir, contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

from durable_queue import BlockingQueue
from durable_queue._cache import states, watch
from durable_queue._cache.code import loaded_files
from durable_queue._cache.reads import kept
from durable_queue._script.marks import HISTORY
from durable_queue_sqlite import SqliteQueueStorage
from tests.generated.cached_programs import probe


class Run(NamedTuple):
    ending: str
    """"returned", "failure", "kill", "crash", or the class of an error."""
    result: object
    stderr: str
    trace: list[list[str]]
    """A moment and a label for the beginning and the end of each call."""


@contextmanager
def importing_from(folder, environment):
    """Let this process import the modules of a folder, and forget them afterwards as the end of a process would."""
    before = set(sys.modules)
    try:
        with patch.dict(os.environ, environment), patch.object(sys, "path", [str(folder), *sys.path]):
            yield
    finally:
        for name in set(sys.modules) - before:
            # A package without `__init__.py` has no file.
            found = vars(sys.modules[name])
            if str(found.get("__file__") or next(iter(found.get("__path__", [])), "")).startswith(
                str(folder)
            ):
                del sys.modules[name]
        for place in [one for one in sys.path_importer_cache if one.startswith(str(folder))]:
            del sys.path_importer_cache[place]


@contextmanager
def _as_new_process():
    """Let the cache forget what it knows of this process, such as the files that its imports have loaded."""
    name = os.urandom(8).hex()
    with (
        patch.dict(kept._shelves, clear=True),
        patch.dict(loaded_files._first_looks, clear=True),
        patch.object(states, "THIS_PROCESS", name),
        patch.object(watch, "THIS_PROCESS", name),
    ):
        yield


def run_here(script, environment):
    """Run a script as the main module of this process; return its stdout and its stderr."""
    with (
        chdir(script.parent),
        _as_new_process(),
        importing_from(script.parent, environment),
        redirect_stdout(io.StringIO()) as stdout,
        redirect_stderr(io.StringIO()) as stderr,
    ):
        runpy.run_path(str(script), run_name="__main__")
    return stdout.getvalue(), stderr.getvalue()


def launch(script, environment, *, is_process):
    """Run a generated script."""
    traces = script.parent / probe.TRACES
    for file in traces.iterdir():
        file.unlink()
    answer, stderr = run_script(script, environment, is_process=is_process)
    trace = [line.split() for file in traces.iterdir() for line in file.read_text().splitlines()]
    return Run(*answer, stderr, trace)


def run_script(script, environment, *, is_process):
    """Return the ending and the result that a script has printed, and its stderr."""
    if is_process:
        return _run_as_process(script, environment)
    stdout, stderr = run_here(script, environment)
    return json.loads(stdout), stderr


def _run_as_process(script, environment):
    places = [*filter(None, [os.environ.get("PYTHONPATH")]), str(Path(__file__).parents[3])]
    done = subprocess.run(
        [sys.executable, str(script)],
        env=os.environ | environment | {"PYTHONPATH": os.pathsep.join(places)},
        cwd=script.parent,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    if done.returncode:
        return ("kill" if done.returncode == probe.KILLED else "crash", done.stderr), done.stderr
    return json.loads(done.stdout), done.stderr


def stored_tasks(folder):
    """Return the tasks of the last start by their names. The root has none."""
    queue = BlockingQueue(SqliteQueueStorage(folder / probe.STORAGE))
    try:
        return {task.name: task for task in queue.get_tasks() if task.name and task.type != HISTORY}
    finally:
        queue.close()
