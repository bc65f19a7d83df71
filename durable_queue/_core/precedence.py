"""Ready tasks that have to let another task go first.

There are three kinds: a cleanup while the failed job still works (S4.10), the next run of a schedule while an earlier
run waits for its retry (S18.3), and a task on its last run after crashes while another such task runs (S7.18).

None of this is stored as a dependency. A hold, a gate or a postponement can end the wait at any time, so the rules are
applied whenever a task is about to be claimed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import datetime
from typing import Literal, NamedTuple, TypeAlias

from durable_queue._core.failures import is_dependency_failure
from durable_queue._core.operations import REOPENABLE
from durable_queue._core.scheduling import GROUP, is_run_of
from durable_queue._core.transaction import Transaction
from durable_queue._core.trees import walk
from durable_queue._ordering import ReadyKey, is_eligible, is_expired, ready_key
from durable_queue.clock import EPOCH
from durable_queue.outcomes import Interrupted
from durable_queue.tasks import DependencyFailurePolicy, StoredTask, TaskStatus

Why: TypeAlias = Literal["failed_work", "retried_dependency", "earlier_run", "last_run"]
"""The rule that makes a task wait. It is the `name` of the reason in an explanation."""


class Ahead(NamedTuple):
    """A task that goes first.

    Attributes:
        task: its record.
        why: the rule that applies.
        basis: the ids of the records whose change may give another answer.
    """

    task: StoredTask
    why: Why
    basis: frozenset[str] = frozenset()


def may_have_to_wait(task: StoredTask) -> bool:
    """Whether one of the rules can apply to a task. This needs no read, and is false for most tasks."""
    return (
        task.interruptions > 0
        or task.schedule is not None
        or task.on_dependency_failure is DependencyFailurePolicy.RUN
    )


class Precedence:
    """Finds the task that a ready one has to wait for.

    An answer is kept until its basis changes. Otherwise each claim would walk the whole tree of a failed job again.

    Args:
        is_gated: whether a closed gate keeps the tasks of a type from starting.
        runs_alone: whether a type has ``max_concurrent=1``.
        interruption_of: how an interruption counts for a task.

    Attributes:
        holds_back: whether the last search for tasks to claim has left one waiting.
    """

    def __init__(
        self,
        *,
        is_gated: Callable[[str], bool],
        runs_alone: Callable[[str], bool],
        interruption_of: Callable[[StoredTask], Interrupted],
    ) -> None:
        self.holds_back = False
        self._is_gated = is_gated
        self._runs_alone = runs_alone
        self._interruption_of = interruption_of
        self._known: dict[str, Ahead] = {}

    def clear(self) -> None:
        """Forget all answers, because stored tasks may have changed unseen."""
        self._known.clear()

    def observe(self, tx: Transaction) -> None:
        """Forget the answers that a written transaction has outdated."""
        if self._known:
            self._known = {id_: one for id_, one in self._known.items() if one.basis.isdisjoint(tx.records)}

    def begin_claims(self) -> None:
        """Note that a new search for tasks to claim begins."""
        self.holds_back = False

    async def keeps_back(self, tx: Transaction, task: StoredTask, running: Iterable[StoredTask]) -> bool:
        """Return whether a ready task must not be claimed beside the `running` ones, and remember why."""
        ahead = self._known.pop(task.id, None)
        if ahead is None or not self._still_holds(tx, ahead):
            ahead = await self.ahead_of(tx, task, running)
        if ahead is None:
            return False
        # An answer that rests on this transaction would be wrong if the transaction is not written.
        if ahead.basis and ahead.basis.isdisjoint(tx.records):
            self._known[task.id] = ahead
        self.holds_back = True
        return True

    async def ahead_of(
        self, tx: Transaction, task: StoredTask, running: Iterable[StoredTask]
    ) -> Ahead | None:
        """Return the task that a ready one has to wait for, or None."""
        if self._is_last_run(task, task.attempts + 1):
            for other in running:
                if self._is_last_run(other, other.attempts):
                    return Ahead(other, "last_run")
        if task.schedule is not None and self._runs_alone(task.type):
            for run in await tx.group(GROUP, TaskStatus.RETRY_SCHEDULED):
                if is_run_of(task.schedule, run):
                    return Ahead(run, "earlier_run", frozenset({task.id, run.id}))
        if task.on_dependency_failure is DependencyFailurePolicy.RUN:
            return await self._ahead_of_cleanup(tx, task)
        return None

    def _still_holds(self, tx: Transaction, ahead: Ahead) -> bool:
        is_unchanged = ahead.basis.isdisjoint(tx.records)
        return is_unchanged and (ahead.why != "failed_work" or self._is_at_work(ahead.task, tx.now))

    def _is_last_run(self, task: StoredTask, attempt: int) -> bool:
        """Whether a task was interrupted before, and would fail for good if an attempt were interrupted too."""
        if not task.interruptions:
            return False
        rule = self._interruption_of(task)
        is_last_attempt = rule.uses_attempt and attempt >= task.retry_policy.max_attempts
        return is_last_attempt or not rule.allows_another(task)

    async def _ahead_of_cleanup(self, tx: Transaction, task: StoredTask) -> Ahead | None:
        added = task.added_dependencies
        basis = {task.id, *task.depends_on}
        found = await tx.get_many([id_ for id_ in task.depends_on if id_ not in added])
        for dependency in found.values():
            if not dependency.status.is_terminal:
                return Ahead(dependency, "retried_dependency", frozenset(basis))
        last = None
        failed = [one for one in found.values() if one.status in REOPENABLE]
        async for one in walk(tx, failed, _is_part_of_failed_work, _edges_of_failed_work):
            # A retry or a deletion can cut the way to the answer. Parts that end all the time must not outdate it.
            if one.status.is_terminal and one.id not in tx.records:
                basis.add(one.id)
            elif one.id != task.id and self._is_at_work(one, tx.now):
                # The task that is likely to end last, so that its end calls for the fewest walks.
                last = max(last or one, one, key=_lateness)
        return None if last is None else Ahead(last, "failed_work", frozenset({*basis, last.id}))

    def _is_at_work(self, task: StoredTask, now: datetime) -> bool:
        """Whether a task runs, is ready or waits for a retry, and needs no release or gate to go on."""
        if task.status is TaskStatus.RUNNING:
            return True
        waits_for_retry = task.status is TaskStatus.RETRY_SCHEDULED and not (task.is_postponed or task.held)
        is_ready = is_eligible(task, now) and not is_expired(task, now)
        return (waits_for_retry or is_ready) and not self._is_gated(task.type)


def _is_part_of_failed_work(task: StoredTask) -> bool:
    return task.is_owned or task.status in REOPENABLE


def _edges_of_failed_work(task: StoredTask) -> Iterable[str]:
    # In a chain, the cleanup may depend on a later step, which was cancelled only because the job had failed.
    has_fallen = task.status in REOPENABLE and is_dependency_failure(task.last_failure)
    return task.depends_on if has_fallen else task.output_ids


def _lateness(task: StoredTask) -> tuple[datetime, ReadyKey]:
    return task.next_attempt_at or EPOCH, ready_key(task)
