"""Forces the relay on, so that tests which are about something else run through it.

By itself a relay needs a real clock, a file, and a type that has been quick before. It also needs tasks that end within
10 ms of their claim. `forced_relay` lifts these four conditions. It leaves every other rule of `Joining` as it is.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import patch

import attrs

from durable_queue import Capability, MemoryQueueStorage
from durable_queue._core.engine.loop.joining import WINDOW, Joining
from durable_queue._core.engine.loop.relay import Relay
from durable_queue.storage import RelayLog

_A_DAY = timedelta(days=1)


class MemoryRelayLog(RelayLog):
    """Outlives a crash of a queue, as the records of its storage do."""

    def __init__(self) -> None:
        self._entries: list[bytes] = []

    def append(self, entry: bytes, *, is_first: bool) -> bool:
        if is_first:
            self.clear()
        self._entries.append(entry)
        return True

    def read(self) -> list[bytes]:
        return self._entries.copy()

    def clear(self) -> None:
        self._entries.clear()


@attrs.define
class Relays:
    """What the forced relays have done.

    Attributes:
        seconds: for how many real seconds a relay stays open after its first slot is passed on. With None, only the
            queue or the test ends it.
        passes: for each slot that was passed on, the ids of the task that has ended and of its follower.
        longest: the most slots that one relay has passed on.
    """

    seconds: float | None
    passes: list[tuple[str, str]] = attrs.Factory(list)
    longest: int = 0


class _Timer:
    """Ends a relay in real time. It starts with the first pass, so that a loaded machine has relays too."""

    def __init__(self, relay: Relay) -> None:
        self._relay, self._is_cancelled = relay, False

    def start(self, seconds: float) -> None:
        loop = self._relay._services.loop
        loop.call_soon_threadsafe(loop.call_later, seconds, self._fire)

    def cancel(self) -> None:
        self._is_cancelled = True

    def _fire(self) -> None:
        if not self._is_cancelled:
            self._relay.close_and_wake()


class _WithRealClock:
    """Stands for the parts of a queue, and denies that their clock is fake."""

    clock = SimpleNamespace(is_simulated=False)

    def __init__(self, parts: object) -> None:
        self._parts = parts

    def __getattr__(self, name: str) -> object:
        return getattr(self._parts, name)


@contextmanager
def forced_relay(seconds: float | None = WINDOW) -> Iterator[Relays]:
    """Force the relay on for each queue of this process that does not have ``relay=False``."""
    relays = Relays(seconds)
    is_possible, type_of = Joining._is_possible, Joining.type_of
    open_relay, pass_on = Relay.open, Relay.pass_on

    def type_of_quick_task(joining, task):
        task_type = joining._registry.types.get(task.type)
        has_relay = is_possible(SimpleNamespace(_parts=_WithRealClock(joining._parts)))
        if has_relay and task_type and joining._may_join(task_type, task):
            joining.quick[task.type] = task_type
        return type_of(joining, task)

    def open_with_real_timer(relay):
        open_relay(relay)
        if relay.is_open:
            relay._timer.cancel()
            relay._timer = _Timer(relay)

    def pass_on_and_note(relay, leg, *arguments, **options):
        if (successor := pass_on(relay, leg, *arguments, **options)) is not None:
            relays.passes.append((leg.task.id, successor.task.id))
            relays.longest = max(relays.longest, len(relay.passed))
            if len(relay.passed) == 1 and relays.seconds is not None:
                relay._timer.start(relays.seconds)
        return successor

    def log_of(storage):
        return vars(storage).setdefault("_relay_log", MemoryRelayLog())

    with ExitStack() as stack:
        for owner, name, value in (
            (Joining, "type_of", type_of_quick_task),
            (Joining, "note_durations", lambda joining, attempts: None),
            (Relay, "open", open_with_real_timer),
            (Relay, "pass_on", pass_on_and_note),
            (MemoryQueueStorage, "capabilities", MemoryQueueStorage.capabilities | Capability.RELAY),
            (MemoryQueueStorage, "relay_log", property(log_of)),
        ):
            stack.enter_context(patch.object(owner, name, value))
        stack.enter_context(patch(f"{Relay.__module__}.WINDOW", _A_DAY.total_seconds()))
        stack.enter_context(patch(f"{Joining.__module__}._QUICK", _A_DAY))
        yield relays
