"""Which copy of a tool a worker runs, and whether a caller's command would run the same one."""

import importlib.util
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib.machinery import PathFinder
from pathlib import Path

from durable_queue._worker.command import WorkerCommand, is_own_python
from durable_queue._worker.state import WorkerFacts


def own_facts(command: WorkerCommand) -> WorkerFacts:
    """Return the facts of a command, without the words before the program of this process, such as ``nice``."""
    own = {os.path.realpath(path) for path in (sys.executable, *sys.argv[:1]) if path}
    part = next((one for one in _parts_of(command) if os.path.realpath(one.program) in own), command)
    return _facts_of(part)


def runs_same_copy(command: WorkerCommand, worker: WorkerFacts) -> bool:
    """Whether a command runs the installation that a worker runs, directly or through a wrapper."""
    return any(_is_same(_facts_of(part), worker) for part in _parts_of(command))


def describe_installation(facts: WorkerFacts) -> str:
    """Name a copy of a tool for its user."""
    return installation_of(facts.program, facts.package or facts.script)


def installation_of(program: str, script: str) -> str:
    """Name the copy of a tool that a command runs: the environment of its program, and its script.

    A program outside a virtual environment counts by its own path, and so does a frozen tool. Its `sys.prefix` would
    not do, because a one-file build has a new one at each start.
    """
    above = Path(program).parent.parent
    environment = os.path.realpath(above if os.path.exists(above / "pyvenv.cfg") else program)  # noqa: PTH110 - never raises
    if not script:
        return environment
    return f"{os.path.realpath(script) if Path(script).is_absolute() else script} in {environment}"


def _is_same(one: WorkerFacts, other: WorkerFacts) -> bool:
    if one.package and other.package and os.path.realpath(one.package) != os.path.realpath(other.package):
        return False
    return installation_of(one.program, one.script) == installation_of(other.program, other.script)


def _parts_of(command: WorkerCommand) -> Iterator[WorkerCommand]:
    """Yield a command, and each end of it that a wrapper might run."""
    yield command
    for index, word in enumerate(command.words):
        # A bare name would not do, because the wrapper may look for it on another PATH.
        if index and Path(word).is_absolute():
            yield command._replace(words=command.words[index:])


def _facts_of(command: WorkerCommand) -> WorkerFacts:
    return WorkerFacts(str(command.program), command.script, command.last_stop, _package_of(command))


def _package_of(command: WorkerCommand) -> str:
    """Return the file of the package that ``-m`` runs, as this process finds it; empty if it cannot tell."""
    if command.script and not Path(command.script).is_absolute() and is_own_python(command.words[0]):
        name = command.script.partition(".")[0]
        with suppress(ImportError, ValueError):
            spec = importlib.util.find_spec(name) or PathFinder.find_spec(name, [command.folder])
            if spec is not None and spec.has_location:
                return str(spec.origin)
    return ""
