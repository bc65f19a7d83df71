"""Decides whether an unfinished run goes on or is replaced."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property

import attrs

from durable_queue._operator.display import describe_count
from durable_queue._script.marks import Identity, identity_in
from durable_queue._script.messages import Messages, keeping_outdated, replacing_outdated, say
from durable_queue._script.stored_run import StoredRun
from durable_queue.tasks import StoredTask


@attrs.define(slots=False)
class Resuming:
    """The decision about one unfinished run.

    Attributes:
        have_steps: says whether any of some tasks has a stored step.
        find_outdated: returns those of some completed, cached tasks whose files or code have changed.
    """

    run: StoredRun
    root: StoredTask
    messages: Messages
    have_steps: Callable[[Sequence[StoredTask]], bool]
    find_outdated: Callable[[Sequence[StoredTask]], Sequence[StoredTask]]

    def goes_on(self, identity: Identity, attributes: Sequence[str]) -> bool:
        """Whether a new run continues it; raise if that run can neither continue nor replace it.

        Args:
            identity: that of the new run.
            attributes: the attributes of a method's instance whose values differ from the stored run's.
        """
        run, stored = self.run, identity_in(self.root)
        if stored != identity:
            if self._loss:
                raise self.messages.other_run(
                    self.root, self._loss, is_elsewhere=stored.folder != identity.folder
                )
            return False
        may_be_replaced = not (self._loss or run.is_held or run.has_uncached_parents)
        if may_be_replaced and run.has_only_cached_work:
            return False
        outdated = self.find_outdated(run.completed_cached())
        if changes := self.messages.what_has_changed(attributes, outdated):
            say(replacing_outdated(changes) if may_be_replaced else keeping_outdated(changes))
            return not may_be_replaced
        return True

    @cached_property
    def _loss(self) -> str | None:
        """What a new beginning would forget, in words; None if it would repeat nothing that is unsafe to repeat."""
        run = self.run
        if completed := run.completed_uncached():
            return describe_count(len(completed), "completed task")
        if any(map(run.needs_manual_retry, run.tasks.values())):
            return "that a task with rerun_interrupted=False was interrupted"
        if any(map(run.must_not_run_twice, run.parents)):
            return "that a task with rerun_interrupted=False has run"
        return "its finished steps" if self.have_steps(run.unfinished()) else None
