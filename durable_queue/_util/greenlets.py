"""Makes asyncio work in the threads of a program that gevent has patched.

Those threads are greenlets in one thread of the system, and asyncio keeps its running loop and task for each thread of
the system. So every greenlet would seem to run inside the queue's event loop: a plain function could not call into that
loop, no second loop could start, and Django would refuse every query of every view. Here that state leaves and returns
with the greenlet that owns it.

Greenlets also survive a fork, which threads do not. A forked child would finish the running handlers a second time, and
take the wake-ups of its parent's event loop. Here the child never resumes those greenlets.
"""

from __future__ import annotations

import asyncio
import gc
import os
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple
from weakref import WeakSet

from durable_queue._util.fork import exit_process
from durable_queue.errors import QueueStateError


class _State(NamedTuple):
    loop: asyncio.AbstractEventLoop
    task: asyncio.Task[Any] | None
    generator_hooks: tuple[Any, ...]


def separate_greenlets(*, starts_loop_thread: bool = False) -> None:
    """Give each greenlet of this thread its own running event loop from now on; a no-op without gevent's patches.

    The caller's running loop counts as the queue's, so it does not go on in a child that another greenlet forks.

    Args:
        starts_loop_thread: whether the caller is about to make an event loop, and run it in a new thread.

    Raises:
        QueueStateError: only some modules are patched, so that the event loop would hang.
    """
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None:
        return
    has_greenlets = monkey.is_module_patched("threading")
    if has_greenlets != monkey.is_module_patched("selectors") and (has_greenlets or starts_loop_thread):
        raise QueueStateError(
            "gevent has patched only one of threading and selectors, so the queue's event loop would hang; "
            "call gevent.monkey.patch_all() without thread=False or select=False"
        )
    if not has_greenlets:
        return
    forks = _tracer().forks
    if not starts_loop_thread and (loop := asyncio._get_running_loop()) is not None:  # noqa: SLF001 - see `_Tracer`
        forks.loops.add(loop)


def _tracer() -> _Tracer:
    """Return the tracer of this thread of the system, and install it at the first call."""
    greenlet, hub = sys.modules["greenlet"], sys.modules["gevent"].get_hub()
    tracer: _Tracer | None = getattr(hub, "durable_queue_tracer", None)
    if tracer is None:
        hub.durable_queue_tracer = tracer = _Tracer(hub, greenlet.gettrace())
        greenlet.settrace(tracer)
        # The application's own loop may be waiting in another greenlet.
        owner = _runner_of(asyncio._get_running_loop())  # noqa: SLF001 - see `_Tracer`
        if owner not in (None, id(greenlet.getcurrent())):
            tracer.put_aside(owner)
    return tracer


def _runner_of(loop: asyncio.AbstractEventLoop | None) -> Any:
    """Return the id of the greenlet that runs a loop, or None. Under gevent, a thread's id is its greenlet's."""
    return getattr(loop, "_thread_id", None)


class _Tracer:
    """Sees each switch between greenlets, and uses the functions that asyncio offers to other implementations of loops.

    Only switches through gevent's hub count. SQLAlchemy switches greenlets by itself, and those belong to their loop.
    """

    def __init__(self, hub: object, earlier: Callable[[str, Any], object] | None) -> None:
        self.forks = _Forks(hub)
        self._hub = hub
        self._earlier = earlier
        self._waiting: dict[int, _State] = {}

    def __call__(self, event: str, greenlets: tuple[Any, Any]) -> None:
        origin, target = greenlets
        if target is self._hub:
            self.put_aside(id(origin))
        elif target in self.forks.left_behind or target.parent in self.forks.left_behind:
            self.forks.hold(target)
        elif state := self._waiting.pop(id(target), None):
            asyncio._set_running_loop(state.loop)  # noqa: SLF001
            sys.set_asyncgen_hooks(*state.generator_hooks)
            if state.task is not None:
                asyncio._enter_task(state.loop, state.task)  # noqa: SLF001
        if self._earlier is not None:
            self._earlier(event, greenlets)

    def put_aside(self, owner: int) -> None:
        """Keep the running loop, if there is one, until the greenlet with this id goes on."""
        if (loop := asyncio._get_running_loop()) is not None:  # noqa: SLF001
            state = self._waiting[owner] = _State(loop, asyncio.current_task(), sys.get_asyncgen_hooks())
            if state.task is not None:
                asyncio._leave_task(loop, state.task)  # noqa: SLF001
            sys.set_asyncgen_hooks(None, None)
            asyncio._set_running_loop(None)  # noqa: SLF001


class _Forks:
    """Decides which greenlets a forked child leaves behind, and keeps them from running there.

    The queue's greenlets are its threads, those that run its event loops, and all that one of these has started. If one
    of them forks, the child leaves every other greenlet behind, as it would every other thread. If the application
    forks, its own greenlets go on in the child, as they always do under gevent.

    Attributes:
        loops: the event loops that queues use.
        left_behind: the greenlets that must not run in this process. Freeing one would run its `finally` blocks.
    """

    def __init__(self, hub: Any) -> None:
        self.loops: WeakSet[asyncio.AbstractEventLoop] = WeakSet()
        self.left_behind: set[Any] = set()
        self._hub = hub
        self._held: set[object] = set()
        self._current = sys.modules["greenlet"].getcurrent
        # Nothing lists the greenlets that exist already. Not `isinstance`, which would wake lazy proxies.
        kind = sys.modules["gevent"].Greenlet
        self._all: WeakSet[Any] = WeakSet(one for one in gc.get_objects() if issubclass(type(one), kind))
        self._all.add(hub.parent)
        self._ours: WeakSet[Any] = WeakSet()
        kind.add_spawn_callback(self._on_spawn)

    def _on_spawn(self, started: Any) -> None:
        if started.parent is self._hub:
            self._all.add(started)
            if self._is_ours(self._current()):
                self._ours.add(started)

    def _is_ours(self, greenlet: object) -> bool:
        return greenlet in self._ours or id(greenlet) in map(_runner_of, self.loops)

    def claim(self, ids: set[int | None]) -> None:
        """Count the greenlets with these ids as the queue's."""
        self._ours.update(one for one in self._all if id(one) in ids)

    def leave_behind(self) -> None:
        """Take the parent's greenlets out of service; for a child that has just been forked."""
        forker = self._current()
        leaves_all = self._is_ours(forker)
        left = {one for one in self._all if leaves_all or self._is_ours(one)}
        # A greenlet that the forking one returns to, as with SQLAlchemy, is part of the same thread.
        left -= {forker, forker.parent}
        self.left_behind |= left
        for greenlet in left:
            _stop_watchers(greenlet)
        for loop in self.loops:
            _pause_selector(loop)
        if self._hub.parent in left:
            # The thread that forks is the child's main thread: it gets Ctrl+C, and the child ends with it.
            self._hub.handle_system_error = partial(self._hub.loop.run_callback, forker.throw)
            if forker in self._all:
                forker.rawlink(lambda _: exit_process(forker.exception))

    def hold(self, greenlet: object) -> None:
        """Switch back to the hub whenever a greenlet that was left behind is resumed; called in that greenlet."""
        # Each later switch to it calls this again, from inside the loop below.
        if greenlet not in self._held:
            self._held.add(greenlet)
            while True:
                with suppress(BaseException):
                    self._hub.switch()


def _stop_watchers(greenlet: Any) -> None:
    """Stop gevent from watching the descriptors that a greenlet waits for.

    Nobody will read them in the child, so a ready one would keep the hub busy, and a closed one would abort libev.
    gevent has no list of watchers. But each function of it that waits has them in a variable, a list or a socket.
    """
    frame = greenlet.gr_frame
    if frame is not None and frame.f_globals.get("__name__", "").startswith("gevent."):
        variables = list(frame.f_locals.values())
        near = gc.get_referents(*variables)
        for one in (*variables, *near, *gc.get_referents(*(one for one in near if type(one) is dict))):
            if type(one).__name__ == "io" and type(one).__module__.startswith("gevent."):
                one.stop()


def _pause_selector(loop: asyncio.AbstractEventLoop) -> None:
    """Stop gevent from watching a loop's descriptors until that loop runs again. It watches them between turns too."""
    selector: Any = getattr(loop, "_selector", None)
    # A selector of the system, made before the patches, is shared with the parent and must not be changed.
    if type(selector).__module__ == "gevent.selectors":
        for key in list(selector.get_map().values()):
            selector.unregister(key.fd)
            # The child may have closed the descriptor.
            with suppress(ValueError, OSError):
                selector.register(key.fileobj, key.events, key.data)


def _before_fork() -> None:
    monkey = sys.modules.get("gevent.monkey")
    if monkey is not None and monkey.is_module_patched("threading"):
        # Here, because `threading` forgets the threads in the child.
        ids = {thread.ident for thread in threading.enumerate() if thread.name.startswith("durable_queue ")}
        if ids:
            _tracer().forks.claim(ids)


def _after_fork_in_child() -> None:
    if (hubs := sys.modules.get("gevent._hub_local")) is not None:
        tracer = getattr(hubs.get_hub_if_exists(), "durable_queue_tracer", None)
        if tracer is not None:
            tracer.forks.leave_behind()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_child=_after_fork_in_child)
