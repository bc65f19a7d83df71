"""Says which tasks may join a relay. `relay.py` tells what that is.

A task that follows another in a relay is taken from the head of the ready order, and no rule of `claims.py` sees it.
That is right only if those rules would have chosen the same task. So a task may not join if any of them could apply.

A power cut may forget that such a task has run. So it also has to be one that may run again.

Other programs read such a task as pending while it runs. An enqueue there would take a pending holder of its
deduplication key for work that is yet to be done, and drop the new call. So no task with such a key may join, and the
first input of a task has to be claimed in the usual way.
"""

from collections.abc import Callable, Iterable
from datetime import datetime, timedelta

import attrs

from durable_queue._core.engine.attempts.attempt import Attempt
from durable_queue._core.engine.loop.claimer import Claimer
from durable_queue._core.engine.loop.parts import Parts
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.rules.outcomes import Completed
from durable_queue._core.rules.precedence import may_have_to_wait
from durable_queue._core.rules.transaction import Transaction

WINDOW = 0.01
"""For how many seconds a relay begins tasks. A power cut may repeat that much work. A shorter attempt is *quick*."""

_QUICK = timedelta(seconds=WINDOW)

_HARMLESS_FIELDS = {
    *("name", "codec", "codecs", "all_types", "handler", "signature", "is_plain", "notices", "_passing"),
    *("retries", "retry_policy", "retry_if", "retry_delay", "rerun_interrupted"),
    *("version", "has_explicit_version", "migrate", "cache", "ignores_outputs"),
}
_OTHER_FIELDS = [field.name for field in attrs.fields(TaskType) if field.name not in _HARMLESS_FIELDS]
"""A type stays out unless each of these is `_UNUSED`. So does one with a new option that is not listed as harmless."""

_UNUSED: tuple[object, ...] = (None, (), [], {}, set())

_FEW_WITH_DEPENDENTS = 8
"""For fewer ready tasks with dependents, the reads of `Joining.look_at_dependents` cost more than a relay saves."""


class Joining:
    """Judges the tasks of one consumer. `type_of` and `type_to_follow` may run in any thread.

    Args:
        parts: those of the queue.
        claimer: fills its slots.
        is_allowed_by_writer: returns `Writer.allows_relay`.

    Attributes:
        quick: by name, the types that may join, and whose last completed attempts were quick.
    """

    def __init__(self, parts: Parts, claimer: Claimer, is_allowed_by_writer: Callable[[], bool]) -> None:
        self.quick: dict[str, TaskType] = {}
        self._parts, self._claimer, self._is_allowed_by_writer = parts, claimer, is_allowed_by_writer
        self._registry, self._limiter = parts.registry, parts.limiter
        # By name, the types that are quick, and may not join.
        self._kept_out: dict[str, TaskType] = {}
        self._childless = parts.ready.cache.childless
        # The ready tasks whose dependents all wait for `_last_input` too, which is the last of them in the order.
        self._early_inputs: set[str] = set()
        self._last_input: str | None = None
        self._has_one_dependent = False
        self._slots_at_opening = 0

    # Types

    def note_durations(self, attempts: Iterable[Attempt]) -> None:
        """Learn from the attempts of a write which types are quick. One is enough, as the others may have waited."""
        seen_quick: set[str] = set()
        for attempt in attempts:
            name, outcome = attempt.task.type, attempt.outcome
            task_type = self._registry.types.get(name)
            if task_type is None or task_type is self._kept_out.get(name) or name in seen_quick:
                continue
            # A duration of zero comes from a clock that a test has frozen.
            if type(outcome) is not Completed or not outcome.duration:
                continue
            if outcome.duration >= _QUICK:
                self.quick.pop(name, None)
            elif self.quick.get(name) is task_type or (
                self._is_possible() and self._may_join(task_type, attempt.task)
            ):
                self.quick[name] = task_type
                seen_quick.add(name)
            else:
                self._kept_out[name] = task_type

    def _is_possible(self) -> bool:
        """Whether the queue can have a relay. The log is not encrypted, and a test has to be deterministic."""
        parts = self._parts
        has_log = parts.storage.relay_log is not None and parts.encrypting.layer is None
        return parts.options.relay and has_log and not parts.clock.is_simulated

    def _may_join(self, task_type: TaskType, task: StoredTask) -> bool:
        rule = self._registry.interruption_of(task)
        may_run_again = not rule.uses_attempt and rule.most != 0
        is_local = task_type.name not in self._parts.runners.by_type
        has_other_options = any(getattr(task_type, name) not in _UNUSED for name in _OTHER_FIELDS)
        return may_run_again and is_local and not has_other_options

    # Tasks

    def type_of(self, task: StoredTask) -> TaskType | None:
        """Return the type of a ready or running task if the task may join a relay; otherwise None."""
        task_type = self.quick.get(task.type)
        if task_type is None or task_type is not self._registry.types.get(task.type):
            return None
        if task.expires_at or task.in_order or task.runs_once or may_have_to_wait(task):
            return None
        if self._parts.hooks.watches_attempts or (
            self._limiter.is_limited and self._limiter.may_limit(task.type)
        ):
            return None
        return task_type

    def may_open(self, first: StoredTask, now: datetime) -> bool:
        """Whether the order alone decides which tasks begin next, given the first ready one; note what holds now."""
        parts, slots = self._parts, self._parts.slots
        # With markers, each attempt has to look for its own first.
        sees_each_claim = (
            parts.guard or slots.tuner or parts.storage.has_markers or not self._is_allowed_by_writer()
        )
        has_other_work = self._claimer.has_others_waiting or slots.ended or slots.used() > slots.count
        if sees_each_claim or has_other_work or self.type_of(first) is None:
            return False
        if self._early_inputs and self._last_input not in [
            task.id for task in parts.ready.cache.known(now)[0]
        ]:
            self._early_inputs.clear()
        self._slots_at_opening = slots.count
        return True

    def type_to_follow(self, ended: StoredTask, outcome: Completed, ready: StoredTask) -> TaskType | None:
        """Return the type of the next ready task if that may take the slot of a completed one; otherwise None."""
        # Long work is stored at once, even if its type is usually quick.
        if ended.held or (outcome.duration is not None and outcome.duration >= _QUICK):
            return None
        # A dependent that becomes ready may come before the next task.
        if ended.id not in self._childless and ended.id not in self._early_inputs:
            return None
        if ready.is_input and not self._are_inputs_of_one_task(ended, ready):
            return None
        if not self._claimer.may_claim(None) or self._parts.slots.count != self._slots_at_opening:
            return None
        task_type = self.type_of(ready)
        if task_type is None or self._registry.reason_to_park(ready) is not None:
            return None
        # The next transaction completes many hits at once, and reads the entries of the misses behind them.
        return None if task_type.cache and self._parts.services.cache.hits.may_hit(ready) else task_type

    def _are_inputs_of_one_task(self, ended: StoredTask, ready: StoredTask) -> bool:
        is_early = ended.id in self._early_inputs and ready.id in self._early_inputs
        return is_early and self._has_one_dependent and ended.is_input and ended.is_owned

    # Dependents

    async def look_at_dependents(self, tx: Transaction) -> None:
        """Find out whether the next ready tasks all lead to the same dependents, as the children of one parent do."""
        ready, _ = self._parts.ready.cache.known(tx.now)
        if len(ready) < _FEW_WITH_DEPENDENTS or ready[-1].id == self._last_input:
            return
        *early, last = (task.id for task in ready)
        early = [task_id for task_id in early if task_id not in self._childless]
        if len(early) >= _FEW_WITH_DEPENDENTS and ready[-1].type in self.quick:
            dependents = set(await tx.storage.get_dependent_ids(early))
            are_shared = dependents.issubset(await tx.storage.get_dependent_ids([last]))
            self._early_inputs, self._last_input = set(early if are_shared else ()), last
            self._has_one_dependent = len(dependents) == 1

    def forget_dependents(self) -> None:
        """Note that a task may have got a new dependent."""
        self._early_inputs, self._last_input = set(), None
