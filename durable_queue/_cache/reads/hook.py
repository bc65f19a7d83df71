"""Gets the events from Python, and passes each to the observation of the call that has caused it.

An audit hook cannot be removed, and every audited operation of the process pays for it. So the hook is added only when
a cached function is first called.

Python has no audit event for `Path.exists`, or for a library that opens a file in C. `sys.monitoring` fills these gaps.
It reports the start of a few functions such as `exists`, and the first argument of each call in the user's own code.
A place whose argument is no name of a file is switched off at its first report.
"""

# ruff: noqa: SLF001 - `sys._getframe` is documented

import logging
import os
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import cache
from types import BuiltinFunctionType, CodeType, FrameType, MethodDescriptorType
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from durable_queue._cache.code.instructions import nested_in
from durable_queue._cache.reads import events
from durable_queue._cache.reads.callers import Callers, Function, module_of_callable
from durable_queue._cache.reads.events import Handler, is_name
from durable_queue._cache.reads.observation import Observation
from durable_queue._core.functions.running import current_backend
from durable_queue._core.util.objects import is_standard

logger = logging.getLogger("durable_queue")

_current: ContextVar[Observation | None] = ContextVar("durable_queue_observation", default=None)
_running: set[Observation] = set()
_monitored: WeakSet[Function] = WeakSet()

_helpers: WeakKeyDictionary[object, Observation] = WeakKeyDictionary()
"""The threads that a call has started, and the futures of its work in a thread pool. Neither gets its context."""

_runs_work: list[CodeType] = []
"""The code with which a thread of a `ThreadPoolExecutor` runs one piece of work, once the hook is there."""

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
    # Python refuses this import once the main thread has ended, and then there are no such pools.
    with suppress(RuntimeError):
        # The name is private. A test with a real pool fails if a Python lacks it.
        from concurrent.futures.thread import _WorkItem  # noqa: PLC0415

        _runs_work.append(_WorkItem.run.__code__)
        _STARTS[_WorkItem.__init__.__code__] = _on_new_work
    monitoring = sys.monitoring
    tool = next((one for one in (4, 3, 2, 5) if monitoring.get_tool(one) is None), None)
    if tool is not None:
        monitoring.use_tool_id(tool, "durable_queue")
        monitoring.register_callback(tool, monitoring.events.CALL, _on_call)
        monitoring.register_callback(tool, monitoring.events.PY_START, _on_start)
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
        given = sys._getframe(1).f_locals
        _dispatch(_STARTS[code], [given[name] for name in code.co_varnames[: code.co_argcount]])


def _on_call(_: CodeType, __: int, function: object, first: object) -> object:
    if (handler := events.BUILTINS.get(id(function))) is not None:
        if _running:
            _dispatch(handler, [first])
        return None
    paths: Any = first if type(first) is list else [first]
    if not (paths and is_name(paths[0])):
        return sys.monitoring.DISABLE
    if not is_standard(module := module_of_callable(function)):
        if _running:
            _dispatch(events.on_library_call, [module, paths])
        return None
    # A place that calls a function in Python may take it from a table, and may call a library the next time.
    return sys.monitoring.DISABLE if type(function) in (BuiltinFunctionType, MethodDescriptorType) else None


# Whose event it is


def _dispatch(handler: Handler, arguments: Sequence[object]) -> None:
    if getattr(_thread, "is_unobserved", False):
        return
    with unobserved():
        frame = sys._getframe(1).f_back
        for observation in _observations_of(frame):
            try:
                handler(observation, Callers(observation.function, frame), *arguments)
            except Exception as error:  # noqa: BLE001 - it would fail the operation of the application
                logger.debug("the cache cannot follow what a call does: %s", type(error).__name__)
                observation.trace.has_lost_event = True


def _observations_of(frame: FrameType | None) -> list[Observation]:
    """Return the running observations for which the caller works."""
    while frame is not None and not any(frame.f_code is code for code in _runs_work):
        frame = frame.f_back
    if frame is not None:
        work = frame.f_locals["self"]
        found = None if work is None else _helpers.get(work.future)
    elif (found := _current.get()) in _running:
        backend = current_backend.get()
        found = None if backend is not None and backend.is_in_middleware else found
    elif (found := _helpers.get(threading.current_thread())) is not None and found not in _running:
        # The thread outlives the call that has started it, and may work for any call of that function now.
        return [one for one in _running.copy() if one.function.name == found.function.name]
    return [found] if found is not None and found in _running else []


def _on_new_thread(observation: Observation, _: Callers, function: object, *__: object) -> None:
    thread = getattr(function, "__self__", None)
    if isinstance(thread, threading.Thread) and not thread.name.startswith("durable_queue"):
        _helpers[thread] = observation


def _on_new_work(observation: Observation, _: Callers, __: object, future: object, *___: object) -> None:
    _helpers[future] = observation


def _on_exec(observation: Observation, _: Callers, code: CodeType) -> None:
    """Monitor a module that the call imports, whose code was not there before."""
    if code.co_filename in observation.function.modules:
        _monitor_calls(code)


_AUDITED: dict[str, Handler] = events.AUDITED | {
    "exec": _on_exec,
    "_thread.start_joinable_thread": _on_new_thread,
}
_STARTS = dict(events.STARTS)
