"""The registered task types, with their handlers and options."""

from __future__ import annotations

import inspect
import json
import logging
from collections.abc import Callable, Collection, Mapping
from datetime import timedelta
from hashlib import blake2b
from typing import Any, Literal, TypeAlias

import attrs
import cattrs

from durable_queue._core.failures import leaves_of, no_handler
from durable_queue._core.transitions import changed
from durable_queue._engine.arguments import arguments_of, taking_arguments
from durable_queue._engine.migration import Migrate, migrated
from durable_queue._util.checks import (
    check_count,
    check_function,
    check_kind,
    check_name,
    check_optional_delay,
    check_plain,
    is_coroutine_function,
    is_generator_function,
)
from durable_queue._util.json_text import JsonText
from durable_queue._util.templates import filled
from durable_queue.calls import Call, Declaration, Output, declaration_of
from durable_queue.clock import Duration, as_timedelta
from durable_queue.errors import (
    DuplicateTaskTypeError,
    PayloadError,
    TaskCancelledError,
    UnknownTaskTypeError,
)
from durable_queue.limits import RateLimit
from durable_queue.outcomes import Interrupted
from durable_queue.retry import RetryPolicy
from durable_queue.serialization import PayloadCodec, encode_result, make_converter, task_type_name
from durable_queue.serialization._values import FunctionCodec, ValueCodecs
from durable_queue.tasks import StoredTask

logger = logging.getLogger("durable_queue")


ErrorGates: TypeAlias = Mapping[type[BaseException], str]
"""Maps exception classes to the gates that they close."""


NO_LIMIT, BROKEN_KEY = "none", "error"
"""The `limit_key` of the tasks for which `limit_by` returns None, and of those for which it fails."""

MAX_VERSION = 10_000
"""The highest payload version. `migrate` runs once per version, so dates are not usable as versions."""


@attrs.define(kw_only=True, eq=False)
class TaskType:
    """A task class with its handler, or a task function, and the checked options of `DurableQueue.register`.

    Attributes:
        name: the stored type name.
        codec: converts between payloads and instances of the class, or arguments of the function.
        signature: that of the function; None for a class.
        converter: encodes results.
        is_plain: whether the handler is a plain function, which by default runs in a thread.
        gates: the names of the gates that must be open, from `requires` and `defer_on`.
    """

    name: str
    codec: PayloadCodec[Any] | FunctionCodec
    converter: cattrs.Converter
    handler: Callable[..., Any] | None
    signature: inspect.Signature | None = None
    retries: int | None = None
    retry_policy: RetryPolicy | None = None
    retry_if: Callable[[BaseException], bool] | None = None
    retry_delay: Callable[[BaseException], Duration | None] | None = None
    timeout: timedelta | None = None
    rerun_interrupted: bool | None = None
    max_concurrent: int | None = None
    rate_limit: RateLimit | None = None
    limit_by: Callable[..., object] | None = None
    requires: Collection[str] = ()
    defer_on: ErrorGates = attrs.field(factory=dict)
    version: int = 1
    migrate: Migrate | None = None
    is_plain: bool = attrs.field(init=False)
    gates: frozenset[str] = attrs.field(init=False)
    _has_warned: bool = attrs.field(init=False, default=False)

    def __attrs_post_init__(self) -> None:
        check_function(self.handler, "handler")
        if self.signature is None and self.handler is not None and not _takes_two_arguments(self.handler):
            raise TypeError("handler must take two arguments: handler(task, context)")
        if is_generator_function(self.handler):
            raise TypeError(
                "handler must not be a generator function: nothing would run its body; return the result, "
                "without yield"
            )
        self.is_plain = self.handler is not None and not is_coroutine_function(self.handler)
        check_kind(self.retry_policy, RetryPolicy, "retry_policy", "a RetryPolicy")
        if self.retries is not None:
            if self.retry_policy is not None:
                raise ValueError("give retries or retry_policy, not both")
            self.retry_policy = _policy_of(self.retries)
        check_plain(self.retry_if, "retry_if")
        check_plain(self.retry_delay, "retry_delay")
        if self.timeout is not None:
            self.timeout = as_timedelta(self.timeout, "timeout")
            if self.timeout <= timedelta(0):
                raise ValueError("timeout must be above zero")
        if self.max_concurrent is not None:
            check_count(self.max_concurrent, "max_concurrent", at_least=1)
        check_kind(self.rate_limit, RateLimit, "rate_limit", "a RateLimit")
        check_plain(self.limit_by, "limit_by")
        if self.limit_by is not None and self.max_concurrent is None and self.rate_limit is None:
            raise ValueError(
                "limit_by divides max_concurrent and rate_limit by key; give at least one of them"
            )
        if self.limit_by is not None and self.signature is not None:
            self.limit_by = taking_arguments(self.limit_by, self.signature, "limit_by")
        if isinstance(self.requires, str) or not isinstance(self.requires, Collection):
            raise TypeError("requires must be a set of names of gates")
        defer_on = self.defer_on or {}
        if not isinstance(defer_on, Mapping) or not all(
            isinstance(kind, type) and issubclass(kind, BaseException) for kind in defer_on
        ):
            raise TypeError("defer_on must map exception classes to names of gates")
        self.defer_on = dict(defer_on)
        self.gates = frozenset(
            check_name(name, "the name of a gate") for name in (*self.requires, *defer_on.values())
        )
        check_count(self.version, "version", at_least=1, at_most=MAX_VERSION)
        check_plain(self.migrate, "migrate")
        if self.migrate is not None and not _takes_two_arguments(self.migrate):
            raise TypeError("migrate must take two arguments: migrate(payload, version)")

    def decode(self, task: StoredTask, results: Mapping[str, str | None] | None = None) -> Any:
        """Return the task instance, or the `Arguments`, for a stored payload.

        Args:
            task: the record.
            results: for one that takes outputs, their texts by id, from `argument_results`.

        Raises:
            PayloadError: it does not fit the class or the function, or could not be migrated.
        """
        if self.signature is not None and task.takes_outputs:
            if results is None:
                raise PayloadError("the outputs among its arguments are not known yet")
            # Not `json_text.encode`: the limit of a payload is about what is stored.
            text = json.dumps(filled(task.payload_text, results), ensure_ascii=False)
            task = changed(task, payload_text=JsonText(text))
        is_current = task.payload_version == self.version
        decoded = self.codec.decode(
            task.payload_text if is_current else migrated(task, self.version, self.migrate)
        )
        return decoded if self.signature is None else arguments_of(self.signature, decoded)

    def encode_result(self, value: object) -> JsonText | None:
        """Return the text of what the handler has returned; PayloadError if it cannot be stored."""
        if isinstance(self.codec, FunctionCodec):
            return self.codec.encode_result(value)
        return encode_result(self.converter, value)

    def limit_key(self, instance: object) -> str:
        """Return the `limit_key` for what `decode` returns; only for a type with `limit_by`."""
        assert self.limit_by is not None
        try:
            key = self.limit_by(instance)
        except Exception as error:  # noqa: BLE001 - the task must be stored and run all the same
            return self._broken_key(f"raised {type(error).__name__}")
        if key is None:
            return NO_LIMIT
        if not isinstance(key, str | int):
            return self._broken_key(f"returned {type(key).__name__}, not str, int or None")
        text = f"s{str.__str__(key)}" if isinstance(key, str) else f"i{key:x}"
        return blake2b(text.encode("utf-8", "surrogatepass"), digest_size=12).hexdigest()

    def _broken_key(self, what: str) -> str:
        if not self._has_warned:
            self._has_warned = True
            logger.warning(
                "limit_by of type %r %s; all such tasks share one count",
                self.name,
                what,
                extra={"task_id": None, "task_type": self.name},
            )
        return BROKEN_KEY

    def gates_for(self, error: BaseException) -> Collection[str]:
        """Return the gates that an error closes; a group closes them only if each of its errors closes one."""
        if isinstance(error, TaskCancelledError):
            # Even if `defer_on` maps `Exception`: a cancellation is unrelated to the gate's condition.
            return ()
        gate = next((gate for kind, gate in self.defer_on.items() if isinstance(error, kind)), None)
        if gate is not None:
            return (gate,)
        if not isinstance(error, BaseExceptionGroup):
            return ()
        gates = [self.gates_for(leaf) for leaf in leaves_of(error)]
        return {gate for found in gates for gate in found} if all(gates) else ()

    def may_retry(self, error: BaseException) -> bool:
        """Whether `retry_if` accepts an error, or the only error in a group; False if it raises."""
        return self.retry_if is None or any(
            self._call_retry_if(self.retry_if, part) for part in _with_only_leaf(error)
        )

    def _call_retry_if(self, retry_if: Callable[[BaseException], bool], error: BaseException) -> bool:
        try:
            return bool(retry_if(error))
        except (KeyboardInterrupt, SystemExit):
            raise
        except BaseException as raised:  # noqa: BLE001 - the outcome must be stored even if the callback raises
            logger.warning(
                "retry_if of type %r raised %s, which counts as False",
                self.name,
                type(raised).__name__,
                extra={"task_id": None, "task_type": self.name},
            )
            return False

    def delay_for(self, error: BaseException) -> timedelta | None:
        """Return the `retry_delay` for an error, or for the only error in a group.

        None selects the delay of the policy, also when the callback raises or returns an invalid value.
        """
        if self.retry_delay is None:
            return None
        delays = (self._call_retry_delay(self.retry_delay, part) for part in _with_only_leaf(error))
        return next((delay for delay in delays if delay is not None), None)

    @staticmethod
    def _call_retry_delay(
        retry_delay: Callable[[BaseException], Duration | None], error: BaseException
    ) -> timedelta | None:
        try:
            return check_optional_delay(retry_delay(error), "retry_delay")
        except (KeyboardInterrupt, SystemExit):
            raise
        except BaseException:  # noqa: BLE001 - the outcome must be stored even if the callback raises
            return None


class Registry:
    """The registered types of one queue, by name and by class or function.

    Attributes:
        converter: encodes payloads and results.
        codecs: encode single values with it.
        types: the types by their stored names.
        registrations: how many there have been; each may let parked tasks run.
    """

    def __init__(
        self,
        converter: cattrs.Converter | None = None,
        *,
        max_interruptions: int | None = None,
        on_unknown_type: Literal["fail", "hold"] | None = None,
        rerun_interrupted: bool = False,
        why_encrypted: Callable[[StoredTask], object] = lambda _: "it is encrypted",
    ) -> None:
        self._why_encrypted = why_encrypted
        self.converter = converter or make_converter()
        self.codecs = ValueCodecs(self.converter)
        self.types: dict[str, TaskType] = {}
        self.registrations = 0
        # A call from another process has only the name of its declaration.
        self._by_source: dict[type | Declaration | str, TaskType] = {}
        self._ambiguous: set[str] = set()
        self._max_interruptions = max_interruptions
        self._on_unknown_type = on_unknown_type
        self._rerun_interrupted = rerun_interrupted

    def register(
        self,
        task_class: Any,
        handler: Callable[..., Any] | None = None,
        *,
        type: str | None = None,
        replace: bool = False,
        accept: Callable[[TaskType], None] | None = None,
        **options: Any,
    ) -> None:
        """Register a class or a task function, or raise and change nothing; `accept` sees it last and may refuse it."""
        declaration = declaration_of(task_class)
        if declaration is None and inspect.isroutine(task_class):
            raise TypeError(f"{task_class.__qualname__} is not a task function; write @task above it")
        if declaration is None:
            name = task_type_name(task_class, type)
        else:
            name = _function_name(task_class) if type is None else check_name(type, "type")
        if name in self.types and not replace:
            raise DuplicateTaskTypeError(
                f"the type {name!r} is registered already; with replace=True this one takes its place, and with "
                "type= it gets another name"
            )
        if (known := self._by_source.get(declaration or task_class)) and known.name != name:
            raise DuplicateTaskTypeError(
                f"{declaration or task_class.__qualname__} is registered already, as {known.name!r}"
            )
        if declaration is None:
            options |= {"codec": PayloadCodec(self.converter, task_class), "handler": handler}
        elif handler is not None:
            raise TypeError("a task function is its own handler; give the options by name")
        else:
            options |= self._function_fields(task_class, declaration, options)
        task_type = TaskType(name=name, converter=self.converter, **options)
        if accept is not None:
            accept(task_type)
        # A replaced class or function stays known: a handler that still runs may enqueue it.
        self.types[name] = self._by_source[declaration or task_class] = task_type
        if declaration is not None:
            # Functions from one factory have one name.
            if self._by_source.setdefault(str(declaration), task_type).name == name:
                self._by_source[str(declaration)] = task_type
            else:
                self._ambiguous.add(str(declaration))
        self.registrations += 1

    def _function_fields(
        self, function: Callable[..., Any], declaration: Declaration, options: Mapping[str, Any]
    ) -> dict[str, Any]:
        return {
            "codec": FunctionCodec(self.codecs, declaration.function, declaration.signature),
            "signature": declaration.signature,
            # Decorators above `task` are part of the handler.
            "handler": declaration.function if function is declaration.decorated else function,
            "rerun_interrupted": options.get("rerun_interrupted") is not False,
        }

    def of(self, task: object) -> TaskType:
        """Return the type of a call or an instance that is to be enqueued.

        Raises:
            UnknownTaskTypeError: its class or function is not registered.
        """
        source = task.function if isinstance(task, Call) else type(task)
        if self._ambiguous and source in self._ambiguous:
            raise UnknownTaskTypeError(
                f"several registered functions are called {source}, and a call from another process knows only that "
                "name; give each its type in @task(type=...)"
            )
        found = self._by_source.get(source)
        if found is None:
            raise UnknownTaskTypeError(self._why_unknown(task))
        return found

    def returns_of(self, call: Call[Any]) -> Any:
        """Return the return annotation of the function of a call."""
        codec = self.of(call).codec
        assert isinstance(codec, FunctionCodec)
        return codec.returns

    def _why_unknown(self, task: Any) -> str:
        if isinstance(task, Call):
            return f"{task.function} is not registered; add it to tasks=[...], or pass it to queue.register"
        if isinstance(task, Output):
            return "an output is not a task; give the call itself, without .output"
        if isinstance(task, type):
            return f"{task.__qualname__} is a class; enqueue an instance of it"
        if declaration_of(task) is not None:
            return (
                f"{_function_name(task)} is a task function; enqueue a call of it: {task.__name__}.bind(...)"
            )
        kind, name = type(task).__qualname__, getattr(type(task), "task_type", None)
        if name is None and type(task).__module__ == "builtins":
            return (
                f"a task is an instance of a registered attrs class or dataclass, not of {kind}; "
                "for a task function write function.bind(...)"
            )
        # As when the cell of a notebook that makes the class was run again.
        replace = ", replace=True" if isinstance(name, str) and name in self.types else ""
        return f"{kind} is not registered; call queue.register({kind}, handler{replace})"

    def result_of(self, task: StoredTask, as_type: Any) -> Any:
        """Return the result of a completed task as a type; with None, as its function says, or as JSON."""
        if as_type is not None:
            return self.codecs.of(as_type).decode(task.result_text)
        found = self.types.get(task.type)
        if found is not None and isinstance(found.codec, FunctionCodec):
            try:
                return found.codec.decode_result(task.result_text)
            except PayloadError as error:
                advice = f"by the return annotation of {task.type!r}; as_type=object gives what is stored"
                raise PayloadError(f"{error.reason}, {advice}", error.path) from None
        return task.result

    def can_run(self, task: StoredTask) -> bool:
        """Whether there is a handler for a task that knows the version of its payload."""
        return self.has_handler(task.type) and self.reason_to_park(task) is None

    def reason_to_park(self, task: StoredTask) -> str | None:
        """Return why a task has to wait for another program; None if it can run here, or is to fail (S16.5)."""
        if task.is_encrypted:
            return str(self._why_encrypted(task))
        found = self.types.get(task.type)
        if found is None or found.handler is None:
            # A type that is registered without a handler may be this program's own, which no other would ever run.
            waits = found is None if self._on_unknown_type is None else self._on_unknown_type == "hold"
            return no_handler(task.type) if waits else None
        if task.payload_version > found.version:
            return (
                f"the payload has version {task.payload_version}, and this program knows the type {task.type!r} "
                f"up to version {found.version}"
            )
        return None

    def name_of(self, kind: Any) -> str:
        """Return the type name of a class, a task function or a name.

        Raises:
            UnknownTaskTypeError: it is not registered.
        """
        if isinstance(kind, str):
            if kind not in self.types:
                raise UnknownTaskTypeError(f"the type {kind!r} is not registered; register it first")
            return kind
        if (found := self._by_source.get(declaration_of(kind) or kind)) is None:
            raise UnknownTaskTypeError(f"{kind.__qualname__} is not registered")
        return found.name

    def has_handler(self, name: str) -> bool:
        """Whether a handler is registered for a type name."""
        found = self.types.get(name)
        return found is not None and found.handler is not None

    def interruption_of(self, name: str) -> Interrupted:
        """Return how an interruption counts for a type name (S7.10)."""
        found = self.types.get(name)
        reruns = (
            self._rerun_interrupted
            if found is None or found.rerun_interrupted is None
            else found.rerun_interrupted
        )
        return Interrupted(uses_attempt=not reruns, most=self._max_interruptions)


def _function_name(function: Callable[..., Any]) -> str:
    name = function.__name__
    if not name.isidentifier() or not hasattr(inspect.unwrap(function), "__name__"):
        raise TypeError('this task function has no name to be stored under; give it one with type="..."')
    return name


def _policy_of(retries: int) -> RetryPolicy:
    check_count(retries, "retries", at_least=0)
    if not retries:
        return RetryPolicy.none()
    return RetryPolicy.exponential(
        max_attempts=retries + 1,
        initial_delay=timedelta(seconds=1),
        max_delay=timedelta(minutes=5),
        jitter=True,
    )


def _with_only_leaf(error: BaseException) -> list[BaseException]:
    """Return an error, followed by its leaf if it is a group with exactly one."""
    leaves = leaves_of(error) if isinstance(error, BaseExceptionGroup) else []
    return [error, *leaves] if len(leaves) == 1 else [error]


def _takes_two_arguments(function: Callable[..., Any]) -> bool:
    try:
        wrapped = inspect.unwrap(function, stop=lambda layer: not _passes_arguments_on(layer))
        outer, inner = (inspect.signature(one, follow_wrapped=False) for one in (function, wrapped))
    except (TypeError, ValueError):
        # Some builtins have no signature, nor has an AsyncMock in early releases of Python 3.11.
        return True
    try:
        outer.bind(None, None)
        # A wrapper may add arguments, so only a function that has no room for two is certainly wrong.
        inner.bind_partial(None, None)
    except TypeError:
        return False
    return True


def _passes_arguments_on(function: Callable[..., Any]) -> bool:
    first = next(iter(inspect.signature(function, follow_wrapped=False).parameters.values()), None)
    return first is not None and first.kind is first.VAR_POSITIONAL
