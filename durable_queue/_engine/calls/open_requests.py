"""Lets the open requests go before an operation that they could otherwise undo (S2.18).

A process may die after it has posted a request. The request stays in the mailbox, and the next holder of the consumer
lock carries it out. If a newer replacing call had been stored in between, the old request would bring back the old
arguments, or cancel the new ones. So the transaction of a replacing call looks into the mailbox first. If it finds an
earlier request, the call waits until that is answered, and then begins again. It gives up only if no such
request is answered for `REQUEST_TIMEOUT`.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from itertools import takewhile
from typing import Protocol, TypeVar

import durable_queue.mailbox
from durable_queue._core.transaction import Transaction
from durable_queue._engine.loop.writer import Caller
from durable_queue.errors import QueueStateError

T = TypeVar("T")


class OpenRequests(Protocol):
    """The requests that the holder of the consumer lock has not answered yet."""

    async def open_ids(self) -> Sequence[str]:
        """Return their ids in the order of posting, without the long ones. Call it within a transaction."""

    async def work_on(self, ids: Collection[str], seconds: float) -> None:
        """Carry out some of them, and wait for that at most so long."""


class _NotYetError(Exception):
    """An earlier request is still open."""


class AfterOpenRequests(Caller):
    """A caller whose transaction comes after those of the requests that were posted before it.

    Args:
        caller: makes the transaction.
        requests: those of the store.
        request_id: the caller's own request; None for a call in this process.
    """

    def __init__(self, caller: Caller, requests: OpenRequests, request_id: str | None) -> None:
        self._caller, self._requests, self._request_id = caller, requests, request_id

    async def change(
        self, decide: Callable[[Transaction], Awaitable[T]], on_written: Callable[[T], object] | None = None
    ) -> T:
        now = asyncio.get_running_loop().time
        earlier: set[str] | None = None
        deadline = math.inf

        async def decide_in_turn(tx: Transaction) -> T:
            nonlocal earlier, deadline
            ids = await self._requests.open_ids()
            # Later looks add nothing, so that a stream of newer requests cannot keep the call waiting.
            left = (
                set(takewhile(lambda id_: id_ != self._request_id, ids))
                if earlier is None
                else earlier & {*ids}
            )
            if left != earlier:
                earlier, deadline = left, now() + durable_queue.mailbox.REQUEST_TIMEOUT
            if left - tx.requests.keys():
                raise _NotYetError
            return await decide(tx)

        while True:
            with suppress(_NotYetError):
                return await self._caller.change(decide_in_turn, on_written)
            if now() >= deadline:
                raise QueueStateError(
                    "a request of another program has to go before this call and could not be carried out, so nothing "
                    "was changed; check that the storage can be written, and that both programs have the same keys"
                )
            await self._requests.work_on(earlier or (), deadline - now())
