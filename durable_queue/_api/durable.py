"""`DurableQueue`: every public method. A method checks its arguments and hands over to the engine.

What few scripts use is imported lazily, because a script pays for each module at every start.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Collection,
    Hashable,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import nullcontext
from datetime import UTC, datetime, timedelta
from functools import partial, wraps
from types import ModuleType, TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self, Unpack, cast, overload

import cattrs

from durable_queue._api import additions as _additions
from durable_queue._api.loading import load_rest, load_rest_before_patches
from durable_queue._api.own_storage import OwnStorage
from durable_queue._core.clock import QueueClock, TimerHandle
from durable_queue._core.engine.client.open_writes import OpenWrite
from durable_queue._core.engine.client.parts import Options
from durable_queue._core.engine.drafting import Node
from durable_queue._core.engine.engine import Engine
from durable_queue._core.engine.events.subscriptions import Subscription
from durable_queue._core.engine.graph import TaskGraph, graph_nodes
from durable_queue._core.engine.handlers.context import TaskContext
from durable_queue._core.engine.handlers.middleware import Middleware, checked_middleware
from durable_queue._core.engine.hooks import Hooks
from durable_queue._core.engine.methods.completions import Completions
from durable_queue._core.engine.methods.enqueue import (
    ARGUMENTS_GO_TO_BIND,
    FIRST,
    chained_nodes,
    enqueue,
    listed_nodes,
    one_node,
)
from durable_queue._core.engine.methods.operation_base import Operation
from durable_queue._core.engine.methods.queries import StatusCounts
from durable_queue._core.engine.methods.register import (
    handler_decorator,
    task_functions,
    with_declared_options,
)
from durable_queue._core.engine.methods.waits import failed_error
from durable_queue._core.engine.queue_base import QueueBase
from durable_queue._core.engine.registry.django_tasks import DjangoTask
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.engine.simulation import default_clock, simulation_of
from durable_queue._core.errors import HandOffError, QueueStateError
from durable_queue._core.functions.calls import Call, TaskId
from durable_queue._core.functions.enqueue_options import (
    QueueEnqueueOptions,
    SharedOptions,
    checked_reschedule_options,
    label,
    wants_to_replace,
)
from durable_queue._core.functions.register_options import (
    FIRST_VERSION,
    ErrorGates,
    Migrate,
    RegisterOptions,
    RetryIf,
    RunIn,
    RunnerBase,
)
from durable_queue._core.functions.task import TaskFunction
from durable_queue._core.model.facts import facts_text
from durable_queue._core.model.gates import ManualGate
from durable_queue._core.model.retry import RetryPolicy
from durable_queue._core.model.schedules import Schedule, ScheduleRule
from durable_queue._core.model.states import Consumer, DeadReason, RunState
from durable_queue._core.model.tasks import StoredTask, TaskStatus
from durable_queue._core.rules.failures import failure_of
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.storage.boundary import check_storage
from durable_queue._core.storage.interface import QueueStorage, check_limit
from durable_queue._core.storage.values import TaskFilter
from durable_queue._core.util.checks import (
    check_choice,
    check_count,
    check_delay,
    check_function,
    check_id_or_group,
    check_keywords,
    check_kind,
    check_name,
    check_optional_delay,
    check_plain,
    instant_before,
)
from durable_queue._core.util.frames import strip_our_frames, without_our_frames
from durable_queue._core.util.times import Duration
from durable_queue._core.values.codec import Task
from durable_queue._core.values.texts import write_undeclared
lazy from durable_queue._api.preview import Preview
lazy from durable_queue._cache.forgetting import calls_among, names_for
lazy from durable_queue._core.engine.methods import replacing
lazy from durable_queue._core.engine.methods.dead_letters import dead_letters
lazy from durable_queue._core.engine.methods.health import Health, whole_health
lazy from durable_queue._core.engine.methods.operations import (
    Cancel,
    CancelGroup,
    CompleteHandOff,
    DeleteTask,
    FailHandOff,
    Forget,
    Hold,
    Purge,
    Reencrypt,
    Release,
    Replay,
    Reschedule,
    Retry,
    RetryGroup,
    SetSchedule,
    Unschedule,
)
lazy from durable_queue._core.engine.methods.schedules import call_of, schedule_function, terms_of
lazy from durable_queue._core.engine.methods.situation import Explain, ExplainGroup, explain_with
lazy from durable_queue._core.functions.recurring import Recurring, checked_schedules
lazy from durable_queue._core.model.adaptive import AdaptiveConcurrency, ConcurrencyDecision
lazy from durable_queue._core.model.events import QueueEvent
lazy from durable_queue._core.model.explanations import Explanation, GroupExplanation
lazy from durable_queue._core.model.health import DrainResult, ProgressReport, QueueHealth
lazy from durable_queue._core.model.letters import DeadLetter, ReplayResult
lazy from durable_queue._core.model.limits import RateLimit
lazy from durable_queue._core.rules import scheduling
lazy from durable_queue._core.rules.deleting import purgeable
lazy from durable_queue._core.rules.explaining import explain, explain_group
lazy from durable_queue._core.rules.runs import GROUP

if TYPE_CHECKING:
    from durable_queue.encryption import Keys


type _Kind = str | type | TaskFunction[..., Any, Any] | DjangoTask

MAX_SLOTS = 1_000_000
"""The upper bound of `max_concurrent_tasks`."""

MAX_FAILURE_HISTORY = 100
"""The upper bound of `failure_history`: a failure takes about 4 kB, rewritten at every change of its task."""

_NEVER = datetime.max.replace(tzinfo=UTC)


_WRITING_METHODS = {
    *("enqueue", "enqueue_all", "enqueue_chain", "enqueue_graph", "schedule", "unschedule"),
    *("cancel", "cancel_group", "retry", "retry_group", "replay", "hold", "release", "reschedule"),
    *("delete", "purge", "forget", "reencrypt", "complete_hand_off", "fail_hand_off"),
}
"""The methods whose calls `close` waits for."""


def _guard_public_coroutines[Class: type](kind: Class) -> Class:
    """Have each public coroutine method open the queue's own storage, and raise its errors without our frames.

    A call of a writing method counts as open from its first step, so `close` also waits while it opens the storage.
    """

    def guarded(name: str, method: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
        opens, writes = name not in ("start", "stop", "close"), name in _WRITING_METHODS

        @wraps(method)
        async def guard(self: DurableQueue, *args: Any, **options: Any) -> Any:
            try:
                # Python would refuse this before the method runs, with an error that shows no way out.
                if name == "enqueue" and len(args) > 1:
                    raise TypeError(ARGUMENTS_GO_TO_BIND)
                with OpenWrite(self._engine.open_writes, name) if writes else nullcontext():
                    if self._own_storage is not None and opens:
                        await self._open_own_storage()
                    return await method(self, *args, **options)
            except Exception as error:
                strip_our_frames(error)
                raise

        return guard

    for name, method in list(vars(kind).items()):
        if not name.startswith("_") and inspect.iscoroutinefunction(method):
            setattr(kind, name, guarded(name, method))
    return kind


def _checking_keywords[Init: Callable[..., None]](init: Init) -> Init:
    """Have an unknown keyword of the constructor refused with an error that names the right one."""
    known = {"storage", *(init.__kwdefaults__ or ())}

    @wraps(init)
    def construct(self: DurableQueue, *args: Any, **options: Any) -> None:
        with without_our_frames:
            check_keywords(options, known, init.__qualname__)
        init(self, *args, **options)

    return cast(Init, construct)


@_guard_public_coroutines
class DurableQueue(QueueBase):
    """A persistent queue of tasks with dependencies, for programs that use asyncio.

    Without asyncio, use `BlockingQueue`.

    ``async with`` starts a `DurableQueue` and closes it. Most programs need only the options `tasks` and
    `max_concurrent_tasks`, and five methods, which you await:

    * Call `enqueue` to store a call as a task, and get its id.
    * Call `result` to wait for the result of a task.
    * Call `cancel` to cancel a task.
    * Call `retry` to run a failed or cancelled task again.
    * Call `explain` to learn why a task does not run.

    The queue belongs to the event loop that first uses it, until it is stopped. A call from another loop raises
    `QueueStateError`. From another thread, use `asyncio.run_coroutine_threadsafe`.

    Only one queue at a time runs the tasks of a storage. That queue is the consumer. On SQLite and PostgreSQL, a queue
    in another process sends the consumer its calls that change stored tasks, and gets the same answers and errors.
    `explain`, `health` and `progress` also ask the consumer.

    Args:
        storage: the path of a SQLite file, a ``postgresql://`` address, or a storage object. The queue opens a path or
            an address at its first call, and closes it at the end. Such a queue cannot move to another event loop.
            Open and close a storage object yourself.
        tasks: the task functions, or a module that has them. A module stands for the task functions that it defines or
            imports, and may also be an item of the list.
        schedules: all schedules of the program, as a list of `Recurring`. They are stored whenever this queue becomes
            the consumer. One that an earlier list had, and that this one lacks, then ends. By default none ends.
        start: whether the ``with`` statement starts the queue. Pass False if the program only enqueues or reads, or
            calls `start` later. Making a queue never starts it.
        max_concurrent_tasks: how many tasks run at once. With an `AdaptiveConcurrency`, the queue chooses the number.
            `set_max_concurrent_tasks` changes it later. Here and in every other limit, the tasks that share the call of
            a `batched` function count as one.
        max_tasks_per_process: after how many attempts a process of ``run_in="process"`` is replaced by a new one. Use
            it for a library that leaks memory. By default there is no limit.
        process_initializer: a function without arguments that each process of ``run_in="process"`` calls once, before
            it imports a task function. Define it at the top level of a module.
        retention: how long completed tasks are kept. By default they stay until you `purge` them. A task also stays as
            long as a task that depends on it can still run or be retried.
        stop_grace: how long the end of the ``with`` block waits for running tasks before it interrupts them. By default
            there is no limit.
        standby: whether to wait and take over later if another queue is the consumer. The standby takes over within two
            seconds after that queue has gone. Without this option, `start` raises `QueueInUseError`.
        log_tracebacks: whether to log the text and traceback of each failed attempt. They may contain secrets, and are
            logged even if the queue has encryption keys.
        failure_history: how many failures are kept in the field `failures` of a task's record, at most 100. The latest
            failure is always in `last_failure`. By default no others are kept, because they make the record larger.
        max_interruptions: how many crashes may interrupt one task. The next crash fails the task, whatever its retry
            policy. None is no limit.
        rerun_interrupted: the default for the option of this name in `register`.
        relay: whether quick tasks on SQLite run back to back, and share one sync of the disk. A power cut may then
            repeat the last 10 ms of tasks that may run again. With False, each task is synced before it begins.
        on_unknown_type: what happens to a task that this program has no handler for. With ``"hold"`` the task is
            parked: it waits for a program that has a handler. With ``"fail"`` it fails. The default is ``"hold"``, but
            ``"fail"`` for a task class that is registered without a handler. ``"fail"`` does not fail a task that is
            parked already. To give such a task up, `cancel` it.
        resolve_type: a function that gets the type name of a stored task which is not registered, and returns its task
            function or None. The queue registers the result under that name. The function is called in a thread when
            such a task is about to start, and no task starts meanwhile. If it returns None or raises,
            `on_unknown_type` applies to that type until the queue is started again.
        gates: the gates for the options `requires` and `defer_on` of a task, as a dict by name. See `add_gate`.
        middleware: functions that get the `TaskContext` and return a context manager, which is entered around each
            attempt, wherever the handler runs. The first is the outermost. A context manager sees the handler's
            exception, but cannot suppress it. If the context manager raises, the attempt fails. An asynchronous context
            manager works only with ``async`` handlers.
        capture: a function that is called at each enqueue, in the caller's context. It returns metadata for the new
            tasks, such as a request id, or None.
        encryption: the `durable_queue.encryption.Keys` with which arguments, results, metadata and error texts are
            encrypted. The queue's own methods return decrypted records.
        converter: a cattrs converter, to store further types in arguments and results. Get one from
            `durable_queue.serialization.make_converter`, and add your hooks to it.
        clock: the source of time. By default it is the system clock, and inside `simulate` the simulated one.
        storage_retry_delay: how long the queue waits before it repeats a call to the storage that has failed.
        id_generator: a function that returns the ids of new tasks. It must never repeat an id. By default the ids are
            random.
        random_fraction: a function that returns random numbers for jitter, from 0 up to but not including 1.

    Raises:
        TypeError: an argument has the wrong type.
        ValueError: an argument has an impossible value.
    """

    _own_storage: OwnStorage | None = None
    _may_live_on = True

    @_checking_keywords
    def __init__(
        self,
        storage: QueueStorage | str | os.PathLike[str],
        *,
        # mypy takes a list of different functions for a list of objects.
        tasks: Iterable[object] | ModuleType = (),
        schedules: Iterable[Recurring] | None = None,
        clock: QueueClock | None = None,
        max_concurrent_tasks: int | AdaptiveConcurrency = 1,
        storage_retry_delay: Duration = timedelta(seconds=1),
        random_fraction: Callable[[], float] | None = None,
        id_generator: Callable[[], str] | None = None,
        max_interruptions: int | None = 3,
        converter: cattrs.Converter | None = None,
        stop_grace: Duration | None = None,
        retention: Duration | None = None,
        on_unknown_type: Literal["fail", "hold"] | None = None,
        failure_history: int = 0,
        rerun_interrupted: bool | None = None,
        standby: bool = False,
        middleware: Iterable[Middleware] = (),
        capture: Callable[[], Mapping[str, str] | None] | None = None,
        encryption: Keys | None = None,
        gates: Mapping[str, ManualGate] | None = None,
        log_tracebacks: bool = False,
        max_tasks_per_process: int | None = None,
        process_initializer: Callable[[], object] | None = None,
        resolve_type: Callable[[str], TaskFunction[..., Any, Any] | None] | None = None,
        start: bool = True,
        relay: bool = True,
    ) -> None:
        if not isinstance(storage, QueueStorage):
            self._own_storage = OwnStorage(storage)
            storage = self._own_storage.storage
        check_storage(storage)
        check_kind(clock, QueueClock, "clock", "a QueueClock")
        check_kind(converter, cattrs.BaseConverter, "converter", "a cattrs converter")
        check_function(random_fraction, "random_fraction")
        check_function(id_generator, "id_generator")
        check_plain(capture, "capture")
        check_plain(process_initializer, "process_initializer")
        check_plain(resolve_type, "resolve_type")
        # An int is tested first, so that it does not load the other class.
        if type(max_concurrent_tasks) is int or not isinstance(max_concurrent_tasks, AdaptiveConcurrency):
            check_count(max_concurrent_tasks, "max_concurrent_tasks", at_least=1, at_most=MAX_SLOTS)
        if max_tasks_per_process is not None:
            check_count(max_tasks_per_process, "max_tasks_per_process", at_least=1)
        if max_interruptions is not None:
            check_count(max_interruptions, "max_interruptions", at_least=0)
        storage_retry_delay = check_delay(storage_retry_delay, "storage_retry_delay")
        if on_unknown_type not in (None, "fail", "hold"):
            raise ValueError('on_unknown_type must be "fail" or "hold"')
        check_kind(rerun_interrupted, bool, "rerun_interrupted", "a bool")
        check_kind(log_tracebacks, bool, "log_tracebacks", "a bool")
        check_kind(standby, bool, "standby", "a bool")
        check_kind(start, bool, "start", "a bool")
        check_kind(relay, bool, "relay", "a bool")
        check_count(failure_history, "failure_history", at_least=0, at_most=MAX_FAILURE_HISTORY)
        clock = clock or default_clock()
        pacer = simulation.new_pacer() if (simulation := simulation_of(clock)) else None
        options = Options(
            retention=check_optional_delay(retention, "retention"),
            stop_grace=check_optional_delay(stop_grace, "stop_grace"),
            clock=clock,
            pacer=pacer,
            hooks=Hooks(checked_middleware(middleware), capture),
            failure_history=failure_history,
            random_fraction=random_fraction,
            encryption=None if encryption is None else _additions.new_encryption(storage, encryption),
            converter=converter,
            id_generator=id_generator,
            max_concurrent_tasks=max_concurrent_tasks,
            max_tasks_per_process=max_tasks_per_process,
            process_initializer=process_initializer,
            resolve_type=resolve_type,
            schedules=None if schedules is None else checked_schedules(schedules),
            max_interruptions=max_interruptions,
            on_unknown_type=on_unknown_type,
            rerun_interrupted=rerun_interrupted,
            storage_retry_delay=storage_retry_delay,
            standby=standby,
            starts_on_entry=start,
            may_live_on=self._may_live_on,
            log_tracebacks=log_tracebacks,
            relay=relay,
        )
        load_rest_before_patches()
        self._engine = Engine(storage, options, owner=self, register=self.register, additions=_additions)
        if pacer is not None:
            pacer.attach(self)
        if self._own_storage is not None:
            self._engine.reminder.enable()
        check_kind(gates, Mapping, "gates", "a dict of gates by name")
        with without_our_frames:
            for name, gate in (gates or {}).items():
                self.add_gate(name, gate)
            for function in task_functions(tasks):
                self.register(function)

    def __repr__(self) -> str:
        state = "closed" if self._engine.status.is_closed else self.run_state.value
        consumer = self._engine.consumer_if_made
        return f"<DurableQueue {state}, {len(consumer.slots.attempts) if consumer else 0} running>"

    # Types and limits

    @with_declared_options
    def register[TaskT: Task](
        self,
        task_class: type[TaskT] | TaskFunction[..., Any, Any],
        handler: Callable[[TaskT, TaskContext], object] | None = None,
        *,
        type: str | None = None,
        retries: float | None = None,
        retry_policy: RetryPolicy | None = None,
        retry_if: RetryIf | None = None,
        retry_delay: Duration | Callable[[BaseException], Duration | None] | None = None,
        timeout: Duration | None = None,
        rerun_interrupted: bool | None = None,
        max_concurrent: int | None = None,
        rate_limit: RateLimit | Sequence[RateLimit] | None = None,
        limit_by: Callable[..., object] | None = None,
        requires: Collection[str] = (),
        defer_on: ErrorGates | None = None,
        version: int = FIRST_VERSION,
        migrate: Migrate | None = None,
        replace: bool = False,
        run_in: RunIn = "thread",
        cache: bool | Literal["arguments"] = False,
        cache_by: Callable[..., object] | None = None,
    ) -> None:
        """Add a task function, or a task class with its handler.

        The keyword arguments are also the options of the decorator `task`. An option that you pass here overrides the
        same option in the decorator.

        Args:
            task_class: a task function. Or a task class: an attrs class, a dataclass or a pydantic model, whose fields
                are the payload.
            handler: for a task class, ``async def handler(task, context)``. A function that is not ``async`` runs in a
                thread. Without a handler, this queue can only enqueue tasks of the class.
            retries: how many more attempts a task gets after its first has failed. By default it gets none. The waits
                double from one second up to five minutes, with jitter. Pass an int, or ``math.inf`` to retry without
                end.
            retry_policy: other waits, instead of `retries`, from `RetryPolicy.fixed` or `RetryPolicy.exponential`. It
                applies to the tasks that are enqueued without a policy of their own.
            retry_if: the exception class that is worth a retry, a tuple of such classes, or a function that gets the
                exception and returns whether to retry. By default every exception may be retried. The function gets an
                exception group as a whole. If it declines a group of one error, it is asked about that error too. The
                same holds for `retry_delay`. Neither option gives a task retries, so a call that has none is refused,
                unless you pass ``retries=0``.
            retry_delay: a fixed wait after an exception, or a function that gets the exception and returns how long
                to wait. If the function returns None, the usual wait applies.
            timeout: how long one attempt may take. A function in a thread has to check for the timeout, with
                `TaskContext.raise_if_cancelled`.
            rerun_interrupted: with True, a task that a crash interrupts runs again, and no attempt is used up. With
                False, a crash or a stop that cuts the task off fails it, whatever its retries. If neither you nor the
                queue say, a task function runs again, and for a task class the crash counts as a failed attempt.
            cache: whether to skip a call that has returned before, if its arguments, its code, the globals that it
                reads and the files that it has read are unchanged. Use it only for a function whose result depends on
                nothing else, and return the path of each file that the function writes. With ``"arguments"``, only the
                arguments and the files that they name count, so increase `version` when the results are out of date.
            cache_by: a function that says which call this is, for an effect that must happen only once. It takes some
                of the task's arguments by name, such as ``lambda address, campaign: (address, campaign)``. A call is
                skipped if one with the same value and `version` has completed, and gets that call's result. Nothing
                else counts. It may return any value that can be stored, or None for a call that is not cached. If it
                raises, the task fails before it is called. It cannot be combined with `cache`.
            max_concurrent: how many tasks of this function may run at once. The queue's `max_concurrent_tasks` still
                applies, and is 1 by default.
            rate_limit: how often tasks of this function may start. ``RateLimit(10, per=1)`` allows ten starts a second.
                With a list, such as ``[RateLimit(500, per=60), RateLimit(10_000, per=86_400)]``, a task starts when
                every rate allows it. The counts are stored, and so also hold for the next `run`. For a limit that
                several functions share, see `add_rate_limit`.
            limit_by: a function that takes some of the task's arguments by name, such as ``lambda host: host``.
                `max_concurrent`, `rate_limit`, the pause of `RetryAfter` and the calls of `batched` are then separate
                for each value that it returns. It may return any value that can be stored, or None for no limit. It
                gets the default of an argument that the call leaves out. For a task class, it gets the instance. All
                tasks for which it raises share one count.
            requires: the names of the gates that must be open before a task starts. A gate stands for an outside
                condition, such as being online. See `add_gate`.
            defer_on: a dict from exception classes to names of gates. Such an exception closes the gate, and the task
                waits for the gate to open without using up an attempt.
            run_in: where a function that is not ``async`` runs: in a ``"thread"``, in a ``"process"`` of a pool, or on
                the cluster of a `durable_queue.dask.DaskRunner`.
            type: the name under which the tasks are stored. By default it is the function's name, or the attribute
                ``task_type`` of a task class. When you rename a function, pass its old name here, so that the stored
                tasks still run.
            version: the version of the arguments, counted from 1, which is stored with each task. A task of a newer
                version waits for a program that knows that version. With another version, a cached function runs again.
                Only with a version, even 1, may a cached function use an object whose contents cannot be compared.
            migrate: a function that gets the stored arguments as a dict and their version, and returns the arguments
                for the next version. It may change the dict. It is called before each attempt of an older task, once
                for each missing version. If it raises, the task fails. Without it, older arguments are decoded as they
                are.
            replace: whether the function or class may replace a registered one of the same name, as when you run a
                notebook cell again. Running tasks keep the old handler and options.

        Raises:
            DuplicateTaskTypeError: the name is registered already and `replace` is False, or the class is registered
                under another name.
            QueueClosedError: the queue is closed.
            TypeError: `task_class` is neither a task function nor a task class, has no type name, or has an annotation
                that cannot be stored.
            ValueError: an option has an impossible value, a gate is unknown, or `rate_limit` is given and a limit from
                `add_rate_limit` has the type's name.
        """
        self._engine.check_open()
        self._engine.registry.register(
            task_class,
            handler,
            type=type,
            retries=retries,
            retry_policy=retry_policy,
            retry_if=retry_if,
            retry_delay=retry_delay,
            timeout=timeout,
            rerun_interrupted=rerun_interrupted,
            max_concurrent=max_concurrent,
            requires=requires,
            defer_on=defer_on,
            rate_limit=rate_limit,
            limit_by=limit_by,
            version=version,
            migrate=migrate,
            cache=cache,
            cache_by=cache_by,
            replace=replace,
            accept=partial(self._accept, run_in),
        )
        if consumer := self._engine.consumer_if_made:
            consumer.note_registered()

    def handler[TaskT: Task, T](
        self, task_class: type[TaskT], **options: Unpack[RegisterOptions]
    ) -> Callable[[Callable[[TaskT, TaskContext], T]], Callable[[TaskT, TaskContext], T]]:
        """Return a decorator that registers a function as the handler of a task class.

        Args:
            task_class: the task class.
            options: the options of `register`.
        """
        return handler_decorator(self.register, task_class, options)

    def set_max_concurrent_tasks(self, n: int) -> None:
        """Change how many tasks run at once. You can call this from any thread, also while the queue runs.

        A higher number starts ready tasks at once. A lower number interrupts nothing: the next task starts when fewer
        than `n` are running.

        The number is a setting of this queue object. It is not stored, and does not reach a queue in another process.

        Args:
            n: the new value of `max_concurrent_tasks`. It also replaces an `AdaptiveConcurrency`, for good.

        Raises:
            TypeError: `n` is not an int.
            ValueError: `n` is below 1 or above 1,000,000.
        """
        self._engine.check_open()
        check_count(n, "max_concurrent_tasks", at_least=1, at_most=MAX_SLOTS)
        self._engine.consumer.set_slots(n)

    def add_rate_limit(
        self,
        name: str,
        limit: RateLimit,
        *,
        types: Collection[_Kind] | None = None,
        key_of: Callable[[Any], Hashable] | None = None,
    ) -> None:
        """Limit how often tasks of several functions start, in total or for each key.

        Every attempt counts. A task that has to wait keeps its place, and does not delay tasks of other functions.

        For a limit on each key of one function, prefer the option `limit_by` of `register`. With `key_of`, all tasks
        that take an output share one count.

        Args:
            name: the name of the limit, which `explain` shows.
            limit: how many tasks may start in a period.
            types: the task functions, task classes or type names that share the limit. By default it covers all.
            key_of: a function that returns the key of a task, such as ``lambda task: task.host``. The arguments of a
                task function are attributes of the object that it gets. By default all tasks share one count.

        Raises:
            ValueError: the name is taken or invalid.
            TypeError: an argument has the wrong type.
        """
        self._engine.check_open()
        check_name(name, "name")
        if not isinstance(limit, RateLimit):
            raise TypeError(f"limit must be a RateLimit, not {type(limit).__name__}")
        check_plain(key_of, "key_of")
        names = None if types is None else self._type_names(types)
        self._engine.limiter.add_rate(name, [limit], names, key_of)

    def add_concurrency_limit(self, name: str, limit: int, *, types: Collection[_Kind]) -> None:
        """Limit how many tasks of several functions run at once, because they share a resource such as a GPU.

        Args:
            name: the name of the limit, which `explain` shows.
            limit: how many of these tasks may run at once.
            types: the task functions, task classes or type names that share the limit. One function may be under
                several limits.

        Raises:
            ValueError: the name is taken or invalid, or `limit` is below 1.
            TypeError: an argument has the wrong type.
        """
        self._engine.check_open()
        check_count(limit, "limit", at_least=1)
        self._engine.limiter.add_limit(check_name(name, "name"), limit, self._type_names(types))

    def add_gate(self, name: str, gate: ManualGate) -> None:
        """Add a gate, which stands for an outside condition. Call this before you register a function that requires it.

        Args:
            name: the name that the options `requires` and `defer_on` of `register` use for the gate.
            gate: a `ManualGate`, or a `PollingGate`, which checks the condition periodically.

        Raises:
            ValueError: the name is taken or invalid.
            TypeError: `gate` has the wrong type.
        """
        self._engine.check_open()
        check_name(name, "name")
        if not isinstance(gate, ManualGate):
            raise TypeError(f"gate must be a ManualGate or a PollingGate, not {type(gate).__name__}")
        self._engine.limiter.add_gate(name, gate)

    # Enqueue

    @overload
    async def enqueue[T](self, task: Call[T], **options: Unpack[QueueEnqueueOptions]) -> TaskId[T]: ...
    @overload
    async def enqueue(self, task: Task, **options: Unpack[QueueEnqueueOptions]) -> str: ...
    async def enqueue(self, task: Task | Call[Any], **options: Unpack[QueueEnqueueOptions]) -> str:
        """Store a call as a task, and return the task's id once it is stored.

        The task starts when a queue is running, its time has come, and its dependencies have ended.

        Args:
            task: a call of a registered task function, or an instance of a registered task class. If the call takes
                outputs of other calls, those calls are stored with it. They inherit its group, priority and metadata,
                but their own options take precedence.
            options: these override the options that the call has from `Call.options`. Each is shown with its default.

                * ``key=None``: makes the enqueue safe to repeat, from any process. If a task of this function with this
                  key is stored, in any status, `enqueue` returns its id and stores nothing. Only a cancelled task with
                  other arguments is replaced by the call, which keeps the id and gets another idempotency key.
                * ``priority=0``: a task with a higher priority starts first. It is a signed 32-bit integer.
                * ``delay=None``: how long the task waits before it may start, at most 365 days.
                * ``run_at=None``: the earliest start as a `datetime` with a time zone, instead of `delay`.
                * ``expires_in=None``: the task is cancelled if it has not started within this time. A retry may be
                  later.
                * ``expires_at=None``: the same deadline as a `datetime` with a time zone, instead of `expires_in`.
                * ``try_for=None``: no attempt starts later than this after the enqueue. A task that still waits then
                  expires, and a running attempt goes on. The task's children get the same limit, unless they have a
                  key. The option gives the task no retries by itself.
                * ``try_until=None``: the same limit as a `datetime` with a time zone, instead of `try_for`.
                * ``depends_on=()``: the ids of the tasks that must end first.
                * ``on_dependency_failure=DependencyFailurePolicy.CANCEL``: what happens if one of those tasks does not
                  complete. This task is cancelled, fails (`FAIL`), or runs anyway (`RUN`). With ``in_order=True``
                  the default is `FAIL`, so that the group stops.
                * ``group=None``: a name by which you can list, wait for and cancel several tasks together.
                * ``in_order=False``: with True, the task starts only when the earlier tasks of its `group` that have
                  this option have ended, with their retries and children. If one of them has failed, the task waits
                  until that one is retried with success, cancelled or deleted. ``"strict"`` is the same as True. A task
                  with ``"skip_failed"`` neither waits for a failed task nor stops the later ones. A task with this
                  option cannot have a `deduplication_key`, take outputs, or be an input or a child. Do not give keys to
                  its children: such a child outlives a cancel, and a retry can run it out of order.
                * ``name=None``: a label for people, which is cut at 200 characters. It need not be unique. The library
                  does not log it.
                * ``retry_policy=None``: a `RetryPolicy` for this task alone. By default the task has that of its
                  function.
                * ``metadata=None``: a dict of strings that the task and the middleware can read. Together with what the
                  queue's `capture` returns, it may take 8,192 bytes of JSON.
                * ``idempotency_key=None``: the value of ``context.idempotency_key``, which by default is the task's id.
                  It does not prevent a second task.
                * ``deduplication_key=None``: if an unfinished task of this function has this key, `enqueue` returns its
                  id and stores nothing. That task gets the call's limits of time where those are later. The key is free
                  again when the task ends. If the task is of another function, or lacks one of this call's
                  `depends_on`, the call is stored behind it. Do not give this option together with `key`.
                * ``deduplicate_running=True``: with False, `enqueue` stores a second task with the same
                  `deduplication_key` if the first has already begun. The second starts after the first has ended in any
                  way.
                * ``replace=None``: with True, the latest call with this `deduplication_key` wins. If the task that has
                  the key has not started, it takes the arguments and options of this call, and keeps its id, group and
                  hold. Other options that this call leaves out go back to their defaults. If the task has started, this
                  call is stored behind it. By default the call is dropped, and the log warns if the stored call differs
                  or is due over a minute later. False drops it without a warning.
                * ``max_delay=None``: with `replace`, each call begins the `delay` again. Whatever `delay` or `run_at`
                  the calls have, the task is due at the latest this long after it was first stored.

        Returns:
            The id of the new task. If a task already has the key, the id of that task.

        Raises:
            UnknownTaskTypeError: the function or class is not registered.
            PayloadError: the arguments cannot be stored, or would not come back as they are.
            NotImplementedError: the task uses `Call.output_or` or has metadata, and the storage lacks that
                `Capability`. `replace` needs `Capability.STEPS`, and `in_order` needs `Capability.IN_ORDER`,
                and with True also `Capability.STRICT_ORDER`.
            TaskNotFoundError: a dependency is not stored.
            TaskStateError: with `replace`, another function has the key and is not being cancelled. Or the task that
                would be replaced takes outputs or has `depends_on`. With `key`, the cancelled task that would be
                replaced is still running.
            QueueInUseError: with `replace`, another queue consumes the storage, and has not taken the request.
            TaskAlreadyExistsError: the queue's `id_generator` returned an id that is taken.
            EncryptionError: the storage is encrypted with other keys than this queue has.
            TypeError: an option is unknown or has the wrong type.
            ValueError: an option has an impossible value.
            QueueClosedError: the queue is closed.
            QueueStateError: the call comes from another event loop.
        """
        nodes = one_node(task, options, QueueEnqueueOptions)
        given = nodes[0].options
        if given and wants_to_replace(given):
            engine = self._engine
            return await replacing.replace(nodes[0], engine.drafter, engine.dispatcher, engine.begin_enqueue)
        ids = await self._enqueue(nodes, warns="deduplication_key" in given and given.get("replace") is None)
        return ids[FIRST]

    @overload
    async def enqueue_all[T](
        self, tasks: Iterable[Call[T]], **options: Unpack[SharedOptions]
    ) -> list[TaskId[T]]: ...
    @overload
    async def enqueue_all(
        self, tasks: Iterable[Task | Call[Any]], **options: Unpack[SharedOptions]
    ) -> list[str]: ...
    async def enqueue_all(
        self, tasks: Iterable[Task | Call[Any]], **options: Unpack[SharedOptions]
    ) -> list[Any]:
        """Store several independent calls with the same options. Either all are stored or none.

        Args:
            tasks: calls, or instances of task classes.
            options: the options of `enqueue`, except those for keys.

        Returns:
            The ids of the tasks, in the order of `tasks`.

        Raises:
            Exception: any error of `enqueue`. Nothing is stored then.
        """
        ids = await self._enqueue(listed_nodes(tasks, options))
        return list(ids.values())

    async def enqueue_chain(
        self, tasks: Iterable[Task | Call[Any]], **options: Unpack[SharedOptions]
    ) -> list[str]:
        """Store several calls that run one after another. Either all are stored or none.

        Args:
            tasks: calls, or instances of task classes. Each depends on the one before it.
            options: the options of `enqueue`, except those for keys. `depends_on`, `run_at` and `delay` apply to the
                first task, and the other options to every task.

        Returns:
            The ids of the tasks, in the order of `tasks`.

        Raises:
            Exception: any error of `enqueue`. Nothing is stored then.
        """
        ids = await self._enqueue(chained_nodes(tasks, options))
        return list(ids.values())

    async def enqueue_graph(
        self, graph: TaskGraph, *, key: str | None = None, group: str | None = None
    ) -> dict[str, str]:
        """Store the tasks of a `TaskGraph`. Either all are stored or none.

        Args:
            graph: the tasks and their dependencies.
            key: makes the call safe to repeat, from any process. Every node then needs a name, because its id is made
                from the key and the name. While a task with any of these ids is stored, the call stores nothing.
            group: the group of the nodes that have no group of their own.

        Returns:
            The id of each node, by its name. If a task already holds a node's `key` or `deduplication_key`, the id is
            that task's.

        Raises:
            DependencyCycleError: some nodes depend on each other in a cycle. The error's `cycle` names them.
            TaskStateError: a node has been added since the graph was stored under its key, so it would get no task.
            Exception: any error of `enqueue`. Nothing is stored then.
        """
        return await self._enqueue(graph_nodes(graph, key, group))

    async def schedule(
        self,
        name: str,
        task: Task | Call[Any] | Callable[[datetime], Task | Call[Any]],
        *,
        every: Duration | None = None,
        cron: str | None = None,
        timezone: str | None = None,
        retry_policy: RetryPolicy | None = None,
        priority: int = 0,
        expires_in: Duration | None = None,
        try_for: Duration | None = None,
    ) -> Schedule:
        """Create or update a schedule at run time, which goes on until `unschedule`. Give either `every` or `cron`.

        For the schedules in your code, give the queue ``schedules=``. The next run keeps its time if `every`,
        `cron` and `timezone` are unchanged. Otherwise the new times count from now, or from the first missed run.

        A run waits until the run before it has ended, with its children and retries, unless that run is held. Missed
        times are made up in order, and equal calls run once, under the latest of their times. A function is asked
        about the latest 1,000 missed times, and the log names the span of any earlier ones.

        Args:
            name: identifies the schedule. It may have 500 characters.
            task: the call to repeat, or an instance of a task class. The call must take no outputs, and have no options
                but `priority` and `retry_policy`. You can also pass a function that gets the planned time of a run, in
                UTC, and returns a call or an instance. That function must be fast and not ``async``. It is called when
                the previous run starts, and possibly again. If it raises when its run is due, that run fails, and a
                retry asks it again. It is not stored: in a program that has not passed it, the runs are parked.
            every: the time from one planned run to the next. The first run is that long from now.
            cron: a cron expression of five fields, such as ``"0 3 * * *"`` for 03:00 every day. In the last field, 0
                and 7 are Sunday, and names such as ``mon-fri`` work too. It needs the extra ``durable-queue[cron]``.
            timezone: the time zone of `cron`, such as ``"Europe/Berlin"``, or ``"local"`` for that of this computer. By
                default a stored schedule keeps its zone while `cron` is unchanged. Any other gets ``"local"``, or UTC
                under a fake clock.
            retry_policy: the retry policy of each run. By default a run has that of its call, or else that of its
                function.
            priority: the priority of each run. With 0, a run has the priority of its call.
            expires_in: a run is cancelled if it has not started this long after its planned time. The schedule
                continues, and makes up no time that is older than this.
            try_for: the same, and it also ends the retries of a run.

        Returns:
            The `Schedule`, with the time of its next run.

        Raises:
            ImportError: `cron` needs a package that is not installed. The message says how to install it.
            UnknownTaskTypeError: the function or class of the task is not registered.
            PayloadError: the arguments cannot be stored.
            TypeError: an argument has the wrong type.
            ValueError: an argument has an impossible value, or not exactly one of `every` and `cron` is given.
            QueueInUseError: another queue consumes the storage, and has not taken the request. A function that makes
                the calls cannot be sent to that queue. Only a standby may then pass such a function, and only if the
                consumer has the schedule with the same times.
        """
        self._engine.begin_call()
        schedule = Recurring(
            name,
            task,
            every=every,
            cron=cron,
            timezone=timezone,
            retry_policy=retry_policy,
            priority=priority,
            expires_in=expires_in,
            try_for=try_for,
        )
        terms, call = terms_of(schedule, self._engine.clock), call_of(self._engine.drafter, schedule)
        if isinstance(call, StoredTask):
            run = await self._call(SetSchedule(terms.rule, call, *terms.limits, terms.keeps_zone))
        else:
            run = await schedule_function(self._engine, self._engine.dispatcher, terms, call)
        return _schedule_of(run, run.schedule or terms.rule)

    async def unschedule(self, name: str) -> bool:
        """Remove a schedule and cancel its next run. A run that has started continues.

        Returns:
            Whether there was a schedule with this name.

        Raises:
            QueueInUseError: another queue consumes the storage, and has not taken the request.
        """
        check_name(name, "name")
        return await self._call(Unschedule(name))

    async def schedules(self) -> list[Schedule]:
        """Return the schedules, in the order of their next runs.

        Raises:
            CorruptRecordError: the next run of a schedule cannot be read.
        """
        members = await self.get_tasks(status=TaskStatus.PENDING, group=GROUP)
        listed = {rule.name: _schedule_of(run, rule) for rule, run in scheduling.next_runs(members)}
        return sorted(listed.values(), key=lambda one: (one.next_at or _NEVER, one.name))

    # Start and stop

    async def start(self, *, paused: bool = False) -> None:
        """Recover the tasks that a crash has interrupted, and begin to run tasks.

        A queue with ``standby=True`` keeps trying for ten seconds if the storage's server is unreachable or has no
        connection to spare.

        Args:
            paused: whether to start no tasks until `resume` is called.

        Raises:
            QueueStateError: the queue is not idle.
            QueueInUseError: another queue consumes the storage, and this queue's option `standby` is not set.
            EncryptionError: this queue lacks a key with which stored tasks may be encrypted.
            Exception: whatever the storage raised. The queue stays idle, and you can start it again.
        """
        self._engine.begin_call()
        with self._engine.waits.starting():
            if self._may_live_on:
                load_rest()
            if self._own_storage is not None:
                await self._engine.consumer.lifecycle.server_wait().retry(self._open_own_storage)
            await self._engine.consumer.lifecycle.start(paused=paused)

    async def pause(self) -> None:
        """Start no more tasks until `resume` is called.

        Once this has returned, no further task starts. Running tasks continue, and waiting tasks can still expire.

        Raises:
            QueueStateError: the queue is not started, or is a standby.
        """
        self._engine.begin_call()
        await self._engine.waits.wait_for_start()
        await self._engine.consumer.lifecycle.pause()

    async def resume(self) -> None:
        """Start tasks again after `pause`.

        Raises:
            QueueStateError: the queue is not started, or is a standby.
        """
        self._engine.begin_call()
        await self._engine.waits.wait_for_start()
        self._engine.consumer.lifecycle.resume()

    async def stop(self, *, grace: Duration | None = None) -> list[str]:
        """Start no more tasks, and wait for the running ones.

        You can call this in any state and any number of times. Afterwards the queue is idle, and you can start it
        again.

        Args:
            grace: how long to wait before running tasks are interrupted. By default there is no limit. A coroutine is
                then cancelled, and a function in a thread is asked to stop. A task that ends because of this goes back
                into the queue, and its attempt does not count. With ``rerun_interrupted=False`` the task fails
                instead, unless its function has itself checked for the request, and then raised. A
                second call may shorten the grace.

        Returns:
            The ids of the tasks that were interrupted. If such a task did not end, or its record could not be written,
            the next start recovers it.

        Raises:
            QueueStateError: the call comes from a task of this queue.
        """
        self._engine.check_can_wait("stop")
        return await self._engine.stop(check_optional_delay(grace, "grace"))

    async def close(self, *, grace: Duration | None = None) -> None:
        """Stop the queue for good, and end its subscriptions. A storage object that you have passed stays open.

        Running tasks can still use the queue until the stop is over. The queue then waits up to two seconds for the
        calls that have begun to change tasks, such as an `enqueue`. The log warns of each call that has not ended.

        Afterwards `stop` and `close` do nothing. Methods that only read, such as `get_task`, work for as long as the
        storage is open. All others raise `QueueClosedError`, including `wait` and `result`.

        Args:
            grace: how long to wait before running tasks are interrupted, as in `stop`.

        Raises:
            QueueStateError: the call comes from a task of this queue.
        """
        self._engine.check_can_wait("close")
        await self._engine.close(check_optional_delay(grace, "grace"))
        if self._own_storage is not None and not self._own_storage.is_kept:
            await self._own_storage.close()

    async def __aenter__(self) -> Self:
        own = self._own_storage
        was_open = own is not None and own.is_open
        try:
            if self._engine.options.starts_on_entry:
                await self.start()
            else:
                self._engine.begin_call()
                await self._open_own_storage()
        except BaseException:
            if own is not None and not was_open:
                await own.close()
            raise
        if own is not None:
            own.is_kept = True
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._engine.binding.is_forked:
            return
        try:
            await self.close(grace=self._engine.options.stop_grace)
        finally:
            if self._own_storage is not None:
                await self._own_storage.close()

    if not TYPE_CHECKING:
        # Type checkers do not see these, so they still report a plain `with`.

        def __enter__(self) -> None:
            raise TypeError(
                "a DurableQueue needs `async with`; in a program without asyncio, use `with BlockingQueue(...)`"
            )

        def __exit__(self, *_: object) -> None:
            pass

    # Wait

    async def drain(
        self, *, within: Duration = timedelta(0), timeout: Duration | None = None, retries: bool = False
    ) -> DrainResult:
        """Wait until no task is running or ready to start.

        It does not wait for a task that is postponed or handed off, or that a hold or a closed gate keeps from
        starting. A task that waits for a rate limit counts as due later, so only `within` waits for it.

        If a ready task needs a `PollingGate`, it waits for the first answer of that gate's probe. If the next poll is
        due or `timeout` ends before then, the gate counts as closed. Under a fake clock, that wait lasts two real
        seconds at most. If no gate opens, `timeout` raises no error, and a task that has started during that wait may
        still run.

        Args:
            within: also wait for the tasks and the runs of schedules that are due within this time.
            timeout: how long to wait at most. By default there is no limit.
            retries: whether to also wait for scheduled retries and for the tasks that a rate holds back, except those
                that are held or whose gate is closed. With endless retries, that may be for ever. Once no other task
                runs, it also ends the `wait` of a `batched` function.

        Returns:
            How many tasks remain because they are scheduled, waiting, handed off or held.

        Raises:
            TimeoutError: `timeout` has passed.
            QueueStateError: the queue is not running, it was paused or stopped during the wait, or the call comes from
                a task of this queue.
        """
        self._engine.check_can_wait("drain")
        within = check_delay(within, "within")
        timeout = check_optional_delay(timeout, "timeout")
        self._engine.begin_call()
        timeout = await self._engine.waits.wait_for_start(timeout)
        return await self._engine.waits.paced(
            self._engine.consumer.draining.drain(within, timeout, retries=retries)
        )

    async def wait(self, task_id: str, *, timeout: Duration | None = None) -> StoredTask:
        """Wait until a task has ended in any way, and return its record.

        The wait continues if the queue is stopped, and ends if the queue is closed.

        Args:
            task_id: the id of the task.
            timeout: how long to wait at most. By default there is no limit.

        Returns:
            The `StoredTask` as it was when the task ended, with fields such as `status`, `attempts` and `last_failure`.

        Raises:
            TaskNotFoundError: no task with this id is stored, or the task was deleted during the wait.
            TimeoutError: `timeout` has passed. The task is unaffected.
            QueueStateError: the call comes from a task of this queue. Or the wait might never end, because this queue
                was idle when the wait began. On SQLite or PostgreSQL, that is raised only once the storage has had no
                consumer for 10 seconds.
            QueueClosedError: the queue was closed during the wait.
        """
        self._engine.check_can_wait("wait")
        check_name(task_id, "task_id")
        timeout = check_optional_delay(timeout, "timeout")
        self._engine.begin_call()
        return (await self._engine.writer.read(self._engine.waits.wait_for_caller([task_id], timeout)))[0]

    async def wait_all(
        self,
        task_ids: Iterable[str] | None = None,
        *,
        group: str | None = None,
        timeout: Duration | None = None,
    ) -> list[StoredTask]:
        """Wait until several tasks have ended in any way, and return their records.

        Args:
            task_ids: the ids of the tasks.
            group: a group, instead of ids. It stands for the tasks that it has at the time of the call, oldest first.
            timeout: how long to wait at most, for all tasks together. By default there is no limit.

        Returns:
            The records, in the order of the ids.

        Raises:
            TypeError: not exactly one of `task_ids` and `group` is given.
            Exception: any error of `wait`.
        """
        self._engine.check_can_wait("wait_all")
        if (task_ids is None) is (group is None):
            raise TypeError("give the ids of tasks or group=, one of them")
        _check_many(task_ids)
        timeout = check_optional_delay(timeout, "timeout")
        self._engine.begin_call()
        if task_ids is None:
            task_ids = [task.id for task in await self.get_tasks(group=group)]
        ids = [check_name(task_id, "task_id") for task_id in task_ids]
        return await self._engine.writer.read(self._engine.waits.wait_for_caller(ids, timeout))

    def as_completed(
        self, task_ids: Iterable[str], *, timeout: Duration | None = None
    ) -> AsyncGenerator[StoredTask, None]:
        """Yield the record of each task when the task has ended in any way.

        Tasks that have already ended come first. An id that is given twice yields one record. If you leave the loop
        early, the tasks are unaffected.

        Args:
            task_ids: the ids of the tasks.
            timeout: how long to wait at most, for all tasks together and counted from this call. By default there is no
                limit.

        Returns:
            An iterator for ``async for``.

        Raises:
            Exception: the iterator raises any error of `wait`.
        """
        with without_our_frames:
            return completions_of(self._engine, task_ids, timeout).each(self._open_own_storage)

    async def wait_group(self, group: str, *, timeout: Duration | None = None) -> StatusCounts:
        """Wait until every task of a group has ended, including tasks that join the group during the wait.

        Args:
            group: the name of the group.
            timeout: how long to wait at most. By default there is no limit.

        Returns:
            A dict of how many tasks of the group have each status, like that of `counts`.

        Raises:
            Exception: any error of `wait`.
        """
        self._engine.check_can_wait("wait_group")
        check_name(group, "group")
        timeout = check_optional_delay(timeout, "timeout")
        self._engine.begin_call()
        waits = self._engine.waits
        return await self._engine.writer.read(waits.paced(waits.wait_group(group, timeout)))

    @overload
    async def result[T](self, task_id: str, *, as_type: type[T], timeout: Duration | None = None) -> T: ...
    @overload
    async def result[T](self, task_id: TaskId[T], *, timeout: Duration | None = None) -> T: ...
    @overload
    async def result(self, task_id: str, *, as_type: Any = None, timeout: Duration | None = None) -> Any: ...
    async def result(self, task_id: str, *, as_type: Any = None, timeout: Duration | None = None) -> Any:
        """Wait until a task has completed, and return its result.

        It is the value that the handler has returned. But if the task's function has a return annotation and is not
        registered with this queue, you get the stored form of that value.

        Args:
            task_id: the id of the task.
            as_type: a type to convert the stored form to, such as ``list[Page]``.
            timeout: how long to wait at most. By default there is no limit.

        Raises:
            TaskFailedError: the task has failed or was cancelled. The error's `cause` is the task that failed first.
            TimeoutError: `timeout` has passed. The task is unaffected.
            PayloadError: the stored result does not fit the type.
            DecryptionError: the task cannot be decrypted.
            Exception: any other error of `wait`.
        """
        self._engine.check_can_wait("result")
        began = self._engine.clock.monotonic()
        task = await self.wait(task_id, timeout=timeout)
        if task.status is not TaskStatus.COMPLETED:
            cause = await self._engine.waits.cause_of(task, check_optional_delay(timeout, "timeout"), began)
            advice = await self._engine.waits.advice_on(cause or task)
            is_confidential = self._engine.encrypting.layer is not None
            raise failed_error(task, cause, is_confidential=is_confidential, advice=advice)
        if task.is_encrypted:
            raise self._engine.encrypting.error_of(task)
        return self._engine.registry.result_of(task, as_type)

    @overload
    def subscribe(self, *, buffer: int = 1024) -> Subscription[QueueEvent]: ...
    @overload
    def subscribe[Event: QueueEvent](
        self, *event_types: type[Event], buffer: int = 1024
    ) -> Subscription[Event]: ...
    def subscribe(self, *event_types: type[QueueEvent], buffer: int = 1024) -> Subscription[Any]:
        """Subscribe to the queue's events from now on, such as `TaskCompleted`.

        Args:
            event_types: the classes of the events to deliver, with their subclasses. By default all events are
                delivered.
            buffer: how many events may wait to be read. Beyond that the oldest are dropped, and an `EventsMissed`
                counts them.

        Returns:
            A `Subscription`, which is a context manager and an asynchronous iterator of events.
        """
        return self._engine.notifier.subscribe(event_types, buffer)

    # Change stored tasks

    async def cancel(self, task_id: str, *, force: bool | None = None) -> bool:
        """Cancel a task, together with the unfinished inputs and children in its tree.

        A running task is stopped as at its timeout: its coroutine is cancelled, its process is killed, and its thread
        is asked to stop. The tree is cancelled even if the task itself has ended. If a dependency has already
        cancelled the task, a retry of that dependency no longer reopens it. A failed task with ``in_order=True``
        becomes a cancelled one, so that its group goes on.

        An input or a child continues if it has a key of either kind, if you enqueued it yourself, or if a task outside
        the tree still needs it.

        Args:
            task_id: the id of the task.
            force: whether to cancel a coroutine and kill a process. With False they are only asked to stop. The default
                is True, but False for a task with ``rerun_interrupted=False``.

        Returns:
            False if the task stays completed or failed, and otherwise True. A running task still completes if its
            function returns without having seen the request. Its dependents then end as if it had been cancelled.

        Raises:
            TaskNotFoundError: no task with this id is stored.
            QueueInUseError: another queue consumes the storage, and has not taken the request.
        """
        check_name(task_id, "task_id")
        return await self._call(Cancel(task_id, None if force is None else bool(force)))

    async def cancel_group(self, group: str, *, force: bool | None = None) -> int:
        """Cancel the tasks of a group, together with their inputs and children.

        A dependent outside the group follows its `on_dependency_failure`. A task that has only inherited the group
        continues if a task outside still needs it. The failed tasks with ``in_order=True`` are cancelled too.

        Args:
            group: the name of the group.
            force: as in `cancel`.

        Returns:
            How many tasks of the group were cancelled or asked to stop.

        Raises:
            QueueInUseError: another queue consumes the storage, and has not taken the request.
        """
        check_name(group, "group")
        return await self._call(CancelGroup(group, None if force is None else bool(force)))

    async def retry(
        self,
        task_id: str,
        *,
        retry_policy: RetryPolicy | None = None,
        dependents: bool = True,
        fresh: bool = False,
        causes: bool = False,
    ) -> str:
        """Run a failed or cancelled task again under the same id, with all its attempts.

        The tasks that ended because of it are retried with it. So are the inputs and children that it needs, unless
        they have completed. The function of a parent that has returned its children is not called again. A task that is
        postponed or is waiting for its next attempt stops waiting. If the task has been retried already, and has not
        failed again, the call does nothing.

        A task keeps a limit of `try_for` that is still ahead. If the limit has passed, the task and its tree get the
        same length of time again. The same holds for the `expires_in` of a task that has not started. A task with
        `in_order` keeps its place.

        A task cannot be retried while an active task has its key. The exception is a parent whose key an earlier task
        has. That parent is retried, and waits for the earlier task.

        A task that has never started keeps its `delay` or `run_at`. There is one exception: the task with this id
        starts at once if it was cancelled by its id or by its group, unless a dependency had cancelled it before.

        Args:
            task_id: the id of the task.
            retry_policy: another retry policy for the task. By default the task keeps its policy.
            dependents: whether to also retry the tasks that failed or were cancelled because of this one, at any depth.
                A dependent is skipped if you have since cancelled it by its id, if it is outdated, if its time is
                over, or if its key is taken.
            fresh: whether to forget the task's finished steps and its children, so that all its work is done again.
                Children without a key are cancelled.
            causes: whether to also retry the failed and cancelled tasks that keep this one from running, at any depth.
                Every other task that ended because of those tasks, or because of this one, is retried too. They all
                keep their retry policies and steps. The retry of a parent always works this way.

        Returns:
            The id of the task.

        Raises:
            TaskNotFoundError: no task with this id is stored.
            TaskStateError: the task cannot be retried, and nothing has changed. Either the task has never failed or
                been cancelled. Or it is outdated by a newer call with `replace` or `in_order`. Or the task, or one that
                it needs, cannot have its key. Or a dependency did not complete, which with `causes` matters only if the
                dependency was deleted. Or a child of a task with `in_order` would run out of order.
            QueueInUseError: another queue consumes the storage, and has not taken the request.
        """
        check_name(task_id, "task_id")
        check_kind(retry_policy, RetryPolicy, "retry_policy", "a RetryPolicy")
        return await self._call(Retry(task_id, retry_policy, bool(dependents), bool(fresh), bool(causes)))

    async def retry_group(
        self,
        group: str,
        *,
        newer_than: Duration | datetime | None = None,
        retry_policy: RetryPolicy | None = None,
    ) -> int:
        """Retry the failed and cancelled tasks of a group. This undoes `cancel_group`.

        The call first waits for running tasks of the group that were asked to stop. Then it retries the tasks together,
        with the dependents outside the group that ended because of them. It skips a task that cannot have its key (see
        `retry`), that has a dependency which did not complete, or that is outdated by a newer call with `replace` or
        `in_order`. It also skips the tasks that are past their `try_for` or `expires_in`, and logs how many. A task
        that has never started keeps its `delay` or `run_at`.

        Args:
            group: the name of the group.
            newer_than: leaves out the tasks that ended longer ago than this duration, or before this `datetime`.
            retry_policy: another retry policy for the tasks of the group. By default they keep their policies.

        Returns:
            How many tasks of the group were retried.

        Raises:
            QueueStateError: the call comes from a task of this queue. Or a task of the group was asked to stop, and
                this queue is not started.
            TaskStateError: the children of a task with `in_order` would run out of order. Nothing has changed.
            QueueInUseError: another queue consumes the storage, and has not taken the request.
        """
        self._engine.check_can_wait("retry_group")
        check_name(group, "group")
        check_kind(retry_policy, RetryPolicy, "retry_policy", "a RetryPolicy")
        since = instant_before(self._engine.clock.now(), newer_than, "newer_than")
        return await self._call(RetryGroup(group, since, retry_policy))

    async def replay(
        self, task_id: str | None = None, *, reason: DeadReason | None = None, dependents: bool = True
    ) -> ReplayResult:
        """Retry all dead letters that have one reason, or retry one task.

        As with `retry`, a task keeps its id and its keys. An effect that was recorded under its `idempotency_key` is
        therefore found again.

        With `reason`, a task with ``in_order="skip_failed"`` is retried even if it passes an earlier failure of its
        group. The log warns of that. Use `retry_group` to retry such tasks in their order.

        Args:
            task_id: the id of any task that `retry` accepts.
            reason: a reason, instead of an id. The tasks that are now dead letters for this reason are retried in
                batches, oldest first.
            dependents: whether to also retry the tasks that ended because of these tasks, as in `retry`.

        Returns:
            How many tasks were retried. With `reason`, the result also says which tasks were skipped and why. A task is
            skipped if it cannot have its key (see `retry`), if a dependency did not complete, or if it is outdated by
            a newer call with `replace` or `in_order`. So is one whose time is over, unless the reason is `EXPIRED`.

        Raises:
            TaskNotFoundError: no task with this id is stored.
            TaskStateError: the task with this id cannot be retried.
            TypeError: not exactly one of `task_id` and `reason` is given.
            QueueInUseError: another queue consumes the storage, and has not taken the request.
            Exception: whatever the storage raised. The tasks that were retried before the error stay retried.
        """
        check_choice(task_id, reason, "reason")
        if reason is not None:
            check_kind(reason, DeadReason, "reason", "a DeadReason")
            return await self._call(Replay(reason, bool(dependents), ReplayResult()))
        await self.retry(task_id or "", dependents=dependents)
        return ReplayResult(replayed=1)

    async def hold(
        self, task_id: str | None = None, *, group: str | None = None, interrupt: bool = False
    ) -> int:
        """Keep a task and its tree, or a group, from starting until `release`. A hold survives a restart.

        A held task keeps its place and its status. It can still expire or be cancelled. The tasks that it returns or
        spawns are held with it.

        The inputs and children that `cancel` would spare are not held.

        Args:
            task_id: the id of the task.
            group: a group, instead of an id. Its tasks and their trees are held, but not tasks that join the group
                later.
            interrupt: whether to also interrupt running tasks, as `stop` does after its grace. They go back into the
                queue without using up an attempt. By default a running task continues, and only its next attempt is
                held. A task with ``rerun_interrupted=False`` always continues.

        Returns:
            How many tasks are newly held.

        Raises:
            TaskNotFoundError: no task with this id is stored.
            TypeError: not exactly one of `task_id` and `group` is given.
            QueueInUseError: another queue consumes the storage, and has not taken the request.
        """
        check_id_or_group(task_id, group)
        return await self._call(Hold(task_id, group, bool(interrupt)))

    async def release(self, task_id: str | None = None, *, group: str | None = None) -> int:
        """End the hold on a task or a group, and on the tasks that are held with it.

        This works even if the task itself has ended. The released tasks keep their places in the queue. An input or a
        child that was held by its own id stays held.

        Args:
            task_id: the id of the task.
            group: a group, instead of an id.

        Returns:
            How many tasks were released.

        Raises:
            TaskNotFoundError: no task with this id is stored.
            TypeError: not exactly one of `task_id` and `group` is given.
            QueueInUseError: another queue consumes the storage, and has not taken the request.
        """
        check_id_or_group(task_id, group)
        return await self._call(Release(task_id, group))

    async def reschedule(
        self,
        task_id: str,
        *,
        delay: Duration | None = None,
        run_at: datetime | None = None,
        priority: int | None = None,
    ) -> str:
        """Give an unfinished task another start time, another priority, or both.

        The time can be changed unless the task is running, is handed off or waits for its children. Inputs without a
        time of their own move with the task. The call uses up no attempt. The task still waits for its dependencies,
        and for any hold, gate or limit.

        The priority also goes to the unfinished inputs and children that had the same priority, unless they have a
        key. The tasks that a running attempt adds get the new priority too.

        The next run of a schedule takes only ``delay=0``. That stores an extra run with the same arguments, and all
        planned times stay.

        Args:
            task_id: the id of the task.
            delay: how long from now the task waits before it may start, at most 365 days. With 0 it is due at once.
            run_at: the earliest start as a `datetime` with a time zone, instead of `delay`.
            priority: the new priority. A task with a higher priority starts first.

        Returns:
            The id of the task. For the next run of a schedule, the id of the extra run.

        Raises:
            TaskNotFoundError: no task with this id is stored.
            TaskStateError: nothing has changed, because the task has ended, its time cannot be changed, or it would
                expire by the new time. Or the task is the next run of a schedule, and is held or was given anything but
                ``delay=0``.
            TypeError: neither a time nor a priority is given, or an argument has the wrong type.
            ValueError: an argument has an impossible value, or both `delay` and `run_at` are given.
            QueueInUseError: another queue consumes the storage, and has not taken the request.
            EncryptionError: an extra run would copy a run from before the encryption, and this queue has no key.
        """
        check_name(task_id, "task_id")
        return await self._call(Reschedule(task_id, *checked_reschedule_options(delay, run_at, priority)))

    async def delete(self, task_id: str) -> None:
        """Delete a task that has ended and that no other task needs.

        The tasks that a failed task with ``in_order=True`` has stopped do not need it, and go on.

        Raises:
            TaskNotFoundError: no task with this id is stored.
            TaskStateError: the task has not ended, or an unfinished task waits for it or takes its output. Or it has
                `in_order`, and is the first completed task after a failed or cancelled one.
            QueueInUseError: another queue consumes the storage, and has not taken the request.
        """
        check_name(task_id, "task_id")
        await self._call(DeleteTask(task_id))

    async def purge(
        self,
        *,
        statuses: Collection[TaskStatus | str] = frozenset({TaskStatus.COMPLETED}),
        older_than: Duration | datetime | None = None,
        cache: bool = False,
    ) -> int:
        """Delete tasks that have ended, except those that an unfinished task depends on. It works in batches.

        A completed task also stays while a failed or cancelled task depends on it, because a retry needs it.
        With `in_order` or `replace`, the first completed task that outdates a failed or cancelled one stays until the
        outdated task is deleted.
        A child of a task with `in_order` stays while a task below that child is unfinished.
        A failed task with ``in_order=True`` stays while a later such task waits.

        Args:
            statuses: the statuses of the tasks to delete: completed, failed or cancelled.
            older_than: deletes only the tasks that ended this long ago, or before this `datetime`. If completed tasks
                are deleted, the cached results of that age are deleted too, except those of `cache_by`.
            cache: deletes every cached result of that age, or all of them without `older_than`, whatever the statuses
                are. `cache_by` then forgets those calls, so an equal call runs again.

        Returns:
            How many tasks were deleted.

        Raises:
            ValueError: one of the statuses is that of an unfinished task.
            QueueInUseError: another queue consumes the storage, and has not taken the request.
        """
        now = self._engine.clock.now()
        not_after = instant_before(now, older_than, "older_than")
        statuses = purgeable(statuses)
        check_kind(cache, bool, "cache", "True or False")
        purge = Purge(statuses, not_after, cache_not_after=(not_after or now) if cache else None)
        return await self._call(purge) if statuses or cache else 0

    async def forget(self, calls: Call[Any] | Iterable[Call[Any]]) -> int:
        """Remove the cached results of some calls, so that the next equal call runs and is cached again.

        This runs nothing. A completed task keeps its result, and a call that is running stores its result afterwards.
        It is no erasure: the old result may remain in tasks, backups and the free pages of the storage.

        Args:
            calls: a call of a function with `cache` or `cache_by`, or a list of such calls. With `cache_by`, the value
                identifies the call. With `cache`, the arguments do.
                A relative `Path` needs the same working directory.

        Returns:
            How many of the calls had a cached result. An unexpected 0 means that the arguments differ.

        Raises:
            ValueError: a function is not cached, or a call takes outputs. Nothing is removed then.
            QueueInUseError: another queue consumes the storage, and has not taken the request.
        """
        self._engine.begin_call()
        names = await names_for(calls_among(calls), self._engine.registry, self._engine.clock)
        return await self._call(Forget(names)) if any(names) else 0

    async def reencrypt(self) -> int:
        """Encrypt everything that is stored with the newest key, so that you can drop the older keys.

        Cached results and records that were not encrypted are included. The work is done in batches, and tasks run in
        between. It is safe to kill the program and call this again. From the first batch on, a program without the
        newest key cannot enqueue.
        The old texts stay in the free pages of a SQLite file until `SqliteQueueStorage.compact`.

        Returns:
            How many tasks were rewritten.

        Raises:
            QueueStateError: the queue has no `encryption`.
            EncryptionError: this queue lacks a key that is in use, or the consumer has a different newest key. Or
                the storage has a cache, but no `QueueStorage.list_entries`.
            DecryptionError: some texts could not be rewritten, so the older keys are still needed. All other texts have
                been rewritten.
            QueueInUseError: another queue consumes the storage, and has not taken the request.
        """
        if self._engine.encrypting.layer is None:
            raise QueueStateError("this queue has no keys; make it with encryption=Keys([newest, *older])")
        return await self._call(Reencrypt(self._engine.encrypting.layer.key_ids[0]))

    def preview(self) -> Preview:
        """Return a `Preview` for dry runs. Its methods, such as ``cancel``, tell what they would change."""

        async def open_storage() -> None:
            if not self.is_closed:
                await self._open_own_storage()

        return Preview(self._engine.storage, self._engine.clock.now(), _open=open_storage)

    # Hand-offs

    async def complete_hand_off(self, task_id: str, *, reference: str, result: object = None) -> bool:
        """Complete a task that has called `TaskContext.hand_off`, because the outside work has succeeded.

        Args:
            task_id: the id of the task.
            reference: the reference that `hand_off` returned.
            result: the result of the task. A function that is annotated to return None may get any.

        Returns:
            True once the outcome is stored. False if this hand-off has already ended, and nothing has changed.

        Raises:
            TaskNotFoundError: no task with this id is stored.
            HandOffError: the task is not handed off, or it has another reference.
            PayloadError: the result cannot be stored, or does not fit the return annotation of the task's function.
                The task stays handed off.
            QueueInUseError: another queue consumes the storage, and has not taken the request.
        """
        self._engine.begin_call()
        check_name(task_id, "task_id")
        check_name(reference, "reference")
        text, facts = write_undeclared(self._engine.registry.converter, result)
        return await self._call(CompleteHandOff(task_id, reference, text, facts_text(facts)))

    async def fail_hand_off(self, task_id: str, error: BaseException | str, *, reference: str) -> bool:
        """Fail the attempt of a task that has called `TaskContext.hand_off`. The task's retry policy applies.

        Args:
            task_id: the id of the task.
            error: an exception or a message. For a message, `retry_if` gets a `HandOffError`.
            reference: the reference that `hand_off` returned.

        Returns:
            True once the outcome is stored. False if this hand-off has already ended, and nothing has changed.

        Raises:
            TaskNotFoundError: no task with this id is stored.
            HandOffError: the task is not handed off, or it has another reference.
            QueueInUseError: another queue consumes the storage, and has not taken the request.
        """
        self._engine.begin_call()
        check_name(task_id, "task_id")
        check_name(reference, "reference")
        cause = HandOffError(error) if isinstance(error, str) else error
        if not isinstance(cause, BaseException):
            raise TypeError(f"error must be an exception or a string, not {type(error).__name__}")
        trace = failure_of(cause, at=self._engine.clock.now(), attempt=0).stack_trace
        return await self._call(FailHandOff(task_id, reference, cause, trace))

    async def hand_offs(self) -> list[StoredTask]:
        """Return the tasks that are handed off and still wait for their outcome, oldest first."""
        running = await self.get_tasks(status=TaskStatus.RUNNING)
        return [task for task in running if task.hand_off_reference is not None]

    async def report_progress(
        self, task_id: str, fraction: float, message: str | None = None, *, reference: str | None = None
    ) -> None:
        """Report the progress of outside work. A running task uses `TaskContext.report_progress` instead.

        The report is not stored. `progress_of` returns it at once, but `TaskProgress` events are throttled.

        Args:
            task_id: the id of the task that is handed off.
            fraction: the progress, from 0 to 1. A lower number counts as 0, and a higher one as 1.
            message: what is being done, in a few words. The middle of a long message is cut out.
            reference: the reference that `hand_off` returned. Without it, a late report about an earlier attempt counts
                for the current attempt.

        Raises:
            TaskNotFoundError: no task with this id is stored.
            HandOffError: the task is not handed off, or it has another reference.
            QueueStateError: the queue is idle, or is a standby.
            TypeError: an argument has the wrong type.
            ValueError: `fraction` is NaN or infinite.
        """
        self._engine.begin_call()
        if self.run_state in (RunState.IDLE, RunState.STANDBY):
            raise QueueStateError(
                f"the queue is {self.run_state.value}; report progress to the one that runs the tasks"
            )
        await self._engine.consumer.hand_offs.progress(task_id, fraction, message, reference)

    # Read

    async def get_task(self, task_id: str) -> StoredTask | None:
        """Return the record of a task, or None if no task with this id is stored.

        Raises:
            CorruptRecordError: the record cannot be read.
        """
        check_name(task_id, "task_id")
        self._engine.binding.bind()
        if (consumer := self._engine.consumer_if_made) is not None:
            # The caller may have heard from the task itself that it runs.
            await consumer.relay.until_claimed(task_id, unless_failing=True)
        return await self._engine.writer.read(self._engine.storage.get(task_id))

    async def get_tasks(
        self,
        *,
        status: TaskStatus | str | Collection[TaskStatus | str] | None = None,
        type: _Kind | None = None,
        group: str | None = None,
        tree: str | None = None,
        name: str | None = None,
        only_held: bool = False,
        newest_first: bool = False,
        limit: int | None = None,
        after: StoredTask | None = None,
    ) -> list[StoredTask]:
        """Return the records of the tasks that match all given filters, oldest first.

        Args:
            status: only tasks with this status, or with one of these statuses. A word such as ``"failed"`` works too.
            type: only tasks of this task function, task class or type name.
            group: only tasks of this group.
            tree: the id of a task. Only the tasks that `counts` counts for it are listed. Each call reads them all.
            name: only tasks with this name.
            only_held: only unfinished tasks that are held or parked.
            newest_first: whether to reverse the order.
            limit: the most records to return.
            after: the last record of the previous page. Only the tasks that follow it are returned.

        Raises:
            CorruptRecordError: one of the records cannot be read.
            TaskNotFoundError: no task with the id `tree` is stored.
            ValueError: `limit` is below 1, or a word is no status.
        """
        check_limit(limit)
        check_kind(after, StoredTask, "after", "a StoredTask")
        if type is not None:
            type = check_name(type, "type") if isinstance(type, str) else self._engine.registry.name_of(type)  # noqa: A001
        wanted = TaskFilter(
            _statuses(status),
            type,
            None if group is None else check_name(group, "group"),
            label(name) or name,
            only_held,
        )
        self._engine.binding.bind()
        if tree is not None:
            return await self._engine.queries.get_tree(
                check_name(tree, "tree"), wanted, newest_first=newest_first, limit=limit, after=after
            )
        return await self._engine.queries.get_tasks(
            wanted, newest_first=newest_first, limit=limit, after=after
        )

    async def find_tasks(self, text: str, *, limit: int = 10) -> list[StoredTask]:
        """Find tasks by their id, their name or the end of their id, and return their records, newest first.

        The first of these three searches that finds a task gives the result. The end of an id tells tasks apart better
        than its beginning, which is the time.

        Args:
            text: an id, a name, or the end of an id.
            limit: the most records to return.
        """
        check_count(limit, "limit", at_least=1)
        if task := await self.get_task(check_name(text, "text")):
            return [task]
        if named := await self.get_tasks(name=text, newest_first=True, limit=limit):
            return named
        ids = self._engine.storage.get_ids_ending(text, limit)
        return (await self._engine.queries.records_of(ids, limit))[::-1]

    async def dependents(self, task_id: str, *, limit: int | None = None) -> list[StoredTask]:
        """Return the records of the tasks that depend directly on a task, oldest first.

        Args:
            task_id: the id of the task.
            limit: the most records to return. If there are more dependents, those returned need not be the oldest.
        """
        check_name(task_id, "task_id")
        check_limit(limit)
        self._engine.binding.bind()
        return await self._engine.queries.records_of(self._engine.storage.get_dependent_ids([task_id]), limit)

    async def counts(self, *, group: str | None = None, tree: str | None = None) -> StatusCounts:
        """Return a dict of how many tasks have each `TaskStatus`. Each is a key, and ``counts["failed"]`` works too.

        Args:
            group: counts only the tasks of this group.
            tree: the id of a task. Only that task and the tasks whose outputs it needs are counted, at any depth. For a
                tree of more than 10,000 tasks, an answer may be reused for twenty times as long as it took to read.

        Raises:
            TaskNotFoundError: no task with the id `tree` is stored.
            TypeError: both `group` and `tree` are given.
        """
        if group is not None and tree is not None:
            raise TypeError("give group= or tree=, not both")
        self._engine.binding.bind()
        if tree is not None:
            return await self._engine.writer.read(self._engine.tree_counts.of(check_name(tree, "tree")))
        if group is None:
            return await self._engine.writer.read(self._engine.storage.count_by_status())
        return await self._engine.writer.read(self._engine.storage.count_group(check_name(group, "group")))

    async def groups(self, *, limit: int = 100, after: str | None = None) -> list[str]:
        """Return the sorted names of the groups that have a stored task.

        Args:
            limit: the most names to return.
            after: the last name of the previous page.
        """
        check_count(limit, "limit", at_least=1)
        self._engine.binding.bind()
        start = None if after is None else check_name(after, "after")
        return await self._engine.writer.read(self._engine.storage.get_groups(limit, start))

    async def dead_letters(
        self,
        *,
        limit: int = 100,
        after: DeadLetter | None = None,
        reason: DeadReason | None = None,
    ) -> list[DeadLetter]:
        """Return the failed and expired tasks, each with the reason, oldest first.

        A task that is outdated by a newer call with `replace` or `in_order` is left out, because it cannot be retried.
        So is a task that has failed because of it. `get_tasks` lists them. A task that stops its group is
        always listed.

        Args:
            limit: the most entries to return.
            after: the last entry of the previous page.
            reason: only dead letters with this reason.

        Returns:
            One page of entries. Only the last page has fewer than `limit`.

        Raises:
            CorruptRecordError: one of the records cannot be read.
            ValueError: `limit` is below 1.
        """
        check_count(limit, "limit", at_least=1)
        check_kind(after, DeadLetter, "after", "a DeadLetter")
        check_kind(reason, DeadReason, "reason", "a DeadReason")
        self._engine.binding.bind()
        tx = Transaction(self._engine.storage, self._engine.clock.now())
        return await self._engine.writer.read(dead_letters(self._engine.queries, tx, limit, after, reason))

    async def progress(self) -> dict[str, ProgressReport]:
        """Return the latest progress reports of the running tasks, by id. It works from any process."""
        self._engine.binding.bind()
        return await self._engine.dispatcher.progress()

    def progress_of(self, task_id: str) -> ProgressReport | None:
        """Return the latest known progress report of a task's current attempt, or None.

        This method never waits. If another process is the consumer, it asks that process, and returns the answer to an
        earlier call. `progress` waits for a fresh answer.
        """
        check_name(task_id, "task_id")
        if self._engine.status.is_started or self._engine.storage.consumer_mailbox is None or self.is_closed:
            return consumer.progress.find(task_id) if (consumer := self._engine.consumer_if_made) else None
        return self._engine.dispatcher.progress_of(task_id)

    async def consumer(self) -> Consumer | None:
        """Return which process runs the tasks, which may be this one.

        The result is None if there is no such process, or if the storage cannot tell.
        """
        self._engine.binding.bind()
        mailbox = self._engine.storage.consumer_mailbox
        return None if mailbox is None else await self._engine.writer.read(mailbox.consumer())

    async def health(self) -> QueueHealth:
        """Return the queue's state and load, as a `QueueHealth`.

        This also works while the storage fails, and the counts of tasks are then None. On SQLite, other calls wait
        while the unfinished tasks are counted.
        """
        self._engine.binding.bind()
        return await whole_health(self._engine, await self._engine.dispatcher.ask(Health()))

    async def explain(self, task_id: str) -> Explanation:
        """Return why a task is not running, or how it ended.

        A change that happens during the call may be missing from the answer.

        Args:
            task_id: the id of the task.

        Returns:
            An `Explanation`, which has the reasons as data. Print it to get a sentence. Its `short` is for a label.

        Raises:
            TaskNotFoundError: no task with this id is stored.
            CorruptRecordError: the record cannot be read.
        """
        check_name(task_id, "task_id")
        self._engine.binding.bind()
        reply = await self._engine.dispatcher.ask(Explain(task_id))
        return await explain_with(reply, self._engine, explain, task_id)

    async def explain_group(self, group: str) -> GroupExplanation:
        """Return how far a group has come, and what its unfinished tasks wait for.

        This reads every task of the group.

        Args:
            group: the name of the group.

        Returns:
            A `GroupExplanation`, with counts and with the explanations of the first unfinished tasks. Print it to get a
            sentence, which does not name the group.
        """
        check_name(group, "group")
        self._engine.binding.bind()
        reply = await self._engine.dispatcher.ask(ExplainGroup(group))
        return await explain_with(reply, self._engine, explain_group, group)

    @property
    def run_state(self) -> RunState:
        """What the queue is doing."""
        return self._engine.status.state

    @property
    def is_closed(self) -> bool:
        """Whether `close` has ended the queue."""
        return self._engine.status.is_closed

    @property
    def background_timers(self) -> list[TimerHandle]:
        """The queue's housekeeping timers, for test tools that move the clock. A `BlockingQueue` lacks this."""
        if (consumer := self._engine.consumer_if_made) is None:
            return []
        polls = (consumer.timers.poll_timer, consumer.lifecycle.standby.timer)
        return [*consumer.lifecycle.retention.timers, *filter(None, polls)]

    @property
    def concurrency_decisions(self) -> list[ConcurrencyDecision]:
        """The last 100 changes that an `AdaptiveConcurrency` has made, oldest first."""
        tuner = consumer.slots.tuner if (consumer := self._engine.consumer_if_made) else None
        return [] if tuner is None else list(tuner.decisions)

    # Shared by the methods

    async def _open_own_storage(self) -> None:
        if self._own_storage is not None and not self._own_storage.is_open:
            self._engine.begin_call()
            await self._own_storage.open()

    def _accept(self, run_in: RunIn, task_type: TaskType) -> None:
        self._engine.accept_type(task_type, None if task_type.handler is None else self._place_for(run_in))

    def _place_for(self, run_in: RunIn) -> RunnerBase | None:
        if isinstance(run_in, RunnerBase):
            return run_in
        if run_in == "thread":
            return None
        if run_in == "process":
            from durable_queue._processes.pool import ProcessRunner  # noqa: PLC0415 - `start` must not load it

            pools = (one for one in self._engine.consumer.runners.all if isinstance(one, ProcessRunner))
            options = self._engine.options
            return next(pools, None) or ProcessRunner(
                options.max_tasks_per_process, options.process_initializer
            )
        raise ValueError('run_in must be "thread", "process" or a durable_queue.dask.DaskRunner')

    def _type_names(self, types: Collection[_Kind]) -> list[str]:
        check_kind(types, Collection, "types", "a list of classes or type names")
        if isinstance(types, str):
            raise TypeError("types must be a list of classes or type names, not one string")
        return [self._engine.registry.name_of(kind) for kind in types]

    def _enqueue(self, nodes: Sequence[Node], *, warns: bool = False) -> Awaitable[dict[str, str]]:
        return enqueue(nodes, self._engine, warns=warns)

    async def _call[T](self, operation: Operation[T]) -> T:
        return await self._engine.dispatcher.call(operation, self._engine.begin_call)


def completions_of(engine: Engine, task_ids: Iterable[str], timeout: Duration | None) -> Completions:
    """Check the arguments of `as_completed`, and return the wait that serves it in either kind of queue."""

    def check() -> None:
        engine.check_can_wait("as_completed")
        engine.begin_call()

    _check_many(task_ids)
    timeout = check_optional_delay(timeout, "timeout")
    ids = [check_name(task_id, "task_id") for task_id in task_ids]
    return Completions(
        ids, timeout, clock=engine.clock, waits=engine.waits, writer=engine.writer, check=check
    )


def _check_many(task_ids: object) -> None:
    if isinstance(task_ids, str | Mapping):
        raise TypeError(
            "task_ids must be a list of ids; for one use wait, and of a graph's ids their .values()"
        )


def _schedule_of(run: StoredTask, rule: ScheduleRule) -> Schedule:
    return Schedule(rule=rule, next_at=run.next_attempt_at, task_type=run.type, task_id=run.id, held=run.held)


def _statuses(status: TaskStatus | str | Collection[TaskStatus | str] | None) -> frozenset[TaskStatus]:
    if status is None:
        return frozenset(TaskStatus)
    several = list(status) if isinstance(status, Collection) and not isinstance(status, str) else [status]
    for one in several:
        if not isinstance(one, TaskStatus | str):
            raise TypeError(f"status must be a TaskStatus or its word, not {type(one).__name__}")
        if not isinstance(one, TaskStatus) and one not in (words := [known.value for known in TaskStatus]):
            raise ValueError(f"there is no status {one!r}; use one of {', '.join(map(repr, words))}")
    return frozenset(one for one in TaskStatus if one in several)


# A test may make its first queue inside a patch.
load_rest_before_patches()
