"""Gets the events from Python, and passes each to the observation of the call that has caused it.

An audit hook cannot be removed, and every audited operation of the process pays for it. So the hook is added only when
a cached function is first called.

Python has no audit event for `Path.exists`, or for a library that opens a file in C. `sys.monitoring` fills these gaps.
It reports the start of a few functions such as `exists`, and the first argument of each call in the user's own code.
A place whose argument is no name of a file is switched off at its first report.
"""

# ruff: noqa: PTH118 - a Path may raise for a text that is no name

import genericpath
import glob
import importlib
import logging
import os
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from concurrent.futures.thread import _WorkItem  # A test with a real pool fails if a Python lacks it.
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from pathlib import Path, PurePath
from types import BuiltinFunctionType, CodeType, FrameType, FunctionType, MethodType
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from durable_queue._cache import listings
from durable_queue._cache.code.instructions import nested_in
from durable_queue._cache.files import looks_like_file_name
from durable_queue._cache.reads.callers import Callers, Function
from durable_queue._cache.reads.observation import Observation
from durable_queue._core.functions.running import current_backend
from durable_queue._core.util.objects import is_a, is_standard, module_name, module_of

logger = logging.getLogger("durable_queue")

type _Handler = Callable[..., object]

_current: ContextVar[Observation | None] = ContextVar("durable_queue_observation", default=None)
_running: set[Observation] = set()
_monitored: WeakSet[Function] = WeakSet()

_helpers: WeakKeyDictionary[object, Observation] = WeakKeyDictionary()
"""The threads that a call has started, and the futures of its work in a thread pool. Neither gets its context."""

_thread = threading.local()
_installing = threading.Lock()

if hasattr(os, "register_at_fork"):
    # Nobody would hear what a forked child has seen, and it might wait for a lock of a thread that it does not have.
    os.register_at_fork(after_in_child=_running.clear)


def begin(observation: Observation) -> None:
    """Pass the events of this context to an observation, whose function is about to be called."""
    if observation.function not in _monitored:
        _monitor_calls(*observation.function.bytecode)
        _monitored.add(observation.function)
    _running.add(observation)
    _current.set(observation)


def end(observation: Observation) -> None:
    """Pass no more events to an observation; nothing happens if it has ended before."""
    if observation in _running:
        _running.discard(observation)
        observation.end()


@contextmanager
def unobserved() -> Iterator[None]:
    """Ignore the events of this thread for a while, because the cache itself looks at files."""
    _thread.is_unobserved = True
    try:
        yield
    finally:
        _thread.is_unobserved = False


@cache
def _install() -> int | None:
    """Add the hook and the monitor, and return the id of the monitor; None if other tools have taken all ids."""
    sys.addaudithook(_on_audit)
    monitoring = sys.monitoring
    tool = next((one for one in (4, 3, 2, 5) if monitoring.get_tool(one) is None), None)
    if tool is not None:
        monitoring.use_tool_id(tool, "durable_queue")
        monitoring.register_callback(tool, monitoring.events.CALL, _on_call)
        monitoring.register_callback(tool, monitoring.events.PY_START, _on_start)
        monitoring.set_local_events(tool, ThreadPoolExecutor.submit.__code__, monitoring.events.CALL)
        for code in _STARTS:
            monitoring.set_local_events(tool, code, monitoring.events.PY_START)
    return tool


def _monitor_calls(*codes: CodeType) -> None:
    with _installing:
        tool = _install()
    if tool is not None:
        for code in (inner for one in codes for inner in nested_in(one)):
            sys.monitoring.set_local_events(tool, code, sys.monitoring.events.CALL)


# The three ways in


def _on_audit(event: str, arguments: tuple[Any, ...]) -> None:
    # Every call of `id` comes here too, so the first test is all that it costs while no cached call runs.
    if _running and event in _AUDITED:
        _dispatch(_AUDITED[event], arguments)


def _on_start(code: CodeType, _: int) -> None:
    if _running:
        _dispatch(_STARTS[code], [sys._getframe(1).f_locals[code.co_varnames[0]]])  # noqa: SLF001 - it is documented


def _on_call(_: CodeType, __: int, function: object, first: object) -> object:
    if type(first) is Future:
        if _running:
            _dispatch(_note_helper, [first])
        return None
    handler = _BUILTINS.get(id(function))
    paths: Any = first if type(first) is list else [first]
    if not paths or not (_is_name(paths[0]) or (handler is not None and type(first) is str)):
        return sys.monitoring.DISABLE
    if _running and handler is not None:
        _dispatch(handler, [first])
    elif _running and not is_standard(module := _module_of_callable(function)):
        _dispatch(_on_library_call, [module, paths])
    return None


def _is_name(value: object) -> bool:
    return looks_like_file_name(value) if type(value) is str else is_a(value, (PurePath, os.DirEntry))


def _dispatch(handler: _Handler, arguments: Any) -> None:
    if getattr(_thread, "is_unobserved", False):
        return
    with unobserved():
        frame = sys._getframe(1).f_back  # noqa: SLF001 - it is documented
        for observation in _observations_of(frame):
            try:
                handler(observation, Callers(observation.function, frame), *arguments)
            except Exception:  # it would fail the operation of the application
                logger.debug("the cache cannot follow what a call does", exc_info=True)
                observation.trace.has_lost_event = True


def _observations_of(frame: FrameType | None) -> list[Observation]:
    """Return the running observations for which the caller works."""
    while frame is not None and frame.f_code is not _WorkItem.run.__code__:
        frame = frame.f_back
    if frame is not None:
        work = frame.f_locals["self"]
        found = None if work is None else _helpers.get(work.future)
    elif (found := _helpers.get(threading.current_thread())) is None:
        backend = current_backend.get()
        found = None if backend is not None and backend.is_in_middleware else _current.get()
    elif found not in _running:
        # The thread outlives the call that has started it, and may work for any call of that function now.
        return [one for one in _running.copy() if one.function.name == found.function.name]
    return [found] if found is not None and found in _running else []


# What each event means


def _with_path(method: Callable[..., None], **options: object) -> _Handler:
    """Return a handler that passes the first argument of an event to a method, unless that is a descriptor."""

    def handle(observation: Observation, callers: Callers, path: Any, *_: object) -> None:
        if type(path) is not int:
            method(observation, callers, os.fsdecode(path or os.curdir), **options)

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


def _on_exec(observation: Observation, _: Callers, code: CodeType) -> None:
    if code.co_filename in observation.function.modules:
        _monitor_calls(code)


def _on_new_thread(observation: Observation, callers: Callers, function: object, *_: object) -> None:
    thread = getattr(function, "__self__", None)
    if isinstance(thread, threading.Thread) and not thread.name.startswith("durable_queue"):
        _note_helper(observation, callers, thread)


def _note_helper(observation: Observation, _: Callers, helper: object) -> None:
    _helpers[helper] = observation


def _on_library_call(observation: Observation, callers: Callers, module: str, paths: list[Any]) -> None:
    if observation.function.is_library(module):
        for path in filter(_is_name, paths):
            observation.passes(callers, os.fspath(path))


def _module_of_callable(function: Any) -> str:
    function = function.__func__ if type(function) is MethodType else function
    if type(function) is FunctionType:
        return module_name(function.__globals__.get("__name__"))
    if (
        type(function) is BuiltinFunctionType
        and function.__module__ is None
        and function.__self__ is not None
    ):
        return module_of(type(function.__self__))
    if type(function) is BuiltinFunctionType:
        return module_name(function.__module__)
    return module_of(function if is_a(function, type) else type(function))


_AUDITED: dict[str, _Handler] = {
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
    "os.chdir": lambda one, *_: setattr(one, "has_moved", True),
    "subprocess.Popen": _on_popen,
    "os.system": lambda one, callers, command: one.starts(callers, command, "", has_status=False),
    **dict.fromkeys(("os.kill", "os.killpg", "_winapi.TerminateProcess"), _on_kill),
    "exec": _on_exec,
    "_thread.start_joinable_thread": _on_new_thread,
}

_QUESTIONS: dict[_Handler, list[Any]] = {
    _with_path(Observation.asks_for_presence): [
        *(Path.exists, Path.is_file, Path.is_dir),
        *(os.path.exists, os.path.isfile, os.path.isdir),
    ],
    _with_path(Observation.asks_for_status): [
        *(Path.stat, os.stat, os.DirEntry.stat),
        *(genericpath.getsize, genericpath.getmtime),
    ],
    _with_path(Observation.imports): [importlib.import_module],
}
_STARTS = {
    one.__code__: handler for handler, some in _QUESTIONS.items() for one in some if type(one) is FunctionType
}
_BUILTINS = {
    id(one): handler for handler, some in _QUESTIONS.items() for one in some if type(one) is not FunctionType
}
"""A function in C has no start to report. Which of them are in C depends on the system."""
