"""The program of a process that runs handlers, one after the other, for `pool.ProcessRunner`.

It receives the description of the main module, then pickled calls, and `CANCEL` during a call. It sends pairs of a
kind and a value: "started", any number of "progress", perhaps "loaded", then "ended"; or "unloadable" alone.
"""

import io
import os
import pickle
import signal
import sys
import threading
from contextlib import suppress
from multiprocessing import spawn
from typing import Any

from durable_queue._core.clock import SystemQueueClock
from durable_queue._core.engine.handlers.elsewhere import RemoteProcess
from durable_queue._core.util.error_json import text_of
from durable_queue._core.util.fork import Process
from durable_queue._core.util.loaded_modules import LoadedModules, file_of
from durable_queue._processes import group
from durable_queue._processes.group import Channel, task_lock
from durable_queue._processes.log import ChildLog
from durable_queue._processes.remote import POLL_SECONDS, RemoteBackend, RemoteError, dump_result
lazy from durable_queue._cache.in_pool import CallInPool

CANCEL = b""
MAIN_NAMES = ("__main__", "__mp_main__")

_reported_modules: set[str] = set()


class _Backend(RemoteBackend):
    def __init__(self, channel: Channel, *attempt: Any) -> None:
        super().__init__(*attempt)
        self._channel = channel
        self._lock = threading.RLock()
        self._unsent: tuple[float, str | None] | None = None
        self._has_just_sent = False

    def report_progress(self, fraction: float, message: str | None) -> None:
        with self._lock:
            self._unsent = (fraction, message)
            # At once if possible: the handler's next call may hold the GIL for long.
            if not self._has_just_sent and not self.has_ended:
                self._flush()

    def _flush(self) -> None:
        with self._lock:
            report, self._unsent = self._unsent, None
            self._has_just_sent = report is not None
            if report is not None:
                self._channel.send(("progress", report))

    def relay(self, ended: threading.Event) -> None:
        with suppress(EOFError, OSError):
            while not ended.wait(POLL_SECONDS):
                self._flush()
                if self._channel.poll() and self._channel.recv_bytes() == CANCEL:
                    self.request_cancel()
            self._flush()


class _Loader(pickle.Unpickler):
    """Imports the program's main module only for a call that refers to it."""

    def __init__(self, call: bytes, main_module: dict[str, Any]) -> None:
        super().__init__(io.BytesIO(call))
        self._main_module = main_module

    def find_class(self, module: str, name: str) -> Any:
        if module in MAIN_NAMES and self._main_module:
            spawn.prepare(self._main_module)
            self._main_module.clear()
        return super().find_class(module, name)


def main() -> None:
    """Serve calls until the other end of an inherited pipe is closed."""
    handle = int(sys.argv[1])
    with Channel(handle) as channel, suppress(EOFError, OSError):
        if sys.platform == "win32":
            os.set_handle_inheritable(handle, False)
            # Ctrl+Break reaches every process of the console, but the grace is the queue's to end.
            signal.signal(signal.SIGBREAK, lambda *_: None)
        else:
            os.set_inheritable(handle, False)
            os.register_at_fork(after_in_child=channel.close)
            group.set_member_signals()
        if isinstance(sys.stdout, io.TextIOWrapper):
            # A kill would discard the buffer, with the lines that show where the handler was.
            sys.stdout.reconfigure(line_buffering=True)
        sys.argv[:], main_module = channel.recv()
        while True:
            _serve(channel, main_module)


def _serve(channel: Channel, main_module: dict[str, Any]) -> None:
    call, process = channel.recv_bytes(), Process.current
    if call == CANCEL:
        # For a call that has ended meanwhile.
        return
    began_at = SystemQueueClock().now().timestamp()
    try:
        loaded = _load(call, main_module)
    except ImportError as error:
        channel.send(("unloadable", RemoteError(error)))
        return
    _, handler, task, middleware, attempt, lock_name, directory, log_style, is_cached, is_watched = loaded
    # After the import of the handler, whose module may configure the log.
    ChildLog.adopt(log_style)
    with suppress(OSError):
        # The queue's process or an earlier handler may have changed its directory.
        os.chdir(directory)
    backend, ended = _Backend(channel, *attempt), threading.Event()
    if is_cached:
        backend.cached = CallInPool(backend.task.type, handler, task)
    relay = threading.Thread(target=backend.relay, args=(ended,), name="durable_queue relay", daemon=True)
    with task_lock(lock_name):
        channel.send(("started", None))
        relay.start()
        value = backend.run_handler(handler, task, middleware)
    if process.in_forked_child:
        process.exit_child(value.rebuild().error if isinstance(value, RemoteError) else None)
    ended.set()
    relay.join()
    for stream in sys.stdout, sys.stderr:
        with suppress(Exception):
            stream.flush()
    ending = dump_result(value, lambda result: pickle.dumps(("ended", result)))
    if is_watched:
        # Before the end, so that the worker knows these files when it claims the next task for this process.
        _report_new_modules(channel, began_at)
    channel.send_bytes(ending)


def _report_new_modules(channel: Channel, since: float) -> None:
    names = sys.modules.copy().keys() - _reported_modules
    _reported_modules.update(names)
    if files := {name: file for name in names if (file := file_of(sys.modules.get(name)))}:
        channel.send(("loaded", LoadedModules(files, since)))


def _load(call: bytes, main_module: dict[str, Any]) -> Any:
    RemoteProcess.is_importing = True
    try:
        return _Loader(call, main_module).load()
    except BaseException as error:
        raise ImportError(
            f"a new process could not import the handler, its task class or a middleware: "
            f"{type(error).__name__}: {text_of(error)}"
            + ("; define them at the top level of a module" if isinstance(error, AttributeError) else "")
        ) from error
    finally:
        RemoteProcess.is_importing = False
