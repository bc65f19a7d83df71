"""What the clauses say a queue does, on plain data and by plain loops (S3, S4, S6, S14, S18, S20, S22, S23, S25).

Nothing here is taken from the engine, and nothing is clever: no index, no cascade, no plan. A task is an `Item`, and
`Oracle.rest` goes over all of them again and again until no clause changes anything any more.

The oracle knows no deduplication keys. Their clauses allow several outcomes, so the laws in `keys` judge them instead.
"""

from __future__ import annotations

import copy
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from hashlib import blake2b
from typing import Any, NamedTuple

import attrs

from tests.generated.model.plans import (
    DEFAULT,
    FUNCTIONS,
    PAUSES,
    RERUN,
    SECRET,
    Node,
    Note,
    Plan,
    Use,
    nested,
)

ACTIVE = ("pending", "waiting", "running", "retryScheduled")
REOPENABLE = ("failed", "cancelled")
MOST_INTERRUPTIONS = 3
NEVER = datetime.max.replace(tzinfo=UTC)

POSTPONEMENT = timedelta(hours=2)
RATES = {timedelta(hours=2): 2, timedelta(hours=6): 3}


class RefusedError(Exception):
    """A call is refused; the argument is the name of the error that its caller gets."""


@attrs.define(kw_only=True)
class Item:
    """One stored task.

    Attributes:
        place: created_at, the sequence, the id (S3.1).
        is_from_elsewhere: whether the second queue has enqueued it.
        is_input: whether it was stored only because another task takes its output.
        is_input_of_root: whether it is an input that has never had a parent, or a child that was dropped.
        inherits_group: whether it got its group from its first user or from the task that added it.
        dependencies: the tasks that it waits for before its handler is called.
        turn: the dependencies that it has from its user.
        has_turn_time: whether `due` is from its user.
        dropped: the dependencies that `fresh` has added: its old children whose handlers were still running.
        outlasted: the dependencies that a run has got by `outlasts`.
        outlasts: the parts of its tree for which a run waits, although its children have decided its end.
        held_with_owner: whether its hold is not its own.
        held_spawns: what it has spawned while it was held.
        tolerated: those of them whose failure gives a default.
        inputs: the outputs that it takes.
        argument: what the handler of its last attempt has got for them.
        children: the outputs that its handler has returned.
        parent: the task that has stored it as a child, or as the input of one.
        due: the earliest start.
        expires: when it is cancelled unless it has started.
        limit: the time from which none of its attempts starts.
        limits_from: the time from which the lengths of those two count.
        asked_to_stop: whether a running one was cancelled.
        with_parent: whether that, or its end, came from an ancestor; it stays when the request is withdrawn.
        is_interrupted: whether a hold is stopping its handler; not stored.
        is_forced: whether its coroutine is being cancelled too; not stored.
        planned_at: when its retry was given its time; None for a postponement.
        brought_forward: how often `retry` or `reschedule` has set its time, which is a write even if that stays.
        references: for each that its handlers have taken, its text if S9.3 gives one.
        reference: the index among them of its last hand-off, until the next start.
        was_set_back: whether its count of attempts has ever gone back.
        was_reopened: whether it has ever come back after its end.
        steps: the stored results by name.
        steps_used: the names that this attempt has used.
        reason: the type of the last recorded failure.
        is_unstorable: whether it has failed because the tasks that it would add were refused.
        roots: the tasks at the root of the cascade that ended it; several when they ended together.
        is_confirmed: whether a caller has cancelled it by its id after that cascade.
        is_run: whether a schedule has made it.
        every: the interval of the schedule `node.name`, while this is its planned run.
        written_at: when that planned run was last changed.
        planned_for: the time of a run.
        is_extra: whether `reschedule` has made this run.
        claimed_priority: its priority when its last attempt began; not stored.
    """

    id: str
    node: Node
    place: tuple[datetime, int | None, str]
    is_from_elsewhere: bool
    dependencies: tuple[str, ...]
    status: str
    due: datetime | None
    expires: datetime | None
    limit: datetime | None = None
    limits_from: datetime | None = None
    is_input: bool = False
    is_input_of_root: bool = False
    inherits_group: bool = False
    turn: frozenset[str] = frozenset()
    has_turn_time: bool = False
    dropped: frozenset[str] = frozenset()
    outlasted: frozenset[str] = frozenset()
    outlasts: frozenset[str] = frozenset()
    held_with_owner: bool = False
    held_spawns: frozenset[str] = frozenset()
    tolerated: frozenset[str] = frozenset()
    inputs: tuple[Use, ...] = ()
    argument: Any = None
    children: tuple[Use, ...] = ()
    parent: str | None = None
    attempts: int = 0
    interruptions: int = 0
    asked_to_stop: bool = False
    with_parent: bool = False
    is_interrupted: bool = attrs.field(default=False, eq=False)
    is_forced: bool = attrs.field(default=False, eq=False)
    planned_at: datetime | None = None
    ended_at: datetime | None = None
    brought_forward: int = 0
    held: bool = False
    has_started: bool = False
    was_set_back: bool = False
    was_reopened: bool = False
    references: tuple[str | None, ...] = ()
    reference: int | None = None
    result: Any = None
    steps: Mapping[str, Note] = attrs.Factory(dict)
    steps_used: tuple[str, ...] = ()
    reason: str | None = None
    is_unstorable: bool = False
    roots: frozenset[str] = frozenset()
    is_confirmed: bool = False
    is_run: bool = False
    every: timedelta | None = None
    written_at: datetime | None = None
    planned_for: datetime | None = None
    is_extra: bool = False
    claimed_priority: int = attrs.field(default=0, eq=False)

    def expires_by(self, at: datetime) -> bool:
        """S8.1, S8.4: whether it is too late for its next attempt by some time."""
        if not self.is_active or self.status == "running" or self.children:
            return False
        return self.is_late(at)

    def is_late(self, at: datetime) -> bool:
        """S8.7, S8.8: whether one of its limits has passed by some time. It may have ended."""
        return (self.limit or NEVER) <= at or (self.attempts == 0 and (self.expires or NEVER) <= at)

    def renew_limits(self, now: datetime) -> None:
        """S8.7: a limit that has passed gets its length again."""

        def renewed(limit: datetime | None) -> datetime | None:
            if limit is None or limit > now:
                return limit
            return now + (limit - self.limits_from) if limit > self.limits_from else None

        begins_anew = self.limit <= now if self.limit else self.is_late(now)
        expires, self.limit = None if self.attempts else renewed(self.expires), renewed(self.limit)
        self.expires = None if self.children else min(filter(None, (expires, self.limit)), default=None)
        self.limits_from = now if begins_anew else self.limits_from

    @property
    def depends_on(self) -> tuple[str, ...]:
        """Its dependencies, and then its children."""
        return tuple(
            dict.fromkeys([*self.dependencies, *(use.task for use in self.children), *sorted(self.outlasted)])
        )

    @property
    def outputs(self) -> set[str]:
        """The tasks whose results it still has to read."""
        return {use.task for use in self.children or self.inputs}

    @property
    def needed(self) -> set[str]:
        """The tasks whose failure ends it (S4.3, S22.10, S23.4)."""
        if self.outlasts:
            return set()
        if self.children:
            return {use.task for use in self.children if not use.has_default}
        return set() if self.node.policy == "run" else set(self.dependencies) - self.tolerated

    @property
    def taken(self) -> set[str]:
        """The tasks whose outputs it takes: its inputs and its children."""
        return {use.task for use in (*self.inputs, *self.children)}

    @property
    def is_owned(self) -> bool:
        """Whether it belongs to those that take its output (S23.7)."""
        return (self.is_input_of_root or bool(self.parent)) and not self.node.key

    @property
    def waits_for_turn(self) -> bool:
        """Whether it has not started, and has a time or dependencies from its user (S23.13)."""
        return (
            self.status in ("pending", "waiting")
            and not self.children
            and bool(self.turn or self.has_turn_time)
        )

    @property
    def is_set_aside(self) -> bool:
        """Whether a new user revives it (S23.14)."""
        return self.can_resume or (self.is_active and (self.held_with_owner or self.waits_for_turn))

    @property
    def own_dependencies(self) -> list[str]:
        """Those that the queue has not added."""
        return [one for one in self.depends_on if one not in self.turn | self.dropped | self.outlasted]

    @property
    def error_type(self) -> str | None:
        """The type that its last failure shows (S6.11)."""
        is_replaced = self.is_confirmed and self.reason == "DependencyFailedError"
        return "TaskCancelledError" if is_replaced else self.reason

    @property
    def is_active(self) -> bool:
        """Whether it may still come to an end."""
        return self.status in ACTIVE

    @property
    def can_resume(self) -> bool:
        """Whether it comes back with a task that depends on it (S23.6)."""
        return self.with_parent and (self.status == "cancelled" or (self.holds_slot and self.asked_to_stop))

    @property
    def may_count_as_reopened(self) -> bool:
        """S6.3: whether a retry may do nothing or be refused. A record does not tell its whole past."""
        if self.status in (*REOPENABLE, "retryScheduled") or self.asked_to_stop:
            return False
        if self.was_reopened:
            return self.status == "completed" and self.interruptions > 0
        return self.was_set_back and self.reason is not None

    @property
    def holds_slot(self) -> bool:
        """Whether its handler is at work (S3.3)."""
        return self.status == "running" and self.reference is None


class Pause(NamedTuple):
    """The value of `Oracle.elapsed` and the time at which a pause ends, and the tasks that have asked for it."""

    elapsed: timedelta
    ends_at: datetime
    asked_by: frozenset[str]


class Oracle:
    """The tasks of one queue.

    Args:
        now: the time.
        slots: how many handlers run at once.
        is_prompt: whether the storage can tell when the next task expires; otherwise one that has is cancelled
            when it would start or is judged (S8.2).
        keeps_children: whether the storage declares `Capability.CHILDREN`.
        keeps_notes: whether it declares `Capability.LIMIT_NOTES`.
        captured: what `capture` returns.

    Attributes:
        events: what is announced, as names of events and ids, in an order that fits.
        elapsed: the time that has passed, and the jumps of the clock ahead (S14.20).
        pauses: by type and lane, the latest pause of a `RetryAfter`.
        kept_retries: how many throttled attempts have used up no retry.
    """

    def __init__(
        self,
        now: datetime,
        *,
        slots: int,
        is_prompt: bool,
        keeps_children: bool,
        keeps_notes: bool,
        captured: Mapping[str, str],
    ) -> None:
        self.now = now
        self.items: dict[str, Item] = {}
        self.events: list[tuple[str, str]] = []
        self.is_paused = False
        self.left_to_successor: set[str] = set()
        self.is_gate_open = True
        self.elapsed = timedelta(0)
        self.pauses: dict[tuple[str, str | None], Pause] = {}
        self.kept_retries = 0
        self._rated_starts: list[timedelta] = []
        self._slots = slots
        self._is_prompt = is_prompt
        self._keeps_children = keeps_children
        self._keeps_notes = keeps_notes
        self._captured = captured
        self._newest: dict[bool, datetime] = {}
        self._sequences: Mapping[str, int] = {}
        self._left_to_consumer: set[str] = set()
        self._expired: list[str] = []
        self._waited: set[str] = set()
        self._starts: Sequence[str] = ()

    def saved(self) -> dict[str, Item]:
        """Return the tasks as they are now, to compare with or to go back to."""
        return {task_id: copy.copy(item) for task_id, item in self.items.items()}

    def go_back(self, items: dict[str, Item], announced: int) -> None:
        """Undo all that has happened since the tasks were saved and there were so many events."""
        self.items = items
        del self.events[announced:]

    def has_kept_a_time(self, saved: Mapping[str, Item]) -> bool:
        """Whether a call has given a task the time that it already had when the tasks were saved."""
        pairs = [(old, self.items.get(old.id, old)) for old in saved.values()]
        return any(new.brought_forward > old.brought_forward and new.due == old.due for old, new in pairs)

    @property
    def running(self) -> list[str]:
        """The ids of tasks whose handlers are at work."""
        return [item.id for item in self.items.values() if item.holds_slot]

    def next_moment(self) -> datetime | None:
        """Return when something may happen next by itself."""
        active = [item for item in self.items.values() if item.is_active]
        times = [time for item in active for time in (item.due, item.expires, item.limit)]
        times += [self.now + (start + span - self.elapsed) for start in self._rated_starts for span in RATES]
        times += [self._end_of(pause) for pause in self.pauses.values()]
        return min((time for time in times if time is not None and time > self.now), default=None)

    def paused_until(self, item: Item) -> datetime | None:
        """S15.7: return the end of the pause that a task waits for; None if it has expired, or is due later."""
        end = self._end_of_pause(item.node)
        is_waited_for = end > self.now and end >= (item.due or self.now)
        return end if is_waited_for and item not in self._overdue() else None

    def _end_of_pause(self, node: Node) -> datetime:
        pause = self.pauses.get((node.type, node.lane))
        return self.now if pause is None else self._end_of(pause)

    def _end_of(self, pause: Pause) -> datetime:
        """S14.20."""
        return self.now + (pause.elapsed - self.elapsed)

    def move_clock(self, now: datetime) -> None:
        """S14.20: a jump ahead counts like time that passes, and a clock that is set back changes nothing."""
        self.elapsed += max(now - self.now, timedelta(0))
        self.now = now

    def end_pause(self, task_id: str) -> None:
        """S14.19."""
        node = self.items[task_id].node
        for owner, pause in self.pauses.items():
            is_orphaned = owner == (node.type, node.lane) and pause.asked_by.isdisjoint(self.items)
            if (task_id in pause.asked_by or is_orphaned) and self._end_of(pause) > self.now:
                self.pauses[owner] = Pause(self.elapsed, self.now, frozenset())
                for item in filter(None, map(self.items.get, pause.asked_by)):
                    if item.status == "retryScheduled" and self.now < (item.due or self.now) <= pause.ends_at:
                        item.due = self.now

    # What callers do.

    def enqueue(self, plan: Plan, *, elsewhere: bool) -> dict[str, str]:
        """S2.6, S22.9: return the ids of the tasks that were asked for."""
        self._store(plan, self.created_at(elsewhere=elsewhere), elsewhere=elsewhere)
        return {name: plan.ids[name] for name in plan.asked}

    def created_at(self, *, elsewhere: bool) -> datetime:
        """S1.9: return the time of creation for a call."""
        self._newest[elsewhere] = max(self.now, self._newest.get(elsewhere, self.now))
        return self._newest[elsewhere]

    def _store(
        self, plan: Plan, created: datetime, *, elsewhere: bool = False, by: Item | None = None
    ) -> None:
        """S2.4, S2.6, S23.5: refuse rings, then missing dependencies; otherwise store all."""
        nodes, parents = _with_inheritance(plan, by, self._captured)
        held = by is not None and by.held
        first = list(dict.fromkeys([*plan.asked, *(use.task for use in plan.returned)]))
        self._expire_for_takeover(plan)
        ids, new_names = self._reached(plan, first)
        returned = tuple(ids[use.task] for use in plan.returned)
        kept = self.items.keys() - {ids[name] for name in new_names}
        idle = {one for one in ids.values() if one in kept and self.items[one].is_set_aside}
        new: dict[str, Item] = {}
        for name in new_names:
            node, task_id = nodes[name], ids[name]
            inputs = _with_ids(node.inputs, ids)
            named = [ids.get(other, other) for other in node.depends_on]
            dependencies = tuple(dict.fromkeys([*named, *(use.task for use in inputs)]))
            new[task_id] = Item(
                id=task_id,
                node=node,
                place=(created, None, task_id),
                is_from_elsewhere=elsewhere,
                # S9.3: a late report about the cancelled task that it replaces must not fit it.
                was_set_back=task_id in self.items,
                references=self.items[task_id].references if task_id in self.items else (),
                is_input=name not in first,
                is_input_of_root=name not in first and parents[name] is None,
                inherits_group=node.group is not None and plan.nodes[name].group is None,
                held=held,
                held_with_owner=held,
                dependencies=dependencies,
                inputs=inputs,
                tolerated=frozenset(dependencies).difference(named, _without_default(inputs)),
                parent=parents[name],
                status="waiting" if dependencies else "pending",
                due=None if node.delay is None else self.now + node.delay,
                expires=node.start_within and self.now + node.start_within,
                limit=node.try_for and self.now + node.try_for,
                limits_from=self.now,
            )
            if by and by.limit and task_id in returned and new[task_id].is_owned:
                # S8.6.
                child = new[task_id]
                if by.limit <= (child.limit or NEVER):
                    child.limit, child.limits_from = by.limit, by.limits_from
                child.expires = min(child.limit, child.expires or child.limit)
        if _closes_ring({}, {item.id: item.depends_on for item in new.values()}):
            raise RefusedError("DependencyCycleError")
        self._give_turns(new, ids, {plan.ids[name] for name in plan.asked})
        for item in new.values():
            item.status = "waiting" if item.depends_on else "pending"
        everything = self.items | new
        if any(other not in everything for item in new.values() for other in item.depends_on):
            raise RefusedError("TaskNotFoundError")
        added = {item.id: item.depends_on for item in new.values()} | ({by.id: returned} if by else {})
        if _closes_ring(everything, added):
            raise RefusedError("DependencyCycleError")
        for item in self.items.values():
            # S22.6: what was cancelled with a replaced task does not come back with the new one.
            is_cascaded = (item.status, item.reason) == ("cancelled", "DependencyFailedError")
            item.is_confirmed |= is_cascaded and any(
                one in self.items and one in new for one in item.depends_on
            )
        self.items = {one: item for one, item in self.items.items() if one in kept} | new
        self.events += [("TaskEnqueued", task_id) for task_id in new]
        if held:
            by.held_spawns |= {plan.ids[name] for name in plan.asked} & new.keys()
        taken = set(returned).union(*(item.taken for item in new.values()))
        if idle or elsewhere:
            self._left_to_consumer = {one for one in idle & taken if self.items[one].can_resume}
            while self._judge(new):
                pass
            self._left_to_consumer = set()
        if not elsewhere:
            self._revive([one for one in dict.fromkeys(returned) if one in idle], held=held)
            for node in (nodes[name] for name in plan.asked if ids[name] in idle):
                others = {ids.get(one, one) for one in node.depends_on}
                at = node.delay and self.now + node.delay
                self._revive_after([ids[node.name]], at, others, others, node.policy, held=held)
        for item in new.values():
            if item.status == "waiting" and (elsewhere or item.taken & idle):
                self._revive_for(item)

    def _give_turns(self, new: Mapping[str, Item], ids: Mapping[str, str], asked: Collection[str]) -> None:
        """S23.13: each input waits for the turn of its first user."""

        def own_turn(item: Item) -> tuple[datetime | None, tuple[str, ...]]:
            if item.id in asked and item.node.is_turn_beside and item.inputs:
                return item.due, tuple(dict.fromkeys(ids.get(one, one) for one in item.node.depends_on))
            return None, ()

        turns = {item.id: own_turn(item) for item in new.values()}

        def needs(item: Item, other: Item) -> bool:
            return item is other or any(needs(new[one], other) for one in item.needed if one in new)

        def pass_down(root: Item, user: Item, at: datetime | None, after: tuple[str, ...]) -> None:
            inputs = [
                new[one]
                for one in dict.fromkeys(use.task for use in user.inputs)
                if one in new and new[one].is_input
            ]
            fresh = [
                item
                for item in inputs
                if first_users.setdefault(item.id, (root, after))[0] is root and item.id in left
            ]
            left.difference_update(item.id for item in fresh)
            for item in reversed(inputs):
                first, strict = first_users[item.id]
                if any(item is one for one in fresh):
                    added = tuple(one for one in after if one not in item.depends_on)
                    item.dependencies, item.turn = added + item.dependencies, frozenset(added)
                    item.has_turn_time = bool(at) and not item.due
                    item.due = max(filter(None, (at, item.due)), default=None)
                    pass_down(root, item, at, after)
                elif (
                    self._keeps_children
                    and not set(strict) <= set(turns[root.id][1])
                    and not needs(root, first)
                ):
                    item.tolerated |= item.turn
                    pass_down(root, item, at, after)

        first_users: dict[str, tuple[Item, tuple[str, ...]]] = {}
        order = sorted(new.values(), key=lambda one: (turns[one.id][0] or self.now, bool(turns[one.id][1])))
        left = {item.id for item in new.values() if item.is_input}
        for item in _dependencies_first(order):
            if not item.is_input:
                pass_down(item, item, *turns[item.id])

    def _revive_for(self, item: Item) -> None:
        """S23.14."""
        ids = sorted(
            one for one in item.taken if self.items[one].is_set_aside and not self.items[one].is_owned
        )
        if item.parent:
            self._revive(ids, shares=item.turn, held=item.held)
        else:
            others, at = (
                set(item.depends_on) - item.taken,
                item.due if item.due and item.due > self.now else None,
            )
            self._revive_after(ids, at, others, others - item.tolerated, item.node.policy, held=item.held)

    def _revive_after(self, ids, at, others: set[str], awaited: set[str], policy: str, *, held: bool) -> None:
        if policy == "run" or all(self._state(one) in (*ACTIVE, "completed") for one in awaited):
            active = [self.items[one] for one in awaited if self._state(one) in ACTIVE]
            before = active + self._below(active, lambda one: one.is_active, lambda one: one.needed)
            shares = others.union(*(one.needed for one in before))
            resumed = self._revive(ids, at, bool(active), shares, held=held)
            turn = [self.items[one] for one in sorted(others) if self._state(one) in ACTIVE]
            first = turn + [item for item in resumed if item.children]
            first += self._below(first, lambda one: one.status != "completed", lambda one: one.depends_on)
            for item in resumed if at or others else ():
                if item.is_active and all(item is not one for one in first):
                    added = tuple(one.id for one in turn if one.id not in item.depends_on)
                    item.dependencies, item.turn = added + item.dependencies, item.turn.union(added)
                    item.tolerated |= {one for one in added if policy == "run" or one not in awaited}
                    item.has_turn_time = bool(at) and not item.due
                    item.due = max(filter(None, (at, item.due)), default=None)
                    item.status = "waiting" if added else item.status

    def _revive(self, ids, at=None, is_after=False, shares=frozenset(), *, held) -> list[Item]:
        """S23.14: for a new task that needs some tasks at a time, after others, or at once; return the resumed ones."""
        items = [self.items[one] for one in ids]
        cancelled = [item for item in self.items.values() if item.status == "cancelled"]
        self._resume([item for item in items if item.can_resume], with_causes=False)
        resumed = {item.id: item for item in cancelled if item.status != "cancelled"}
        for item in resumed.values():
            # S6.7: it keeps its own time, but not that of its first user.
            item.due = None if item.has_turn_time else item.due
        if not held:
            self._release_all([item for item in items if item.is_active and item.held_with_owner])
        delayed = [item for item in items if item.waits_for_turn or item.id in resumed]
        delayed += self._below(delayed, lambda item: item.waits_for_turn or item.id in resumed)
        delayed = [item for item in delayed if item.waits_for_turn]
        for item in delayed:
            edges = item.turn.difference(shares)
            if (at or is_after) and self._keeps_children:
                item.tolerated |= edges
            else:
                item.dependencies = tuple(one for one in item.dependencies if one not in edges)
                item.tolerated, item.turn = item.tolerated - edges, item.turn - edges
            if item.has_turn_time and item.due and not is_after:
                item.due = at and min(at, item.due)
        return list(resumed.values())

    def _reached(self, plan: Plan, first: list[str]) -> tuple[dict[str, str], list[str]]:
        """S22.6: return the id for each name that is reached, and the names of the tasks that are new."""
        names, new, decided = list(first), {}, set()
        for name in names:
            inputs = plan.nodes[name].inputs
            is_first = plan.ids[name] not in decided
            decided.add(plan.ids[name])
            if is_first and self._is_free_for(plan, name):
                new[plan.ids[name]] = name
                names += dict.fromkeys(use.task for use in inputs if use.task not in names)
                if not self._keeps_children and {use.task for use in inputs} - _without_default(inputs):
                    raise RefusedError("NotImplementedError")
        return {name: plan.ids[name] for name in names}, list(new.values())

    def _is_free_for(self, plan: Plan, name: str) -> bool:
        """S22.6: whether no task has the id of a node, or a cancelled one with other arguments or inputs."""
        if (item := self.items.get(plan.ids[name])) is None:
            return True
        if not self._differs(plan, name, item):
            return False
        if item.holds_slot and item.asked_to_stop and not item.with_parent:
            raise RefusedError("TaskStateError")
        return item.status == "cancelled"

    def _differs(self, plan: Plan, name: str, item: Item) -> bool:
        """S22.6: whether a node has other arguments than a task, or another input in some place."""
        node = plan.nodes[name]
        if (node.type, node.arguments) != (item.node.type, item.node.arguments):
            return True
        return any(
            self._differs(plan, new.task, self.items[old.task])
            for new, old in zip(node.inputs, item.inputs, strict=True)
            if old.task in self.items and plan.ids[new.task] != old.task
        )

    def _expire_for_takeover(self, plan: Plan) -> None:
        """S22.6: an overdue task that is to give way ends first."""
        first_names = {task_id: name for name, task_id in reversed(plan.ids.items())}
        overdue = [one for one in self._overdue() if one.id in first_names and one.node.key]
        if self._expire([one for one in overdue if self._differs(plan, first_names[one.id], one)]):
            while self._judge(self.items) or self._cancel_inputs_of_expired():
                pass

    def learn_sequences(self, sequences: Mapping[str, int]) -> None:
        """Take the numbers of new tasks: each queue counts upwards, but no clause orders those of two."""
        # Kept for the runs that the queue has planned already and the oracle is about to.
        self._sequences = sequences
        last = {False: -1, True: -1}
        for item in self.items.values():
            if item.place[1] is None:
                item.place = (item.place[0], sequences[item.id], item.id)
            if item.is_run:
                # S18.6, whichever queue has planned the next.
                following = sequences.get(_next_run_id(item))
                assert following is None or following > item.place[1]
            # No clause orders the inputs of a call.
            elif not item.is_input:
                assert item.place[1] > last[item.is_from_elsewhere]
                last[item.is_from_elsewhere] = item.place[1]

    def schedule(self, node: Node, every: timedelta, task_id: str) -> datetime:
        """S18.1, S18.2: return the time of the next run; the node has the name of the schedule."""
        run = self.planned_run(node.name)
        if run is None:
            self._add_run(task_id, node, every, due=self.now + every, created=self.now)
            return self.now + every
        before = copy.copy(run)
        keeps_time = run.due <= self.now or (run.every == every and not self._is_misplanned(run))
        run.node, run.every = node, every
        run.place = (min(run.place[0], self.now), *run.place[1:])
        self._set_time(run, run.due if keeps_time else self.now + every)
        if run != before:
            run.written_at = self.now
        return run.due

    def unschedule(self, name: str) -> bool:
        """S18.6."""
        if run := self.planned_run(name):
            run.every = None
            self._cancel([run], force=False)
        return run is not None

    def replan(self) -> None:
        """S12.5: a retry or a run that was planned by a clock that was ahead gets its wait from now on."""
        now = self.now
        for item in self.items.values():
            if item.status == "retryScheduled" and item.planned_at and min(item.due, item.planned_at) > now:
                item.due, item.planned_at = now + max(timedelta(0), item.due - item.planned_at), now
            if item.every and self._is_misplanned(item):
                item.place, item.written_at = (now, *item.place[1:]), now
                self._set_time(item, now + item.every)

    def cancel(self, task_id: str, *, force: bool | None = None) -> bool:
        """S6.1, S6.9, S6.11, S23.7."""
        item = self._known(task_id)
        if (item.status, item.error_type) == ("cancelled", "DependencyFailedError"):
            item.is_confirmed, item.with_parent = True, False
        is_in_time = item.status not in ("completed", "failed")
        self._cancel_trees([item], force=force)
        return is_in_time

    def learn_starts(self, ids: Sequence[str]) -> None:
        """Take the order of the latest starts. It decides only what the clauses leave open."""
        self._starts = ids

    def learn_outlasted(self, edges: Mapping[str, Collection[str]]) -> None:
        """Take the edges of runs. No clause says whether a run has outlasted a task that ends in the same step."""
        ended = {one for name, one in self.events if name in ("TaskCompleted", "TaskFailed", "TaskCancelled")}
        for run in [item for item in self.items.values() if item.is_run and item.children]:
            tree = {one.id for one in self._below([run], lambda _: True)} - run.taken | run.outlasted
            run.outlasted = (run.outlasted - ended) | (ended & tree).intersection(edges.get(run.id, ()))

    def cancel_group(self, group: str, *, force: bool | None = None) -> int:
        """S6.2, S6.9, S23.7."""
        members = self._chosen(None, group)
        active = {item.id for item in members if item.is_active}
        return len(active & self._cancel_trees(members, is_group=True, force=force))

    def _below(
        self, roots: Sequence[Item], follows=lambda item: item.is_owned, edges=lambda item: item.taken
    ):
        """S23.7: the trees of some tasks, without these."""
        found = {item.id: item for item in roots}
        while more := {
            one: self.items[one]
            for item in found.values()
            for one in edges(item)
            if one in self.items and one not in found and follows(self.items[one])
        }:
            found |= more
        return list(found.values())[len(roots) :]

    def _reach(
        self, chosen: Sequence[Item], *, is_group: bool, counts=lambda _: True
    ) -> tuple[list[Item], set[str]]:
        """S23.7: return what a cancel or a hold applies to, and the ids of those that it reaches only with another."""
        tree = {item.id: item for item in (*chosen, *self._below(chosen))}
        named = {item.id for item in chosen if not (is_group and item.inherits_group)}
        below = {one for item in tree.values() for one in item.taken if one in tree and tree[one].is_owned}
        going = [item for item in self.items.values() if item.status == "waiting" and item.id not in tree]
        going, needed = list(filter(counts, going)), set()
        for item in going:
            for one in (item.needed | item.outputs) & tree.keys() - needed:
                if tree[one].is_active:
                    needed.add(one)
                    going += [] if one in named else [tree[one]]
        reached = [item for item in tree.values() if item.id in named or item.id not in needed]
        return reached, ((tree.keys() - named) | (below if is_group else set())) - needed

    def _cancel_trees(
        self, chosen: Sequence[Item], *, is_group: bool = False, force: bool | None = False
    ) -> set[str]:
        """S23.7: again and again, since a task outside may fall too."""
        done: set[str] = set()
        while True:
            reached, with_owner = self._reach(chosen, is_group=is_group)
            if not (new := [item for item in reached if item.id not in done]):
                break
            done |= {item.id for item in new}
            self._cancel(new, with_owner, force=force)
            has_spared = any(one.is_active and one.id not in done for one in (*chosen, *self._below(chosen)))
            while has_spared and self._judge(self.items):
                pass
        return done

    def hold(self, task_id: str | None, group: str | None, *, interrupt: bool = False) -> int:
        """S14.7, S14.15, S23.12."""
        chosen = self._chosen(task_id, group)
        reached, with_owner = self._reach(
            chosen, is_group=group is not None, counts=lambda item: not item.held
        )
        count = 0
        for item in reached:
            if item.is_active:
                item.held_with_owner = item.id in with_owner and (item.held_with_owner or not item.held)
                if not item.held:
                    item.held, item.written_at, count = True, self.now, count + 1
                item.is_interrupted |= interrupt and item.holds_slot and item.node.type != "once"
        return count

    def release(self, task_id: str | None, group: str | None) -> int:
        """S14.7."""
        return self._release_all(
            [
                item
                for item in self._chosen(task_id, group)
                if not (group and item.inherits_group and item.held and not item.held_with_owner)
            ]
        )

    def _release_all(self, chosen: Sequence[Item]) -> int:
        below = self._below(
            chosen,
            lambda item: item.held_with_owner or (item.is_owned and not item.held),
            lambda item: item.taken | item.held_spawns,
        )
        items = [
            item
            for item in (*chosen, *below)
            if item.held_spawns or (item.held and item.status != "completed")
        ]
        for item in items:
            item.held, item.held_with_owner, item.held_spawns = False, False, frozenset()
            item.written_at = self.now
        return sum(item.is_active for item in items)

    def retry(self, task_id: str, **options: Any) -> str:
        """S6.3, S6.7, S14.19: a retry by its id."""
        item = self._known(task_id)
        is_on_its_way = item.status not in (*REOPENABLE, "retryScheduled") and not item.asked_to_stop
        if options.get("fresh") or not (item.was_reopened and is_on_its_way):
            self._retry_now(task_id, **options)
        self.end_pause(task_id)
        return task_id

    def _retry_now(self, task_id: str, **options: Any) -> None:
        """S6.7: a task that a caller has cancelled starts at once, and so do the inputs that have its time."""
        item = self._known(task_id)
        is_by_caller = (item.status, item.reason) == ("cancelled", "TaskCancelledError")
        starts_now = is_by_caller and item.due and not (item.with_parent and item.is_owned)
        self._retry(task_id, **options)
        if starts_now:
            item = self.items[task_id]
            item.due = None
            for one in self._below([item], lambda one: one.is_active):
                one.due = None if one.has_turn_time and one.waits_for_turn else one.due

    def _retry(
        self,
        task_id: str,
        *,
        dependents: bool = True,
        causes: bool = False,
        fresh: bool = False,
        renews: bool = True,
    ) -> None:
        """S6.3, S6.7, S6.8, S8.8, S20.4, S23.6: without `renews`, no late task gets new time."""
        item = self._known(task_id)
        if fresh:
            item.steps = {}
        if item.status == "retryScheduled":
            if item.is_late(self.now):
                item.renew_limits(self.now)
            item.due = min(item.due or self.now, self.now)
            item.brought_forward += 1
            return
        if item.status not in REOPENABLE:
            raise RefusedError("TaskStateError")
        causes = causes or bool(item.children)
        if fresh and item.children:
            self._start_afresh(item)
        blockers = self._obstacles(item)
        has_failed_inputs = bool(blockers) and blockers <= item.taken & self.items.keys()
        needed = self._with_causes(item) if causes or has_failed_inputs else {task_id}
        if not renews:
            needed -= self._late_trees(needed)
            if task_id not in needed:
                raise RefusedError("TaskStateError")
        left = set(needed)
        while (
            fallen := {
                other.id
                for one in (left if dependents or causes else left - {task_id})
                for other in self._dependents(one)
                if other.status in REOPENABLE
                and (other.error_type == "DependencyFailedError" or _is_expired_parent(other))
            }
            - left
        ):
            left |= fallen
        others = self._in_order(left - needed)
        left -= self._late_trees(one.id for one in others if not (renews and (one.is_owned or one.children)))
        self._reopen_all(task_id, left | needed, needed, renews=renews)

    def _late_trees(self, ids: Iterable[str]) -> set[str]:
        """S8.8: those of some tasks whose time is over, with their trees."""
        late = [item for item in self._in_order(ids) if item.is_late(self.now)]
        return {item.id for item in (*late, *self._below(late))}

    def _reopen_all(self, task_id: str, ids: set[str], needed: set[str], *, renews: bool) -> None:
        """Reopen what can be, and refuse if that is not the task itself, or if a needed task is deleted."""
        for item in _dependencies_first([*self._in_order(needed), *self._in_order(ids - needed)]):
            obstacles = self._obstacles(item)
            if item.id not in needed:
                self._reopen_if_possible([item], renews=renews)
            elif item.status in REOPENABLE and not obstacles:
                self._reopen(item, renews=renews)
            elif item.status in REOPENABLE and (
                item.id == task_id or obstacles - item.turn - self.items.keys()
            ):
                raise RefusedError("TaskStateError")

    def _with_causes(self, item: Item) -> set[str]:
        blockers = [self.items[one] for one in self._blockers(item) - item.turn if one in self.items]
        return {item.id}.union(*map(self._with_causes, blockers))

    def _resumable(self, item: Item) -> list[Item]:
        """S23.14."""
        outputs = [self.items[one] for one in item.depends_on if one in item.outputs and one in self.items]
        return [one for one in outputs if one.can_resume]

    def _obstacles(self, item: Item) -> set[str]:
        """S6.3: what keeps a task from being reopened."""
        return self._blockers(item) - {one.id for one in self._resumable(item)}

    def _with_resumable(self, item: Item) -> set[str]:
        cancelled = [one for one in self._resumable(item) if not one.is_active]
        return {item.id}.union(*map(self._with_resumable, cancelled))

    def _resume(self, stopped: Sequence[Item], *, with_causes: bool = True) -> None:
        """S23.14."""
        for one in stopped:
            one.asked_to_stop &= not one.is_active
        below = self._with_causes if with_causes else self._with_resumable
        found = self._in_order(set().union(*(below(one) for one in stopped if not one.is_active)))
        before = {item.id: (item.dependencies, item.turn) for item in found}
        for item in found:
            lost = set() if item.children else self._blockers(item) & item.turn
            item.dependencies = tuple(one for one in item.dependencies if one not in lost)
            item.turn -= lost
        self._reopen_if_possible(found)
        for item in found:
            if item.status in REOPENABLE:
                item.dependencies, item.turn = before[item.id]

    def _start_afresh(self, parent: Item) -> None:
        """S23.6: its own children are cancelled and detached, and the failed keyed ones that it needs reopened."""
        keyed = [
            self.items[one] for one in self._with_causes(parent) - {parent.id} if self.items[one].node.key
        ]
        reached = self._cancel_trees([parent])
        while self._judge(self.items):
            pass
        stopping = [one.id for one in self._below([parent]) if one.holds_slot and one.asked_to_stop]
        for item in self._below([parent]):
            if keyed and (item.status, item.reason) == ("cancelled", "DependencyFailedError"):
                item.is_confirmed = True
            if item.held_with_owner and (item.id in reached or not item.is_active):
                parent.held_spawns, item.held_spawns = parent.held_spawns | item.held_spawns, frozenset()
        added = tuple(sorted(set(stopping) - set(parent.dependencies)))
        parent.children, parent.dependencies = (), parent.dependencies + added
        parent.dropped, parent.outlasted = parent.dropped.union(added), frozenset()
        parent.tolerated |= set(added)
        for item in map(self.items.get, reached):
            if item.parent == parent.id:
                item.parent, item.is_input_of_root = None, True
        needed = self._in_order(set().union(*map(self._with_causes, keyed)))
        if any(self._blockers(item) - item.turn - self.items.keys() for item in needed):
            raise RefusedError("TaskStateError")
        self._reopen_if_possible(needed)

    def replay(self, reason: str, *, dependents: bool = True) -> tuple[int, int, int]:
        """S8.8, S16.10: return how many were replayed, how many refused, and how many of those are late."""
        replayed, refused, renews = 0, [], reason == "expired"
        letters = [item.id for item in self._in_order(self.items) if _dead_reason(item) == reason]
        for task_id in letters:
            if _dead_reason(self.items[task_id]) == reason:
                before, announced = self.saved(), len(self.events)
                try:
                    self._retry_now(task_id, dependents=dependents, renews=renews)
                    replayed += 1
                except RefusedError:
                    self.go_back(before, announced)
                    refused.append(task_id)
        left = [item for item in self._in_order(refused) if _dead_reason(item) == reason]
        return replayed, len(left), sum(not renews and item.is_late(self.now) for item in left)

    def retry_group(self, group: str) -> int:
        """S6.6, S8.8, S23.6: the members, the causes of the parents among them, and what fell with any of these."""
        ended = [item for item in self._in_order(self.items) if item.status in REOPENABLE]
        members = [item for item in ended if item.node.group == group]
        late = self._late_trees(item.id for item in members)
        members = [item for item in members if item.id not in late]
        causes = set().union(*(self._with_causes(item) for item in members if item.children))
        left = {item.id: item for item in (*members, *self._in_order(causes))}
        level = set(left)
        while level:
            level = {
                item.id
                for item in ended
                if item.node.group != group
                and item.id not in left
                and (item.reason == "DependencyFailedError" or _is_expired_parent(item))
                and not level.isdisjoint(item.depends_on)
            }
            left |= {item.id: item for item in ended if item.id in level}
        late = self._late_trees(left)
        self._reopen_if_possible((item for item in left.values() if item.id not in late), renews=False)
        return sum(item.status not in REOPENABLE for item in members)

    def _reopen_if_possible(self, items: Iterable[Item], *, renews: bool = True) -> None:
        for item in _dependencies_first(items):
            if item.status in REOPENABLE and not self._obstacles(item):
                with suppress(RefusedError):
                    self._reopen(item, renews=renews)

    def delete(self, task_id: str) -> None:
        """S6.4, S23.9."""
        item = self._known(task_id)
        is_needed = any(
            other.status == "waiting" or (other.is_active and task_id in other.outputs)
            for other in self._dependents(task_id)
        )
        if item.is_active or is_needed or self._is_kept_for_group(item):
            raise RefusedError("TaskStateError")
        del self.items[task_id]

    def purge(self, status: str) -> int:
        """S6.4, S23.9: a completed task also stays for the retry of a dependent."""
        needy = (*ACTIVE, *REOPENABLE) if status == "completed" else ACTIVE
        gone = [
            item.id
            for item in self.items.values()
            if item.status == status
            and not item.held_spawns
            and not any(other.status in needy for other in self._dependents(item.id))
            and not self._is_kept_for_group(item)
        ]
        for task_id in gone:
            del self.items[task_id]
        return len(gone)

    def _is_kept_for_group(self, item: Item) -> bool:
        """S23.9."""
        group = item.node.key and item.node.group
        return bool(group) and any(member.is_active for member in self._chosen(None, group))

    def report(self, task_id: str, reference: int, *, succeeded: bool, pause: str | None = None) -> bool:
        """S9.2, S9.3, S14.16: a failure may be one of `PAUSES`."""
        item = self._known(task_id)
        if item.reference != reference:
            raise RefusedError("HandOffError")
        if item.status != "running":
            return False
        if succeeded:
            item.result = Note(f"{SECRET} reported")
            self._end(item, "completed")
        elif pause:
            self._fail(item, "RetryAfter", self._begin_pause(item, pause))
        else:
            self._fail(item, "HandOffError")
        return True

    # What handlers and processes do.

    def finish(self, task_id: str, how: str, plan: Plan | None = None) -> None:
        """S5.1, S5.2, S6.1, S9.1, S20.6: a handler returns, raises, hands off or postpones, perhaps with new tasks."""
        item = self.items[task_id]
        reference = self.take_reference(task_id) if how == "hand off" else None
        was_resumed = self._was_resumed(item)
        reason, wait = "ValueError", None
        if how == "look and return":
            # S5.10. A request that was withdrawn has still reached the handler.
            how, reason = "raise" if item.asked_to_stop or was_resumed else "return", "TaskCancelledError"
        if how in PAUSES:
            # The pause begins whatever becomes of the task.
            how, reason, wait = "raise", "RetryAfter", self._begin_pause(item, how)
        if was_resumed and how == "raise":
            self._requeue(item)
            return
        if plan is not None and how != "raise":
            try:
                self._add_tasks(item, how, plan)
            except RefusedError as refused:
                if was_resumed:
                    self._requeue(item)
                else:
                    self._end(item, "cancelled" if item.asked_to_stop else "failed", refused.args[0])
                    item.is_unstorable = True
            if not item.holds_slot:
                return
        item.reference = reference
        if how == "return":
            item.result = Note(f"{SECRET} of {item.id} in attempt {item.attempts}")
            if item.asked_to_stop:
                self._end_dependents(item)
            self._end(item, "completed")
        elif how == "raise":
            self._fail(item, reason, wait)
        elif item.asked_to_stop:
            self._end(item, "cancelled", "TaskCancelledError")
        elif how == "postpone":
            item.status, item.due, item.was_set_back = "retryScheduled", self.now + POSTPONEMENT, True
            item.attempts = item.interruptions = 0
            item.expires, item.planned_at = item.limit, None
            self.events.append(("TaskPostponed", item.id))
        else:
            self.events.append(("TaskHandedOff", item.id))

    def _end_dependents(self, item: Item) -> None:
        """S6.17: the tasks that wait for it and need it end as after its cancel."""
        roots_of_last_failure = item.roots
        item.status, item.roots = "cancelled", frozenset([item.id])
        runs = []
        for other in self._dependents(item.id):
            if other.status != "waiting" or item.id not in self._blockers(other):
                continue
            if other.is_run and not other.outlasts:
                roots = self._roots_of(other)
                self._end(other, "failed", "DependencyFailedError")
                other.roots = roots
                runs.append(other)
            else:
                self._judge([other.id])
        item.roots = roots_of_last_failure
        item.status = "completed"
        self._cancel_trees(runs)

    def _begin_pause(self, item: Item, how: str) -> timedelta:
        """S14.16, S14.17: return the length of this pause, which does not end a longer one."""
        wait = item.node.wait if PAUSES[how] is None else timedelta(seconds=PAUSES[how])
        owner, end = (item.node.type, item.node.lane), self._end_of_pause(item.node)
        pause = Pause(self.elapsed + wait, self.now + wait, frozenset([item.id]))
        if end > self.now:
            longer = pause if pause.ends_at > end else self.pauses[owner]
            pause = longer._replace(asked_by=self.pauses[owner].asked_by | {item.id})
        self.pauses[owner] = pause
        return wait

    def _add_tasks(self, item: Item, how: str, plan: Plan) -> None:
        """S23.1, S23.5, S23.7, S23.8."""
        if plan.returned and how != "return":
            raise RefusedError("TaskStateError")
        created, known = self.created_at(elsewhere=False), set(self.items)
        if item.asked_to_stop:
            if how == "return":
                raise RefusedError("TaskCancelledError")
            return
        if not self._keeps_children:
            raise RefusedError("NotImplementedError")
        self._store(plan, created, by=item)
        if plan.returned:
            item.children, item.status, item.expires = _with_ids(plan.returned, plan.ids), "waiting", None
        # S2.4: before the next outcome of the same write, which may take their outputs.
        while self._judge({item.id, *self.items.keys() - known}):
            pass

    def take_reference(self, task_id: str) -> int:
        """S9.3: each is a new one."""
        item = self.items[task_id]
        item.references += (None if item.was_set_back else f"{item.id}:{item.attempts}",)
        return len(item.references) - 1

    def step(self, task_id: str, name: str, value: Note | None) -> Note | str:
        """S20.1: return the answer to a step whose function returns a value, or raises without one."""
        item = self.items[task_id]
        if name in item.steps_used:
            return "ValueError"
        if name not in item.steps:
            if value is None:
                return "ConnectionError"
            item.steps = {**item.steps, name: value}
        item.steps_used += (name,)
        return item.steps[name]

    def dependency_results(self, task_id: str) -> dict[str, Any] | str:
        """S5.8."""
        item = self.items[task_id]
        if item.node.policy != "run" and None in map(self._state, item.own_dependencies):
            return "TaskNotFoundError"
        return {
            one: self.items[one].result for one in item.own_dependencies if self._state(one) == "completed"
        }

    def outdated(self, retention: timedelta) -> set[str]:
        """S6.5, S23.9: return what the queue may delete by itself."""
        return {
            item.id
            for item in self.items.values()
            if item.status == "completed"
            and not item.held_spawns
            and item.ended_at + retention <= self.now
            and all(other.status == "completed" for other in self._dependents(item.id))
            and not self._is_kept_for_group(item)
        }

    def put_back(self) -> None:
        """S7.11: a stop whose grace is over takes the running attempts back, unless they must not be repeated."""
        for item in map(self.items.get, self.running):
            if item.node.type == "once" and not item.asked_to_stop:
                self._was_resumed(item)
                self._end(item, "failed", "TaskInterruptedError")
            else:
                self._take_back(item)

    def _take_back(self, item: Item) -> None:
        self._was_resumed(item)
        if item.asked_to_stop:
            self._end(item, "cancelled", "TaskCancelledError")
        else:
            self._requeue(item)

    @staticmethod
    def _requeue(item: Item) -> None:
        item.attempts -= 1
        item.status = "retryScheduled" if item.limit and item.attempts else "pending"
        item.was_set_back, item.expires = True, item.limit
        item.planned_at = None

    def change_queue(self) -> None:
        """S1.9, S14.21: forget what only the memory of a queue holds."""
        self._newest.clear()
        if not self._keeps_notes:
            self._rated_starts.clear()
            self.pauses.clear()

    def note_start(self) -> None:
        """S12.5, S14.21: a queue begins to consume, and reads the stored times by the clock as it is now."""
        self.replan()
        if self._keeps_notes:
            self.pauses = {
                owner: one._replace(ends_at=self._end_of(one)) for owner, one in self.pauses.items()
            }

    def crash(self) -> None:
        """S7.2, S7.10: the process ends, and the next one starts."""
        self.change_queue()
        for task_id in self.running:
            item = self.items[task_id]
            self._was_resumed(item)
            item.interruptions += 1
            is_final = item.node.type == "once" or item.interruptions > MOST_INTERRUPTIONS
            if is_final and not item.asked_to_stop:
                self._end(item, "failed", "TaskInterruptedError")
            elif item.node.type in RERUN and not item.asked_to_stop:
                self._requeue(item)
                item.reason = "TaskInterruptedError"
                self.events.append(("TaskRetryScheduled", item.id))
            else:
                self._fail(item, "TaskInterruptedError")

    def rest(
        self, noticed: Collection[str] = (), *, after_fault: bool = False, went_ahead: Collection[str] = ()
    ) -> None:
        """Let everything happen that the clauses have happen now.

        Args:
            noticed: what a storage that is not prompt is known to have found expired.
            after_fault: whether a write may have failed. Its claim is then repeated alone, so such a storage ends the
                expired tasks before that one only at a later claim (S10.5).
            went_ahead: the tasks that have started, if they may have passed a claim that failed three times (S10.5).
        """
        may_overlook = after_fault and not self._is_prompt
        overlooked = {item.id for item in self._overdue() if may_overlook and item.id not in noticed}
        active = [item for item in self.items.values() if item.is_active]
        last_runs = {item.id for item in active if _is_last_run(item, item.attempts + 1)}
        if not last_runs.isdisjoint(went_ahead):
            # S7.18: the task whose claim has failed now has to wait for the one that has passed it.
            overlooked |= last_runs.difference(went_ahead)
        # S6.1: a cancel gives the dependents their verdicts at once, while the handlers that it stops still run.
        while any(self.items[one].is_forced for one in self.running) and self._judge(self.items):
            pass
        for task_id in self.running:
            if self.items[task_id].is_forced:
                self._end(self.items[task_id], "cancelled", "CancelledError")
            elif self.items[task_id].is_interrupted:
                self._take_back(self.items[task_id])
        while (
            self._expire(
                [item for item in self._overdue() if self._is_on_time(item) or self._is_judged(item, noticed)]
            )
            or self._judge(self.items)
            or self._cancel_inputs_of_expired(noticed)
            or self._claim(overlooked, after_fault=after_fault)
        ):
            pass
        if self._expire([item for item in self._overdue() if item.id in noticed]):
            self.rest(after_fault=after_fault)
        self._waited = {
            one for one in self._waited & self.items.keys() if self._lets_another_go_first(self.items[one])
        }
        if not self._is_prompt and any(item.id in noticed for item in active):
            # Such a storage finds expired tasks in an order of its own, so any of them may have come first.
            blocked = [
                item for item in active if not item.is_active and item.reason == "DependencyFailedError"
            ]
            for item in blocked * len(blocked):
                item.roots |= self._roots_of(item)

    # The clauses.

    def _overdue(self) -> Iterator[Item]:
        """S8.1, S8.4."""
        return (item for item in self.items.values() if item.expires_by(self.now))

    def _is_on_time(self, item: Item) -> bool:
        """S8.2: whether its expiry is noticed at once."""
        return self._is_prompt or (item.status == "retryScheduled" and (item.limit or NEVER) <= self.now)

    def _is_judged(self, item: Item, noticed: Collection[str]) -> bool:
        return item.id in noticed and item.status == "waiting"

    def _expire(self, items: Sequence[Item]) -> bool:
        for item in items:
            self._end(item, "cancelled", "TaskExpiredError")
        # No clause orders the expiries of one write, and the order decides whether a shared input is still needed.
        in_order = sorted(items, key=lambda item: (item.expires or NEVER, item.id))
        self._expired += [item.id for item in in_order if item.inputs and not item.children]
        return bool(items)

    def _cancel_inputs_of_expired(self, noticed: Collection[str] = ()) -> bool:
        """S23.7: after the dependents have had their verdicts."""
        while self._expired and self._judge(self.items):
            pass
        expired, self._expired = self._expired, []
        for item in filter(None, map(self.items.get, expired)):
            if _dead_reason(item) == "expired":
                # S8.2: a storage that is not prompt may have found an input expired before the task that takes it.
                earlier = self._below([item])
                if all(self._state(one) in ACTIVE for one in item.depends_on):
                    # It looks at a waiting task only when a dependency has ended, so their expiries came first too.
                    earlier += self._below([item], lambda _: True, lambda one: one.depends_on)
                inputs = {one.id for one in earlier}.intersection(noticed)
                has_expired = self._expire([one for one in self._overdue() if one.id in inputs])
                while has_expired and self._judge(self.items):
                    pass
                self._cancel_trees([item])
        return bool(expired)

    def _judge(self, ids: Collection[str]) -> bool:
        """S4.1 to S4.5, S23.2, S23.4: give one waiting task its verdict, after those that it depends on."""
        left = {item.id: item for item in self.items.values() if item.status == "waiting" and item.id in ids}
        while left:
            item = left.pop(next(one.id for one in left.values() if left.keys().isdisjoint(one.depends_on)))
            if not any(self._state(one) in ACTIVE for one in item.outlasts):
                item.outlasts = frozenset()
            verdict = "waits" if item.outlasts else self._verdict(item)
            # S2.4: a child that comes too late gets its verdict when it is stored, before it can expire.
            is_new = ("TaskEnqueued", item.id) in self.events
            if verdict != "waits" and not is_new and item in self._overdue():
                # S8.2: a storage that is not prompt notices it now.
                return self._expire([item])
            if verdict != "waits" and self._outlasts_its_tree(item):
                continue
            if verdict == "released":
                self._release(item)
            elif verdict == "blocked" and self._expires_with_its_children(item):
                self._expire([item])
            elif verdict == "blocked":
                roots = self._roots_of(item)
                # S23.13: an input whose turn does not come has no outcome of its own.
                item.with_parent = (
                    next(filter(self._blockers(item).__contains__, item.depends_on)) in item.turn
                )
                fails = (item.node.policy == "fail" or item.children) and not item.with_parent
                self._end(item, "failed" if fails else "cancelled", "DependencyFailedError")
                item.roots = roots
            if verdict != "waits":
                return True
        return False

    def _outlasts_its_tree(self, item: Item) -> bool:
        """S23.4: a run whose end is decided waits until nothing in its tree is active."""
        if not item.is_run:
            return False
        item.outlasts = frozenset(one.id for one in self._below([item], lambda _: True) if one.is_active)
        item.outlasted |= item.outlasts.difference(item.depends_on)
        return bool(item.outlasts)

    def _expires_with_its_children(self, item: Item) -> bool:
        """S8.6: each child that keeps a parent from completing has expired with the limit that it has inherited."""

        def has_inherited(child: Item) -> bool:
            if (child.limit or NEVER) > self.now:
                return False
            if not child.is_owned:
                return child.limit == item.limit
            length = item.limit - item.limits_from
            return child.limit == item.limit or child.limit - child.limits_from == length

        blockers = map(self.items.get, self._blockers(item))
        return bool(item.children and item.limit) and all(
            one and _dead_reason(one) == "expired" and has_inherited(one) for one in blockers
        )

    def _roots_of(self, item: Item) -> frozenset[str]:
        return frozenset().union(
            *(self.items[one].roots if one in self.items else {one} for one in self._blockers(item))
        )

    def _release(self, item: Item) -> None:
        if item.children:
            item.result = self._filled_in(item.children)
            self._end(item, "completed")
        else:
            item.status = "pending"

    def _filled_in(self, uses: Sequence[Use]) -> Any:
        """S22.9, S22.10, S23.2."""
        sources = [self.items[use.task] for use in uses]
        return nested([source.result if source.status == "completed" else DEFAULT for source in sources])

    def _verdict(self, item: Item) -> str:
        """S4.2, S4.3."""
        if self._blockers(item):
            return "blocked"
        awaited = item.outputs if item.children else item.depends_on
        return "waits" if any(self._state(other) in ACTIVE for other in awaited) else "released"

    def _blockers(self, item: Item) -> set[str]:
        """S4.3, S6.7, S22.10, S23.9."""
        must_exist = item.outputs if item.has_started else item.outputs | item.needed
        ended = {one for one in item.needed if self._state(one) in REOPENABLE}
        ended |= {one.id for one in self._resumable(item) if self._state(one.id) == "cancelled"}
        return ended | (must_exist - self.items.keys())

    def _claim(self, without: Collection[str], *, after_fault: bool) -> bool:
        """S3.1, S3.2, S8.2: the best ready task starts, unless its time is over."""
        ready = [
            item
            for item in self.items.values()
            if item.status in ("pending", "retryScheduled")
            and (item.due is None or item.due <= self.now)
            and not item.held
            and item.id not in without
            and item.id not in self.left_to_successor
            and self._is_within_limits(item.node)
            and self._end_of_pause(item.node) <= self.now
        ]
        due_runs = [one for one in self.items.values() if one.is_run and (one.due or self.now) <= self.now]
        self._waited |= {one.id for one in due_runs if one.is_active and self._lets_another_go_first(one)}
        ready = [item for item in ready if not self._lets_another_go_first(item)]
        if not ready or self.is_paused or len(self.running) >= self._slots:
            return False
        if started := next((one for one in ready if one.id == self._next_start()), None):
            ready = [one for one in ready if one is started or not self._may_pass(started, one, after_fault)]
        first = min(ready, key=_rank)
        if first in self._overdue():
            return self._expire([first])
        if first.every:
            # S18.3: a fixed call runs once, under its latest time.
            self._set_time(first, self._latest_time(first))
        self._plan_next_run(first)
        first.status = "running"
        first.attempts += 1
        first.due = first.reference = None
        first.argument = self._filled_in(first.inputs) if first.node.type in FUNCTIONS else None
        first.is_forced = first.is_interrupted = False
        first.has_started, first.steps_used = True, ()
        first.claimed_priority = first.node.priority or 0
        if first.node.type == "rated":
            self._rated_starts.append(self.elapsed)
        self.events.append(("TaskStarted", first.id))
        return True

    def _next_start(self) -> str | None:
        """Return the next task that the queue has started in this step, for the cases that no clause decides."""
        return next((one for one in self._starts if one not in self.running), None)

    def _may_pass(self, item: Item, better: Item, after_fault: bool) -> bool:
        """Whether the clauses leave it open which of two ready tasks starts first."""
        # S3.1, S10.5: a new task gets another sequence if its write is repeated, and its claim keeps the slot.
        is_tied = (item.node.priority or 0, item.place[0]) == (better.node.priority or 0, better.place[0])
        is_numbered_again = after_fault and ("TaskEnqueued", item.id) in self.events
        # S18.10: a run that has waited may lose its place.
        return better.id in self._waited or (is_tied and is_numbered_again and better.is_from_elsewhere)

    def _lets_another_go_first(self, item: Item) -> bool:
        """S4.10, S7.18, S18.10."""
        running = [self.items[one] for one in self.running]
        if _is_last_run(item, item.attempts + 1) and any(_is_last_run(one, one.attempts) for one in running):
            return True
        if item.is_run:
            runs = [one for one in self.items.values() if one.is_run and one.node.name == item.node.name]
            return any(self._holds_up(one, item) for one in runs if one is not item)
        ids = set(item.own_dependencies) - item.needed
        own = [self.items[one] for one in ids if one in self.items]

        def counts(one: Item) -> bool:
            return not (item.inputs and _dead_reason(one) == "expired")

        failed = [one for one in own if one.status in REOPENABLE and counts(one)]
        failed += self._below(
            failed,
            lambda one: one.status in REOPENABLE and counts(one),
            lambda one: set(one.depends_on) - one.taken if one.reason == "DependencyFailedError" else (),
        )
        failed_work = self._below(
            failed, lambda one: counts(one) and (one.is_owned or one.status != "completed")
        )
        return any(one.is_active for one in own) or any(
            one is not item and self._is_at_work(one) for one in failed_work
        )

    def _holds_up(self, other: Item, run: Item) -> bool:
        """S18.10: whether a run has to wait for another one of its schedule."""
        if other.status == "retryScheduled":
            return not other.held and (run.every is not None or other.place < run.place)
        if other.status == "running" or (other.status == "waiting" and not other.held):
            return True
        return any(one.holds_slot and one.asked_to_stop for one in self._below([other]))

    def _is_at_work(self, item: Item) -> bool:
        """S4.10: it runs, is ready, or waits for a retry."""
        if item.status not in ("pending", "retryScheduled"):
            return item.status == "running"
        if item.held or (item.node.type == "single" and not self.is_gate_open) or item in self._overdue():
            return False
        return (item.due or self.now) <= self.now or (item.status == "retryScheduled" and item.attempts > 0)

    def _plan_next_run(self, run: Item, reason: str | None = None) -> None:
        """S18.1, S18.3, S18.4, S18.6: a planned run that starts or ends is followed by the next."""
        if run.every is not None:
            latest = self._latest_time(run)
            # An expired run does not stand for the later times. The latest gets a run, unless it has expired too.
            is_made_up = (
                reason == "TaskExpiredError"
                and latest > run.due
                and self.now < latest + run.node.start_within
            )
            due, next_id = latest if is_made_up else latest + run.every, _next_run_id(run)
            self._add_run(next_id, run.node, run.every, due=due, created=max(self.now, run.place[0]))
            self.items[next_id].held, run.every = run.held, None
            if is_made_up and not self._is_prompt:
                # S8.2: such a storage finds the expired run in a claim, which goes on without the next one.
                self._waited.add(next_id)

    def _latest_time(self, run: Item) -> datetime:
        """Return the last time of a schedule that has come; that of its planned run if none has."""
        return run.due + max(0, (self.now - run.due) // run.every) * run.every

    def _add_run(
        self, task_id: str, node: Node, every: timedelta | None, *, due: datetime, created: datetime
    ) -> None:
        self.events.append(("TaskEnqueued", task_id))
        self.items[task_id] = run = Item(
            id=task_id,
            node=node,
            place=(created, self._sequences.get(task_id), task_id),
            is_from_elsewhere=False,
            dependencies=(),
            status="pending",
            due=None,
            expires=None,
            is_run=True,
            every=every,
            written_at=self.now,
        )
        self._set_time(run, due)

    @staticmethod
    def _set_time(run: Item, due: datetime) -> None:
        run.due = run.planned_for = run.limits_from = due
        run.expires = run.node.start_within and due + run.node.start_within
        run.limit = run.node.try_for and due + run.node.try_for

    def planned_run(self, name: str) -> Item | None:
        """Return the next run of a schedule."""
        return next((item for item in self.items.values() if item.every and item.node.name == name), None)

    def _is_misplanned(self, run: Item) -> bool:
        """S12.5, S18.4: written in the future, and more than two times away."""
        return max(run.place[0], run.written_at) > self.now and run.due > self.now + 2 * run.every

    def _is_within_limits(self, node: Node) -> bool:
        """S14.1, S14.3, S14.5, S14.10."""
        type_ = node.type
        if type_ == "limited":
            return node.lane is None or all(self.items[one].node.lane != node.lane for one in self.running)
        if type_ == "single":
            return self.is_gate_open and all(self.items[one].node.type != type_ for one in self.running)
        return type_ != "rated" or all(
            sum(self.elapsed - start < span for start in self._rated_starts) < most
            for span, most in RATES.items()
        )

    def _cancel(self, items: Sequence[Item], below: Collection[str] = (), *, force: bool | None) -> None:
        for item in items:
            if item.is_active and not (item.asked_to_stop and item.id in below):
                item.with_parent = item.id in below
            if item.holds_slot:
                item.asked_to_stop = True
                item.is_forced = item.node.type != "once" if force is None else force
            elif item.is_active:
                self._end(item, "cancelled", "TaskCancelledError")

    def _was_resumed(self, item: Item) -> bool:
        """S23.6: whether the request to stop an attempt that now ends was withdrawn."""
        was_resumed = item.with_parent and not item.asked_to_stop
        item.with_parent &= not was_resumed
        return was_resumed

    def _fail(self, item: Item, reason: str, wait: timedelta | None = None) -> None:
        """S5.2, S14.17, S14.18: without a `wait`, the retry has that of the policy."""
        if reason == item.reason == "RetryAfter" and item.attempts > 1 and not item.asked_to_stop:
            item.attempts, item.was_set_back = item.attempts - 1, True
            self.kept_retries += 1
        if item.asked_to_stop:
            self._end(item, "cancelled", reason)
        elif item.attempts < item.node.most:
            item.status = "retryScheduled"
            item.due, item.planned_at = self.now + (item.node.wait if wait is None else wait), self.now
            item.reason = reason
            self.events.append(("TaskRetryScheduled", item.id))
        else:
            self._end(item, "failed", reason)

    def _end(self, item: Item, status: str, reason: str | None = None) -> None:
        self._plan_next_run(item, reason)
        item.status, item.ended_at, item.outlasts = status, self.now, frozenset()
        if status == "completed":
            # Its last failure stays as it is.
            item.steps = {}
        else:
            item.reason, item.roots, item.is_unstorable = reason, frozenset([item.id]), False
            item.is_confirmed = False
        self.events.append((f"Task{status.capitalize()}", item.id))

    def _reopen(self, item: Item, *, renews: bool) -> None:
        resumed = set().union(*(self._with_causes(one) for one in self._resumable(item) if not one.is_active))
        if not renews and self._late_trees(resumed):
            # S8.8.
            raise RefusedError("TaskStateError")
        self._resume(self._resumable(item))
        if self._blockers(item):
            raise RefusedError("TaskStateError")
        item.renew_limits(self.now)
        item.status, item.was_reopened = "waiting", True
        item.attempts = item.interruptions = 0
        item.asked_to_stop, item.with_parent, item.was_set_back = False, False, True
        if item.has_started or (item.due and item.due <= self.now):
            item.due = None
        if self._verdict(item) == "released":
            self._release(item)

    def _known(self, task_id: str) -> Item:
        if task_id not in self.items:
            raise RefusedError("TaskNotFoundError")
        return self.items[task_id]

    def _chosen(self, task_id: str | None, group: str | None) -> list[Item]:
        if task_id is not None:
            return [self._known(task_id)]
        return [item for item in self.items.values() if item.node.group == group]

    def _in_order(self, ids: Iterable[str]) -> list[Item]:
        return sorted((self.items[one] for one in ids), key=lambda item: item.place)

    def _state(self, task_id: str) -> str | None:
        if task_id in self._left_to_consumer:
            return "waiting"
        return self.items[task_id].status if task_id in self.items else None

    def _dependents(self, task_id: str) -> list[Item]:
        return [item for item in self.items.values() if task_id in item.depends_on]


def _with_inheritance(
    plan: Plan, by: Item | None, captured: Mapping[str, str]
) -> tuple[dict[str, Node], dict[str, str | None]]:
    """S22.9, S23.3, S25.5: return the nodes with what they inherit, and their parents; inputs follow the first user."""
    group, priority = (by.node.group, by.node.priority) if by else (None, None)
    metadata = (by.node.metadata or {}) if by else captured
    if by and by.is_run:
        group = f"{by.node.name}@{by.planned_for.isoformat(timespec='microseconds')}"
        group += f"/{by.id}" if by.is_extra else ""
    passed = {use.task: (group, priority, metadata, by.id) for use in plan.returned}
    passed |= dict.fromkeys(plan.asked, (group, priority, metadata, None))
    nodes, parents = {}, {}
    for name, node in plan.nodes.items():
        group, priority, metadata, parents[name] = passed[name]
        group, priority = node.group or group, priority if node.priority is None else node.priority
        metadata = {**metadata, **(node.metadata or {})}
        nodes[name] = attrs.evolve(node, group=group, priority=priority, metadata=metadata)
        for use in node.inputs:
            passed.setdefault(use.task, (group, priority, metadata, parents[name]))
    return nodes, parents


def _with_ids(uses: Sequence[Use], ids: Mapping[str, str]) -> tuple[Use, ...]:
    return tuple(Use(ids[use.task], use.has_default) for use in uses)


def _without_default(uses: Sequence[Use]) -> set[str]:
    return {use.task for use in uses if not use.has_default}


def _dead_reason(item: Item) -> str | None:
    """S16.9."""
    if item.status != "failed":
        return "expired" if (item.status, item.reason) == ("cancelled", "TaskExpiredError") else None
    if item.is_unstorable:
        return "payload"
    by_attempts = "refused" if item.attempts < item.node.most else "attempts"
    return {"DependencyFailedError": "dependency", "TaskInterruptedError": "interrupted"}.get(
        item.reason, by_attempts
    )


def _is_expired_parent(item: Item) -> bool:
    """S8.6: whether the retry of a child takes a task along, although no dependency has failed it."""
    return bool(item.children) and _dead_reason(item) == "expired"


def _rank(item: Item) -> tuple:
    """S3.1."""
    return -(item.node.priority or 0), item.place


def _is_last_run(item: Item, attempt: int) -> bool:
    """S7.18: it was interrupted before, and one more interruption would fail it."""
    is_last_attempt = item.node.type not in RERUN and attempt >= item.node.most
    return item.interruptions > 0 and (is_last_attempt or item.interruptions >= MOST_INTERRUPTIONS)


def _dependencies_first(items: Iterable[Item]) -> list[Item]:
    """Return some tasks in their order, but each after those of them that it depends on."""
    left = {item.id: item for item in items}

    def take(item: Item) -> list[Item]:
        before = [one for other in item.depends_on if other in left for one in take(left.pop(other))]
        return [*before, item]

    return [one for task_id in list(left) if task_id in left for one in take(left.pop(task_id))]


def _closes_ring(items: Mapping[str, Item], added: Mapping[str, tuple[str, ...]]) -> bool:
    """Only the added edges count. A retry may have left a ring through a failed task, which blocks nothing."""
    edges = {item.id: item.depends_on for item in items.values() if item.status != "completed"}
    for task_id, others in added.items():
        reached, latest = set(), set(others)
        while latest:
            reached |= latest
            latest = {
                other for one in latest for other in (*edges.get(one, ()), *added.get(one, ()))
            } - reached
        if task_id in reached:
            return True
    return False


def _next_run_id(run: Item) -> str:
    """No clause gives this id, but it can decide the order."""
    return blake2b(run.id.encode(), digest_size=16).hexdigest()
