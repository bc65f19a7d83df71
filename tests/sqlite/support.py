"""What the tests of the SQLite storage share: records, a way to the adapter's own connection, child processes."""

import hashlib
import os
import shutil
import sqlite3
import subprocess
import sys
import textwrap
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from durable_queue import Save, StoredTask, TaskStatus
from durable_queue_sqlite._sql import schema

T0 = datetime(2026, 3, 1, 12, tzinfo=UTC)
SECOND = timedelta(seconds=1)
HOUR = timedelta(hours=1)

needs_fork = pytest.mark.skipif(not hasattr(os, "fork"), reason="this system does not fork")

# Python warns of every fork beside threads, which tests make on purpose.
_FORK_WARNING = "ignore:This process (pid=:DeprecationWarning"


def task(task_id, **fields):
    """Return a record with this id; what is not given is plain."""
    return StoredTask(
        **{"type": "work", "payload": {"of": task_id}, "created_at": T0, "id": task_id, **fields}
    )


def ids(tasks):
    """Return the ids of records, in their order."""
    return [found.id for found in tasks]


async def on_connection(storage, action):
    """Run an action on the storage's own connection, in its thread."""
    return await storage._connection.run("test", lambda session: action(session.database))


async def query(storage, statement):
    """Return the rows of a statement on the storage's own connection."""
    return await on_connection(storage, lambda database: database.execute(statement).fetchall())


async def count_steps(storage, every):
    """Return a list that grows by one entry for `every` instructions of SQLite's virtual machine."""
    steps = []
    await on_connection(
        storage, lambda database: database.set_progress_handler(lambda: steps.append(1), every)
    )
    return steps


async def save_all(storage, records):
    await storage.apply([Save(record) for record in records])


def waiting(task_id, *parents, **fields):
    return task(task_id, status=TaskStatus.WAITING, depends_on=parents, **fields)


def other_connection(path):
    """Open a connection in autocommit mode for the length of a block."""
    return closing(sqlite3.connect(path, isolation_level=None))


def execute(path, statement, *parameters):
    """Run a statement through a connection of our own and commit."""
    with other_connection(path) as database:
        return database.execute(statement, parameters).fetchall()


def listing(folder):
    """Return the names in a folder, each with the hash of its content."""
    return {
        entry.name: hashlib.sha256(entry.read_bytes()).hexdigest() if entry.is_file() else "folder"
        for entry in folder.iterdir()
    }


def names(folder):
    """Return the names in a folder, sorted."""
    return sorted(entry.name for entry in folder.iterdir())


def descriptors():
    """Return what the descriptors of this process stand for, as far as the system tells."""
    folder = Path("/proc/self/fd")
    found = set()
    for entry in folder.iterdir() if sys.platform == "linux" and folder.is_dir() else []:
        # The listing's own descriptor is gone by now.
        with suppress(FileNotFoundError):
            found.add(str(entry.readlink()))
    return found


def start_python(code, *arguments, within=()):
    """Start a child process with pipes; `within` is a command that runs the one after it."""
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    return subprocess.Popen(
        [*within, sys.executable, "-W", _FORK_WARNING, "-c", textwrap.dedent(code), *map(str, arguments)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=environment,
    )


def with_mount(mount, *places):
    """Return a command that runs the one after it where something is mounted that nobody else ever sees.

    It is gone with the process. Where the system does not let a program do this, the test is skipped.

    Args:
        mount: a shell command with ``$0`` and ``$1`` for the places.
        places: two at most.
    """
    alone = ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c"]
    first, second = [*map(str, places), ""][:2]
    command = [*alone, f'{mount} && shift && exec "$@"', first, second]
    if shutil.which("unshare") is None or subprocess.call([*command, "true"], stderr=subprocess.DEVNULL):
        pytest.skip("this system does not let a program mount anything for itself")
    return command


def run_python(code, *arguments, within=()):
    """Run a child process to its end, at most a minute; it must succeed and complain of nothing.

    Args:
        code: what it runs.
        arguments: the rest of its `sys.argv`.
        within: a command that runs the one after it.

    Returns:
        What it printed.
    """
    with start_python(code, *arguments, within=within) as child:
        try:
            output, complaints = child.communicate(timeout=60)
        except subprocess.TimeoutExpired:
            child.kill()
            raise
    assert (child.returncode, complaints) == (0, "")
    return output


def undo_migrations(path, version, prefix=""):
    for statement in reversed([one for step in schema.MIGRATIONS[version:] for one in step]):
        verb, kind, name, *rest = statement.split()
        if verb == "DROP":
            made = [one for step in schema.MIGRATIONS for one in step if f"CREATE {kind} {rest[-1]} " in one]
            for one in made:
                execute(path, schema._PREFIXED[one] if prefix else one)
            continue
        undo = (
            f"DROP {kind} {prefix}{name}"
            if verb == "CREATE"
            else f"ALTER TABLE {prefix}{name} DROP {rest[2]}"
        )
        execute(path, undo)
