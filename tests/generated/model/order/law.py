"""The law of `in_order`, judged without an oracle: from what callers were told and what functions saw.

Of a listed task only the state counts here, and none of the fields by which the queue keeps the order.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

from durable_queue import DependencyFailurePolicy, StoredTask, TaskStatus
from durable_queue.tasks import CLAIMABLE_STATUSES
from tests.generated.model.oracle import MOST_INTERRUPTIONS
from tests.generated.model.order.facts import Call, Listing, demand


def _is_last_run(task: StoredTask) -> bool:
    """Whether a task was interrupted before, and one more interruption would fail it."""
    return task.interruptions >= (1 if task.type == "once" else MOST_INTERRUPTIONS)


class Witness:
    """Sees functions begin and end, and the queue at rest after each step.

    Attributes:
        calls: all that were ever made, by name.
        listed: what was stored after the last step.
        reached: how often each case has come up. A walk proves nothing about a case that it misses.
    """

    def __init__(self) -> None:
        self.calls: dict[str, Call] = {}
        self.listed = Listing()
        self.reached: Counter[str] = Counter()
        self._step = 0
        self._at_work: list[Call] = []
        self._starts: list[tuple[Call, list[Call], Listing]] = []

    def hear(self, name: str, **facts) -> None:
        """Take a call before the queue gets it."""
        self.calls[name] = Call(name, begun=self._step, **facts)

    @contextmanager
    def watching(self, name: str, records: Iterable[StoredTask]) -> Iterator[None]:
        """Enclose a function that has found these records at its start."""
        call = self.calls[name]
        self._starts.append((call, list(self._at_work), self._list(records)))
        self._at_work.append(call)
        try:
            yield
            call.has_returned = True
        finally:
            self._at_work.remove(call)

    def judge(self, records: Iterable[StoredTask]) -> None:
        """Take the list of all tasks while the queue rests, and judge what has happened since the last."""
        starts, self._starts = self._starts, []
        for call, beside, listed in starts:
            self._note(listed)
            self._judge_start(call, beside, listed)
        before, self.listed = self.listed, self._list(records)
        self._note(self.listed)
        for call in before.active:
            if call not in self.listed:
                # A purge in the same step has deleted it, or another call has taken over its key after a cancel.
                is_replaced = any(task.id == before[call].id for task in self.listed.values())
                demand(call.has_returned or is_replaced, "no call is lost", f"{call} is gone")
                call.has_completed = call.has_returned
        for call in self.listed.dead:
            failure = self.listed[call].last_failure
            if failure and failure.error_type == "DependencyFailedError":
                demand(call.needs, "the next task goes on", f"{call} has ended with another task")
        self._step += 1

    def judge_waits(self, may_start: Callable[[StoredTask], bool]) -> None:
        """S32.2: under a resting consumer, each task has a reason not to run. `may_start` knows the usual reasons."""
        active = {call.name for call in self.listed.active}
        stopping = [call for call in self.listed.active if call.owner and self.listed[call].cancel_requested]
        for call in self.listed.active:
            task, root = self.listed[call], call.root
            has_reason = (
                task.status is TaskStatus.RUNNING
                or not may_start(task)
                or active.intersection(call.needs)
                or self._is_cleanup(call)
                or self._takes_turns(call)
                or any(other.may_precede(call) for other in self.listed.busy)
                or self.listed.may_be_stopped(call)
                or (root.order and any(child.root.order == root.order for child in stopping))
                or any(other.is_below(call) for other in self.listed.active)
            )
            demand(has_reason, "nothing waits in vain", f"{call} could start")
            self.reached["stopped"] += bool(self.listed.stops_of(call))

    def _is_cleanup(self, call: Call) -> bool:
        """S4.10: such a task is ready while it waits for the trees of its dependencies, also before a retry."""
        task = self.listed[call]
        runs_anyway = task.on_dependency_failure is DependencyFailurePolicy.RUN
        takes_default = any(
            self.listed[one].id in task.tolerated for one in self.listed.dead if one.name in call.needs
        )
        return bool(call.needs) and (runs_anyway or takes_default) and task.status in CLAIMABLE_STATUSES

    def _takes_turns(self, call: Call) -> bool:
        """S7.18: two tasks do not have their last runs at once."""
        running = self.listed.having(TaskStatus.RUNNING)
        return _is_last_run(self.listed[call]) and any(_is_last_run(self.listed[one]) for one in running)

    def _list(self, records: Iterable[StoredTask]) -> Listing:
        return Listing((self.calls[task.payload["name"]], task) for task in records)

    def _note(self, listed: Listing) -> None:
        for call in listed:
            call.stored = min(call.stored, self._step)
        for call in listed.having(TaskStatus.COMPLETED):
            demand(call.has_returned, "no call is lost", f"{call} has completed, and never returned")
            call.has_completed = True

    def _judge_start(self, call: Call, beside: list[Call], listed: Listing) -> None:
        """S32.1, S32.5, S32.7, S32.10."""
        root = call.root
        others = [other for other in beside if other.root.shares_order_with(root)]
        demand(not others, "one at a time", f"{call} starts while {others} is at work")
        earlier = [other for other in listed.active if other.root.precedes(root)]
        # A cancel and the retry of an earlier task may both come between a claim and the call of its function.
        is_stopping = listed[call].cancel_requested
        demand(not earlier or is_stopping, "no task overtakes", f"{call} starts before {earlier} has ended")
        failed = listed.stops_of(root)
        demand(not failed or is_stopping, "no strict task passes a failure", f"{call} starts behind {failed}")
        later = [other for other in self.calls.values() if other.has_completed and root.precedes(other)]
        demand(not later, "no old call after a newer one", f"{call} starts after {later} has completed")
        if root.order:
            cases = {
                "in order": True,
                "of a child": call.owner,
                "past a strict failure": any(one.precedes(call) for one in listed.stopping),
                "beside another group": any(other.order for other in beside),
                "after a dead parent": any(
                    one.precedes(call) and listed[one].children for one in listed.dead
                ),
                "before a dead task": any(call.precedes(one) for one in listed.dead),
                "after an overlap": any(call.may_precede(one) and one.may_precede(call) for one in listed),
            }
            self.reached.update(f"start {case}" for case, applies in cases.items() if applies)
