"""A script whose modules are written anew, and imported anew, for each run."""

import importlib
import logging
import sys
from typing import NamedTuple

from durable_queue import MemoryQueueStorage, run
from tests.script import world

PRELUDE = """\
import dataclasses, functools, logging, os, struct, threading
from pathlib import Path
from durable_queue import TaskContext, task
from tests.script import world
"""

ADVICE = (
    ' To keep its results, use cache="arguments". Each later edit that matters then needs a higher version=.'
)
OR_PYTHON = ", by an edit or by an update of Python"
NO_EFFECTS = " The effects of those calls, such as writes to a database, are not restored."


class Run(NamedTuple):
    """What one run has done.

    Attributes:
        result: that of its call.
        calls: how many functions have called `world.enter`.
        lines: what it has written to stderr.
        warnings: what it has logged.
    """

    result: object
    calls: int
    lines: list[str]
    warnings: list[str]


def function(body, *, options="cache=True", parameters=""):
    """Return the source of a function `f` that notes its call and returns an expression."""
    return f"\n@task({options})\ndef f({parameters}) -> object:\n    world.enter('f')\n    return {body}\n"


class Edited:
    """The modules are files in a folder on `sys.path`, and all runs share one storage."""

    def __init__(self, folder, capsys, caplog):
        self.storage = MemoryQueueStorage()
        self._folder, self._capsys, self._caplog = folder, capsys, caplog
        self._modules = set()

    def load(self, source, **modules):
        """Write the script and some modules beside it, and return the imported script."""
        self.unload()
        for name, text in {"script": source, **modules}.items():
            self._modules.add(name)
            (self._folder / f"{name}.py").write_text(PRELUDE + text)
        importlib.invalidate_caches()
        return importlib.import_module("script")

    def unload(self):
        for name in self._modules:
            sys.modules.pop(name, None)

    def __call__(self, source, call="f.bind()", **modules):
        """Run a call of the script."""
        script = self.load(source, **modules)
        self._caplog.clear()
        result = run(eval(call, vars(script)), self.storage)
        warnings = [record.message for record in self._caplog.records if record.levelno == logging.WARNING]
        return Run(result, len(world.taken()), self._capsys.readouterr().err.splitlines(), warnings)
