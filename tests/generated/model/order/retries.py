"""When a retry by hand must be refused, and when it may be (S32.5, S32.6).

The two differ where enqueues have overlapped, and where the first task of an order waits for a dependency.
"""

from collections.abc import Collection
from datetime import datetime

from durable_queue import StoredTask, TaskStateError, TaskStatus
from tests.generated.model.order.facts import Call, Listing, demand
from tests.generated.model.order.law import Witness

JUSTIFIED = "a retry is refused only for a reason"


class Retry:
    """A retry that was alone in the step which the witness has just judged.

    Args:
        before: what was stored before that step.
    """

    def __init__(self, witness: Witness, before: Listing) -> None:
        self._calls, self._reached = witness.calls, witness.reached
        self._before, self._after = before, witness.listed
        self._completed = [
            call
            for call in witness.calls.values()
            if call.has_completed and call not in before.active and call not in before.dead
        ]

    def judge_refusal(self, asked: Collection[Call], error: TaskStateError, *, spreads: bool) -> None:
        """Take the error of a call for these dead tasks. `spreads` says whether it is also for related tasks."""
        changed = [
            call
            for call, task in self._after.items()
            if call not in self._before or _lasting(task) != _lasting(self._before[call])
        ]
        demand(not changed, "a refused retry changes nothing", f"{changed} has changed")
        if "in_order" not in str(error):
            demand(any(call.needs or call.owner for call in asked), JUSTIFIED, str(error))
            return
        # The retry of a parent implies `causes`.
        if spreads or any(self._before[call].children for call in asked):
            asked = self._with_related(asked)
        reasons = {reason for call in asked if (reason := self._reason_to_refuse(call))}
        if any(self._before[call].children and one.may_precede(call) for call in asked for one in asked):
            reasons.add("its children would overtake")
        stored = {call.name for call in self._before}
        with_trees = [call for call in self._before.dead if call in asked or call.root in asked]
        if spreads and any(
            self._before[call].children and not stored.issuperset(call.needs) for call in with_trees
        ):
            # That parent lacks an output and stays ended, so its other children would be retried alone.
            reasons.add("its parent has ended")
        demand(reasons, JUSTIFIED, str(error))
        self._reached.update(f"retry refused: {reason}" for reason in reasons)

    def judge_success(self, asked: Collection[Call], now: datetime, *, may_skip: bool) -> None:
        """Take a call for these dead tasks that has not raised."""
        for call in self._before.dead:
            task = self._before[call]
            if (
                may_skip
                and call in asked
                and not task.attempts
                and task.expires_at
                and task.expires_at <= now
            ):
                # S8.8.
                demand(
                    call in self._after.dead, "a retry of many leaves out the late", f"{call} was reopened"
                )
            elif call not in self._after.dead:
                self._judge_reopened(call)
            elif call in asked and call.order and not call.needs:
                demand(may_skip and self._reason_to_refuse(call), JUSTIFIED, f"{call} was skipped")
                self._reached["retry skipped"] += 1

    def _judge_reopened(self, call: Call) -> None:
        before, root = self._before, call.root
        if call.owner and before[call].children and call.has_completed:
            # Its function is not called again, and each child that was reopened is judged by itself.
            return
        at_front = [
            one
            for one in before.active
            if before[one].status is not TaskStatus.WAITING or before[one].children
        ]
        later = [one for one in (*self._completed, *at_front) if root.precedes(one)]
        demand(not later, "an outdated task stays ended", f"{call} was reopened behind the back of {later}")
        if root.order:
            is_behind = any(one.precedes(root) for one in before.active)
            self._reached[
                f"retry {'of a child' if call.owner else 'behind' if is_behind else 'in front'}"
            ] += 1

    def _reason_to_refuse(self, call: Call) -> str | None:
        before, root = self._before, call.root
        if root.order is None:
            return None
        if call.owner:
            if self._is_cut_off(call):
                return "it has lost its parent"
            return None if call.owner in before.active and root in before.active else "its parent has ended"
        if any(call.may_precede(one) for one in self._completed):
            return "a later task has completed"
        first = [one for one in before.busy if not any(other.precedes(one) for other in before.active)]
        if any(call.may_precede(one) and not before.stops_of(one) for one in first):
            return "a later task is at the front"
        stops = [
            one for one in before.dead if before[one].is_strict and before[one].status is TaskStatus.FAILED
        ]
        if before[call].is_strict and any(call.may_precede(one) for one in stops):
            return "the group has stopped at a later task"
        if before[call].children and any(one.may_precede(call) for one in before.busy):
            return "its children would overtake"
        if before[call].children and before.may_be_stopped(call):
            return "its children would pass a failure"
        return None

    def _is_cut_off(self, call: Call) -> bool:
        """Whether a deletion or a fresh retry has separated a child from its root."""
        if call not in self._before:
            return True
        return call.owner is not None and (
            self._before[call].parent_id is None or self._is_cut_off(call.owner)
        )

    def _with_related(self, asked: Collection[Call]) -> list[Call]:
        """Add the dead causes and dependents, but no child whose root is retried with it."""
        names, size = {call.name for call in asked}, 0
        while size != (size := len(names)):
            for call in self._before:
                if names & {call.name, *call.needs}:
                    names |= {call.name, *call.needs}
        related = [call for call in self._before.dead if call.name in names]
        return [call for call in related if not (call.owner and call.root in asked)]


def _lasting(task: StoredTask) -> object:
    """S12.5: any call may make the queue notice that the clock was set back, and plan its retries again."""
    return task.attempts if task.status is TaskStatus.RETRY_SCHEDULED else task.to_json()
