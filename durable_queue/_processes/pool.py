"""The pool behind `run_in="process"` (S21).

No existing pool does what the queue needs. Those of loky and of the standard library cannot kill one call and keep the
others. Neither they nor pebble end a busy process and its children when the parent is killed.
"""

import asyncio
import errno
import logging
import os
import pickle
import queue
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from datetime import timedelta
from multiprocessing import Pipe, spawn
from pathlib import Path
from typing import Any

import attrs

from durable_queue._core.engine.attempts.local import LocalBackend
from durable_queue._core.engine.attempts.runner import Runner, RunnerHost
from durable_queue._core.engine.handlers.middleware import name_of
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.errors import TaskCancelledError
from durable_queue._core.model.states import RunState
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.util.fork import Process
from durable_queue._core.util.loaded_modules import file_name_of, inboxes
from durable_queue._core.util.loops import call_in
from durable_queue._core.values.codec import ClassCodec
from durable_queue._processes.child import CANCEL, MAIN_NAMES
from durable_queue._processes.group import Channel, ProcessGroup
from durable_queue._processes.importing import Initializer, import_problem, importable
from durable_queue._processes.log import ChildLog
from durable_queue._processes.remote import POLL_SECONDS, RemoteError, UnpicklableResult

logger = logging.getLogger("durable_queue")

IDLE_SECONDS = 60.0
"""How long a process without work is kept."""

EXIT_SECONDS = 10.0
"""How long a process without work may take for its exit handlers, unless a stop has a grace."""

MIN_EXIT_SECONDS = 1.0
"""How long it may take when the grace is over."""

REAP_SECONDS = 4.0
"""How long a stop waits for a process that has been killed."""

START_SECONDS = 60.0
"""How long an attempt waits for the resources for a process, and how long that may start without a warning."""

_SHORTAGES = (errno.EMFILE, errno.ENFILE, errno.EAGAIN, errno.ENOMEM)

_PROGRAM = "import sys; sys.path[:] = sys.argv[2:]; from durable_queue._processes import child; child.main()"


@attrs.define(eq=False, repr=False)
class _Call:
    """One attempt in one process; `value` or `error` is set before `ended`."""

    message: tuple[object, ...]
    backend: LocalBackend
    on_start: Callable[[], object]
    ended: asyncio.Event = attrs.Factory(asyncio.Event)
    has_started: bool = False
    has_result: bool = False
    value: Any = None
    error: BaseException | None = None


class ProcessRunner(Runner):
    """Gives each attempt an idle process or a new one; the queue's slots bound their number.

    Args:
        max_tasks_per_process: after how many attempts a process is replaced; None for no limit.
        initializer: what each process calls before it imports a handler, or None.
    """

    imports_anew = True

    def __init__(self, max_tasks_per_process: int | None, initializer: Callable[[], object] | None) -> None:
        self._initializer = initializer
        self.max_tasks_per_process = max_tasks_per_process
        # While a spawned process imports the main module, it has only the second name.
        self.main_module = _describe_main("__main__") or _describe_main("__mp_main__")
        self.first_directory = _current_directory()
        self.children: set[_Child] = set()
        # Shared with the children's threads: whoever removes a child from it decides what becomes of that child.
        self.idle: list[_Child] = []
        # The `gone` of each process that has had its last attempt, until another attempt takes that process's place.
        self.retired: list[asyncio.Event] = []
        self._grace_ends: float | None = None

    def check(self, host: RunnerHost, task_type: TaskType) -> None:
        if getattr(sys, "frozen", False):
            raise TypeError('run_in="process" needs a Python interpreter; use "thread" in a frozen program')
        parts: dict[str, object] = {"handler": task_type.handler}
        if isinstance(task_type.codec, ClassCodec):
            parts["task class"] = task_type.codec.task_class
        parts |= {f"middleware {name_of(one)}": one for one in host.hooks.middleware}
        if self._initializer is not None:
            parts["process_initializer"] = self._initializer
        for what, value in parts.items():
            if problem := self._import_problem(value):
                raise TypeError(
                    f'with run_in="process" another process imports the {what} of {task_type.name!r}, but {problem}'
                )

    def _import_problem(self, value: object) -> str | None:
        if getattr(value, "__module__", None) in MAIN_NAMES and not self.main_module:
            return "it is defined in an interactive session or a __main__.py; define it at the top level of a module"
        return import_problem(value)

    def start(self, host: RunnerHost) -> None:
        """Forget the last stop; processes start on demand."""
        if host.run_state is not RunState.STOPPING:
            self._grace_ends = None

    async def run(
        self,
        task_type: TaskType,
        record: StoredTask,
        task: object,
        backend: LocalBackend,
        on_start: Callable[[], object],
    ) -> Any:
        dependencies: Mapping[str, StoredTask] | RemoteError
        try:
            dependencies = dict(await backend.read_dependencies())
        except Exception as error:  # noqa: BLE001 - raised only in a handler that asks for them
            dependencies = RemoteError(error)
        simulated_time = backend.now() if backend.services.clock.is_simulated else None
        # Tests that run side by side have the same ids and times.
        scope = os.getpid() if simulated_time else ""
        lock_name = f"{scope} {record.id} {record.created_at.timestamp()}"
        message = (
            # It comes first, because unpickling the rest imports the application's modules.
            None if self._initializer is None else Initializer(self._initializer),
            importable(task_type.handler),
            task,
            [importable(one) for one in backend.services.drafter.hooks.middleware_for(record)],
            (record, dependencies, simulated_time, backend.marker_cipher()),
            lock_name,
            _current_directory(),
            ChildLog.style,
            bool(task_type.cache) and task_type.cache_by is None,
            bool(inboxes),
        )
        try:
            value = await self._call(message, backend, on_start)
        except (ChildProcessError, asyncio.CancelledError) as error:
            # The process may have died, or been killed by the queue, between its commit and its answer.
            if isinstance(error, ChildProcessError) or backend.is_cancel_requested:
                await backend.services.raise_if_marked(record)
            raise
        if isinstance(value, RemoteError):
            raise value.rebuild()
        return value

    async def _call(
        self, message: tuple[object, ...], backend: LocalBackend, on_start: Callable[[], object]
    ) -> Any:
        deadline = None
        while True:
            call = _Call(message, backend, on_start)
            try:
                child, is_new = self.idle.pop(), False
            except IndexError:
                if self.retired:
                    # Otherwise processes that are slow to exit would pile up, with all that they have leaked.
                    await self.retired.pop().wait()
                    _check_still_wanted(backend)
                child, is_new = _Child(self), True
            await child.run(call)
            if call.error is None:
                return call.value
            # Failing at once would fail a whole backlog during a short lack of resources.
            if not call.has_started and getattr(call.error, "errno", None) in _SHORTAGES:
                if deadline is None:
                    deadline = child.loop.time() + START_SECONDS
                    logger.warning(
                        "no process can start for task %r: %s; trying again", backend.task.id, call.error
                    )
                if child.loop.time() < deadline:
                    await asyncio.sleep(5 * POLL_SECONDS)
                    _check_still_wanted(backend)
                    continue
            # A process that has died while it was idle must not cost the task an attempt.
            if is_new or call.has_started or not isinstance(call.error, ChildProcessError):
                raise call.error

    def set_grace(self, grace: timedelta) -> None:
        ends = asyncio.get_running_loop().time() + grace.total_seconds()
        self._grace_ends = ends if self._grace_ends is None else min(ends, self._grace_ends)

    def exit_deadline(self, began: float) -> float:
        """Return when a process that began to exit at some time is killed, in the time of the event loop."""
        grace_ends = self._grace_ends
        return began + EXIT_SECONDS if grace_ends is None else max(grace_ends, began + MIN_EXIT_SECONDS)

    def stop(self) -> None:
        # The next start may be in another event loop.
        self.retired.clear()
        for child in self.children.copy():
            child.end(kill=not child.leave_idle())

    async def wait_stopped(self) -> None:
        loop = asyncio.get_running_loop()
        began = loop.time()
        for child in [child for child in self.children.copy() if child.loop is loop]:
            # In slices, because a second stop may shorten the grace.
            while not child.gone.is_set() and loop.time() < self.exit_deadline(began) + REAP_SECONDS:
                with suppress(TimeoutError):
                    await asyncio.wait_for(child.gone.wait(), POLL_SECONDS)


def _check_still_wanted(backend: LocalBackend) -> None:
    if backend.is_cancel_requested:
        raise TaskCancelledError("cancellation was requested before a process could start") from None


class _Child:
    """A process, and the thread that does all that blocks: starting it, pickling, the pipe, and reaping it."""

    def __init__(self, pool: ProcessRunner) -> None:
        self.loop = asyncio.get_running_loop()
        self.gone = asyncio.Event()
        self._pool = pool
        self._owner = Process.current
        # The class is looked up now, because gevent may have replaced it since the import.
        self._calls: queue.SimpleQueue[_Call | None] = queue.SimpleQueue()
        self._call: _Call | None = None
        self._lock = threading.Lock()
        self._running: tuple[ProcessGroup, subprocess.Popen[bytes]] | None = None
        self._is_ending = False
        self._attempts = 0
        threading.Thread(target=self._main, name="durable_queue process", daemon=True).start()
        pool.children.add(self)

    async def run(self, call: _Call) -> None:
        """Wait for the end of a call; if cancelled, for the death of the process."""
        self._calls.put(call)
        try:
            await call.ended.wait()
        except asyncio.CancelledError:
            if not self._owner.in_forked_child:
                self.end(kill=True)
                await self.gone.wait()
                # While the queue's process is suspended, a handler can finish and its time-out pass.
                if call.has_result and call.backend.is_cancel_requested:
                    return
            raise
        if call.error is not None or self._is_ending:
            return
        self._attempts += 1
        if self._attempts == self._pool.max_tasks_per_process:
            self.end(kill=False)
            self._pool.retired.append(self.gone)
        else:
            self._pool.idle.append(self)

    def leave_idle(self) -> bool:
        """Leave the idle processes; return whether it was one of them."""
        with suppress(ValueError):
            self._pool.idle.remove(self)
            return True
        return False

    def end(self, *, kill: bool) -> None:
        """Kill the process, or let an idle one exit."""
        if self._owner.in_forked_child or self._is_ending:
            return
        self._is_ending = True
        self._calls.put(None)
        if kill:
            self._kill()

    def _kill(self, *, is_last: bool = False) -> None:
        with self._lock:
            # The process too, in case its handler has left the group.
            for target in self._running or ():
                target.kill()
            if is_last:
                self._running = None

    def _main(self) -> None:
        self._call = self._calls.get()
        error: BaseException
        try:
            with ExitStack() as stack:
                process, channel = self._spawn(stack)
                with channel, suppress(EOFError, OSError):
                    channel.send((sys.argv, self._pool.main_module))
                    while self._call is not None and not self._is_ending:
                        self._exchange(self._call, process, channel)
                        self._wait_for_call()
                self._wait_for_exit(process)
            error = ChildProcessError(f"the process of the handler {_describe_exit(process.returncode)}")
        except BaseException as raised:  # noqa: BLE001 - raised again in the event loop
            error = raised
        if self._call is not None:
            self._call.error = error
            call_in(self.loop, self._call.ended.set)
        self._pool.children.discard(self)
        call_in(self.loop, self.gone.set)

    def _wait_for_exit(self, process: subprocess.Popen[bytes]) -> None:
        began = self.loop.time()
        while self.loop.time() < self._pool.exit_deadline(began):
            with suppress(subprocess.TimeoutExpired):
                process.wait(POLL_SECONDS)
                return
        logger.warning(
            "process %d is killed: its exit handlers or threads had not ended after %.0f s",
            process.pid,
            self.loop.time() - began,
        )

    def _spawn(self, stack: ExitStack) -> tuple[subprocess.Popen[bytes], Channel]:
        # Not `multiprocessing.Process`: it cannot start in a new group, nor in the daemonic worker of a web server.
        python = os.fsdecode(spawn.get_executable())
        # A relative entry, as under `python -c`, may have found the handler before a change of directory.
        earlier = [Path(self._pool.first_directory, str(entry)) for entry in sys.path]
        path = dict.fromkeys(map(str, [*sys.path, *earlier]))
        ours, theirs = Pipe()
        stack.enter_context(ours)
        with theirs:
            if sys.platform != "win32":
                # gevent makes them non-blocking, and a late message would then look like the end of a process.
                os.set_blocking(ours.fileno(), True)
                os.set_blocking(theirs.fileno(), True)
            group = ProcessGroup(python)
            stack.callback(group.close)
            command = [python, *_interpreter_flags(), "-c", _PROGRAM, str(theirs.fileno()), *path]
            process = stack.enter_context(group.spawn(command, theirs.fileno()))
        with self._lock:
            self._running = (group, process)
        stack.callback(self._kill, is_last=True)
        if self._is_ending:
            self._kill()
        return process, ours

    def _wait_for_call(self) -> None:
        self._call = None
        while True:
            with suppress(queue.Empty):
                self._call = self._calls.get(timeout=IDLE_SECONDS)
                return
            if self.leave_idle():
                return

    def _exchange(self, call: _Call, process: subprocess.Popen[bytes], channel: Channel) -> None:
        channel.send_bytes(_pickle_call(call))
        has_asked = has_warned = False
        sent_at = self.loop.time()
        while True:
            if call.backend.is_cancel_requested and not has_asked:
                # The result of a process that has been killed may still be in the pipe.
                with suppress(OSError):
                    channel.send_bytes(CANCEL)
                has_asked = True
            if not channel.poll(POLL_SECONDS):
                # A fork may keep the pipe of a dead process open.
                if process.poll() is not None and not channel.poll():
                    raise EOFError
                if not (call.has_started or has_warned) and self.loop.time() - sent_at > START_SECONDS:
                    has_warned = True
                    logger.warning(
                        "process %d has not begun task %r: it is suspended, is still importing the handler, "
                        "or waits for the process of an earlier attempt to end",
                        process.pid,
                        call.backend.task.id,
                    )
                continue
            kind, value = _unpickle_message(channel.recv_bytes())
            if kind == "started":
                call.has_started = True
                call_in(self.loop, call.on_start)
            elif kind == "progress":
                if not call.backend.has_ended:
                    call.backend.report_progress(*value)
            elif kind == "loaded":
                for inbox in list(inboxes.values()):
                    inbox.append(value)
            elif kind == "unloadable":
                raise value.rebuild()
            else:
                call.value, call.has_result = value, not isinstance(value, RemoteError)
                call_in(self.loop, call.ended.set)
                return


def _pickle_call(call: _Call) -> bytes:
    try:
        return pickle.dumps(call.message)
    except Exception as error:
        raise TypeError(
            f'run_in="process" needs a handler and a task that can be pickled: {error}'
        ) from error


def _unpickle_message(message: bytes) -> Any:
    with suppress(Exception):
        return pickle.loads(message)  # noqa: S301 - from a child, through a private pipe
    return "ended", UnpicklableResult()


def _interpreter_flags() -> list[str]:
    """Return the options that give another Python the settings of this one."""
    given = sys.flags
    counts = {
        "b": given.bytes_warning,
        "B": given.dont_write_bytecode,
        "E": given.ignore_environment,
        "I": given.isolated,
        "O": given.optimize,
        "P": given.safe_path,
        "s": given.no_user_site,
        "S": given.no_site,
    }
    return [
        *(f"-{letter * count}" for letter, count in counts.items() if count),
        *(f"-W{option}" for option in sys.warnoptions),
        *(f"-X{name}" if value is True else f"-X{name}={value}" for name, value in sys._xoptions.items()),  # noqa: SLF001 - documented
    ]


def _current_directory() -> str:
    # It may have been deleted.
    with suppress(OSError):
        return str(Path.cwd())
    return os.curdir


def _describe_main(known_as: str) -> dict[str, str]:
    """Return what `spawn.prepare` needs to import the main module; nothing if it cannot."""
    main = sys.modules.get(known_as)
    if name := getattr(getattr(main, "__spec__", None), "name", None):
        return {} if name.rpartition(".")[2] == "__main__" else {"init_main_from_name": name}
    file = str(file_name_of(main) or "")
    # Not through `Path`, which would drop a "./". The script may make a global of its `__file__`.
    return {"init_main_from_path": os.path.join(_current_directory(), file)} if Path(file).is_file() else {}  # noqa: PTH118


def _describe_exit(status: int) -> str:
    if status >= 0:
        # Windows reports a crash as a status that is known in hexadecimal.
        return f"exited with status {status if status < 256 else hex(status)}"
    name = next((known.name for known in signal.Signals if known == -status), "unnamed")
    hint = "; the system may be out of memory" if name == "SIGKILL" else ""
    return f"was killed by signal {-status} ({name}){hint}"
