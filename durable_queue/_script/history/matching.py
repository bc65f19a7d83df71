"""Finds the earlier call of each task of a start, and decides whether the start has to be refused.

A protected earlier call is *missing* until a task has taken it. A task is *new* if no earlier start has stored its
call. A new task beside missing calls may be one of them with other arguments, and must not run.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence

from durable_queue._core.errors import QueueStateError
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import Results
from durable_queue._operator.display import describe_arguments, visible
from durable_queue._script import messages
from durable_queue._script.history.collecting import count_effects, is_protected
from durable_queue._script.history.identity import Asked, Unclaimed
from durable_queue._script.history.outline import Outline
from durable_queue._script.history.stored import EarlierCall, History, Role
from durable_queue._script.marks import is_root
from durable_queue._script.messages import Messages
from durable_queue._script.stored_run import StoredRun


class Matching:
    """The tasks of one start beside the history of its run.

    Attributes:
        calls: by id, the earlier call of each task that has been compared, or None.
        missing: how many calls are missing.
        unclaimed: by function, how many earlier calls no task has taken.
    """

    def __init__(self, history: History, words: Messages) -> None:
        self._history, self._words = history, words
        self._run = StoredRun((), words.registry)
        self._left = Unclaimed(history, self._run)
        self.calls: dict[str, EarlierCall | None] = {}
        self.missing = self._count_protected(history.calls)
        self.unclaimed = Counter(call.task.type for call in history.calls)
        self._known_functions = self.unclaimed.keys() | history.shapes.keys()
        self._asked_functions: set[str] = set()
        self._has_recognised = False
        self._outline = Outline()
        self._shapes_seen: Counter[str] = Counter()
        self._inputs_of_new: dict[str, Results] = {}

    def _must_be_asked_for(self, call: EarlierCall) -> bool:
        return is_protected(call, self._run) and not call.is_accepted

    def _count_protected(self, calls: Collection[EarlierCall]) -> Counter[Role]:
        return Counter(Role.of(call.task) for call in calls if self._must_be_asked_for(call))

    def note_asked(self, tasks: Sequence[StoredTask], spawned: Mapping[str, Sequence[str]]) -> None:
        """Take note of the tasks that one transaction enqueues; the arguments are those of `Outline.add`."""
        self._outline.add(tasks, spawned)
        self._asked_functions.update(task.type for task in tasks)
        self._has_recognised |= any(map(self._stored_before, tasks))

    def _stored_before(self, task: StoredTask) -> int:
        """Return how many calls with the shape of a task the earlier starts have stored and not settled."""
        known = self._history.shapes.get(task.type)
        return known[self._outline.shapes.get(task.id, "")] if known else 0

    def compare(self, asked: Sequence[Asked]) -> None:
        """Look for the earlier calls of some tasks whose arguments are known."""
        found = self._left.claim(
            [one for one in asked if one[0].type in self.unclaimed], self._outline.places
        )
        for task, inputs in asked:
            self.calls[task.id] = call = found.get(task.id)
            shape = self._outline.shapes.get(task.id, "")
            self._shapes_seen[shape] += not (call and call.has_finished)
            if call is None and self._shapes_seen[shape] > self._stored_before(task):
                self._inputs_of_new[task.id] = inputs if self.missing else {}
        self.missing -= self._count_protected(found.values())
        self.unclaimed -= Counter(call.task.type for call in found.values())
        self._has_recognised |= bool(found)

    def rival_of(self, task: StoredTask) -> Role | None:
        """Return the missing calls that a task may repeat: those of its function, also under an old name."""
        if not self.missing or task.id not in self._inputs_of_new:
            return None
        if (role := Role.of(task)) in self.missing:
            return role
        if task.type in self._known_functions:
            return None
        unasked = (one for one in self.missing if one.function not in self._asked_functions)
        return next((one for one in unasked if one.is_root == role.is_root), None)

    def check(self, ready: Collection[StoredTask], would_return: Callable[[], bool]) -> None:
        """Raise QueueStateError if a ready task may repeat a missing call, or if the start seems to be of another run.

        Args:
            ready: the tasks that wait for this verdict.
            would_return: tells whether the run has its result.
        """
        for first in ready:
            if rival := self.rival_of(first):
                missing = [call for call in self._left.calls if Role.of(call.task) == rival]
                new = [task for task in ready if task.type == first.type and self.rival_of(task)]
                raise self._refusal(list(filter(self._must_be_asked_for, missing)), new)
        if self.missing and not self._has_recognised and (ready or would_return()):
            raise messages.other_run(self.missing.total(), [role.function for role in self.missing])

    def _refusal(self, missing: Sequence[EarlierCall], new: Sequence[StoredTask]) -> QueueStateError:
        """Return the error for new calls beside missing ones. On a terminal, show one of each."""
        done, first = missing[0], new[0]
        if messages.is_on_terminal() and not self._words.is_confidential:
            for kind, task, inputs in (
                ("done", done.task, done.inputs),
                ("new", first, self._inputs_of_new[first.id]),
            ):
                arguments = describe_arguments(self._run.arguments_of(task, inputs) or {})
                messages.say(visible(f"A call that is {kind}: {task.type}({arguments})"))
        return messages.calls_have_changed(
            done.task.type, len(missing), first.type, len(new), has_cache_by=self._run.has_cache_by(first)
        )

    # What to say at the end

    def dropped(self, run: StoredRun) -> dict[str, int]:
        """Return by function how many more calls the earlier starts have left unfinished than this start has made."""
        done_before = {id_ for id_, call in self.calls.items() if call and call.has_finished}
        finished, unfinished = count_effects(run, done_before)
        dropped = self._history.owed - finished - unfinished
        return {function: number for function, number in dropped.items() if run.may_have_effects(function)}

    def has_left_rows_half_done(self, run: StoredRun) -> bool:
        """Whether this start drops unfinished calls, and an effect that it has not asked for may have hidden them."""
        return bool(self.dropped(run)) and any(map(self._may_have_taken_a_row, self._left.calls))

    def _may_have_taken_a_row(self, call: EarlierCall) -> bool:
        task = call.task
        if self._run.needs_manual_retry(task):
            # Its error has told the user to take it out of the input.
            return False
        is_cut_short = not (call.has_finished or task.status.is_terminal or is_root(task))
        return self._must_be_asked_for(call) or (is_cut_short and self._run.may_have_effects(task.type))

    def resumed_parents(self) -> list[str]:
        """Return the functions whose stored calls this start has taken in place of calling them."""
        return sorted(
            {call.task.type for call in self.calls.values() if call and call.has_finished and call.made}
        )

    def unasked_begun(self) -> list[StoredTask]:
        """Return the earlier calls that have begun and not finished, and that no task has taken."""
        return [call.task for call in self._left.calls if not call.has_finished]
