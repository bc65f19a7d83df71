"""The command of a background worker: how it is started, and what the new process learns about its launch."""

import importlib.util
import json
import os
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO, Any, NamedTuple, Self

from durable_queue._core.clock import SystemQueueClock

_LAUNCH = "DURABLE_QUEUE_WORKER_LAUNCH"
"""The environment variable with the `WorkerCommand` that has started this process, as JSON."""


class WorkerCommand(NamedTuple):
    """A worker's command, with all that the worker needs in order to start it again.

    Attributes:
        words: the program and its arguments.
        database: the queue's file.
        folder: where the command runs; empty if that folder was deleted.
        last_stop: the id of the last stop request before the launch.
        suspect_restarts: how many predecessors in a row have restarted only for suspect files; see `LoadedFiles`.
        launched_at: when the command was started, as a timestamp; 0 before that.
    """

    words: Sequence[str]
    database: str
    folder: str
    last_stop: str = ""
    suspect_restarts: int = 0
    launched_at: float = 0.0

    @classmethod
    def take_own(cls, database: Path) -> Self | None:
        """Return the command that has started this process as the worker of a file, or None. This works once."""
        fields = json.loads(os.environ.get(_LAUNCH, "{}"))
        if fields.get("database") != str(database):
            return None
        # A program that a task starts is no such worker.
        del os.environ[_LAUNCH]
        # After an upgrade, the worker of the earlier release has started this one, with its own fields.
        return cls(**{name: fields[name] for name in cls._fields if name in fields})

    @property
    def program(self) -> Path:
        """The file that the command runs."""
        return Path(self.folder, shutil.which(self.words[0]) or self.words[0])

    @property
    def script(self) -> str:
        """The path of the script or the name of the module that Python is to run; empty for any other program."""
        match _target_of(self.words):
            case [path]:
                return str(Path(self.folder, path))
            case ["-m", module]:
                return module
        return ""

    def start(self, variables: Mapping[str, str], output: IO[bytes]) -> subprocess.Popen[bytes]:
        """Start a detached process. Its `returncode` is set when it ends."""
        launch = self._asdict() | {"launched_at": SystemQueueClock().now().timestamp()}
        variables = {**variables, _LAUNCH: json.dumps(launch)}
        # Otherwise a one-file build shares our unpacked folder, which is deleted when we exit.
        variables.pop("NUITKA_ONEFILE_PARENT", None)
        if getattr(sys, "frozen", False):
            variables["PYINSTALLER_RESET_ENVIRONMENT"] = "1"
        folder = self.folder if os.path.isdir(self.folder) else Path(self.database).anchor  # noqa: PTH112 - "" is no folder
        process = _start_detached(
            partial(
                subprocess.Popen,
                self.words,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=variables,
                # A user may be unable to enter the current folder by its name, as under sudo.
                cwd=None if folder == current_folder() else folder,
            )
        )
        # The thread leaves no zombie in a program that outlives its worker.
        threading.Thread(target=process.wait, name="durable_queue worker", daemon=True).start()
        return process


def _start_detached(start: Callable[..., subprocess.Popen[Any]]) -> subprocess.Popen[Any]:
    if sys.platform == "win32":
        # A hidden console is better than none, because each subprocess would open a visible one.
        flags = subprocess.CREATE_NO_WINDOW | subprocess.CREATE_NEW_PROCESS_GROUP
        # A terminal may end its whole job when it closes. Not every job lets a process leave.
        with suppress(PermissionError):
            return start(creationflags=flags | subprocess.CREATE_BREAKAWAY_FROM_JOB)
        return start(creationflags=flags)
    return start(start_new_session=True)


def current_folder() -> str:
    """Return the current folder, or an empty text if it was deleted."""
    with suppress(OSError):
        return str(Path.cwd())
    return ""


def with_safe_path(words: Sequence[str]) -> list[str]:
    """Add ``-P`` to ``python -m``, unless the caller imports from the current folder too.

    Without that option, a ``random.py`` of the user would take the place of the standard module in the worker.
    """
    match _target_of(words):
        case ["-m", module] if is_own_python(words[0]) and not any(map(_is_current_folder, sys.path)):
            package = module.partition(".")[0]
            # If the caller cannot import the package, the command means the one in the current folder.
            if package and (package in sys.modules or importlib.util.find_spec(package)):
                return [words[0], "-P", *words[1:]]
    return list(words)


def is_own_python(word: str) -> bool:
    """Whether a program belongs to the Python environment of this process."""
    program, own = Path(shutil.which(word) or word), Path(sys.executable or "")
    return program.parent == own.parent and not getattr(sys, "frozen", False)


def _target_of(words: Sequence[str]) -> Sequence[str]:
    """Return what a command of Python runs: ``-m`` and a module, or a script. Return nothing for other commands."""
    if not Path(words[0]).name.lower().startswith(("python", "pypy")):
        return []
    arguments = iter(words[1:])
    for word in arguments:
        if word == "-m":
            return [word, next(arguments, "")]
        if word == "-c":
            break
        if word in ("-W", "-X"):
            next(arguments, None)
        elif not word.startswith("-"):
            return [word]
    return []


def _is_current_folder(entry: str) -> bool:
    with suppress(OSError, TypeError):
        return Path(entry).samefile(Path())
    return False
