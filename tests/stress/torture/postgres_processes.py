"""The five processes of `postgres`, each behind its own relay."""

import os
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from tests.postgres.relay import Relay

SIZE = 5

PATIENCE = 60
"""After how many seconds a wait counts as endless."""


class StuckError(Exception):
    """The run cannot continue."""


class Process:
    """A running `postgres_member`; its name is the ``application_name`` of all its connections."""

    def __init__(self, server, folder, name, arguments):
        self.name, self.path = name, folder / name
        self.may_exit = False
        self._stack = ExitStack()
        self.relay = self._stack.enter_context(Relay(server.port))
        dsn = f"{server.dsn_of(port=self.relay.port)}?application_name={name}"
        with self.path.with_suffix(".log").open("w") as log:
            self.child = subprocess.Popen(
                [
                    sys.executable,
                    "-m",
                    "tests.stress.torture.postgres_member",
                    folder,
                    name,
                    *map(str, arguments),
                ],
                cwd=Path(__file__).parents[3],
                env={**os.environ, "TORTURE_DSN": dsn},
                stderr=log,
            )

    def has(self, reached):
        return self.path.with_suffix(f".{reached}").exists()

    def kill(self):
        self.child.kill()
        self.child.wait()

    def close(self):
        self.kill()
        self._stack.close()


class Processes:
    """Starts and watches them.

    Attributes:
        alive: by name.
    """

    def __init__(self, server, folder, *arguments):
        self.alive = {}
        self._all = []
        self._server, self._folder, self._arguments = server, folder, arguments

    def fill(self):
        """Start those that are missing."""
        while len(self.alive) < SIZE:
            process = Process(self._server, self._folder, f"p{len(self._all) + 1}", self._arguments)
            self._all.append(process)
            self.alive[process.name] = process
        self.until_all("started")

    def kill(self, process):
        """Leave its relay open, so that what it has sent last still arrives."""
        self.alive.pop(process.name).kill()

    def terminate(self):
        for process in self.alive.values():
            process.may_exit = True
            process.child.terminate()
        self.until("the exits", lambda: all(one.child.poll() == 0 for one in self.alive.values()))

    def close(self):
        for process in self._all:
            process.close()

    def until_all(self, reached):
        self.until(f"all to have {reached}", lambda: all(one.has(reached) for one in self.alive.values()))

    def until(self, what, condition):
        """Return the first true result of a condition; raise StuckError without one, or if a process has crashed."""
        deadline = time.monotonic() + PATIENCE
        while True:
            for process in self.alive.values():
                if (status := process.child.poll()) is not None and (status or not process.may_exit):
                    log = process.path.with_suffix(".log").read_text()
                    raise StuckError(f"{process.name} exited with {status}:\n{log[-3000:]}")
            if found := condition():
                return found
            if time.monotonic() > deadline:
                raise StuckError(f"waited {PATIENCE} s for {what}")
            time.sleep(0.05)
