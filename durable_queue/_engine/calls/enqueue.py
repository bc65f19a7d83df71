"""From the arguments of `enqueue` and its siblings to drafts: all that can be checked without the storage (S2.2)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from os import urandom
from typing import Any

import attrs

from durable_queue._core.admission import Draft, Overdue, OverdueHolderError, admit
from durable_queue._core.scheduling import TaskFactory
from durable_queue._core.transaction import CHECKPOINT_EVERY, Transaction, checkpoint
from durable_queue._core.transitions import changed, freeze, thaw
from durable_queue._engine.calls.options import (
    EnqueueOptions,
    SharedOptions,
    fields_of,
    known_options,
)
from durable_queue._engine.loop.writer import Writer
from durable_queue._engine.registry import Registry
from durable_queue._util.checks import AUTOMATIC, check_name, check_plain
from durable_queue.clock import EPOCH, QueueClock
from durable_queue.errors import (
    QueueInUseError,
    TaskAlreadyExistsError,
    UnknownTaskTypeError,
)
from durable_queue.tasks import StoredTask

FIRST = f"{AUTOMATIC}1"
"""The name of the only task of `enqueue`."""

_MILLISECOND = timedelta(milliseconds=1)
_UUID7_MARKS = 7 << 76 | 0b10 << 62
_UUID7_RANDOM = (2**80 - 1) & ~(0xF << 76 | 0b11 << 62)
_BLANK = StoredTask(id="-", type="-", created_at=EPOCH)


@attrs.define
class Node:
    """A task of one call, with its name in that call and its options; in a graph with a key also its id."""

    name: str = attrs.field(repr=False)
    task: object = attrs.field(repr=False)
    options: dict[str, Any] = attrs.field(repr=False)
    id: str | None = None


def one_node(task: object, options: Mapping[str, Any]) -> list[Node]:
    """Return the nodes of `enqueue`."""
    return [Node(FIRST, task, known_options(options, EnqueueOptions) if options else {})]


def listed_nodes(tasks: Iterable[object], options: Mapping[str, Any]) -> list[Node]:
    """Return the nodes of `enqueue_all`."""
    shared = known_options(options, SharedOptions)
    return [Node(f"{AUTOMATIC}{index}", task, shared) for index, task in enumerate(tasks, 1)]


def chained_nodes(tasks: Iterable[object], options: Mapping[str, Any]) -> list[Node]:
    """Return the nodes of `enqueue_chain`: dependencies and the start time are for the first only (S2.12)."""
    nodes = listed_nodes(tasks, options)
    for before, node in pairwise(nodes):
        node.options = node.options | {"depends_on": (before.name,), "run_at": None, "delay": None}
    return nodes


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
                template = changed(_BLANK, **fields_of(options, now)) if options else _BLANK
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
        self, nodes: Sequence[Node], writer: Writer, check_open: Callable[[], None]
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

        async def decide(tx: Transaction) -> dict[str, str]:
            first = self._next_sequence or await tx.storage.get_max_sequence() + 1
            self._next_sequence = first + len(drafts)
            return await admit(
                tx,
                drafts,
                created_at,
                first,
                ids_may_repeat=self.id_generator is not None,
                overdue=Overdue.SETTLE if writer.has_consumer else overdue,
            )

        try:
            return await writer.submit(decide)
        except TaskAlreadyExistsError:
            if not drafts[0].is_keyed:
                raise
            # Another process has stored the graph since the lookup, and the storage checks no preconditions.
            return await writer.submit(decide)
        except OverdueHolderError:
            # An expired task holds the key, and only the consumer may cancel it.
            overdue = Overdue.PASS_OVER
        try:
            return await writer.change(decide)
        except QueueInUseError:
            return await writer.submit(decide)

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


def _own_id(id_generator: Callable[[], str]) -> str:
    task_id = check_name(id_generator(), "the generated id")
    if task_id.startswith(AUTOMATIC):
        raise ValueError(
            f"ids must not start with {AUTOMATIC!r}; it marks the automatic names of graph nodes"
        )
    return task_id
