"""Queues in a program that gevent has patched, each in a process of its own."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.pages import ROOT
from tests.helpers.platforms import needs_posix
from tests.integrations.web_frameworks.server import PATIENCE

pytestmark = needs_posix

PROGRAM = Path(__file__).with_name("under_gevent.py")
FORKS = ["fork_in_handler", "fork_in_application", "fork_in_async_queue"]


def run(*arguments):
    return subprocess.run(
        [sys.executable, *arguments],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
        timeout=PATIENCE,
    )


@pytest.mark.parametrize("patched", ["early", "late"])
@pytest.mark.long_after_first
def test_every_kind_of_handler_runs_on_sqlite(patched, tmp_path):
    """S13.15: `gunicorn --preload` patches after the imports."""
    done = run(PROGRAM, patched, "handlers", tmp_path / "q.db")
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("patched", ["early", "late"])
@pytest.mark.long_after_first
def test_handlers_run_on_postgres_and_cannot_stop_the_heartbeats(patched, postgres, schema):
    """S13.15."""
    done = run(PROGRAM, patched, "handlers", postgres.dsn, schema)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("check", ["storage_alone", "context_alone"])
@pytest.mark.long
def test_threads_wake_the_loop_before_any_queue_is_used(check, tmp_path):
    """S13.15."""
    done = run(PROGRAM, "early", check, tmp_path / "q.db")
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("check", ["storage_alone", "connect_beside_heartbeats"])
@pytest.mark.long
def test_postgres_connects_before_any_queue_is_used(check, postgres, schema):
    """S13.15."""
    done = run(PROGRAM, "early", check, postgres.dsn, schema)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("patched", ["early", "late"])
@pytest.mark.parametrize("check", FORKS)
@pytest.mark.long
def test_a_forked_child_runs_no_greenlet_of_a_queue_on_sqlite(check, patched, tmp_path):
    """S13.15, S2.9: no handler finishes a second time in the child, and the child does all its own work."""
    done = run(PROGRAM, patched, check, tmp_path / "q.db")
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("patched", ["early", "late"])
@pytest.mark.parametrize("check", FORKS)
@pytest.mark.long
def test_a_forked_child_runs_no_greenlet_of_a_queue_on_postgres(check, patched, postgres, schema):
    """S13.15, S2.9."""
    done = run(PROGRAM, patched, check, postgres.dsn, schema)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("left_out", ["thread", "select"])
def test_patches_that_would_hang_the_loop_are_refused(left_out):
    """S13.15."""
    program = f"""
from gevent import monkey
monkey.patch_all({left_out}=False)
from durable_queue import BlockingQueue, MemoryQueueStorage
BlockingQueue(MemoryQueueStorage()).start()
"""
    assert "QueueStateError: gevent has patched only one of" in run("-c", program).stderr
