"""The base classes of the operations in `operations`.

They have a module of their own so that a script does not have to load `operations` until it makes one of those calls.
"""

from __future__ import annotations

from typing import Any, ClassVar, Generic, TypeVar

from durable_queue._core.transaction import Transaction
from durable_queue._engine.loop.parts import Parts
from durable_queue._engine.loop.writer import Caller, Writer
from durable_queue._engine.methods.handoffs import HandOffs
from durable_queue._engine.methods.outdated_calls import OutdatedCalls
from durable_queue._engine.methods.queries import Queries
from durable_queue._engine.methods.waits import Waits
from durable_queue.storage import QueueStorage

T = TypeVar("T")


class Target:
    """The queue in which an operation runs."""

    def __init__(
        self, parts: Parts, writer: Writer, queries: Queries, hand_offs: HandOffs, waits: Waits
    ) -> None:
        self.parts, self.writer = parts, writer
        self.queries, self.hand_offs, self.waits = queries, hand_offs, waits
        self.outdated_calls = OutdatedCalls(parts)


class Operation(Generic[T]):
    """A checked call; a subclass is an attrs class whose fields are the arguments.

    Attributes:
        name: what a request calls it.
        answer_type: `T`, by which the answer to a request is decoded.
        has_contents: whether its arguments or its answer hold what a queue with keys encrypts.
        latest_wins: whether the latest of several such calls has to win. The open requests then go first, and a
            close waits for the call.
        may_take_long: whether it may take many transactions or wait for a handler, and so cannot go first.
    """

    name: ClassVar[str]
    answer_type: ClassVar[Any]
    has_contents: ClassVar[bool] = False
    latest_wins: ClassVar[bool] = False
    may_take_long: ClassVar[bool] = False

    async def run(self, target: Target, caller: Caller) -> T | Operation[T]:
        """Make at most one transaction, and return the answer or what remains to be done."""
        return await caller.change(self.decide, lambda _: self.written(target.parts))

    async def decide(self, tx: Transaction) -> T | Operation[T]:
        """Put the changes into the transaction, for an operation that does not override `run`."""
        raise NotImplementedError

    def written(self, parts: Parts) -> None:
        """Update what is in memory, once the transaction is stored."""

    async def prepare_request(self, target: Target, storage: QueueStorage) -> None:
        """Do what only the caller's process can, before the operation is sent."""


class Query(Operation[T]):
    """An operation that reads what a started queue has in memory."""
