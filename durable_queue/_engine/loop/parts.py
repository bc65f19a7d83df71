"""The parts of a queue that keep its state.

Each part owns its state. Others may read its public attributes, but they change it only through its methods.
None of these parts runs a transaction. The worker, the writer, the lifecycle and the public calls are given `Parts`,
and drive them; see `engine.py`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import TYPE_CHECKING, Literal, NamedTuple

import cattrs

from durable_queue._engine.attempts.attempt import Attempt
from durable_queue._engine.attempts.interruptions import Interruptions
from durable_queue._engine.attempts.local import Services
from durable_queue._engine.attempts.progress import ProgressBoard
from durable_queue._engine.attempts.runner import Runners
from durable_queue._engine.drafting import Drafter
from durable_queue._engine.encrypting import Encrypting, encryption_layer
from durable_queue._engine.events.notifier import Notifier
from durable_queue._engine.hooks import Hooks
from durable_queue._engine.limits.limiter import Limiter
from durable_queue._engine.limits.meter import Meter
from durable_queue._engine.loop.arrivals import Arrivals
from durable_queue._engine.loop.batch import Batching
from durable_queue._engine.loop.cancelled_keys import CancelledKeys
from durable_queue._engine.loop.consumer_lock import ConsumerLockHandle
from durable_queue._engine.loop.failed_writes import FailedWrites
from durable_queue._engine.loop.housekeeping import Housekeeping
from durable_queue._engine.loop.outages import Outages
from durable_queue._engine.loop.outcome_settings import OutcomeSettings
from durable_queue._engine.loop.ready_indexes import ReadyIndexes
from durable_queue._engine.loop.resolver import Resolver
from durable_queue._engine.loop.slots import Slots
from durable_queue._engine.loop.task_log import TaskLog
from durable_queue._engine.loop.timers import Timers
from durable_queue._engine.loop.undeclared import UndeclaredSchedules
from durable_queue._engine.registry.registry import Registry
from durable_queue._engine.run_status import RunStatus
from durable_queue._engine.simulation import Pacer, WatchedStorage
from durable_queue._engine.storage_faults import Faults
from durable_queue.clock import QueueClock
from durable_queue.storage import QueueStorage
from durable_queue.storage._boundary import StorageBoundary

if TYPE_CHECKING:
    from durable_queue.adaptive import AdaptiveConcurrency
    from durable_queue.encryption import Keys


class Options(NamedTuple):
    """The arguments of a `DurableQueue`, after they have been checked. `rerun_interrupted` is None if left out."""

    clock: QueueClock
    pacer: Pacer | None
    hooks: Hooks
    settings: OutcomeSettings
    encryption: Keys | None
    converter: cattrs.Converter | None
    id_generator: Callable[[], str] | None
    max_concurrent_tasks: int | AdaptiveConcurrency
    max_tasks_per_process: int | None
    process_initializer: Callable[[], object] | None
    resolve_type: Callable[[str], object] | None
    max_interruptions: int | None
    on_unknown_type: Literal["fail", "hold"] | None
    rerun_interrupted: bool | None
    storage_retry_delay: timedelta
    retention: timedelta | None
    stop_grace: timedelta | None
    standby: bool
    starts_on_entry: bool
    log_tracebacks: bool


class Parts(ABC):
    """Makes the parts of one queue, each after those that it uses."""

    # Without slots, Python takes a slow path for each attribute of an object that has more than 30.
    __slots__ = (
        "arrivals",
        "batching",
        "cancelled_keys",
        "clock",
        "drafter",
        "encrypting",
        "failed",
        "faults",
        "hooks",
        "housekeeping",
        "interruptions",
        "limiter",
        "lock",
        "log",
        "meter",
        "notifier",
        "options",
        "outages",
        "pacer",
        "progress",
        "ready",
        "registry",
        "resolver",
        "runners",
        "services",
        "settings",
        "slots",
        "status",
        "storage",
        "timers",
        "undeclared",
    )

    def __init__(self, given_storage: QueueStorage, options: Options, register: Callable[..., None]) -> None:
        clock, hooks, settings = options.clock, options.hooks, options.settings
        self.options, self.clock, self.hooks, self.settings = options, clock, hooks, settings
        self.pacer = pacer = options.pacer
        self.status = status = RunStatus()
        self.notifier = notifier = Notifier(clock)

        # The storage
        layer = encryption_layer(given_storage, options.encryption)
        boundary = StorageBoundary if pacer is None else WatchedStorage
        self.storage = storage = boundary(layer or given_storage)
        self.encrypting = encrypting = Encrypting(storage, layer)
        self.batching = Batching(is_atomic=storage.is_atomic)
        self.faults = faults = Faults(clock, options.storage_retry_delay, notifier.emit, hooks, pacer)
        self.timers = timers = Timers(storage, clock, status, self._wake_if_started)
        self.arrivals = Arrivals(
            storage, notifier, status=status, timers=timers, on_requests=self._take_requests
        )
        self.lock = ConsumerLockHandle(storage, faults, self.arrivals)

        # Types and their limits
        self.registry = registry = Registry(
            options.converter,
            max_interruptions=options.max_interruptions,
            on_unknown_type=options.on_unknown_type,
            rerun_interrupted=options.rerun_interrupted,
            why_encrypted=encrypting.error_of,
        )
        self.resolver: Resolver | None = None
        if options.resolve_type is not None:
            self.resolver = Resolver(options.resolve_type, register, registry, timers.wake_to_claim)
        self.drafter = drafter = Drafter(registry, clock, options.id_generator, hooks, pacer)
        self.cancelled_keys = CancelledKeys(registry)
        self.limiter = limiter = Limiter(clock, registry, timers.wake_to_claim_threadsafe)
        self.log = TaskLog(
            registry, is_confidential=layer is not None, shows_tracebacks=options.log_tracebacks
        )

        # Attempts
        self.runners = Runners()
        self.outages = Outages(storage, clock, self._wake_if_started)
        self.meter = Meter(clock.monotonic)
        self.interruptions = Interruptions(registry.interruption_of)
        self.progress = ProgressBoard(clock, notifier.emit, lambda: self.slots.attempts)
        self.services = Services(
            storage,
            clock,
            faults,
            limiter=limiter,
            progress=self.progress,
            drafter=drafter,
            encrypting=encrypting,
            is_started=lambda: status.is_started,
            pacer=pacer,
        )
        self.slots = slots = Slots(
            options.max_concurrent_tasks,
            status=status,
            registry=registry,
            services=self.services,
            runners=self.runners,
            meter=self.meter,
            timers=timers,
            notifier=notifier,
            interruptions=self.interruptions,
            prepare_exit=self._prepare_exit,
            wake=self._wake,
        )

        # What the worker has yet to write
        self.ready = ready = ReadyIndexes(storage, clock, registry, limiter, slots)
        self.undeclared = UndeclaredSchedules(clock)
        self.housekeeping = Housekeeping(
            status,
            registry,
            settings,
            timers,
            ready=ready,
            undeclared=self.undeclared,
            resolver=self.resolver,
        )
        self.failed = FailedWrites(
            storage,
            clock,
            faults,
            notifier,
            batching=self.batching,
            timers=timers,
            slots=slots,
            ready=ready,
            housekeeping=self.housekeeping,
        )

    def set_slots(self, count: int) -> None:
        """Have this many slots from now on; safe to call from any thread."""
        self.ready.cache.resize(count)
        self.slots.fix_count(count)

    def _wake_if_started(self) -> None:
        if self.status.is_started:
            self._wake()

    @abstractmethod
    def _wake(self) -> None:
        """Have the writer look for work."""

    @abstractmethod
    def _take_requests(self) -> None:
        """Have the requests of other programs carried out."""

    @abstractmethod
    def _prepare_exit(self, attempt: Attempt) -> Awaitable[bool]:
        """Stop the other attempts before a handler's SystemExit leaves the event loop; return whether to raise it."""
