"""`DurableQueue`: every public method. A method checks its arguments and hands over to the engine.

What few scripts use is imported by the method that needs it, because a script pays for each module at every start.
Annotations name such classes through the package, which loads them when `typing.get_type_hints` asks.
"""

# ruff: noqa: PLC0415 - see above

from __future__ import annotations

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
from datetime import UTC, datetime, timedelta
from functools import partial
from types import ModuleType, TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self, TypeAlias, TypeVar, Unpack, overload

import cattrs

import durable_queue
from durable_queue._boundary import check_storage
from durable_queue._core import scheduling
from durable_queue._core.failures import failure_of
from durable_queue._core.operations import purgeable
from durable_queue._engine.attempts.context import TaskContext
from durable_queue._engine.attempts.middleware import Middleware, checked_middleware
from durable_queue._engine.attempts.runner import Runner
from durable_queue._engine.calls.completions import Completions
from durable_queue._engine.calls.enqueue import (
    FIRST,
    chained_nodes,
    enqueue,
    listed_nodes,
    one_node,
    run_factory,
)
from durable_queue._engine.calls.failed import failed_error
from durable_queue._engine.calls.operation_base import Operation
from durable_queue._engine.calls.register import (
    RegisterOptions,
    handler_decorator,
    task_functions,
    with_declared_options,
)
from durable_queue._engine.calls.register import RunIn as RunIn
from durable_queue._engine.calls.schedules import schedule_function
from durable_queue._engine.drafting import Node
from durable_queue._engine.engine import Engine
from durable_queue._engine.hooks import Hooks
from durable_queue._engine.loop.parts import Options
from durable_queue._engine.migration import Migrate
from durable_queue._engine.outcome_settings import OutcomeSettings
from durable_queue._engine.subscriptions import Subscription
from durable_queue._engine.task_type import ErrorGates, TaskType
from durable_queue._options import EnqueueOptions, SharedOptions, label
from durable_queue._register_options import FIRST_VERSION
from durable_queue._util.checks import (
    check_choice,
    check_count,
    check_delay,
    check_function,
    check_id_or_group,
    check_kind,
    check_name,
    check_optional_delay,
    check_plain,
    instant_before,
)
from durable_queue._util.facts import facts_text
from durable_queue._util.frames import public_coroutines_without_our_frames, without_our_frames
from durable_queue.calls import Call, TaskId
from durable_queue.clock import Duration, QueueClock, SystemQueueClock, TimerHandle
from durable_queue.errors import (
    HandOffError,
    QueueStateError,
)
from durable_queue.events import QueueEvent
from durable_queue.functions import TaskFunction
from durable_queue.gates import ManualGate
from durable_queue.graph import TaskGraph, graph_nodes
from durable_queue.health import Consumer, ProgressReport, QueueHealth
from durable_queue.health import DrainResult as DrainResult
from durable_queue.health import RunState as RunState
from durable_queue.letters import DeadLetter, DeadReason, ReplayResult
from durable_queue.retry import RetryPolicy
from durable_queue.schedules import Schedule, ScheduleRule
from durable_queue.serialization import Task
from durable_queue.serialization._codec import write_result
from durable_queue.serialization._untyped import annotation_for
from durable_queue.storage import QueueStorage, TaskFilter, check_limit
from durable_queue.tasks import StoredTask, TaskStatus

if TYPE_CHECKING:
    from durable_queue.encryption import Keys

__all__ = ["DrainResult", "DurableQueue", "RunState"]

_Task = TypeVar("_Task", bound=Task)
_Event = TypeVar("_Event", bound=QueueEvent)
_T = TypeVar("_T")
_Kind: TypeAlias = str | type | TaskFunction[..., Any, Any]

MAX_SLOTS = 1_000_000
"""The upper bound of `max_concurrent_tasks`."""

MAX_FAILURE_HISTORY = 100
"""The upper bound of `failure_history`: a failure takes about 4 kB, rewritten at every change of its task."""

_NEVER = datetime.max.replace(tzinfo=UTC)


@public_coroutines_without_our_frames
class DurableQueue:
    """A persistent queue of tasks with dependencies, consumed in the event loop of one process.

    The queue is bound to the event loop that first uses it, until it is stopped. A call from another loop raises;
    from another thread, use `asyncio.run_coroutine_threadsafe`. ``async with`` starts the queue and closes it.

    One queue at a time consumes a storage. On SQLite and PostgreSQL, other processes send that queue their calls that
    change stored tasks, and get the same answers and errors. `explain`, `health` and `progress` ask it too.

    Args:
        storage: where tasks are stored; the caller owns it and closes it after the queue.
        tasks: task functions to register, each with the options of its `task`. A module, alone or in the list, stands
            for the task functions that it defines or imports.
        clock: the source of time; the system clock by default.
        max_concurrent_tasks: how many handlers run at once; an `AdaptiveConcurrency` lets the queue choose.
        storage_retry_delay: how long the worker waits before it retries a failed storage call.
        random_fraction: returns floats in [0, 1) for jitter.
        id_generator: returns ids for new tasks; they must never repeat. Random ones by default.
        max_interruptions: how many crashes a task may be interrupted by; the next one fails it whatever its policy.
            None for no bound.
        converter: the cattrs converter for payloads and results; `durable_queue.serialization.make_converter` makes
            one to add to.
        stop_grace: the `grace` of the stop at the end of ``async with``.
        retention: how long completed tasks are kept before the queue purges them; None keeps them
            for ever. A task stays as long as one that depends on it can still run or be retried.
        on_unknown_type: what happens to a task whose type has no handler here: with "hold" it waits for a program that
            has one, with "fail" it fails. By default it waits when the type is not registered, and fails when it is.
        failure_history: how many failures a task keeps on its record, at most 100.
        rerun_interrupted: whether an interruption by a crash uses up no attempt, for every task class whose
            `register` does not set the option.
        standby: whether `start` makes this queue a standby where another one consumes the storage, instead of raising.
            It takes over within two seconds after that one has gone.
        middleware: functions that take a `TaskContext` and return a context manager, which is entered around the
            handler, wherever that runs; the first is outermost. It sees the handler's exception and cannot suppress
            it; its own fails the attempt. An asynchronous one serves only coroutine handlers.
        capture: called by `enqueue` and its siblings in the caller's context; returns metadata for their tasks, or
            None.
        encryption: the `durable_queue.encryption.Keys` with which payloads, results, metadata and the texts of errors
            are stored. The queue's own reads return plain records.
        gates: gates by name, which are added before the `tasks` are registered; see `add_gate`.
        log_tracebacks: whether each failed attempt is logged with the text and the traceback of its error. They may
            hold secrets, and are logged even if the queue has encryption keys.

    Raises:
        TypeError: an argument has the wrong type.
        ValueError: an argument has an impossible value.
    """

    def __init__(
        self,
        storage: QueueStorage,
        *,
        # mypy takes a list of different functions for a list of objects.
        tasks: Iterable[object] | ModuleType = (),
        clock: QueueClock | None = None,
        max_concurrent_tasks: int | durable_queue.AdaptiveConcurrency = 1,
        storage_retry_delay: Duration = timedelta(seconds=1),
        random_fraction: Callable[[], float] | None = None,
        id_generator: Callable[[], str] | None = None,
        max_interruptions: int | None = 3,
        converter: cattrs.Converter | None = None,
        stop_grace: Duration | None = None,
        retention: Duration | None = None,
        on_unknown_type: Literal["fail", "hold"] | None = None,
        failure_history: int = 0,
        rerun_interrupted: bool = False,
        standby: bool = False,
        middleware: Iterable[Middleware] = (),
        capture: Callable[[], Mapping[str, str] | None] | None = None,
        encryption: Keys | None = None,
        gates: Mapping[str, ManualGate] | None = None,
        log_tracebacks: bool = False,
    ) -> None:
        check_storage(storage)
        check_kind(clock, QueueClock, "clock", "a QueueClock")
        check_kind(converter, cattrs.BaseConverter, "converter", "a cattrs converter")
        check_function(random_fraction, "random_fraction")
        check_function(id_generator, "id_generator")
        check_plain(capture, "capture")
        # An int is tested first, so that it does not load the other class.
        if type(max_concurrent_tasks) is int or not isinstance(
            max_concurrent_tasks, durable_queue.AdaptiveConcurrency
        ):
            check_count(max_concurrent_tasks, "max_concurrent_tasks", at_least=1, at_most=MAX_SLOTS)
        if max_interruptions is not None:
            check_count(max_interruptions, "max_interruptions", at_least=0)
        storage_retry_delay = check_delay(storage_retry_delay, "storage_retry_delay")
        if on_unknown_type not in (None, "fail", "hold"):
            raise ValueError('on_unknown_type must be "fail" or "hold"')
        check_kind(rerun_interrupted, bool, "rerun_interrupted", "a bool")
        check_kind(log_tracebacks, bool, "log_tracebacks", "a bool")
        check_kind(standby, bool, "standby", "a bool")
        check_count(failure_history, "failure_history", at_least=0, at_most=MAX_FAILURE_HISTORY)
        options = Options(
            retention=check_optional_delay(retention, "retention"),
            stop_grace=check_optional_delay(stop_grace, "stop_grace"),
            clock=clock or SystemQueueClock(),
            hooks=Hooks(checked_middleware(middleware), capture),
            settings=OutcomeSettings(failure_history, random_fraction),
            encryption=encryption,
            converter=converter,
            id_generator=id_generator,
            max_concurrent_tasks=max_concurrent_tasks,
            max_interruptions=max_interruptions,
            on_unknown_type=on_unknown_type,
            rerun_interrupted=rerun_interrupted,
            storage_retry_delay=storage_retry_delay,
            standby=standby,
            log_tracebacks=log_tracebacks,
        )
        self._load_ahead()
        self._engine = Engine(storage, options, owner=self)
        check_kind(gates, Mapping, "gates", "a dict of gates by name")
        with without_our_frames:
            for name, gate in (gates or {}).items():
                self.add_gate(name, gate)
            for function in task_functions(tasks):
                self.register(function)

    def __repr__(self) -> str:
        state = "closed" if self._engine.status.is_closed else self.run_state.value
        return f"<DurableQueue {state}, {len(self._engine.slots.attempts)} running>"

    # Types and limits

    @with_declared_options
    def register(
        self,
        task_class: type[_Task] | TaskFunction[..., Any, Any],
        handler: Callable[[_Task, TaskContext], object] | None = None,
        *,
        type: str | None = None,
        retries: int | None = None,
        retry_policy: RetryPolicy | None = None,
        retry_if: Callable[[BaseException], bool] | None = None,
        retry_delay: Callable[[BaseException], Duration | None] | None = None,
        timeout: Duration | None = None,
        rerun_interrupted: bool | None = None,
        max_concurrent: int | None = None,
        rate_limit: durable_queue.RateLimit | None = None,
        limit_by: Callable[..., object] | None = None,
        requires: Collection[str] = (),
        defer_on: ErrorGates | None = None,
        version: int = FIRST_VERSION,
        migrate: Migrate | None = None,
        replace: bool = False,
        run_in: RunIn = "thread",
        cache: bool | Literal["arguments"] = False,
    ) -> None:
        """Register a task function, or a task class with its handler.

        Args:
            task_class: a function from `task`, whose options count unless they are given here. Or an attrs class, a
                dataclass or a pydantic model, whose fields are the payload.
            handler: for a class, ``async def handler(task, context)``, or a plain function of the same form, which is
                run in a thread. Without one, tasks of the class can only be enqueued here.
            type: the stored type name; by default the name of the function, or the ``task_type`` attribute of the
                class. When you rename a function whose tasks are stored, give its earlier name here.
            retries: how many attempts may follow the first, after waits that double from a second up to five minutes,
                with jitter. None by default.
            retry_policy: instead of `retries`, any other policy for tasks that are enqueued without one.
            retry_if: whether an error may be retried; by default every error.
            retry_delay: how long to wait after an error, or None to use the delay of the policy.
            timeout: how long an attempt may take.
            rerun_interrupted: whether an interruption by a crash uses up no attempt; by default True for a function,
                and the queue's setting for a class.
            max_concurrent: how many tasks of this type run at once, within the queue's own bound.
            rate_limit: how often they may start; see `add_rate_limit` for one that several types share.
            limit_by: makes `max_concurrent` and `rate_limit` count for each key. It gets the task instance, or those
                arguments of the function that it names, with their defaults. It returns any value that can be stored,
                or None for no limit. Tasks for which it fails share one count.
            requires: the names of the gates that must be open for a start; see `add_gate`.
            defer_on: maps exception classes to gates. Such an error closes the gate, the task waits for it to open,
                and the attempt does not count.
            version: the version of the payload, counted from 1; tasks are stored with it. A task of a newer version
                waits for a program that knows it. With `cache`, another version also makes every call run again,
                and giving one turns off the warnings about globals, modules and files that are not compared.
            migrate: ``migrate(payload, version)`` takes the payload of an older task, a dict of its own, and returns
                that of version + 1. It is called before each attempt, once for each missing version; if it
                raises, the task fails. Without it older payloads are decoded as they are.
            replace: whether this class, handler and options take the place of those that are registered with the same
                type name, as when a cell of a notebook is run again. Running tasks keep the old ones.
            run_in: where a plain function runs: in a "thread", in a "process" of a pool, or on the cluster of a
                `durable_queue.dask.DaskRunner`.
            cache: True declares that the result of a function depends only on its code, its arguments and its files.
                A call is then skipped if it has returned before, and none of these has changed. The files are each
                `Path` among the arguments and in the result, so return each file that the function writes. The code
                includes the functions, classes and plain globals that it uses from your own modules. With
                ``"arguments"``, code and globals do not count: increase `version` when the results are out of date.

        Raises:
            DuplicateTaskTypeError: the type name is registered already and `replace` is false, or the class is
                registered under another name.
            QueueClosedError: the queue is closed.
            TypeError: it is no task class or function, has no type name, or has a type that cannot be stored.
            ValueError: an option has an impossible value, there is no gate of that name, or a rate limit has the
                name of the type already.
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
            replace=replace,
            accept=partial(self._accept, run_in),
        )
        self._engine.note_registered()

    def handler(
        self, task_class: type[_Task], **options: Unpack[RegisterOptions]
    ) -> Callable[[Callable[[_Task, TaskContext], _T]], Callable[[_Task, TaskContext], _T]]:
        """Register the decorated function; the options are those of `register`."""
        return handler_decorator(self.register, task_class, options)

    def add_rate_limit(
        self,
        name: str,
        limit: durable_queue.RateLimit,
        *,
        types: Collection[_Kind] | None = None,
        key_of: Callable[[Any], Hashable] | None = None,
    ) -> None:
        """Limit how often tasks of several types start, in total or per key.

        Every attempt counts. A task that has to wait keeps its place, and other types are not held up by it. Within a
        type, a claim looks past at least 500 tasks whose keys have to wait; a task behind more may wait with them.

        Args:
            name: its name in explanations.
            limit: the number of starts per period.
            types: the functions, classes or type names that it is for; every type by default.
            key_of: returns the key of a task, such as ``lambda task: task.host``, where the attributes are a
                function's arguments; one shared count by default.

        Raises:
            ValueError: the name is taken or invalid.
            TypeError: an argument has the wrong type.
        """
        self._engine.check_open()
        check_name(name, "name")
        if not isinstance(limit, durable_queue.RateLimit):
            raise TypeError(f"limit must be a RateLimit, not {type(limit).__name__}")
        check_plain(key_of, "key_of")
        names = None if types is None else self._type_names(types)
        self._engine.limiter.add_rate(name, limit, names, key_of)

    def add_concurrency_limit(self, name: str, limit: int, *, types: Collection[_Kind]) -> None:
        """Limit how many tasks of several types run at once, for a resource that they share, such as a GPU.

        Args:
            name: its name in explanations.
            limit: how many run at once.
            types: the functions, classes or type names that it is for; a type may be under several limits.

        Raises:
            ValueError: the name is taken or invalid, or `limit` is below 1.
            TypeError: an argument has the wrong type.
        """
        self._engine.check_open()
        check_count(limit, "limit", at_least=1)
        self._engine.limiter.add_limit(check_name(name, "name"), limit, self._type_names(types))

    def add_gate(self, name: str, gate: ManualGate) -> None:
        """Add a gate: an external condition that types can require. Call this before registering those types.

        Args:
            name: what `requires` and `defer_on` of `register` call it.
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
    async def enqueue(self, task: Call[_T], **options: Unpack[EnqueueOptions]) -> TaskId[_T]: ...
    @overload
    async def enqueue(self, task: Task, **options: Unpack[EnqueueOptions]) -> str: ...
    async def enqueue(self, task: Task | Call[Any], **options: Unpack[EnqueueOptions]) -> str:
        """Store a task; it starts no earlier than `start`, its time, and the end of its dependencies.

        Args:
            task: a call of a registered function, or an instance of a registered class. The calls whose outputs it
                takes are stored with it, and have its group, priority and metadata under their own.
            options: they go before those of the call. Any of

                * ``key``: while a task of this type and key is stored, in any status, its id is returned and nothing
                  is stored. It makes the call safe to repeat, from any process.
                * ``retry_policy``: the type's by default.
                * ``deduplication_key``: while a task with this key is active its id is returned and nothing is
                  stored.
                * ``deduplicate_running``: False for a task that handles what changes while the one with its key runs:
                  a new one is then stored, which starts after that one has ended, however it ends.
                * ``idempotency_key``: handed to the handler; the task's id by default.
                * ``priority``: higher starts first; a signed 32-bit integer, 0 by default.
                * ``depends_on``: ids of tasks that must end first.
                * ``on_dependency_failure``: what to do when one of them does not complete; cancel by default.
                * ``group``: a name to list and cancel by.
                * ``name``: a label for people, cut at 200 characters; the library never logs it.
                * ``run_at`` or ``delay``: the earliest start, as an aware datetime or from now; a delay is
                  at most 365 days.
                * ``expires_at`` or ``expires_in``: when to cancel it if it has not started.
                * ``metadata``: strings by name, for the handler and the middleware; with what `capture` returns, at
                  most 8 kB of JSON.

        Returns:
            The task's id, once it is durably stored; that of the task that holds the key if there is one.

        Raises:
            UnknownTaskTypeError: the function or class is not registered.
            PayloadError: the task cannot be stored as JSON and come back equal.
            NotImplementedError: the storage lacks the `Capability` for its `output_or` or its metadata.
            TaskNotFoundError: a dependency is not stored.
            TaskAlreadyExistsError: the queue's `id_generator` gave an id that is taken.
            EncryptionError: the storage is encrypted with other keys than this queue has.
            TypeError: an option is unknown or has the wrong type.
            ValueError: an option has an impossible value.
            QueueClosedError: the queue is closed.
            QueueStateError: the call comes from another event loop.
        """
        ids = await self._enqueue(one_node(task, options))
        return ids[FIRST]

    @overload
    async def enqueue_all(
        self, tasks: Iterable[Call[_T]], **options: Unpack[SharedOptions]
    ) -> list[TaskId[_T]]: ...
    @overload
    async def enqueue_all(
        self, tasks: Iterable[Task | Call[Any]], **options: Unpack[SharedOptions]
    ) -> list[str]: ...
    async def enqueue_all(
        self, tasks: Iterable[Task | Call[Any]], **options: Unpack[SharedOptions]
    ) -> list[Any]:
        """Store several independent tasks with the same options, all or none.

        Args:
            tasks: calls or task instances.
            options: those of `enqueue` except the keys.

        Returns:
            Their ids, in order.

        Raises:
            Exception: as for `enqueue`; nothing is stored then.
        """
        ids = await self._enqueue(listed_nodes(tasks, options))
        return list(ids.values())

    async def enqueue_chain(
        self, tasks: Iterable[Task | Call[Any]], **options: Unpack[SharedOptions]
    ) -> list[str]:
        """Store several tasks of which each depends on the one before, all or none.

        Args:
            tasks: calls or task instances, the first to run first.
            options: those of `enqueue` except the keys; `depends_on`, `run_at` and `delay` apply to the first task,
                the others to all.

        Returns:
            Their ids, in order.

        Raises:
            Exception: as for `enqueue`; nothing is stored then.
        """
        ids = await self._enqueue(chained_nodes(tasks, options))
        return list(ids.values())

    async def enqueue_graph(
        self, graph: TaskGraph, *, key: str | None = None, group: str | None = None
    ) -> dict[str, str]:
        """Store a graph of tasks, all or none.

        Args:
            graph: the tasks.
            key: makes the call safe to repeat, from any process. The ids are made from it and the names of the nodes,
                which all need one; while any of those tasks is stored, the call stores nothing.
            group: the group of the nodes that have none.

        Returns:
            The id of each node by its name; for a node that was deduplicated by an active task with the same key, that
            task's id.

        Raises:
            DependencyCycleError: nodes depend on each other in a cycle; `cycle` names them.
            Exception: as for `enqueue`; nothing is stored then.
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
    ) -> Schedule:
        """Create or update a recurring task. It is stored, and the call is safe to repeat at each start.

        The next run of an existing schedule keeps its time if `every`, `cron` and `timezone` are unchanged. Missed
        runs are coalesced into one.

        Args:
            name: identifies the schedule, at most 500 characters.
            task: a call without outputs or a key, or a task instance, for all runs; or a plain function that returns
                one for the planned time of a run, an aware datetime in UTC. It is called when the previous run starts,
                possibly more than once, and must be fast.
            every: the time from one planned run to the next; the first is planned that long from now.
            cron: or a cron expression of five fields, for example ``"0 3 * * *"`` for 03:00 every day. It needs
                the extra ``durable-queue[cron]``.
            timezone: the time zone of `cron`: a name like ``"Europe/Berlin"``, or ``"local"`` for this
                computer's; UTC by default.
            retry_policy: of each run; the type's by default.
            priority: of each run.
            expires_in: how long after its planned time a run is cancelled if it has not started; the schedule goes on.

        Returns:
            The schedule, with its next time.

        Raises:
            ImportError: `cron` needs a package that is not installed; the message says how to install it.
            UnknownTaskTypeError: the function or the class of the task is not registered.
            PayloadError: the task cannot be stored as JSON.
            TypeError: an argument has the wrong type.
            ValueError: an argument has an impossible value, or not exactly one of `every` and `cron` is given.
            QueueInUseError: another queue consumes the storage and cannot be asked. A function cannot be sent there,
                so only a standby may pass one, for a schedule that the consumer has with the same times.
        """
        from durable_queue._engine.calls.operations import SetSchedule

        self._engine.begin_call()
        check_name(name, "name")
        check_kind(cron, str, "cron", "a string")
        check_kind(timezone, str, "timezone", "the name of a time zone")
        expires_in = check_optional_delay(expires_in, "expires_in")
        if timezone is not None and cron is None:
            raise ValueError("timezone= says how cron= is read; every= needs none")
        rule = ScheduleRule(name=name, every=every, cron=cron, timezone=timezone or "UTC")
        # Validate the rule now: `set_up` does not evaluate it when the stored time is kept.
        rule.next_after(self._engine.clock.now())
        options = {"retry_policy": retry_policy} | ({} if priority == 0 else {"priority": priority})
        factory = run_factory(self._engine.drafter, task, options)
        self._engine.undeclared.note_declared(name)
        if isinstance(factory, StoredTask):
            return _schedule_of(await self._call(SetSchedule(rule, factory, expires_in)), rule)
        run = await schedule_function(self._engine, self._engine.dispatcher, rule, factory, expires_in)
        return _schedule_of(run, rule)

    async def unschedule(self, name: str) -> bool:
        """Remove a schedule and cancel its next run; a run that has started continues.

        Returns:
            Whether there was a schedule with this name.

        Raises:
            QueueInUseError: another queue consumes the storage and cannot be asked.
        """
        from durable_queue._engine.calls.operations import Unschedule

        check_name(name, "name")
        return await self._call(Unschedule(name))

    async def schedules(self) -> list[Schedule]:
        """Return the schedules, the one that runs next first.

        Raises:
            CorruptRecordError: the next run of one cannot be read.
        """
        members = await self.get_tasks(status=TaskStatus.PENDING, group=scheduling.GROUP)
        listed = {rule.name: _schedule_of(run, rule) for rule, run in scheduling.next_runs(members)}
        return sorted(listed.values(), key=lambda one: (one.next_at or _NEVER, one.name))

    # Start and stop

    async def start(self, *, paused: bool = False) -> None:
        """Recover interrupted tasks, then start running tasks.

        With ``standby=True`` it tries for ten seconds while the storage's server is unreachable or has no connection
        to spare.

        Args:
            paused: recover and wait for `resume`.

        Raises:
            QueueStateError: the queue is not idle.
            QueueInUseError: another live queue consumes this storage, and `standby` is not set.
            EncryptionError: this queue lacks a key that stored tasks may have.
            Exception: what the storage raised; the queue stays idle and can be started again.
        """
        self._engine.begin_call()
        await self._engine.lifecycle.start(paused=paused)

    async def pause(self) -> None:
        """Stop starting tasks, and return once no start can follow. Running handlers and expiry continue."""
        self._engine.begin_call()
        await self._engine.lifecycle.pause()

    async def resume(self) -> None:
        """Start tasks again after `pause`."""
        self._engine.begin_call()
        self._engine.lifecycle.resume()

    async def stop(self, *, grace: Duration | None = None) -> list[str]:
        """Wait for running handlers and return to idle; in any state, any number of times.

        Args:
            grace: how long to wait before coroutines are cancelled and threads are asked to stop; None waits as long
                as they take. A task whose handler ends because of that is requeued, and the attempt does not count. A
                second stop may shorten the grace.

        Returns:
            The ids of tasks that were interrupted; those whose handler would not end or whose record could not be
            written are recovered at the next start.

        Raises:
            QueueStateError: called from inside a handler of this queue.
        """
        self._engine.check_can_wait("stop")
        return await self._engine.lifecycle.stop(check_optional_delay(grace, "grace"))

    async def close(self, *, grace: Duration | None = None) -> None:
        """Stop, then end the event streams; the storage stays open.

        Until the stop is over, running handlers can still use the queue. Afterwards only the reads, `stop` and `close`
        do not raise QueueClosedError.

        Args:
            grace: as for `stop`.

        Raises:
            QueueStateError: called from inside a handler of this queue.
        """
        self._engine.check_can_wait("close")
        await self._engine.lifecycle.close(check_optional_delay(grace, "grace"))

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if not self._engine.binding.is_forked:
            await self.close(grace=self._engine.options.stop_grace)

    # Wait

    async def drain(
        self, *, within: Duration = timedelta(0), timeout: Duration | None = None, retries: bool = False
    ) -> DrainResult:
        """Wait until no handler is running and no task is ready.

        Args:
            within: also wait for tasks that become ready within this time.
            timeout: how long to wait at most; None for as long as it takes.
            retries: also wait for tasks that are scheduled for a retry, unless they are held or their gate is closed.

        Returns:
            The remaining tasks: scheduled, waiting, handed-off and held tasks.

        Raises:
            TimeoutError: `timeout` passed first.
            QueueStateError: the queue is not running, was paused or stopped meanwhile, or the call comes from inside
                a handler of this queue.
        """
        self._engine.check_can_wait("drain")
        within = check_delay(within, "within")
        timeout = check_optional_delay(timeout, "timeout")
        self._engine.begin_call()
        return await self._engine.waits.drain(within, timeout, retries=retries)

    async def wait(self, task_id: str, *, timeout: Duration | None = None) -> StoredTask:
        """Wait until a task is terminal; a stop does not end the wait, `close` does.

        Args:
            task_id: the id of the task.
            timeout: how long at most; None for as long as it takes.

        Returns:
            The record of the task at the time it became terminal.

        Raises:
            TaskNotFoundError: the id is not stored, or was deleted meanwhile.
            TimeoutError: `timeout` passed first.
            QueueStateError: the call comes from inside a handler of this queue, or the wait might never end: the queue
                is idle and, on SQLite or PostgreSQL, no process has consumed it for 10 seconds.
            QueueClosedError: the queue was closed meanwhile.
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
        """Wait until several tasks are terminal, however they end.

        Args:
            task_ids: their ids.
            group: instead of ids, a group: its members at the time of the call, oldest first.
            timeout: how long at most for all; None for as long as it takes.

        Returns:
            Their terminal records, in the order given.

        Raises:
            TypeError: neither or both of ids and group are given.
            Exception: as for `wait`.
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
        """Iterate over the records of several tasks as they become terminal, however they end.

        Those that have ended already come first, and an id that is given twice comes once. Leaving the loop early
        ends the wait and leaves the tasks alone.

        Args:
            task_ids: their ids.
            timeout: how long at most for all, counted from this call; None for as long as it takes.

        Returns:
            An iterator for ``async for``.

        Raises:
            Exception: as for `wait`, from the iterator.
        """
        with without_our_frames:
            return completions_of(self._engine, task_ids, timeout).each()

    async def wait_group(self, group: str, *, timeout: Duration | None = None) -> dict[TaskStatus, int]:
        """Wait until no member of a group is active, including those that join it meanwhile.

        Args:
            group: the name of the group.
            timeout: how long at most; None for as long as it takes.

        Returns:
            How many members there are of each status; every status is a key.

        Raises:
            Exception: as for `wait`.
        """
        self._engine.check_can_wait("wait_group")
        check_name(group, "group")
        timeout = check_optional_delay(timeout, "timeout")
        self._engine.begin_call()
        return await self._engine.writer.read(self._engine.waits.wait_group(group, timeout))

    @overload
    async def result(self, task_id: str, *, as_type: type[_T], timeout: Duration | None = None) -> _T: ...
    @overload
    async def result(self, task_id: TaskId[_T], *, timeout: Duration | None = None) -> _T: ...
    @overload
    async def result(self, task_id: str, *, as_type: Any = None, timeout: Duration | None = None) -> Any: ...
    async def result(self, task_id: str, *, as_type: Any = None, timeout: Duration | None = None) -> Any:
        """Wait until a task has completed, and return its result.

        That of a function which is registered here is decoded by its return annotation; any other is a JSON value.

        Args:
            task_id: the id of the task.
            as_type: the type to decode it as instead, such as ``list[Page]``.
            timeout: how long at most; None for as long as it takes.

        Raises:
            TaskFailedError: it has failed or was cancelled; `cause` is the task that failed first.
            PayloadError: the stored result does not fit the type.
            DecryptionError: the task does not decrypt.
            Exception: as for `wait`.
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
    def subscribe(self, *event_types: type[_Event], buffer: int = 1024) -> Subscription[_Event]: ...
    def subscribe(self, *event_types: type[QueueEvent], buffer: int = 1024) -> Subscription[Any]:
        """Return a subscription to the events from now on.

        Args:
            event_types: only these classes and their subclasses; all events without any.
            buffer: how many events may wait for the subscriber before the oldest are dropped and counted.

        Returns:
            A context manager and asynchronous iterator of events.
        """
        return self._engine.notifier.subscribe(event_types, buffer)

    # Change stored tasks

    async def cancel(self, task_id: str, *, force: bool = False) -> bool:
        """Cancel a task and the unfinished tasks of its tree; running ones are asked to stop.

        The tree is reached even if the task itself has ended. A task that something outside still needs goes on.

        Args:
            task_id: the id of the task.
            force: whether to cancel the coroutine of a running handler too.

        Returns:
            True if it is cancelled, or will be unless its handler returns first; False if it has completed or failed.

        Raises:
            TaskNotFoundError: the id is not stored.
            QueueInUseError: another queue consumes the storage and cannot be asked.
        """
        from durable_queue._engine.calls.operations import Cancel

        check_name(task_id, "task_id")
        return await self._call(Cancel(task_id, bool(force)))

    async def cancel_group(self, group: str) -> int:
        """Cancel the members of a group and their trees; dependents outside follow their policy.

        A member that has only inherited the group goes on while something outside needs it.

        Returns:
            How many members it has cancelled or asked to stop.

        Raises:
            QueueInUseError: another queue consumes the storage and cannot be asked.
        """
        from durable_queue._engine.calls.operations import CancelGroup

        check_name(group, "group")
        return await self._call(CancelGroup(group))

    async def retry(
        self,
        task_id: str,
        *,
        retry_policy: RetryPolicy | None = None,
        dependents: bool = False,
        fresh: bool = False,
        causes: bool = False,
    ) -> str:
        """Reopen a failed or cancelled task under the same id, with its attempts reset.

        The next attempt of a task that is postponed or scheduled for a retry starts at once. The inputs and children
        that the task needs and that have not completed are reopened with it. A parent's handler is not called again.
        A task that has never started keeps its `delay` or `run_at`, except that the task with this id starts at once
        if it was cancelled by its id or by its group.

        Args:
            task_id: the id of the task.
            retry_policy: a new policy; the task's own by default.
            dependents: whether to also reopen the dependents that ended because of it, at any depth.
            fresh: whether to forget its steps and children, so that all its work is done again. Children without a
                key are cancelled.
            causes: whether to also reopen the failed and cancelled dependencies that keep it from running, at any
                depth, and all that ended because of them or of it. These keep their retry policies and steps.

        Returns:
            The id.

        Raises:
            TaskNotFoundError: the id is not stored.
            TaskStateError: the task is neither failed, cancelled nor scheduled for a retry, an active task holds its
                key or that of another task to reopen, or a dependency did not complete (with `causes`: is deleted);
                nothing has changed then.
            QueueInUseError: another queue consumes the storage and cannot be asked.
        """
        from durable_queue._engine.calls.operations import Retry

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
        """Reopen every failed or cancelled member of a group; this undoes `cancel_group`.

        The call first waits for running members that were asked to stop. It then reopens all members together, and
        the dependents outside the group that ended because of them. A member is skipped if an active task holds its
        key or a dependency did not complete. A task that has never started keeps its `delay` or `run_at`.

        Args:
            group: the name of the group.
            newer_than: leaves out members that ended longer ago than that, or before that instant.
            retry_policy: a new policy for the members; their own by default.

        Returns:
            How many members were reopened.

        Raises:
            QueueStateError: a member was asked to stop and this queue is not started, or the call comes from inside a
                handler of this queue.
            QueueInUseError: another queue consumes the storage and cannot be asked.
        """
        from durable_queue._engine.calls.operations import RetryGroup

        self._engine.check_can_wait("retry_group")
        check_name(group, "group")
        check_kind(retry_policy, RetryPolicy, "retry_policy", "a RetryPolicy")
        since = instant_before(self._engine.clock.now(), newer_than, "newer_than")
        return await self._call(RetryGroup(group, since, retry_policy))

    async def replay(
        self, task_id: str | None = None, *, reason: DeadReason | None = None, dependents: bool = False
    ) -> ReplayResult:
        """Retry one task, or all dead letters with a given reason.

        As with `retry`, ids and keys are kept, so an effect recorded under the `idempotency_key` is found again.

        Args:
            task_id: the id of the task; anything that `retry` takes.
            reason: or the tasks that are dead letters for this reason now, oldest first, in bounded batches.
            dependents: whether to also reopen the dependents that ended because of them, at any depth.

        Returns:
            How many tasks were replayed. With `reason`, also how many were skipped and why: an active task holds
            their key, or a dependency did not complete.

        Raises:
            TaskNotFoundError: the id is not stored.
            TaskStateError: the one task cannot be replayed.
            TypeError: neither or both of id and reason are given.
            QueueInUseError: another queue consumes the storage and cannot be asked.
            Exception: what the storage raised; the tasks that were replayed before it stay so.
        """
        from durable_queue._engine.calls.operations import Replay

        check_choice(task_id, reason, "reason")
        if reason is not None:
            check_kind(reason, DeadReason, "reason", "a DeadReason")
            return await self._call(Replay(reason, bool(dependents), ReplayResult()))
        await self.retry(task_id or "", dependents=dependents)
        return ReplayResult(replayed=1)

    async def hold(
        self, task_id: str | None = None, *, group: str | None = None, interrupt: bool = False
    ) -> int:
        """Keep a task and its tree from starting until `release`, also after a restart.

        A held task keeps its place and its status, still expires and can be cancelled. What it returns or spawns is
        held with it. A task that something outside still needs is not held.

        Args:
            task_id: the id of the task.
            group: instead of an id, the name of a group: its members and their trees. Tasks that are enqueued into it
                later are not held.
            interrupt: whether to stop running handlers too, as the end of a stop's grace does. Their tasks are requeued
                without using an attempt. By default they go on, and only their next attempt is held. A handler that
                is declared with ``rerun_interrupted=False`` always goes on.

        Returns:
            How many tasks were not held before.

        Raises:
            TaskNotFoundError: the id is not stored.
            TypeError: neither or both are given.
            QueueInUseError: another queue consumes the storage and cannot be asked.
        """
        from durable_queue._engine.calls.operations import Hold

        check_id_or_group(task_id, group)
        return await self._call(Hold(task_id, group, bool(interrupt)))

    async def release(self, task_id: str | None = None, *, group: str | None = None) -> int:
        """Release a task and all that is held with it, even if the task has ended. They keep their place in the order.

        A task below it that was held by its own id stays held.

        Args:
            task_id: the id of the task.
            group: instead of an id, the name of a group: all its members, and what is held with them.

        Returns:
            How many tasks were released.

        Raises:
            TaskNotFoundError: the id is not stored.
            TypeError: neither or both are given.
            QueueInUseError: another queue consumes the storage and cannot be asked.
        """
        from durable_queue._engine.calls.operations import Release

        check_id_or_group(task_id, group)
        return await self._call(Release(task_id, group))

    async def delete(self, task_id: str) -> None:
        """Delete a terminal task that no task waits for or takes the output of.

        Raises:
            TaskNotFoundError: the id is not stored.
            TaskStateError: the task is active or needed.
            QueueInUseError: another queue consumes the storage and cannot be asked.
        """
        from durable_queue._engine.calls.operations import DeleteTask

        check_name(task_id, "task_id")
        await self._call(DeleteTask(task_id))

    async def purge(
        self,
        *,
        statuses: Collection[TaskStatus] = frozenset({TaskStatus.COMPLETED}),
        older_than: Duration | datetime | None = None,
    ) -> int:
        """Delete terminal tasks that no active task depends on, in bounded batches.

        Args:
            statuses: which terminal statuses.
            older_than: only tasks that ended so long ago, or before that instant. Together with completed tasks, the
                entries of the cache that are so old are deleted too.

        Returns:
            How many tasks were deleted.

        Raises:
            ValueError: a status is not terminal.
            QueueInUseError: another queue consumes the storage and cannot be asked.
        """
        from durable_queue._engine.calls.operations import Purge

        not_after = instant_before(self._engine.clock.now(), older_than, "older_than")
        statuses = purgeable(statuses)
        return await self._call(Purge(statuses, not_after)) if statuses else 0

    async def reencrypt(self) -> int:
        """Move all that is stored, plain records too, to the newest key, so that the older keys can go.

        It works in batches, between which tasks run, and can be killed and repeated. From its first batch on, a program
        without the newest key cannot enqueue. Old texts stay in the free pages of a SQLite file until `compact`.

        Returns:
            How many tasks were rewritten.

        Raises:
            QueueStateError: the queue has no `encryption`.
            EncryptionError: it lacks a key that is in use, or the consumer has another newest one.
            DecryptionError: some texts could not be rewritten; all others are, and the older keys are still needed.
            QueueInUseError: another queue consumes the storage and cannot be asked.
        """
        from durable_queue._engine.calls.operations import Reencrypt

        if self._engine.encrypting.layer is None:
            raise QueueStateError("this queue has no keys; make it with encryption=Keys([newest, *older])")
        return await self._call(Reencrypt(self._engine.encrypting.layer.cipher.key_ids[0]))

    def preview(self) -> durable_queue.Preview:
        """Return a dry run: its `cancel`, `retry`, `purge` and the like tell what they would change."""
        from durable_queue.preview import Preview

        return Preview(self._engine.storage, self._engine.clock.now())

    # Hand-offs

    async def complete_hand_off(self, task_id: str, *, reference: str, result: object = None) -> bool:
        """Report that outside work has completed a handed-off task.

        Args:
            task_id: the id of the task.
            reference: the reference that it was handed off under.
            result: stored as the task's result.

        Returns:
            True, once it is stored; False when this hand-off has ended already, and nothing has changed.

        Raises:
            TaskNotFoundError: the id is not stored.
            HandOffError: the task is not handed off, or under another reference.
            PayloadError: the result cannot be stored as JSON, or the return annotation of the task's function cannot
                read it. The hand-off goes on.
            QueueInUseError: another queue consumes the storage and cannot be asked.
        """
        from durable_queue._engine.calls.operations import CompleteHandOff

        self._engine.begin_call()
        check_name(task_id, "task_id")
        check_name(reference, "reference")
        text, facts = write_result(self._engine.registry.converter, result)
        report = CompleteHandOff(task_id, reference, text, facts_text(facts))
        report.given = annotation_for(result)
        return await self._call(report)

    async def fail_hand_off(self, task_id: str, error: BaseException | str, *, reference: str) -> bool:
        """Report that outside work has failed; retried by the task's rules.

        Args:
            task_id: the id of the task.
            error: an exception, or a string, which `retry_if` sees as a HandOffError.
            reference: the reference that it was handed off under.

        Returns:
            True, once it is stored; False when this hand-off has ended already, and nothing has changed.

        Raises:
            TaskNotFoundError: the id is not stored.
            HandOffError: the task is not handed off, or under another reference.
            QueueInUseError: another queue consumes the storage and cannot be asked.
        """
        from durable_queue._engine.calls.operations import FailHandOff

        self._engine.begin_call()
        check_name(task_id, "task_id")
        check_name(reference, "reference")
        cause = HandOffError(error) if isinstance(error, str) else error
        if not isinstance(cause, BaseException):
            raise TypeError(f"error must be an exception or a string, not {type(error).__name__}")
        trace = failure_of(cause, at=self._engine.clock.now(), attempt=0).stack_trace
        return await self._call(FailHandOff(task_id, reference, cause, trace))

    async def hand_offs(self) -> list[StoredTask]:
        """Return the tasks that are handed off and not reported yet, oldest first."""
        running = await self.get_tasks(status=TaskStatus.RUNNING)
        return [task for task in running if task.hand_off_reference is not None]

    async def report_progress(
        self, task_id: str, fraction: float, message: str | None = None, *, reference: str | None = None
    ) -> None:
        """Report the progress of a handed-off task; a running handler uses `TaskContext.report_progress`.

        Nothing is stored. `progress_of` returns it at once; `TaskProgress` events are throttled.

        Args:
            task_id: the id of the task.
            fraction: from 0 to 1.
            message: what is being done, in a few words; the middle of a long one is cut out.
            reference: the reference that it was handed off under; without it, a late report about an earlier attempt
                is attributed to the current one.

        Raises:
            TaskNotFoundError: the id is not stored.
            HandOffError: the task is not handed off, or under another reference.
            QueueStateError: the queue is idle, or a standby.
            TypeError: an argument has the wrong type.
            ValueError: `fraction` is not from 0 to 1.
        """
        self._engine.begin_call()
        if self.run_state in (RunState.IDLE, RunState.STANDBY):
            raise QueueStateError(
                f"the queue is {self.run_state.value}; report progress to the one that runs the tasks"
            )
        await self._engine.hand_offs.progress(task_id, fraction, message, reference)

    # Read

    async def get_task(self, task_id: str) -> StoredTask | None:
        """Return a task's record, or None.

        Raises:
            CorruptRecordError: the record cannot be read.
        """
        check_name(task_id, "task_id")
        self._engine.binding.bind()
        return await self._engine.writer.read(self._engine.storage.get(task_id))

    async def get_tasks(
        self,
        *,
        status: TaskStatus | Collection[TaskStatus] | None = None,
        type: _Kind | None = None,
        group: str | None = None,
        name: str | None = None,
        only_held: bool = False,
        newest_first: bool = False,
        limit: int | None = None,
        after: StoredTask | None = None,
    ) -> list[StoredTask]:
        """Return tasks in order: oldest first.

        Args:
            status: only tasks with this status, or with one of several.
            type: only this type name, task function or task class.
            group: only this group.
            name: only tasks with this name.
            only_held: only active tasks that are held or parked.
            newest_first: whether to reverse the order.
            limit: the maximum number of tasks.
            after: only tasks that follow this record in the chosen order: the last of the previous page.

        Raises:
            CorruptRecordError: a record among them cannot be read.
            ValueError: `limit` is below 1.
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
        return await self._engine.queries.get_tasks(
            wanted, newest_first=newest_first, limit=limit, after=after
        )

    async def find_tasks(self, text: str, *, limit: int = 10) -> list[StoredTask]:
        """Return the tasks that a person may mean by a string, newest first.

        That is the task with this id; else those with this name; else those whose id ends with it. The end, because
        ids begin with the time.
        """
        check_count(limit, "limit", at_least=1)
        if task := await self.get_task(check_name(text, "text")):
            return [task]
        if named := await self.get_tasks(name=text, newest_first=True, limit=limit):
            return named
        ids = self._engine.storage.get_ids_ending(text, limit)
        return (await self._engine.queries.records_of(ids, limit))[::-1]

    async def dependents(self, task_id: str, *, limit: int | None = None) -> list[StoredTask]:
        """Return the tasks that depend directly on a task, oldest first; with `limit`, any so many of them."""
        check_name(task_id, "task_id")
        check_limit(limit)
        self._engine.binding.bind()
        return await self._engine.queries.records_of(self._engine.storage.get_dependent_ids([task_id]), limit)

    async def counts(self, *, group: str | None = None, tree: str | None = None) -> dict[TaskStatus, int]:
        """Return how many tasks there are of each status; every status is a key.

        Args:
            group: count only the members of this group.
            tree: count only the task with this id and those whose outputs it needs, at any depth. Above 10,000 tasks,
                an answer may be reused for twenty times as long as it took to read.

        Raises:
            TaskNotFoundError: `tree` is not stored.
            TypeError: both are given.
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
        """Return the sorted names of the groups that have a stored task; `after` is the last of the previous page."""
        check_count(limit, "limit", at_least=1)
        self._engine.binding.bind()
        start = None if after is None else check_name(after, "after")
        return await self._engine.writer.read(self._engine.storage.get_groups(limit, start))

    async def dead_letters(
        self, *, limit: int = 100, after: DeadLetter | None = None, reason: DeadReason | None = None
    ) -> list[DeadLetter]:
        """Return failed and expired tasks, each with its reason, oldest first.

        Args:
            limit: the size of the page.
            after: the last entry of the previous page.
            reason: only dead letters with this reason.

        Returns:
            Fewer than `limit` only at the end.

        Raises:
            CorruptRecordError: a record among them cannot be read.
            ValueError: `limit` is below 1.
        """
        check_count(limit, "limit", at_least=1)
        check_kind(after, DeadLetter, "after", "a DeadLetter")
        check_kind(reason, DeadReason, "reason", "a DeadReason")
        self._engine.binding.bind()
        return await self._engine.queries.dead_letters(limit, after, reason)

    async def progress(self) -> dict[str, ProgressReport]:
        """Return the latest progress report of each running task that has made one, by id, from any process."""
        self._engine.binding.bind()
        return await self._engine.dispatcher.progress()

    def progress_of(self, task_id: str) -> ProgressReport | None:
        """Return the latest progress report of a task's current attempt, or None.

        It never waits. Where another process consumes, it asks that one and returns the answer to an earlier call;
        `progress` waits for a fresh one.
        """
        check_name(task_id, "task_id")
        if self._engine.status.is_started or self._engine.storage.consumer_mailbox is None or self.is_closed:
            return self._engine.progress.find(task_id)
        return self._engine.dispatcher.progress_of(task_id)

    async def consumer(self) -> Consumer | None:
        """Return the process that consumes the storage, this one included; None without one, or without a mailbox."""
        self._engine.binding.bind()
        mailbox = self._engine.storage.consumer_mailbox
        return None if mailbox is None else await self._engine.writer.read(mailbox.consumer())

    async def health(self) -> QueueHealth:
        """Return a snapshot of the queue's state and load.

        It also works while the storage fails; the task counts are then None. SQLite takes about 0.2 s to count a
        million unfinished tasks, and other calls wait meanwhile.
        """
        from durable_queue._engine.calls.operations import Health

        self._engine.binding.bind()
        return await self._engine.queries.whole_health(await self._engine.dispatcher.ask(Health()))

    async def explain(self, task_id: str) -> durable_queue.Explanation:
        """Return why a task is not running, or how it ended.

        The reads are not a snapshot: a concurrent change may be missing from the answer.

        Args:
            task_id: the id of the task.

        Returns:
            The reasons as data; `str` of it is a sentence.

        Raises:
            TaskNotFoundError: the id is not stored.
            CorruptRecordError: the record cannot be read.
        """
        from durable_queue._core.explaining import explain
        from durable_queue._engine.calls.operations import Explain
        from durable_queue._engine.calls.situation import explain_with

        check_name(task_id, "task_id")
        self._engine.binding.bind()
        reply = await self._engine.dispatcher.ask(Explain(task_id))
        return await explain_with(reply, self._engine.target, explain, task_id)

    async def explain_group(self, group: str) -> durable_queue.GroupExplanation:
        """Return the progress of a group and what its unfinished members wait for.

        It reads the whole group.

        Args:
            group: the name of the group.

        Returns:
            Numbers, the explanations of the first unfinished members, and a sentence, which does not name the group.
        """
        from durable_queue._core.explaining import explain_group
        from durable_queue._engine.calls.operations import ExplainGroup
        from durable_queue._engine.calls.situation import explain_with

        check_name(group, "group")
        self._engine.binding.bind()
        reply = await self._engine.dispatcher.ask(ExplainGroup(group))
        return await explain_with(reply, self._engine.target, explain_group, group)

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
        """The armed housekeeping timers, for tools that move a clock from one timer to the next."""
        polls = (self._engine.timers.poll_timer, self._engine.lifecycle.standby.timer)
        return [*self._engine.lifecycle.retention.timers, *filter(None, polls)]

    @property
    def concurrency_decisions(self) -> list[durable_queue.ConcurrencyDecision]:
        """How an `AdaptiveConcurrency` has changed the number of slots: the last 100 changes, oldest first."""
        tuner = self._engine.slots.tuner
        return [] if tuner is None else list(tuner.decisions)

    # Shared by the methods

    def _load_ahead(self) -> None:
        """Load what the methods import late. A service may run out of descriptors, or outlive its installation."""
        import durable_queue._engine.calls.bodies
        import durable_queue._engine.limits.lanes
        import durable_queue.limits
        import durable_queue.preview  # noqa: F401

    def _accept(self, run_in: RunIn, task_type: TaskType) -> None:
        self._engine.accept_type(task_type, None if task_type.handler is None else self._runner_for(run_in))

    def _runner_for(self, run_in: RunIn) -> Runner | None:
        if isinstance(run_in, Runner):
            return run_in
        if run_in == "thread":
            return None
        if run_in == "process":
            from durable_queue._runners.process.pool import ProcessRunner

            pools = (runner for runner in self._engine.runners.all if isinstance(runner, ProcessRunner))
            return next(pools, None) or ProcessRunner()
        raise ValueError('run_in must be "thread", "process" or a durable_queue.dask.DaskRunner')

    def _type_names(self, types: Collection[_Kind]) -> list[str]:
        check_kind(types, Collection, "types", "a list of classes or type names")
        if isinstance(types, str):
            raise TypeError("types must be a list of classes or type names, not one string")
        return [self._engine.registry.name_of(kind) for kind in types]

    def _enqueue(self, nodes: Sequence[Node]) -> Awaitable[dict[str, str]]:
        return enqueue(nodes, self._engine, self._engine.writer, self._engine.begin_call)

    async def _call(self, operation: Operation[_T]) -> _T:
        return await self._engine.dispatcher.call(operation, self._engine.begin_call)


def engine_of(queue: DurableQueue) -> Engine:
    """Return the parts of a queue. This is for the library's own modules, and their only way into a queue."""
    return queue._engine  # noqa: SLF001 - the purpose of this function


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


def _statuses(status: TaskStatus | Collection[TaskStatus] | None) -> frozenset[TaskStatus]:
    if status is None:
        return frozenset(TaskStatus)
    several = list(status) if isinstance(status, Collection) and not isinstance(status, str) else [status]
    for one in several:
        if not isinstance(one, TaskStatus):
            raise TypeError(f"status must be a TaskStatus, not {type(one).__name__}")
    return frozenset(one for one in TaskStatus if one in several)
