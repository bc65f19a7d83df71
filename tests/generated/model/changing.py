"""What the clauses say about changing work that waits: `reschedule`, and errors that close a gate."""

from datetime import datetime

import attrs

from tests.generated.model.oracle import Item, Oracle, RefusedError
from tests.generated.model.plans import Plan


class ChangingOracle(Oracle):
    """An oracle whose callers may change their minds."""

    def reschedule(self, task_id: str, at: datetime | None, priority: int | None, extra_id: str) -> str:
        """S6.12 to S6.14: return the id of the task that was moved; `extra_id` is for an extra run."""
        item = self._known(task_id)
        if not item.is_active:
            raise RefusedError("TaskStateError")
        if item.every:
            if at != self.now or priority is not None or item.held:
                raise RefusedError("TaskStateError")
            return self._add_extra_run(item, extra_id)
        if at is not None:
            self._move(item, max(at, self.now))
            if at <= self.now:
                self.end_pause(task_id)
        if priority is not None:
            old = item.node.priority or 0
            for one in (item, *self._below([item])):
                if one.is_active and (one.node.priority or 0) == old != priority:
                    one.node = attrs.evolve(one.node, priority=priority)
        return task_id

    def _move(self, item: Item, at: datetime) -> None:
        """S6.12."""
        if item.status == "running" or item.children or item.expires_by(at):
            raise RefusedError("TaskStateError")
        due = at if at > self.now else None
        inputs = self._below([item], _is_waiting_input)
        needed = self._needed_elsewhere(item, inputs)
        for one in inputs:
            is_later = due is not None and (one.due is None or one.due < due)
            has_own_time = one.due is not None and not one.has_turn_time
            if not has_own_time and one.due != due and not (is_later and one.id in needed):
                if one.expires_by(at):
                    raise RefusedError("TaskStateError")
                one.due, one.has_turn_time = due, due is not None
        item.due, item.has_turn_time = at if item.status == "retryScheduled" else due, False
        item.brought_forward += 1

    def _needed_elsewhere(self, item: Item, inputs: list[Item]) -> set[str]:
        """S6.12: the inputs that do not move later, with all that they wait for."""
        ids = {one.id for one in inputs}
        needed = [
            one
            for one in inputs
            if (not one.is_owned and (one.due is None or one.due != item.due))
            or any(
                other.status == "waiting" and other.id not in {item.id, *ids}
                for other in self._dependents(one.id)
            )
        ]
        needed += self._below(needed, lambda one: one.id in ids, lambda one: one.depends_on)
        return {one.id for one in needed}

    def _add_extra_run(self, planned: Item, task_id: str) -> str:
        """S6.14."""
        self._add_run(task_id, planned.node, None, due=self.now, created=max(self.now, planned.place[0]))
        self.items[task_id].due, self.items[task_id].is_extra = None, True
        return task_id

    def finish(self, task_id: str, how: str, plan: Plan | None = None) -> None:
        """S14.6: the handler of a single task may also "defer", with an error that closes its gate."""
        if how != "defer":
            super().finish(task_id, how, plan)
            return
        item, self.is_gate_open = self.items[task_id], False
        expires = item.expires
        if self._was_resumed(item):
            self._requeue(item)
        elif item.asked_to_stop:
            self._end(item, "cancelled", "OSError")
        else:
            self._requeue(item)
            item.expires, item.reason = expires, "OSError"
            self.events.append(("TaskRetryScheduled", item.id))

    def _add_tasks(self, item: Item, how: str, plan: Plan) -> None:
        """S6.13: a new task that asks for the priority with which the attempt began gets the present one."""
        nodes = {
            name: attrs.evolve(node, priority=item.node.priority or 0)
            if node.priority == item.claimed_priority
            else node
            for name, node in plan.nodes.items()
        }
        super()._add_tasks(item, how, attrs.evolve(plan, nodes=nodes))


def _is_waiting_input(item: Item) -> bool:
    is_waiting = item.status in ("pending", "waiting") and not item.children
    return is_waiting and (item.is_owned or item.is_input or item.has_turn_time)
