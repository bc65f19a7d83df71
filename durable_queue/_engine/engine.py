"""Assembles the parts of one queue.

Each part owns its state. Other parts may read its public attributes, but they change it only through its methods.
A part is given the parts that it uses, so the constructor below is a map of the engine, from the bottom up:

- `status` says whether the queue is started, and `lock` whether it has the consumer lock.
- `slots` holds the running attempts, and `timers` knows when something becomes due.
- `worker` decides which outcomes and claims to write, and `writer` writes them together with the public calls.
- `dispatcher`, `queries`, `waits` and `hand_offs` serve the methods of `DurableQueue`.
- `lifecycle` starts and stops all of them.

A few calls have to go upwards, to a part that is made later. They are the private methods at the end of `Engine`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import TYPE_CHECKING, Literal

import cattrs

from durable_queue._boundary import StorageBoundary
from durable_queue._core.claims import ReadyCache
from durable_queue._engine.attempts.attempt import Attempt
from durable_queue._engine.attempts.interruptions import Interruptions
from durable_queue._engine.attempts.local import Services, calling_task
from durable_queue._engine.attempts.middleware import check_synchronous
from durable_queue._engine.attempts.progress import ProgressBoard
from durable_queue._engine.attempts.runner import Runner, Runners
from durable_queue._engine.binding import Binding
from durable_queue._engine.calls.dispatch import Dispatcher
from durable_queue._engine.calls.handoffs import HandOffs
from durable_queue._engine.calls.operations import Parts
from durable_queue._engine.calls.queries import Queries
from durable_queue._engine.calls.tree_counts import TreeCounts
from durable_queue._engine.calls.waits import Waits
from durable_queue._engine.drafting import Drafter
from durable_queue._engine.encrypting import Encrypting, encryption_layer
from durable_queue._engine.exits import prepare_exit
from durable_queue._engine.faults import Faults
from durable_queue._engine.hooks import Hooks
from durable_queue._engine.lifecycle import Lifecycle
from durable_queue._engine.limits.keyed import KeyedReady
from durable_queue._engine.limits.limiter import Limiter
from durable_queue._engine.limits.meter import Meter
from durable_queue._engine.listener import ConsumerListener
from durable_queue._engine.loop.arrivals import Arrivals
from durable_queue._engine.loop.batch import Batching
from durable_queue._engine.loop.claimer import Claimer
from durable_queue._engine.loop.consumer_lock import ConsumerLock
from durable_queue._engine.loop.failed_writes import FailedWrites
from durable_queue._engine.loop.housekeeping import Housekeeping
from durable_queue._engine.loop.outages import Outages
from durable_queue._engine.loop.slots import Slots
from durable_queue._engine.loop.timers import Timers
from durable_queue._engine.loop.worker import Worker
from durable_queue._engine.loop.writer import Writer
from durable_queue._engine.notifier import Notifier
from durable_queue._engine.outcome_settings import OutcomeSettings
from durable_queue._engine.recovering import Recovery
from durable_queue._engine.registry import Registry
from durable_queue._engine.retention import Retention
from durable_queue._engine.run_status import RunStatus
from durable_queue._engine.runner_host import EngineHost
from durable_queue._engine.standby import Standby
from durable_queue._engine.task_log import TaskLog
from durable_queue._engine.task_type import TaskType
from durable_queue._util.loops import call_in
from durable_queue.adaptive import AdaptiveConcurrency
from durable_queue.clock import QueueClock
from durable_queue.errors import QueueClosedError, QueueStateError
from durable_queue.storage import Capability, QueueStorage

if TYPE_CHECKING:
    from durable_queue.encryption import Keys


class Engine:
    """All parts of one queue. Code outside `DurableQueue` gets it from `durable_queue.queue.engine_of`.

    The arguments are the checked ones of `DurableQueue`.
    """

    def __init__(
        self,
        given_storage: QueueStorage,
        clock: QueueClock,
        hooks: Hooks,
        settings: OutcomeSettings,
        *,
        encryption: Keys | None,
        converter: cattrs.Converter | None,
        id_generator: Callable[[], str] | None,
        max_concurrent_tasks: int | AdaptiveConcurrency,
        max_interruptions: int | None,
        on_unknown_type: Literal["fail", "hold"] | None,
        rerun_interrupted: bool,
        storage_retry_delay: timedelta,
        retention: timedelta | None,
        stop_grace: timedelta | None,
        standby: bool,
        log_tracebacks: bool,
    ) -> None:
        self.clock, self.hooks, self.settings, self.stop_grace = clock, hooks, settings, stop_grace

        # What most parts need
        layer = encryption_layer(given_storage, encryption)
        self.storage = storage = StorageBoundary(layer or given_storage)
        self.encrypting = encrypting = Encrypting(storage, layer)
        self.status = status = RunStatus()
        self.registry = registry = Registry(
            converter,
            max_interruptions=max_interruptions,
            on_unknown_type=on_unknown_type,
            rerun_interrupted=rerun_interrupted,
            why_encrypted=encrypting.error_of,
        )
        self.drafter = drafter = Drafter(registry, clock, id_generator, hooks)
        self.notifier = notifier = Notifier(clock)
        self.log = log = TaskLog(registry, is_confidential=layer is not None, shows_tracebacks=log_tracebacks)
        faults = Faults(clock, storage_retry_delay, notifier.emit, hooks)

        # Attempts
        self.timers = timers = Timers(storage, clock, status, self._wake_started_writer)
        self.limiter = limiter = Limiter(clock, registry, timers.claim_again)
        self.progress = progress = ProgressBoard(clock, notifier.emit, lambda: self.slots.attempts)
        self.services = services = Services(
            storage, clock, faults, limiter, progress, drafter, encrypting, lambda: status.is_started
        )
        self.runners = runners = Runners()
        self.meter = meter = Meter(clock.monotonic)
        self.interruptions = interruptions = Interruptions(registry.interruption_of)
        self.slots = slots = Slots(
            max_concurrent_tasks,
            status=status,
            services=services,
            runners=runners,
            meter=meter,
            timers=timers,
            notifier=notifier,
            interruptions=interruptions,
            prepare_exit=self._prepare_exit,
            wake=self._wake_writer,
        )

        # The worker
        most_slots = (
            max_concurrent_tasks if isinstance(max_concurrent_tasks, int) else max_concurrent_tasks.max
        )
        self.ready = ready = ReadyCache(storage, most_slots, slots.attempts)
        self.keyed = keyed = KeyedReady(registry, limiter.keyed_types)
        batching = Batching(is_atomic=storage.is_atomic)
        outages = Outages(storage, clock, self._wake_started_writer)
        self.housekeeping = housekeeping = Housekeeping(
            status=status, registry=registry, settings=settings, timers=timers, ready=ready, keyed=keyed
        )
        failed = FailedWrites(
            storage=storage,
            clock=clock,
            faults=faults,
            notifier=notifier,
            timers=timers,
            slots=slots,
            ready=ready,
            housekeeping=housekeeping,
        )
        claimer = Claimer(
            status=status,
            registry=registry,
            batching=batching,
            slots=slots,
            limiter=limiter,
            timers=timers,
            failed=failed,
            ready=ready,
            keyed=keyed,
            result_cache=services.cache,
        )
        worker = Worker(
            storage=storage,
            clock=clock,
            status=status,
            settings=settings,
            batching=batching,
            slots=slots,
            claimer=claimer,
            ready=ready,
            limiter=limiter,
            housekeeping=housekeeping,
            timers=timers,
            failed=failed,
            faults=faults,
            outages=outages,
            meter=meter,
            progress=progress,
            hooks=hooks,
            log=log,
        )

        # The writer
        arrivals = Arrivals(storage, notifier, status=status, timers=timers, on_requests=self._take_requests)
        lock = ConsumerLock(storage, faults, arrivals)
        self.writer = writer = Writer(
            storage=storage,
            clock=clock,
            status=status,
            lock=lock,
            batching=batching,
            worker=worker,
            slots=slots,
            timers=timers,
            ready=ready,
            housekeeping=housekeeping,
            failed=failed,
            arrivals=arrivals,
            faults=faults,
            notifier=notifier,
        )

        # Calls
        self.binding = Binding(writer)
        self.tree_counts = TreeCounts(storage)
        self.queries = queries = Queries(
            storage=storage,
            clock=clock,
            status=status,
            registry=registry,
            writer=writer,
            slots=slots,
            claimer=claimer,
            limiter=limiter,
            keyed=keyed,
            meter=meter,
            failed=failed,
            faults=faults,
            outages=outages,
        )
        self.hand_offs = hand_offs = HandOffs(
            status=status,
            settings=settings,
            encrypting=encrypting,
            writer=writer,
            slots=slots,
            progress=progress,
            log=log,
        )
        self.waits = waits = Waits(
            storage=storage,
            clock=clock,
            status=status,
            writer=writer,
            worker=worker,
            slots=slots,
            timers=timers,
            limiter=limiter,
            notifier=notifier,
        )
        parts = Parts(
            clock=clock,
            registry=registry,
            encrypting=encrypting,
            slots=slots,
            housekeeping=housekeeping,
            progress=progress,
            queries=queries,
            hand_offs=hand_offs,
            waits=waits,
        )
        self.dispatcher = dispatcher = Dispatcher(
            storage, status=status, writer=writer, faults=faults, parts=parts
        )

        # What runners and the storage may call
        self._host = EngineHost(
            storage=storage,
            clock=clock,
            faults=faults,
            encrypting=encrypting,
            hooks=hooks,
            in_slots=slots.attempts.keys(),
            status=status,
            registry=registry,
            drafter=drafter,
            runners=runners,
            limiter=limiter,
            timers=timers,
            outages=outages,
            interruptions=interruptions,
            result_cache=services.cache,
            hand_offs=hand_offs,
            notifier=notifier,
        )
        listener = ConsumerListener(
            status=status,
            lock=lock,
            timers=timers,
            housekeeping=housekeeping,
            arrivals=arrivals,
            dispatcher=dispatcher,
            waits=waits,
            on_lock_lost=self._lock_lost,
        )

        # Start and stop
        self.retention = Retention(clock, retention, writer=writer, notifier=notifier, faults=faults)
        self.standby = Standby(clock, faults)
        recovery = Recovery(
            storage=storage,
            clock=clock,
            registry=registry,
            settings=settings,
            writer=writer,
            timers=timers,
            housekeeping=housekeeping,
            outages=outages,
            runners=runners,
            faults=faults,
        )
        self.lifecycle = Lifecycle(
            storage=storage,
            clock=clock,
            status=status,
            binding=self.binding,
            lock=lock,
            listener=listener,
            standby=self.standby,
            starts_as_standby=standby,
            encrypting=encrypting,
            recovery=recovery,
            writer=writer,
            worker=worker,
            slots=slots,
            timers=timers,
            services=services,
            runners=runners,
            outages=outages,
            arrivals=arrivals,
            dispatcher=dispatcher,
            waits=waits,
            retention=self.retention,
            notifier=notifier,
            faults=faults,
        )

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
            raise TypeError(
                f"{task_type.name!r} has cache=True, and this storage does not declare Capability.CACHE; "
                "use a built-in storage, or register the function with cache=False"
            )
        if task_type.is_plain:
            check_synchronous(self.hooks.middleware, task_type.name)
        if runner is not None:
            if not task_type.is_plain:
                raise TypeError(
                    "run_in is for plain functions; a coroutine function runs in the queue's event loop"
                )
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
        self.timers.claim_again()

    def _start_runners(self) -> None:
        if self.status.is_started:
            self.runners.start()

    # Calls from a part to one that is made after it

    def _wake_writer(self) -> None:
        self.writer.wake()

    def _wake_started_writer(self) -> None:
        if self.status.is_started:
            self.writer.wake()

    def _take_requests(self) -> None:
        self.dispatcher.notice_requests()

    def _prepare_exit(self, attempt: Attempt) -> Awaitable[bool]:
        return prepare_exit(self.slots, self.writer, self.notifier, attempt)

    def _lock_lost(self, stays_open: bool) -> Callable[[], bool]:
        return self.lifecycle.lock_lost(stays_open=stays_open)
