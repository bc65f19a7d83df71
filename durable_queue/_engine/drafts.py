"""From the arguments of `enqueue` and its siblings to drafts: all that can be checked without the storage (S2.2).

An option of `enqueue` is declared in one of the bases of `EnqueueOptions`, and `_fields` turns it into a field of the
record. `DurableQueue.enqueue` documents it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from hashlib import blake2b
from itertools import pairwise
from os import urandom
from typing import Any, TypedDict, Unpack

import attrs

from durable_queue._checks import AUTOMATIC, check_delay, check_kind, check_name, check_plain, storable
from durable_queue._core.admission import Draft, Overdue, OverdueHolderError, admit
from durable_queue._core.scheduling import TaskFactory
from durable_queue._core.step import CHECKPOINT_EVERY, Step, checkpoint
from durable_queue._core.transitions import changed, freeze, thaw
from durable_queue._engine.ledger import Ledger
from durable_queue._engine.registry import Registry
from durable_queue.clock import EPOCH, QueueClock, check_instant, later
from durable_queue.errors import (
    QueueInUseError,
    TaskAlreadyExistsError,
    TaskNotFoundError,
    UnknownTaskTypeError,
)
from durable_queue.retry import RetryPolicy
from durable_queue.serialization import Task
from durable_queue.tasks import DependencyFailurePolicy, StoredTask

PRIORITY_BOUND = 2**31

LABEL_LIMIT = 200
"""How many characters of a task's `name` are kept."""

FIRST = f"{AUTOMATIC}1"
"""The name of the only task of `enqueue`."""

_MILLISECOND = timedelta(milliseconds=1)
_UUID7_MARKS = 7 << 76 | 0b10 << 62
_UUID7_RANDOM = (2**80 - 1) & ~(0xF << 76 | 0b11 << 62)
_BLANK = StoredTask(id="-", type="-", created_at=EPOCH)


class _CommonOptions(TypedDict, total=False):
    retry_policy: RetryPolicy | None
    priority: int
    depends_on: Iterable[str]
    on_dependency_failure: DependencyFailurePolicy
    group: str | None
    run_at: datetime | None
    delay: timedelta | None
    expires_at: datetime | None
    expires_in: timedelta | None


class SharedOptions(_CommonOptions, total=False):
    """The options of `enqueue` that also make sense for several tasks at once."""

    name: str | None


class NodeOptions(_CommonOptions, total=False):
    """The options of `enqueue` but the name, which is an argument of its own for a node."""

    deduplication_key: str | None
    deduplicate_running: bool
    idempotency_key: str | None


class EnqueueOptions(SharedOptions, NodeOptions, total=False):
    """Every option of `enqueue`."""


def _fields(options: Mapping[str, Any], now: datetime) -> dict[str, Any]:
    """Check the options of a task, and return the fields of the record that they set."""
    check_kind(options.get("retry_policy"), RetryPolicy, "retry_policy", "a RetryPolicy")
    on_failure = options.get("on_dependency_failure", DependencyFailurePolicy.CANCEL)
    if not isinstance(on_failure, DependencyFailurePolicy):
        raise TypeError("on_dependency_failure must be a DependencyFailurePolicy")
    return {
        "deduplication_key": _optional_name(options, "deduplication_key"),
        "idempotency_key": _optional_name(options, "idempotency_key"),
        "priority": _check_priority(options.get("priority", 0)),
        "depends_on": options.get("depends_on", ()),
        "on_dependency_failure": on_failure,
        "group": _optional_name(options, "group"),
        "name": label(options.get("name")),
        "next_attempt_at": _instant(options, "run_at", "delay", now, past_is_none=True),
        "expires_at": _instant(options, "expires_at", "expires_in", now, past_is_none=False),
    }


@attrs.define
class Node:
    """A task of one call, with its name in that call and its options; in a graph with a key also its id."""

    name: str = attrs.field(repr=False)
    task: object = attrs.field(repr=False)
    options: dict[str, Any] = attrs.field(repr=False)
    id: str | None = None


class TaskGraph:
    """Named tasks and what they depend on, to be handed to `DurableQueue.enqueue_graph` as a whole.

    Nothing is stored by building a graph. The same graph can be submitted again; without a key that makes new tasks.
    """

    def __init__(self) -> None:
        self._nodes: dict[str, Node] = {}

    def add(self, task: Task, *, name: str | None = None, **options: Unpack[NodeOptions]) -> str:
        """Add a task.

        Args:
            task: an instance of a registered class.
            name: what other nodes may depend on it by, and the `name` of its record; None makes ``#1``, ``#2``, ...
            options: every option of `DurableQueue.enqueue`. `depends_on` takes names of this graph, also of nodes
                that are added later, and ids of stored tasks; at submit a name of the graph goes before an id.

        Returns:
            The node's name.

        Raises:
            TypeError: an option is not known, or `depends_on` is no list of texts.
            ValueError: the name is taken, is not usable text, or starts with ``#``.
        """
        known = _known({**options, "name": name}, EnqueueOptions, is_in_graph=True)
        if name is None:
            name = f"{AUTOMATIC}{len(self._nodes) + 1}"
        elif check_name(name, "name").startswith(AUTOMATIC):
            raise ValueError(f"names that start with {AUTOMATIC!r} are the automatic ones; choose another")
        if name in self._nodes:
            raise ValueError(f"the graph has a node named {name!r} already")
        self._nodes[name] = Node(name, task, known)
        return name

    def __len__(self) -> int:
        return len(self._nodes)

    def __repr__(self) -> str:
        return f"TaskGraph({len(self._nodes)} nodes)"

    @property
    def nodes(self) -> tuple[Node, ...]:
        """The nodes in order of add."""
        return tuple(self._nodes.values())


def one_node(task: object, options: Mapping[str, Any]) -> list[Node]:
    """Return the nodes of `enqueue`."""
    return [Node(FIRST, task, _known(options, EnqueueOptions) if options else {})]


def listed_nodes(tasks: Iterable[object], options: Mapping[str, Any]) -> list[Node]:
    """Return the nodes of `enqueue_all`."""
    shared = _known(options, SharedOptions)
    return [Node(f"{AUTOMATIC}{index}", task, shared) for index, task in enumerate(tasks, 1)]


def chained_nodes(tasks: Iterable[object], options: Mapping[str, Any]) -> list[Node]:
    """Return the nodes of `enqueue_chain`: dependencies and the start time are for the first only (S2.12)."""
    nodes = listed_nodes(tasks, options)
    for before, node in pairwise(nodes):
        node.options = node.options | {"depends_on": (before.name,), "run_at": None, "delay": None}
    return nodes


def graph_nodes(graph: TaskGraph, key: str | None, group: str | None) -> Sequence[Node]:
    """Return the nodes of `enqueue_graph`."""
    if not isinstance(graph, TaskGraph):
        raise TypeError(f"enqueue_graph takes a TaskGraph, not {graph.__class__.__name__}")
    nodes: Sequence[Node] = graph.nodes
    if group is not None:
        check_name(group, "group")
        nodes = [
            Node(node.name, node.task, node.options | {"group": group})
            if node.options.get("group") is None
            else node
            for node in nodes
        ]
    if key is not None:
        check_name(key, "key")
        nodes = [Node(node.name, node.task, node.options, _keyed_id(key, node)) for node in nodes]
    return nodes


def _keyed_id(key: str, node: Node) -> str:
    """Return the id that every program, and every release, makes for a node of a graph with a key (S2.13)."""
    if node.name.startswith(AUTOMATIC):
        raise ValueError(
            f"a graph with a key needs a name for each node, to make its id from; {node.name} has none"
        )
    if node.options.get("deduplication_key") is not None:
        raise ValueError(
            "the key of a graph fixes its ids, so its nodes cannot have a deduplication_key; drop one"
        )
    return blake2b(f"{key}\0{node.name}".encode(), digest_size=16).hexdigest()


class Drafter:
    """Makes drafts with the types, the clock and the ids of one queue.

    Attributes:
        id_generator: the application's source of ids; None for random ones.
    """

    def __init__(
        self, registry: Registry, clock: QueueClock, id_generator: Callable[[], str] | None = None
    ) -> None:
        self.registry = registry
        self.clock = clock
        self.id_generator = id_generator
        self._newest: datetime | None = None
        self._next_sequence: int | None = None

    def draft(self, nodes: Sequence[Node], now: datetime) -> list[Draft]:
        """Check tasks and their options, and return their drafts.

        Raises:
            UnknownTaskTypeError: a class is not registered.
            PayloadError: a task cannot be stored as JSON.
            TypeError: an option has the wrong type.
            ValueError: an option has an impossible value.
        """
        now = now.astimezone(UTC)
        # Ids have the layout of UUID version 7: those of one time are neighbours in a storage's index, where wholly
        # random ones would touch another page for each task.
        prefix = ((now - EPOCH) // _MILLISECOND % 2**48) << 80 | _UUID7_MARKS
        noise = urandom(10 * len(nodes))
        drafts = []
        options, template = None, _BLANK
        for index, node in enumerate(nodes):
            task_type = self.registry.of(node.task)
            if node.options is not options:
                # The tasks of a list share one dict, which is checked once.
                options = node.options
                template = changed(_BLANK, **_fields(options, now)) if options else _BLANK
            if node.id is not None:
                task_id = node.id
            elif self.id_generator is None:
                task_id = (
                    f"{prefix | int.from_bytes(noise[10 * index : 10 * index + 10]) & _UUID7_RANDOM:032x}"
                )
            else:
                task_id = _own_id(self.id_generator)
            record = thaw(template)
            record.id, record.type, record.updated_at = task_id, task_type.name, now
            record.payload_text, record.payload_version = task_type.codec.encode(node.task), task_type.version
            record.retry_policy = (
                node.options.get("retry_policy") or task_type.retry_policy or _BLANK.retry_policy
            )
            drafts.append(
                Draft(
                    node.name,
                    freeze(record),
                    node.options.get("deduplicate_running", True),
                    node.id is not None,
                )
            )
        return drafts

    def created_at(self, now: datetime) -> datetime:
        """Return the `created_at` of new tasks: they must not overtake older ones when the clock is set back (S1.9)."""
        if self._newest is None or now > self._newest:
            self._newest = now.astimezone(UTC)
        return self._newest

    async def enqueue(
        self, nodes: Sequence[Node], ledger: Ledger, check_open: Callable[[], None]
    ) -> dict[str, str]:
        """Store the tasks of one call, and return their ids by name, in order."""
        check_open()
        now = self.clock.now()
        drafts = self.draft(nodes[:CHECKPOINT_EVERY], now)
        while len(drafts) < len(nodes):
            await checkpoint()
            check_open()
            drafts += self.draft(nodes[len(drafts) : len(drafts) + CHECKPOINT_EVERY], now)
        if not drafts:
            return {}
        created_at, overdue = self.created_at(now), Overdue.REFUSE

        async def decide(step: Step) -> dict[str, str]:
            first = self._next_sequence or await step.storage.get_max_sequence() + 1
            self._next_sequence = first + len(drafts)
            return await admit(
                step,
                drafts,
                created_at,
                first,
                ids_may_repeat=self.id_generator is not None,
                overdue=Overdue.SETTLE if ledger.has_consumer else overdue,
            )

        try:
            return await ledger.submit(decide)
        except TaskAlreadyExistsError:
            if not drafts[0].is_keyed:
                raise
            # Another process has stored the graph since the lookup, and the storage checks no preconditions.
            return await ledger.submit(decide)
        except OverdueHolderError:
            # An expired task holds the key, and only the consumer may cancel it.
            overdue = Overdue.PASS_OVER
        try:
            return await ledger.change(decide)
        except QueueInUseError:
            return await ledger.submit(decide)

    def factory(self, task: Any, options: dict[str, Any]) -> StoredTask | TaskFactory:
        """Return the record that the runs of a schedule copy, or for a function what makes one for each run."""

        def record_of(made: object) -> StoredTask:
            return self.draft(one_node(made, options), self.clock.now())[0].record

        try:
            return record_of(task)
        except UnknownTaskTypeError:
            if not callable(task) or isinstance(task, type):
                raise
        check_plain(task, "the function that makes the tasks")
        return lambda at: record_of(_made(task, at))


def _made(make: Callable[[datetime], object], at: datetime) -> object:
    """Call the function that makes the task of a run; it must not end more than this run, whatever it raises."""
    try:
        return make(at)
    except (Exception, KeyboardInterrupt, SystemExit):
        raise
    except BaseException as error:
        raise RuntimeError(f"the function that makes the tasks raised {type(error).__name__}") from error


def _known(options: Mapping[str, Any], allowed: type, *, is_in_graph: bool = False) -> dict[str, Any]:
    """Return a copy of the options, checked by name against a TypedDict."""
    if unknown := options.keys() - allowed.__annotations__.keys():
        raise TypeError(
            f"unexpected option {min(unknown)!r}; known are {', '.join(sorted(allowed.__annotations__))}"
        )
    if "depends_on" not in options:
        return dict(options)
    if isinstance(options["depends_on"], str) or not isinstance(options["depends_on"], Iterable):
        raise TypeError("depends_on must be a list of task ids or node names")
    # Read now: it may be an iterator, and the options may serve several tasks.
    depends_on = tuple(dict.fromkeys(check_name(item, "a dependency") for item in options["depends_on"]))
    for name in depends_on:
        if name.startswith(AUTOMATIC) and not is_in_graph:
            raise TaskNotFoundError(name, f"{name!r} is no task id: ids never start with {AUTOMATIC!r}")
    return {**options, "depends_on": depends_on}


def _own_id(id_generator: Callable[[], str]) -> str:
    task_id = check_name(id_generator(), "the generated id")
    if task_id.startswith(AUTOMATIC):
        raise ValueError(
            f"ids must not start with {AUTOMATIC!r}; it marks the automatic names of graph nodes"
        )
    return task_id


def label(name: str | None) -> str | None:
    """Return the `name` of a task as it is stored. Any text will do: it is often the name of a file."""
    check_kind(name, str, "name", "a string")
    return storable(name[:LABEL_LIMIT], LABEL_LIMIT)[:LABEL_LIMIT] if name else None


def _optional_name(options: Mapping[str, Any], name: str) -> str | None:
    value = options.get(name)
    return None if value is None else check_name(value, name)


def _check_priority(value: object) -> int:
    if type(value) is not int:
        raise ValueError(f"priority must be an int, not {type(value).__name__}")
    if not -PRIORITY_BOUND <= value < PRIORITY_BOUND:
        raise ValueError("priority must fit a signed 32-bit integer")
    return value


def _instant(
    options: Mapping[str, Any], absolute: str, relative: str, now: datetime, *, past_is_none: bool
) -> datetime | None:
    instant, span = options.get(absolute), options.get(relative)
    if instant is not None and span is not None:
        raise ValueError(f"give {absolute} or {relative}, not both")
    if span is not None:
        result = later(now, check_delay(span, relative))
    elif instant is not None:
        result = check_instant(instant, absolute)
    else:
        return None
    return None if past_is_none and result <= now else result
