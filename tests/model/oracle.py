"""What the clauses say that a queue does, on plain data and by plain loops (S3, S4, S6).

Nothing here is taken from the engine, and nothing is clever: no index, no cascade, no plan. A task is an `Item`, and
`Oracle.rest` goes over all of them again and again until no clause changes anything any more.
"""

from __future__ import annotations

import copy
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta

import attrs

ACTIVE = ("pending", "waiting", "running", "retryScheduled")
MOST_INTERRUPTIONS = 3


class RefusedError(Exception):
    """A call is refused; the argument is the name of the error that its caller gets."""


@attrs.frozen(kw_only=True)
class Node:
    """What a caller asks for: one task.

    Attributes:
        depends_on: names of the same call, or ids of stored tasks.
        policy: what becomes of it when one of them does not complete: cancel, fail or run.
        most: how many attempts it has.
        wait: how long it waits between two of them.
    """

    name: str
    priority: int = 0
    depends_on: tuple[str, ...] = ()
    policy: str = "cancel"
    key: str | None = None
    group: str | None = None
    delay: timedelta | None = None
    expires_in: timedelta | None = None
    most: int = 1
    wait: timedelta = timedelta(0)


@attrs.define(kw_only=True)
class Item:
    """One stored task.

    Attributes:
        place: created_at, then the order of enqueue (S3.1).
        due: the earliest start.
        expires: when it is cancelled unless it has started.
        asked_to_stop: whether a running one was cancelled.
        is_forced: whether its coroutine is being cancelled too; not stored.
        planned_at: when its retry was given its time.
        reference: that of its last hand-off, until the next start.
        reason: the type of the last recorded failure.
        roots: the tasks at the root of the cascade that ended it; several when they ended together.
    """

    id: str
    node: Node
    place: tuple[datetime, int]
    depends_on: tuple[str, ...]
    status: str
    due: datetime | None
    expires: datetime | None
    attempts: int = 0
    interruptions: int = 0
    asked_to_stop: bool = False
    is_forced: bool = attrs.field(default=False, eq=False)
    planned_at: datetime | None = None
    reference: str | None = None
    reason: str | None = None
    roots: frozenset[str] = frozenset()

    @property
    def is_active(self) -> bool:
        """Whether it may still come to an end."""
        return self.status in ACTIVE

    @property
    def holds_slot(self) -> bool:
        """Whether its handler is at work (S3.3)."""
        return self.status == "running" and self.reference is None


class Oracle:
    """The tasks of one queue.

    Args:
        now: the time.
        slots: how many handlers run at once.
        is_prompt: whether the storage can tell when the next task expires; otherwise one that has is cancelled
            when it would start or is judged (S8.2).

    Attributes:
        events: what is announced, as names of events and ids, in an order that fits.
    """

    def __init__(self, now: datetime, *, slots: int, is_prompt: bool) -> None:
        self.now = now
        self.items: dict[str, Item] = {}
        self.events: list[tuple[str, str]] = []
        self.is_paused = False
        self._slots = slots
        self._is_prompt = is_prompt
        self._count = 0
        self._newest: datetime | None = None

    def saved(self) -> dict[str, Item]:
        """Return the tasks as they are now, to compare with or to go back to."""
        return copy.deepcopy(self.items)

    @property
    def running(self) -> list[str]:
        """The ids of tasks whose handlers are at work."""
        return [item.id for item in self.items.values() if item.holds_slot]

    def next_moment(self) -> datetime | None:
        """Return when something may happen next by itself."""
        times = [time for item in self.items.values() if item.is_active for time in (item.due, item.expires)]
        return min((time for time in times if time is not None and time > self.now), default=None)

    # What callers do.

    def enqueue(self, nodes: Sequence[Node], ids: Sequence[str]) -> dict[str, str]:
        """S2.3, S2.4, S2.6, S2.11: fold, refuse rings, then missing dependencies; store all."""
        self._newest = created = self.now if self._newest is None else max(self.now, self._newest)  # S1.9
        stands_for: dict[str, str] = {}
        holders: dict[str, str] = {}
        new: dict[str, Node] = {}
        for node, task_id in zip(nodes, ids, strict=True):
            holder = None
            if node.key is not None:
                holder = holders.get(node.key) or self._holder(node.key)
                holders.setdefault(node.key, holder or task_id)
            if holder is None:
                new[task_id] = node
            stands_for[node.name] = holder or task_id
        edges = {
            task_id: tuple(dict.fromkeys(stands_for.get(name, name) for name in node.depends_on))
            for task_id, node in new.items()
        }
        if _has_ring(edges):
            raise RefusedError("DependencyCycleError")
        if any(
            other not in edges and other not in self.items for others in edges.values() for other in others
        ):
            raise RefusedError("TaskNotFoundError")
        for task_id, node in new.items():
            self._count += 1
            self.events.append(("TaskEnqueued", task_id))
            self.items[task_id] = Item(
                id=task_id,
                node=node,
                place=(created, self._count),
                depends_on=edges[task_id],
                status="waiting" if edges[task_id] else "pending",
                due=None if node.delay is None else self.now + node.delay,
                expires=None if node.expires_in is None else self.now + node.expires_in,
            )
        return stands_for

    def cancel(self, task_id: str, *, force: bool) -> bool:
        """S6.1."""
        is_in_time = self._known(task_id).status not in ("completed", "failed")
        self._cancel([self._known(task_id)], force=force)
        return is_in_time

    def cancel_group(self, group: str) -> int:
        """S6.2."""
        members = [item for item in self.items.values() if item.node.group == group and item.is_active]
        self._cancel(members, force=False)
        return len(members)

    def retry(self, task_id: str, *, dependents: bool) -> str:
        """S6.3, S6.7."""
        item = self._known(task_id)
        if item.status == "retryScheduled":
            item.due = min(item.due, self.now)
            return task_id
        if item.status not in ("failed", "cancelled") or self._verdict(item, at_retry=True) == "blocked":
            raise RefusedError("TaskStateError")
        self._reopen(item)
        reopened = [task_id]
        while dependents and reopened:
            reopened = [
                other.id
                for other in list(self.items.values())
                if not set(reopened).isdisjoint(other.depends_on)
                and not other.is_active
                and other.reason == "DependencyFailedError"
                and self._verdict(other, at_retry=True) != "blocked"
                and self._reopen(other)
            ]
        return task_id

    def is_ending(self, group: str) -> bool:
        """Whether a member has been asked to end and still runs."""
        return any(
            item.asked_to_stop and item.holds_slot for item in self.items.values() if item.node.group == group
        )

    def retry_group(self, group: str) -> int:
        """S6.6: the members and what fell with them, each after what it depends on."""
        in_order = sorted(self.items.values(), key=lambda item: item.place)
        ended = [item for item in in_order if item.status in ("failed", "cancelled")]
        members = [item for item in ended if item.node.group == group]
        left = {item.id: item for item in members}
        level = set(left)
        while level:
            level = {
                item.id
                for item in ended
                if item.node.group != group
                and item.id not in left
                and item.reason == "DependencyFailedError"
                and not level.isdisjoint(item.depends_on)
            }
            left |= {item.id: item for item in ended if item.id in level}

        def come_back(item: Item) -> None:
            for other in item.depends_on:
                if other in left:
                    come_back(left.pop(other))
            if self._verdict(item, at_retry=True) != "blocked":
                with suppress(RefusedError):
                    self._reopen(item)

        while left:
            come_back(left.pop(next(iter(left))))
        return sum(item.is_active for item in members)

    def delete(self, task_id: str) -> None:
        """S6.4."""
        item = self._known(task_id)
        if item.is_active or any(other.status == "waiting" for other in self._dependents(task_id)):
            raise RefusedError("TaskStateError")
        del self.items[task_id]

    def purge(self, status: str) -> int:
        """S6.4."""
        gone = [
            item.id
            for item in self.items.values()
            if item.status == status and not any(other.is_active for other in self._dependents(item.id))
        ]
        for task_id in gone:
            del self.items[task_id]
        return len(gone)

    def report(self, task_id: str, reference: str, *, succeeded: bool) -> bool:
        """S9.2, S9.3."""
        item = self._known(task_id)
        if item.reference != reference:
            raise RefusedError("HandOffError")
        if item.status != "running":
            return False
        if succeeded:
            self._end(item, "completed")
        else:
            self._fail(item, "HandOffError")
        return True

    # What handlers and processes do.

    def finish(self, task_id: str, how: str) -> None:
        """S5.1, S5.2, S6.1, S9.1: a handler returns, raises or hands off."""
        item = self.items[task_id]
        if how == "return":
            self._end(item, "completed")
        elif how == "raise":
            self._fail(item, "ValueError")
        elif item.asked_to_stop:
            item.reference = f"{item.id}:{item.attempts}"
            self._end(item, "cancelled", "TaskCancelledError")
        else:
            item.reference = f"{item.id}:{item.attempts}"
            self.events.append(("TaskHandedOff", item.id))

    def put_back(self) -> None:
        """S7.11: a stop whose grace is over takes the running attempts back."""
        for task_id in self.running:
            item = self.items[task_id]
            if item.asked_to_stop:
                self._end(item, "cancelled", "TaskCancelledError")
            else:
                item.status = "pending"
                item.attempts -= 1
                item.expires = None

    def crash(self) -> None:
        """S7.2: the process ends, and the next one starts."""
        self._newest = None  # S1.9
        for task_id in self.running:
            item = self.items[task_id]
            item.interruptions += 1
            if item.interruptions > MOST_INTERRUPTIONS and not item.asked_to_stop:
                self._end(item, "failed", "TaskInterruptedError")
            else:
                self._fail(item, "TaskInterruptedError")

    def rest(self, noticed: Collection[str] = ()) -> None:
        """Let everything happen that the clauses have happen now.

        Args:
            noticed: what a storage that is not prompt is known to have found expired.
        """
        for task_id in self.running:
            if self.items[task_id].is_forced:
                self._end(self.items[task_id], "cancelled", "CancelledError")
        while (
            self._expire(
                [item for item in self._overdue() if self._is_prompt or self._is_judged(item, noticed)]
            )
            or self._judge()
            or self._claim()
        ):
            pass
        if self._expire([item for item in self._overdue() if item.id in noticed]):
            self.rest()

    # The clauses.

    def _overdue(self) -> Iterator[Item]:
        """S8.1: not started by its time."""
        for item in self.items.values():
            unstarted = item.is_active and item.status != "running" and item.attempts == 0
            if unstarted and item.expires is not None and item.expires <= self.now:
                yield item

    def _is_judged(self, item: Item, noticed: Collection[str]) -> bool:
        return item.id in noticed and item.status == "waiting"

    def _expire(self, items: Sequence[Item]) -> bool:
        for item in items:
            self._end(item, "cancelled", "TaskExpiredError")
        return bool(items)

    def _judge(self) -> bool:
        """S4.1 to S4.5."""
        ended = []
        for item in [item for item in self.items.values() if item.status == "waiting"]:
            verdict = self._verdict(item)
            if verdict == "released":
                item.status = "pending"
                return True
            if verdict == "blocked":
                ended.append(item)
        for item in ended:
            bad = [other for other in item.depends_on if self._state(other) in ("failed", "cancelled", None)]
            roots = [self.items[other].roots if other in self.items else frozenset([other]) for other in bad]
            self._end(item, "failed" if item.node.policy == "fail" else "cancelled", "DependencyFailedError")
            item.roots = frozenset().union(*roots)
        return bool(ended)

    def _verdict(self, item: Item, *, at_retry: bool = False) -> str:
        """S4.2, S4.3, S6.7."""
        states = [self._state(other) for other in item.depends_on]
        if at_retry and item.attempts > 0:
            states = [state or "completed" for state in states]
        if item.node.policy != "run" and any(state in ("failed", "cancelled", None) for state in states):
            return "blocked"
        return "waits" if any(state in ACTIVE for state in states) else "released"

    def _claim(self) -> bool:
        """S3.1, S3.2, S8.2: the best ready task starts, unless its time is over."""
        ready = [
            item
            for item in self.items.values()
            if item.status in ("pending", "retryScheduled") and (item.due is None or item.due <= self.now)
        ]
        if not ready or self.is_paused or len(self.running) >= self._slots:
            return False
        first = min(ready, key=lambda item: (-item.node.priority, item.place))
        if first in self._overdue():
            return self._expire([first])
        first.status = "running"
        first.attempts += 1
        first.due = first.reference = None
        first.is_forced = False
        self.events.append(("TaskStarted", first.id))
        return True

    def _cancel(self, items: Sequence[Item], *, force: bool) -> None:
        for item in items:
            if item.holds_slot:
                item.asked_to_stop = True
                item.is_forced = force
            elif item.is_active:
                self._end(item, "cancelled", "TaskCancelledError")

    def _fail(self, item: Item, reason: str) -> None:
        """S5.2."""
        if item.asked_to_stop:
            self._end(item, "cancelled", reason)
        elif item.attempts < item.node.most:
            item.status = "retryScheduled"
            item.due, item.planned_at = self.now + item.node.wait, self.now
            item.reason = reason
            self.events.append(("TaskRetryScheduled", item.id))
        else:
            self._end(item, "failed", reason)

    def _end(self, item: Item, status: str, reason: str | None = None) -> None:
        item.status = status
        item.roots = frozenset([item.id])
        item.reason = reason or item.reason
        self.events.append((f"Task{status.capitalize()}", item.id))

    def _reopen(self, item: Item) -> bool:
        if item.node.key is not None and self._holder(item.node.key) is not None:
            raise RefusedError("TaskStateError")
        item.status = "waiting" if self._verdict(item, at_retry=True) == "waits" else "pending"
        item.attempts = item.interruptions = 0
        item.asked_to_stop = False
        item.due = item.expires = None
        return True

    def _holder(self, key: str) -> str | None:
        """S2.3, S8.3: a holder that is past its time is settled and holds nothing."""
        for item in self.items.values():
            if item.node.key == key and item.is_active:
                if item not in self._overdue():
                    return item.id
                self._expire([item])
        return None

    def _known(self, task_id: str) -> Item:
        if task_id not in self.items:
            raise RefusedError("TaskNotFoundError")
        return self.items[task_id]

    def _state(self, task_id: str) -> str | None:
        return self.items[task_id].status if task_id in self.items else None

    def _dependents(self, task_id: str) -> list[Item]:
        return [item for item in self.items.values() if task_id in item.depends_on]


def _has_ring(edges: Mapping[str, tuple[str, ...]]) -> bool:
    left = dict(edges)
    while free := [task_id for task_id, others in left.items() if left.keys().isdisjoint(others)]:
        for task_id in free:
            del left[task_id]
    return bool(left)
