"""One call of a batched function, and the attempts that share it.

One attempt *leads*: it calls the function in its own asyncio task, as any attempt calls its handler. So threads,
middleware, exits and simulated time need no second implementation. The other attempts wait until the leader has ended
the call. Then each takes the result of its own item, or the error of the call.
"""

from collections.abc import Callable, Sequence
from datetime import datetime
from types import TracebackType
from typing import Any, Protocol

from durable_queue._core.engine.limits.start import Start
from durable_queue._core.functions.calls import Call
from durable_queue._core.model.tasks import StoredTask


class Member(Protocol):
    """What a pool and a call need of an attempt."""

    task: StoredTask

    @property
    def may_start(self) -> bool:
        """Whether it has its item, and nothing speaks against calling the function for that."""

    def enter(self, call: SharedCall[Any], /) -> None:
        """Take note of the call that it has left its pool for."""

    def wake(self) -> None:
        """End its wait for the call, also if that wait has yet to begin."""


class SharedCall[M: Member]:
    """One call, from the moment at which it takes its members out of their pool.

    Args:
        members: the attempts, in the order of their claims.
        start: its reservation in the rates.
        is_put_back: whether to requeue the tasks without calling the function.

    Attributes:
        task: one of its tasks, which stands for it in the limits.
        unwritten: the members whose outcomes are not stored. The call keeps its slot until none is left.
        leader: the member that is to call the function; None if none may start.
        positions: for each member whose item is in the call, the position of that item. Empty until `begin`.
        has_ended: whether the function has ended, or will not be called.
        is_cancelled: whether its coroutine was cancelled.
        is_split: whether its tasks are to be tried again in halves.
        error_type: the class of the error that all its items share; None without one.
        is_flawed: whether that error says that the results cannot be matched with the items.
        taken: the calls that the function has bound.
        logged: the kinds of events for which the log has a line about the error.
    """

    has_ended = is_cancelled = is_split = is_flawed = False
    error_type: type[BaseException] | None = None
    taken: Sequence[Call[Any]] = ()
    _results: Sequence[tuple[Any, TracebackType | None]] = ()
    _time_and_jitter: tuple[datetime, float] | None = None

    def __init__(self, members: Sequence[M], start: Start, *, is_put_back: bool) -> None:
        self.task, self.start = members[0].task, start
        self.unwritten = dict.fromkeys(members)
        self.positions: dict[M, int] = {}
        self.logged: set[str] = set()
        self._stopped: set[M] = set()
        for member in members:
            member.enter(self)
        self.leader = None if is_put_back else next((member for member in members if member.may_start), None)
        if self.leader is None:
            self.end()
        else:
            self.leader.wake()

    def begin(self) -> None:
        """Fix the items of the call, just before the leader calls the function, and let the other members go."""
        for member in self.unwritten:
            if member.may_start:
                self.positions[member] = len(self.positions)
            else:
                member.wake()

    def end(self) -> None:
        """Let all members go on. If the function was not called, their tasks are requeued."""
        self.has_ended = True
        self.start.end()
        for member in self.unwritten:
            member.wake()

    def take_results(self, results: Sequence[Any]) -> None:
        """Keep one result or exception for each item."""
        self._results = [
            (one, one.__traceback__ if isinstance(one, BaseException) else None) for one in results
        ]

    def take_error(self, error: BaseException) -> None:
        """Keep an error that all items share."""
        self.error_type = type(error)
        self.take_results([error] * len(self.positions))

    def has_failed(self, member: M) -> bool:
        """Whether a member's item has an exception in the place of a result."""
        return isinstance(self._results[self.positions[member]][0], BaseException)

    def result_of(self, member: M) -> Any:
        """Return the result or the exception of a member's item."""
        result, traceback = self._results[self.positions[member]]
        # Several members may raise the same exception, and each would add to its traceback.
        return result.with_traceback(traceback) if isinstance(result, BaseException) else result

    def clear(self) -> None:
        """Drop the errors. Their tracebacks lead back to this call, and the cycle would keep all items in memory."""
        self._results = ()

    @property
    def is_stopped(self) -> bool:
        """Whether the attempts of all its items have been stopped."""
        return len(self._stopped) == len(self.positions)

    def note_stop(self, member: M) -> bool:
        """Note that the attempt of an item was stopped, and return whether the function has to be cancelled now.

        An item cannot be taken back, so the function goes on as long as one attempt wants its result.
        """
        was_stopped = self.is_stopped
        self._stopped.add(member)
        # Only the leader knows whether the function is still cleaning up, so only its stops cancel a second time.
        return self.is_stopped and not self.has_ended and (member is self.leader or not was_stopped)

    def time_and_jitter(self, now: datetime, draw_jitter: Callable[[], float]) -> tuple[datetime, float]:
        """Return the same time and jitter for each failure of this call, so that the retries become due together."""
        if self._time_and_jitter is None:
            self._time_and_jitter = now, draw_jitter()
        return self._time_and_jitter
