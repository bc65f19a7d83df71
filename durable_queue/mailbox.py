"""Requests: how a call reaches the process that consumes a store.

A storage that several processes can open offers a `Mailbox`. A request is *posted* by its caller, *taken* by the holder
of the consumer claim, *answered* in the transaction of its effect, and deleted by its caller.
"""

from __future__ import annotations

import asyncio
import json
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from os import urandom
from typing import Any, NamedTuple

from durable_queue._error_json import error_from_json
from durable_queue.clock import QueueClock, SystemQueueClock
from durable_queue.errors import QueueInUseError, StorageError
from durable_queue.health import Consumer

PATIENCE = 10.0
"""Seconds that a caller waits for a consumer to take its request, or to appear at all."""

MOST_ARRIVALS = 100
"""How many tasks one `News` names."""


class Request(NamedTuple):
    """A stored request.

    Attributes:
        id: chosen by the caller.
        verb: what to do.
        body: JSON: the arguments, or the answer once it is answered.
        is_taken: whether it is too late to withdraw it.
        is_answered: whether it has been carried out.
    """

    id: str
    verb: str
    body: str
    is_taken: bool = False
    is_answered: bool = False

    def __repr__(self) -> str:
        return f"<Request {self.verb}>"


class News(NamedTuple):
    """What other connections have stored.

    Attributes:
        arrivals: the id and type of the first `MOST_ARRIVALS` new tasks.
        more: how many further tasks are new.
        has_requests: whether any request is unanswered.
    """

    arrivals: Sequence[tuple[str, str]] = ()
    more: int = 0
    has_requests: bool = False


class Stopwatch:
    """Measures a wait for another process: by the queue's clock, or in real time if more of that has passed.

    A fake clock does not stop other processes, and must not make a wait for them endless.
    """

    def __init__(self, clock: QueueClock) -> None:
        self._starts = [(one, one.monotonic()) for one in (clock, SystemQueueClock())]

    @property
    def seconds(self) -> float:
        """The time since it was made."""
        return max(clock.monotonic() - start for clock, start in self._starts)


class Mailbox(ABC):
    """The requests of one store.

    Its storage is `atomic` and overrides `changes_elsewhere`. Its `apply` also accepts a `Request` among the changes,
    which replaces the stored one with that id, if there still is one.

    Attributes:
        news: appended to by the storage while it holds the claim, in `changes_elsewhere` and `apply`; the queue
            empties it.
    """

    def __init__(self) -> None:
        # Bounded: behind a wrapper that hides the mailbox it is never emptied.
        self.news: deque[News] = deque(maxlen=64)

    @abstractmethod
    async def post(self, request: Request) -> None:
        """Store a new request durably."""

    @abstractmethod
    async def get(self, request_id: str) -> Request | None:
        """Return a request, or None."""

    @abstractmethod
    async def take(self) -> list[Request]:
        """Mark all unanswered requests as taken, and return them in the order of posting."""

    @abstractmethod
    async def delete(self, request_id: str, *, force: bool = False) -> bool:
        """Delete a request unless it is taken, or with `force` in any case; return whether it was deleted."""

    @abstractmethod
    async def consumer(self) -> Consumer | None:
        """Return the holder of the consumer claim, or None, without taking the claim."""

    @abstractmethod
    async def borrow_consumer(self) -> None:
        """Do what `QueueStorage.acquire_consumer` does, and show others that it is for one call."""

    async def compact(self) -> int:
        """Return free space to the system, with the claim held, and return the number of bytes saved."""
        return 0

    async def ask(
        self,
        verb: str,
        arguments: object,
        *,
        clock: QueueClock,
        meanwhile: Callable[[], Awaitable[object]],
        is_repeatable: bool = False,
    ) -> Any:
        """Post a request, and return or raise its answer (S19.4).

        Args:
            verb: what to do.
            arguments: a JSON object.
            clock: measures the time for taking the request up.
            meanwhile: awaited before each look for the answer; what it raises ends the wait.
            is_repeatable: whether it changes no task, so that it can be withdrawn even when it is taken.

        Raises:
            QueueInUseError: it was not taken within `PATIENCE`, and is withdrawn.
        """
        request_id, is_answered = urandom(16).hex(), False
        try:
            await self.post(Request(request_id, verb, json.dumps(arguments)))
            answer = json.loads(await self._answer_to(request_id, Stopwatch(clock), meanwhile))
            is_answered = True
        finally:
            # The caller gets the answer or the first error; a row that stays is harmless.
            with suppress(StorageError):
                await self.delete(request_id, force=is_answered or is_repeatable)
        if "error" in answer:
            raise error_from_json(answer["error"])
        return answer["value"]

    async def _answer_to(
        self, request_id: str, waited: Stopwatch, meanwhile: Callable[[], Awaitable[object]]
    ) -> str:
        pause = 0.005
        while True:
            await meanwhile()
            request = await self.get(request_id)
            if request is None:
                raise StorageError(
                    "the request was deleted before its answer was read; it may have taken effect"
                )
            if request.is_answered:
                return request.body
            if not request.is_taken and waited.seconds >= PATIENCE and await self.delete(request_id):
                raise QueueInUseError(
                    f"{await self.consumer() or 'the consumer'} has not taken up the request to {request.verb} within "
                    f"{PATIENCE:.0f} s, so nothing was changed; it is blocked, or too old to know requests: "
                    "restart or upgrade it"
                )
            await asyncio.sleep(pause)
            pause = min(2 * pause, 0.05)
