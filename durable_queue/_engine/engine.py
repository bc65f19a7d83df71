"""Assembles the engine of one queue.

An engine has two layers. The lower one is `Parts`, in `loop/parts.py`, which keeps the state. For example, `status`
says whether the queue is started, `lock` whether it has the consumer lock, and `slots` holds the running attempts.

This module adds the upper layer, which acts on that state:

- `worker` decides which outcomes and claims to write, and `writer` writes them together with the public calls.
- `dispatcher`, `queries`, `waits` and `hand_offs` serve the methods of `DurableQueue`.
- `lifecycle` starts and stops the queue.

No part assigns to an attribute of another. The lower layer reaches the upper one only through three abstract
methods, and through callbacks that are registered with it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from durable_queue._engine.attempts.attempt import Attempt
from durable_queue._engine.attempts.local import calling_task
from durable_queue._engine.attempts.middleware import check_synchronous
from durable_queue._engine.attempts.runner import Runner
from durable_queue._engine.lifecycle.exits import prepare_exit
from durable_queue._engine.lifecycle.lifecycle import Lifecycle
from durable_queue._engine.loop.claimer import Claimer
from durable_queue._engine.loop.parts import Options, Parts
from durable_queue._engine.loop.worker import Worker
from durable_queue._engine.loop.writer import Writer
from durable_queue._engine.methods.dispatch import Dispatcher
from durable_queue._engine.methods.handoffs import HandOffs
from durable_queue._engine.methods.operation_base import Target
from durable_queue._engine.methods.queries import Queries
from durable_queue._engine.methods.tree_counts import TreeCounts
from durable_queue._engine.methods.waits import Waits
from durable_queue._engine.notices import WAITS_FOR_DEFAULT_SLOT
from durable_queue._engine.registry.task_type import TaskType
from durable_queue._engine.runner_host import EngineHost
from durable_queue._util.loops import call_in
from durable_queue.errors import QueueClosedError, QueueStateError
from durable_queue.storage import Capability, QueueStorage


class Engine(Parts):
    """All parts of one queue. Code outside `DurableQueue` gets it from `durable_queue.queue.engine_of`."""

    def __init__(
        self, storage: QueueStorage, options: Options, *, owner: object, register: Callable[..., None]
    ) -> None:
        # The queue must not be collected while its engine works, because its finalizer might close the storage.
        self._owner = owner
        super().__init__(storage, options, register)
        self.worker = worker = Worker(self, Claimer(self))
        self.writer = writer = Writer(self, worker)

        self.tree_counts = TreeCounts(self.storage)
        self.queries = Queries(self, writer)
        self.hand_offs = HandOffs(self, writer)
        self.waits = Waits(self, writer, worker)
        self.target = Target(self, writer, self.queries, self.hand_offs, self.waits)
        self.dispatcher = Dispatcher(self, writer, self.target)
        self._host = EngineHost(self, self.hand_offs)

        self.lifecycle = Lifecycle(self, writer, worker, self.dispatcher, self.waits)
        self.binding = self.lifecycle.binding

    # What a public method checks first

    def begin_call(self) -> None:
        """Raise unless the queue is open and the caller is in its event loop and process."""
        binding = self.binding
        # The usual call passes with this one test.
        if (
            self.status.is_closed
            or binding.process.in_forked_child
            or binding.loop is not asyncio.get_running_loop()
        ):
            self.check_open()
            binding.bind()

    def begin_enqueue(self) -> None:
        """Do what `begin_call` does, for a call that stores tasks."""
        self.begin_call()
        if self.lifecycle.reminder.awaits_enqueue:
            self.lifecycle.reminder.arm()

    def check_open(self) -> None:
        """Raise QueueClosedError if the queue is closed."""
        if self.status.is_closed:
            raise QueueClosedError("the queue is closed; make a new DurableQueue over the same storage")

    def check_can_wait(self, method: str) -> None:
        """Raise QueueStateError if a method that waits for handlers would wait for ever."""
        if self.binding.is_forked:
            self.binding.process.check()
        if calling_task(self.progress) is not None:
            raise QueueStateError(
                f"{method} was called from inside a handler of the same queue, which it would wait for; "
                "enqueue a task that depends on the other one, or call it from outside"
            )

    # Registration

    def accept_type(self, task_type: TaskType, runner: Runner | None) -> None:
        """Prepare the parts for a type that is being registered, or raise if this queue cannot run it."""
        if task_type.cache and Capability.CACHE not in self.storage.capabilities:
            on, off = ("cache_by", "cache_by=None") if task_type.cache_by else ("cache=True", "cache=False")
            template = (
                "this storage does not declare {}; use a built-in storage, or register the function with "
            )
            refusal = self.storage.refusal(template + off, Capability.CACHE)
            raise TypeError(f"{task_type.name!r} has {on}, and {refusal}")
        if task_type.is_plain:
            check_synchronous(self.hooks.middleware, task_type.name)
        if runner is not None:
            if not task_type.is_plain:
                raise TypeError(
                    "run_in is for plain functions; a coroutine function runs in the queue's event loop"
                )
            if runner.watches_hand_offs:
                # A call on a cluster holds no slot, so one slot is enough for any `max_concurrent`.
                task_type.notices.given.add(WAITS_FOR_DEFAULT_SLOT.topic)
            if self.pacer is not None and runner.watches_hand_offs:
                # Nobody can tell when a call on a cluster works, so a simulation runs it in a thread.
                runner = None
            else:
                runner.check(self._host, task_type)
        self.limiter.add_type(task_type)
        self.runners.assign(task_type.name, runner, self._host)
        self.services.cache.note_type(task_type)

    def note_registered(self) -> None:
        """Have a started queue run the tasks of a type that was just registered; safe to call from any thread."""
        if self.status.is_started and self.status.loop is not None:
            call_in(self.status.loop, self._start_runners)
        # Parked tasks may be of this type.
        self.timers.ask_for_housekeeping()
        self.timers.wake_to_claim_threadsafe()

    def _start_runners(self) -> None:
        if self.status.is_started:
            self.runners.start()

    # What the lower layer calls

    def _wake(self) -> None:
        self.writer.wake()

    def _take_requests(self) -> None:
        self.dispatcher.notice_requests()

    def _prepare_exit(self, attempt: Attempt) -> Awaitable[bool]:
        return prepare_exit(self, self.writer, attempt)
