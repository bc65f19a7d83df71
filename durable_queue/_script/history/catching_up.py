"""Compares the tasks of a start with the history of its run, before they may start.

A task of a *watched* function is parked if a slot reaches it too early. The thread that has called `run` looks for the
task's earlier call as soon as its arguments are known, and lets the task go once it is ready.

A protected earlier call is *missing* until a task has taken it. While any call is missing, nothing with an effect
runs. The root, the cached calls and the settled calls go on, and ask for further calls. Usually the last missing call
soon turns up. Otherwise the queue comes to rest, and `go_on_or_refuse` decides.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from durable_queue._core.errors import DecryptionError, PayloadError, QueueStateError, TaskNotFoundError
from durable_queue._core.model.tasks import StoredTask, TaskStatus
from durable_queue._core.model.templates import Results
from durable_queue._core.rules.dependencies import settle
from durable_queue._core.rules.outputs import argument_results
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.rules.transitions import unparked
from durable_queue._core.storage.ordering import order_key
from durable_queue._core.storage.values import StoredStep
from durable_queue._core.util.json_text import JsonText
from durable_queue._operator.display import describe_arguments, visible
from durable_queue._script import marks, messages
from durable_queue._script.history.collecting import count_effects, is_protected
from durable_queue._script.history.identity import Asked, Unclaimed, shape_of
from durable_queue._script.history.resuming import resume
from durable_queue._script.history.stored import EarlierCall, History, Role
from durable_queue._script.parts import Parts
from durable_queue._script.stored_run import StoredRun


class CatchUp:
    """The comparison of one start. It watches the queue from its construction on."""

    def __init__(self, history: History, parts: Parts) -> None:
        internals = parts.internals
        self._history, self._internals, self._messages = history, internals, parts.messages
        self._functions = StoredRun((), internals.registry)
        self._unclaimed = Unclaimed(history.calls, internals.registry)
        self._numbers = {call: number for number, call in enumerate(history.calls)}
        self._missing = Counter(Role.of(call.task) for call in history.calls if self._must_be_asked_for(call))
        self._known_functions = {call.task.type for call in history.calls} | history.shapes.keys()
        self._asked_functions: set[str] = set()
        self._has_recognised = self._may_go_on = self._is_due = False
        # What is known of the tasks of this start, by id.
        self._shapes: dict[str, str] = {}
        self._calls: dict[str, EarlierCall | None] = {}
        self._changed: set[str] = set()
        self._ready: dict[str, StoredTask] = {}
        self._let_go: set[str] = set()
        self._new: dict[str, Results] = {}
        self._shapes_seen: Counter[str] = Counter()
        self._watched = self._ever_watched = self._functions_to_watch()
        internals.park(self._is_early, self._watched)

    def _must_be_asked_for(self, call: EarlierCall) -> bool:
        return is_protected(call, self._functions) and not call.is_accepted

    def _functions_to_watch(self) -> set[str]:
        found = {call.task.type for call in self._unclaimed.calls}
        if self._missing:
            types = self._internals.registry.types
            # A renamed function may have become cached as well.
            is_one_gone = any(role.function not in types for role in self._missing)
            found.update(name for name, one in types.items() if not one.cache or one.cache_by or is_one_gone)
        return found - {marks.LIST}

    def _is_early(self, task: StoredTask) -> bool:
        return task.type in self._watched and task.id not in self._let_go

    def is_undecided(self, task: StoredTask) -> bool:
        """Whether a task may yet turn out to be an earlier call."""
        return self._is_early(task) and task.id not in self._calls

    def observe(self, tx: Transaction) -> None:
        """Take note of the tasks that a transaction is about to store."""
        for task_id, task, event, _ in tx.journal:
            if task is None:
                continue
            if event == "enqueued" and task.type != marks.LIST:
                self._shapes[task_id] = shape_of(task, self._shapes)
                self._asked_functions.add(task.type)
                self._has_recognised |= self._stored_before(task) > 0
            is_unstarted = task.status in (TaskStatus.PENDING, TaskStatus.WAITING) and task.children is None
            if is_unstarted and task.type in self._ever_watched and task_id not in self._let_go:
                self._changed.add(task_id)

    def _stored_before(self, task: StoredTask) -> int:
        """Return how many calls with the shape of a task the earlier starts have stored and not settled."""
        known = self._history.shapes.get(task.type)
        return known[self._shapes.get(task.id, "")] if known else 0

    # Letting tasks go

    def advance(self) -> bool:
        """Let go of each ready task that need not wait, and return whether there was one."""
        if not (self._changed or self._is_due):
            return False
        # It stays due if the storage fails.
        self._is_due = True
        self._internals.between_writes(self._identify)
        if tasks := list(filter(self._may_go, self._ready.values())):
            if steps := self._steps_for(tasks):
                self._internals.between_writes(partial(self._internals.storage.save_steps, steps))
            self._internals.write(partial(self._release, tasks), partial(self._note_released, tasks))
        self._is_due = False
        return bool(tasks)

    async def _identify(self) -> None:
        """Read the changed tasks, and look for the earlier call of each one whose arguments are known."""
        reader = Transaction(self._internals.storage, self._internals.clock.now())
        tasks = sorted((await reader.get_many(self._changed - self._let_go)).values(), key=order_key)
        ready = {task.id: task for task in tasks if task.status is TaskStatus.PENDING}
        new = [
            one for one in tasks if one.id not in self._calls and (one.id in ready or not one.takes_outputs)
        ]
        functions, asked = {call.task.type for call in self._unclaimed.calls}, list[Asked]()
        for task in (one for one in new if one.type in functions):
            # The attempt of the task reports these errors.
            with suppress(DecryptionError, PayloadError, TaskNotFoundError):
                asked.append((task, await argument_results(reader, task) if task.takes_outputs else {}))
        found, inputs = self._unclaimed.claim(asked), {task.id: results for task, results in asked}
        for task in new:
            self._calls[task.id] = call = found.get(task.id)
            shape = self._shapes.get(task.id, "")
            self._shapes_seen[shape] += not (call and call.has_finished)
            if call is None and self._shapes_seen[shape] > self._stored_before(task):
                self._new[task.id] = inputs.get(task.id, {})
        self._missing -= Counter(
            Role.of(call.task) for call in found.values() if self._must_be_asked_for(call)
        )
        self._has_recognised |= bool(found)
        self._ready |= ready
        self._changed.clear()

    def _may_go(self, task: StoredTask) -> bool:
        if self._rival_of(task):
            return False
        call = self._calls[task.id]
        has_effect = self._functions.may_have_effect(task) and not marks.is_root(task)
        return self._may_go_on or not (self._missing and has_effect) or (call is not None and call.is_settled)

    def _rival_of(self, task: StoredTask) -> Role | None:
        """Return the missing calls that a new task may repeat: those of its function, also under an old name."""
        if not self._missing or task.id not in self._new:
            return None
        if (role := Role.of(task)) in self._missing:
            return role
        if task.type in self._known_functions:
            return None
        unasked = (one for one in self._missing if one.function not in self._asked_functions)
        return next((one for one in unasked if one.is_root == role.is_root), None)

    def _steps_for(self, tasks: Sequence[StoredTask]) -> list[StoredStep]:
        return [
            StoredStep(task.id, task.created_at, name, JsonText(text))
            for task in tasks
            if (call := self._calls[task.id])
            for name, text in call.steps.items()
            if text is not None
        ]

    async def _release(self, tasks: Sequence[StoredTask], tx: Transaction) -> None:
        ended = []
        for stored in (await tx.get_many([task.id for task in tasks])).values():
            task = unparked(stored)
            if (call := self._calls[task.id]) and task.status is TaskStatus.PENDING:
                task = await resume(
                    tx,
                    task,
                    call,
                    number=self._numbers[call],
                    keeps_failure=self._functions.needs_manual_retry(call.task),
                    new_id=self._internals.new_id,
                )
                ended += [task] if task.status.is_terminal else []
            elif task is not stored:
                tx.put(task)
        await settle(tx, ended)

    def _note_released(self, tasks: Sequence[StoredTask]) -> None:
        for task in tasks:
            del self._ready[task.id]
            self._let_go.add(task.id)
        if not (self._missing or self._ready or self._changed - self._let_go):
            self._watched = self._functions_to_watch()
        self._internals.wake_to_claim()

    # The verdict

    def go_on_or_refuse(self, would_return: Callable[[], bool]) -> bool:
        """Let the waiting tasks go once the queue has come to rest, and return whether there were any.

        Args:
            would_return: tells whether the run has its result.

        Raises:
            QueueStateError: a task may repeat a missing call, or the run seems to be another one.
        """
        if self.advance():
            return True
        self.check(would_return)
        if self._ready:
            self._may_go_on = self._is_due = True
        return self.advance()

    def check(self, would_return: Callable[[], bool]) -> None:
        """Raise what `go_on_or_refuse` raises."""
        for first in self._ready.values():
            if rival := self._rival_of(first):
                new = [one for one in self._ready.values() if one.type == first.type and self._rival_of(one)]
                old = (one for one in self._unclaimed.calls if Role.of(one.task) == rival)
                raise self._refusal(list(filter(self._must_be_asked_for, old)), new)
        if self._missing and not self._has_recognised and (self._ready or would_return()):
            raise messages.other_run(self._missing.total(), [role.function for role in self._missing])

    def _refusal(self, missing: Sequence[EarlierCall], new: Sequence[StoredTask]) -> QueueStateError:
        """Return the error for new calls beside missing ones. On a terminal, show one of each."""
        old, first = missing[0].task, new[0]
        error = messages.calls_have_changed(old.type, len(missing), first.type, len(new))
        if messages.is_on_terminal() and not self._messages.is_confidential:
            for words, task, inputs in ("done", old, missing[0].inputs), ("new", first, self._new[first.id]):
                arguments = describe_arguments(self._functions.arguments_of(task, inputs) or {})
                messages.say(visible(f"A call that is {words}: {task.type}({arguments})"))
        return error

    # What to say at the end

    def dropped(self, run: StoredRun) -> dict[str, int]:
        """Return by function how many more calls the earlier starts have left unfinished than this start has made."""
        finished, unfinished = count_effects(
            run, {id_ for id_, call in self._calls.items() if call and call.has_finished}
        )
        types, dropped = self._internals.registry.types, self._history.owed - finished - unfinished
        # A call with `cache=` only computes a result, which nobody wants any more.
        return {
            name: n
            for name, n in dropped.items()
            if name not in types or not types[name].cache or types[name].cache_by
        }

    def resumed_parents(self) -> list[str]:
        """Return the functions whose stored calls this start has taken in place of calling them."""
        return sorted(
            {call.task.type for call in self._calls.values() if call and call.has_finished and call.made}
        )

    def unasked_begun(self) -> list[StoredTask]:
        """Return the earlier calls that have begun and not finished, and that no task has taken."""
        return [call.task for call in self._unclaimed.calls if not call.has_finished]
