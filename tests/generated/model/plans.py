"""What callers and handlers ask for, as plain data that both a queue and its oracle are given."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from hashlib import blake2b
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import attrs

STORED_TYPES = {"free": "work", "single": "other", "rated": "anything"}
"""The stored type of each kind of class task."""

FUNCTIONS = ("function", "limited", "once")

RERUN = ("function", "limited")
"""The types whose interruptions use up no attempt."""

PAUSES = {
    "retry after 0 h": 0,
    "retry after 1 h": 3600,
    "retry after 3 h": 3 * 3600,
    "retry after None": None,
}
"""The ways in which a handler can end with `RetryAfter`, and the seconds that each gives."""

DEFAULT = "the default"

SECRET = "7391508264137"
"""It is in every payload, result, error, step and metadata; of digits, because some payloads take only a number."""

METADATA = ({"a": f"{SECRET} first"}, {"a": f"{SECRET} second", "b": SECRET}, {"c": SECRET})
CAPTURED = {"a": f"{SECRET} captured", "d": SECRET}


class Use(NamedTuple):
    """The output of a task, by its name in a plan or by its id; with `DEFAULT` or without."""

    task: str
    has_default: bool = False


@attrs.frozen(kw_only=True, repr=False)
class Node:
    """One task.

    Attributes:
        type: free; single, of which one runs at a time while the gate is open; rated, which starts as often as
            `RATES` allow; function; limited, a function of which one runs at a time in each lane; or once, a function
            with ``rerun_interrupted=False``. The type foreign is like free, but some consumers lack it.
        version: the number of the call, if its arguments are to differ from those of all others.
        lane: what `limit_by` returns.
        depends_on: names of the same plan, or ids of stored tasks.
        inputs: the outputs that a function takes.
        policy: what becomes of it when a dependency does not complete: cancel, fail or run.
        is_turn_beside: whether a call gets its delay and dependencies from `enqueue` or `spawn`, not from `options`.
        most: how many attempts it has.
        wait: how long it waits between two of them.
    """

    name: str
    type: str = "free"
    version: int | None = None
    lane: str | None = None
    priority: int | None = None
    depends_on: tuple[str, ...] = ()
    inputs: tuple[Use, ...] = ()
    policy: str = "cancel"
    key: str | None = None
    deduplication_key: str | None = None
    group: str | None = None
    metadata: Mapping[str, str] | None = None
    delay: timedelta | None = None
    expires_in: timedelta | None = None
    try_for: timedelta | None = None
    is_turn_beside: bool = False
    deduplicate_running: bool = True
    most: int = 1
    wait: timedelta = timedelta(0)

    @property
    def secret(self) -> str:
        """What its arguments have."""
        return f"{SECRET}{self.version or ''}"

    @property
    def arguments(self) -> tuple[object, ...]:
        """S22.6: all by which the arguments of two calls can differ. Whose outputs they take does not count."""
        return self.secret, self.lane, [use.has_default for use in self.inputs]

    @property
    def start_within(self) -> timedelta | None:
        """How long its first attempt may be in coming."""
        return min(filter(None, (self.expires_in, self.try_for)), default=None)

    @property
    def idempotency_key(self) -> str | None:
        """Every second numbered call has one."""
        return f"call {self.version}" if self.version and self.version % 2 else None

    def __repr__(self) -> str:
        given = attrs.asdict(self, recurse=False, filter=lambda field, value: value != field.default)
        return f"Node({', '.join(f'{name}={value!r}' for name, value in given.items())})"


@attrs.frozen
class Plan:
    """The tasks of one enqueue, or of one return of a handler.

    Attributes:
        nodes: by name, in the order in which they are first mentioned, which is that of their ids.
        ids: by name.
        asked: the names of those that are enqueued or spawned.
        returned: the outputs that the handler returns.
    """

    nodes: dict[str, Node]
    ids: dict[str, str]
    asked: tuple[str, ...]
    returned: tuple[Use, ...]

    @classmethod
    def of(
        cls, nodes: Sequence[Node], numbers: Iterator[int], asked: Sequence[str], returned: Sequence[Use] = ()
    ) -> Plan:
        """Return the plan of those nodes that are asked for or whose output is used."""
        by_name = {node.name: node for node in nodes}
        order = list(dict.fromkeys([*asked, *(use.task for use in returned)]))
        for name in order:
            order += dict.fromkeys(use.task for use in by_name[name].inputs if use.task not in order)
        ids = {name: _keyed_id(by_name[name]) or f"t{next(numbers)}" for name in order}
        return cls({name: by_name[name] for name in order}, ids, tuple(asked), tuple(returned))

    @property
    def generated_ids(self) -> list[str]:
        """What the generator of ids has to give."""
        return [self.ids[name] for name, node in self.nodes.items() if node.key is None]


def nested(values: Sequence[Any]) -> Any:
    """Return the argument or result that holds some values: one alone, or several at different depths."""
    return values[0] if len(values) == 1 else [*values[:1], {"others": tuple(values[1:])}]


@attrs.frozen
class Note:
    """A result or a step, of a class that no annotation declares. With ``==`` alone, each field shows a change.

    Attributes:
        at: occurs twice in its zone, and so is equal to no time in another zone.
        size: no float is equal to it.
    """

    text: str
    at: datetime = datetime(2030, 10, 27, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
    size: float = 2**53 + 1


def plain(value: Any) -> Any:
    """Return a result as a record shows it."""
    if isinstance(value, Note):
        return attrs.asdict(value) | {"at": "2030-10-27T02:30:00.000000+02:00[Europe/Berlin]"}
    if isinstance(value, dict):
        return {key: plain(member) for key, member in value.items()}
    return list(map(plain, value)) if isinstance(value, list | tuple) else value


def secret_of(task: Any) -> str:
    """Return the `Node.secret` that a record has in its payload."""
    return "".join(re.findall(rf"{SECRET}\d*", task.payload_text))


def _keyed_id(node: Node) -> str | None:
    """S22.6: no clause gives it, but it must never change, since stored tasks are found by it."""
    text = f"{STORED_TYPES.get(node.type, node.type)}\0{node.key}"
    return node.key and blake2b(text.encode(), digest_size=16, person=b"task key").hexdigest()
