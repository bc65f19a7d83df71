"""Child processes over one real file."""

import os
import subprocess
import sys
import threading
from pathlib import Path

import attrs

import durable_queue

LONGEST = 20
"""Seconds after which a child is killed, so that one that hangs fails its test."""


@attrs.frozen
class Ended:
    """The exit status of a child, negative if a signal ended it, and its standard error."""

    status: int
    errors: str


class Child:
    """A child process that runs a scenario of a program."""

    def __init__(self, program, scenario, file, marks, folder):
        self.process = subprocess.Popen(
            [sys.executable, str(program), scenario, str(file), str(marks)],
            cwd=folder,
            env={**os.environ, "PYTHONPATH": str(Path(durable_queue.__file__).parents[1])},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self._watchdog = threading.Timer(LONGEST, self.process.kill)
        self._watchdog.start()

    def line(self):
        """Return the next line that it prints; empty when it has ended."""
        return self.process.stdout.readline().rstrip()

    def lines(self):
        """Return all other lines that it prints until it ends."""
        return self.process.stdout.read().splitlines()

    def end(self):
        """Wait for its end."""
        _, errors = self.process.communicate()
        self._watchdog.cancel()
        return Ended(self.process.returncode, errors)

    def close(self):
        """End it, if it still runs."""
        self._watchdog.cancel()
        self.process.kill()
        self.process.communicate()


class Bench:
    """A folder with a queue's file, the marks of its handlers, and children at work on it."""

    def __init__(self, folder):
        self.folder = folder
        self.program = Path(__file__).with_name("child.py")
        self.file = folder / "queue.db"
        self.marks = folder / "marks.txt"
        self._children = []

    def start(self, scenario, *, file=None):
        """Start a child, by default on the bench's file."""
        child = Child(self.program, scenario, Path(file or self.file), self.marks, self.folder)
        self._children.append(child)
        return child

    def kill(self, scenario):
        """Start a child and kill it when it has printed its first line; return that line."""
        child = self.start(scenario)
        line = child.line()
        child.close()
        return line

    def starts(self):
        """Return which job started, for each start of a handler in any process."""
        return self.marks.read_text().split() if self.marks.exists() else []

    def close(self):
        """End all children."""
        for child in self._children:
            child.close()
