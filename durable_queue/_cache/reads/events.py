"""What each event of Python means for the observation of a call."""

# ruff: noqa: PTH118 - a Path may raise for a text that is no name

import genericpath
import glob
import importlib
import os
from collections.abc import Callable
from importlib.util import resolve_name
from pathlib import Path, PurePath
from types import FunctionType
from typing import Any

from durable_queue._cache import listings
from durable_queue._cache.files import looks_like_file_name
from durable_queue._cache.reads.callers import Callers
from durable_queue._cache.reads.observation import Observation
from durable_queue._core.util.objects import is_a

type Handler = Callable[..., object]
"""Gets an observation, the `Callers`, and the arguments of the event."""

_ONLY_SHOW = {"click", "loguru", "rich", "streamlit", "tqdm", "typer"}
"""These libraries get a path in order to print it. If they do open it, that is seen."""


def is_name(value: object) -> bool:
    """Whether an argument may be the name of a file."""
    return looks_like_file_name(value) if type(value) is str else is_a(value, (PurePath, os.DirEntry))


def on_library_call(observation: Observation, callers: Callers, module: str, paths: list[Any]) -> None:
    """Note that the user's code passes some names to a function of a module."""
    if observation.function.is_library(module) and module.partition(".")[0] not in _ONLY_SHOW:
        for path in filter(is_name, paths):
            observation.passes(callers, os.fspath(path))


def _with_path(method: Callable[[Observation, Callers, str], None]) -> Handler:
    """Return a handler that passes the first argument of an event to a method, unless that is a descriptor."""

    def handle(observation: Observation, callers: Callers, path: Any, *_: object) -> None:
        if type(path) is not int:
            method(observation, callers, os.fsdecode(path or os.curdir))

    return handle


def _on_open(observation: Observation, callers: Callers, path: Any, mode: str | None, flags: int) -> None:
    # `rmtree` opens folders with `os.open`, by names that are relative to a descriptor.
    if type(path) is int or (mode is None and callers.modules[:1] == ["shutil"]):
        return
    if flags & (os.O_WRONLY | os.O_TRUNC | os.O_EXCL | os.O_APPEND):
        observation.writes(os.fsdecode(path), is_added_to=bool(flags & os.O_APPEND))
    elif flags & os.O_RDWR:
        # Only the end of the call tells whether it has written the file.
        observation.passes(callers, os.fsdecode(path))
    else:
        observation.opens(callers, os.fsdecode(path))


def _on_remove(observation: Observation, _: Callers, path: Any, folder: int | None = None) -> None:
    if folder in (None, -1):
        observation.writes(os.fsdecode(path))


def _on_move(observation: Observation, _: Callers, source: Any, target: Any, *__: object) -> None:
    observation.writes(os.fsdecode(source))
    observation.writes(os.fsdecode(target))


def _on_copy(observation: Observation, callers: Callers, source: Any, target: Any, *_: object) -> None:
    observation.opens(callers, os.fsdecode(source))
    observation.writes(os.fsdecode(target))


def _on_glob(
    observation: Observation, callers: Callers, pattern: Any, _: object, root: Any, __: object
) -> None:
    observation.lists(callers, _in_folder(root, pattern), listings.PATTERN)


def _on_path_glob(observation: Observation, callers: Callers, root: Path, pattern: Any) -> None:
    observation.lists(callers, _in_folder(root, pattern), listings.PATH_PATTERN)


def _in_folder(root: Any, pattern: Any) -> str:
    return os.path.join(glob.escape(os.fsdecode(root or "")), os.fsdecode(pattern))


def _on_popen(
    observation: Observation, callers: Callers, _: object, command: Any, folder: Any, __: object
) -> None:
    observation.starts(callers, command, os.fsdecode(folder or ""), has_status=True)


def _on_kill(observation: Observation, callers: Callers, _: object, signal: int) -> None:
    # The signal 0 only asks whether a process exists, and this library cleans up after a program that has ended.
    if signal and not callers.modules[0].startswith("durable_queue."):
        observation.trace.has_killed = True


def _on_import(observation: Observation, callers: Callers, name: str, package: str | None) -> None:
    if package or not name.startswith("."):
        observation.imports(callers, resolve_name(name, package))


AUDITED: dict[str, Handler] = {
    "open": _on_open,
    "os.listdir": _with_path(Observation.lists),
    "os.scandir": _with_path(Observation.lists),
    "glob.glob/2": _on_glob,
    "pathlib.Path.glob": _on_path_glob,
    "os.mkdir": lambda one, _, path, *__: one.makes_folder(os.fsdecode(path)),
    "os.remove": _on_remove,
    "os.rmdir": _on_remove,
    "shutil.rmtree": _on_remove,
    "os.rename": _on_move,
    "os.link": _on_copy,
    "_winapi.CopyFile2": _on_copy,
    "sqlite3.connect": lambda one, _, path: one.writes(os.fsdecode(path), is_added_to=True),
    "os.chdir": lambda one, *_: setattr(one, "has_changed_directory", True),
    "subprocess.Popen": _on_popen,
    "os.system": lambda one, callers, command: one.starts(callers, command, "", has_status=False),
    **dict.fromkeys(("os.kill", "os.killpg", "_winapi.TerminateProcess"), _on_kill),
}

_QUESTIONS: dict[Handler, list[Any]] = {
    _with_path(Observation.asks_for_presence): [
        *(Path.exists, Path.is_file, Path.is_dir),
        *(os.path.exists, os.path.isfile, os.path.isdir),
    ],
    _with_path(Observation.asks_for_status): [
        *(Path.stat, os.stat, os.DirEntry.stat),
        *(genericpath.getsize, genericpath.getmtime),
    ],
    _on_import: [importlib.import_module],
}
STARTS = {
    one.__code__: handler for handler, some in _QUESTIONS.items() for one in some if type(one) is FunctionType
}
BUILTINS = {
    id(one): handler for handler, some in _QUESTIONS.items() for one in some if type(one) is not FunctionType
}
"""A function in C has no start to report. Which of them are in C depends on the system."""
