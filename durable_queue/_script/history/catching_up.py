"""Keeps the tasks of a start from running until they have been compared with the history of the run.

A task of a *watched* function goes through these states. If a slot reaches it before the last one, it is parked.

    changed    A transaction has stored it. `observe` sees that in the event loop.
    compared   Its arguments are known, and `Matching` has looked for its earlier call. It may still wait for others.
    ready      It is compared, and waits only for this module.
    let go     A write has resumed its earlier call, or has unparked it.

The thread that has called `run` drives the last three steps, through `advance`.

While an earlier call is missing, nothing with an effect is let go. The root, the cached calls and the settled calls go
on, and ask for further calls. Usually the last missing call soon turns up. Otherwise the queue comes to rest, and
`go_on_or_refuse` decides. A function is no longer watched once none of its further tasks can have an earlier call.
"""

import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial

from durable_queue._core.errors import DecryptionError, PayloadError, TaskNotFoundError
from durable_queue._core.model.tasks import StoredTask, TaskStatus
from durable_queue._core.model.templates import Results
from durable_queue._core.rules.dependencies import settle
from durable_queue._core.rules.outputs import argument_results
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.rules.transitions import changed, unparked
from durable_queue._core.storage.ordering import order_key
from durable_queue._core.storage.values import StoredStep
from durable_queue._core.util.json_text import JsonText
from durable_queue._script import marks
from durable_queue._script.history.matching import Matching
from durable_queue._script.history.resuming import NewIds, resume
from durable_queue._script.history.stored import History
from durable_queue._script.parts import Parts
from durable_queue._script.stored_run import StoredRun


class CatchUp:
    """The watch over one start, which begins with the construction.

    Attributes:
        matching: what has been found so far.
    """

    def __init__(self, history: History, parts: Parts) -> None:
        self.matching = Matching(history, parts.messages)
        self._internals, self._run = parts.internals, StoredRun((), parts.registry)
        self._numbers = {call: number for number, call in enumerate(history.calls)}
        self._ids = NewIds(parts.internals.new_id)
        self._turns = {call.turn for call in history.calls if call.turn}
        self._changed: set[str] = set()
        self._ready: dict[str, StoredTask] = {}
        self._let_go: set[str] = set()
        self._passed_limits: dict[str, dict[str, datetime | None]] = {}
        self._may_go_on = self._is_due = False
        self._watched = self._ever_watched = self._functions_to_watch()
        self._internals.park(self._is_early, self._watched)
        self._internals.change_expired_drafts(self._without_limits)

    def _functions_to_watch(self) -> set[str]:
        found, types = set(self.matching.unclaimed), self._run.registry.types
        if missing := self.matching.missing:
            # A renamed function may have become cached as well.
            is_one_gone = any(role.function not in types for role in missing)
            found.update(types if is_one_gone else filter(self._run.may_have_effects, types))
        return found - {marks.LIST}

    def _is_early(self, task: StoredTask) -> bool:
        has_to_be_resumed = self.matching.calls.get(task.id) is not None or task.id in self._passed_limits
        return (task.type in self._watched or has_to_be_resumed) and task.id not in self._let_go

    def is_undecided(self, task: StoredTask) -> bool:
        """Whether a task may yet turn out to be an earlier call."""
        return self._is_early(task) and task.id not in self.matching.calls

    def _without_limits(self, draft: StoredTask) -> StoredTask:
        """Keep a task whose time is over from expiring until it is let go. An earlier start may have been in time."""
        if draft.type not in self.matching.unclaimed:
            return draft
        self._passed_limits[draft.id] = {"expires_at": draft.expires_at, "try_until": draft.try_until}
        return changed(draft, expires_at=None, try_until=None)

    def observe(self, tx: Transaction) -> None:
        """Take note of the tasks that a transaction is about to store."""
        if tx.new:
            enqueued = [task for _, task, event, _ in tx.journal if task and event == "enqueued"]
            self.matching.note_asked(enqueued, tx.spawners)
        for task_id, task, *_ in tx.journal:
            if task is None:
                continue
            is_unstarted = task.status in (TaskStatus.PENDING, TaskStatus.WAITING) and task.children is None
            if is_unstarted and task.type in self._ever_watched and task_id not in self._let_go:
                self._changed.add(task_id)

    def advance(self) -> bool:
        """Let go of each ready task that need not wait, and return whether there was one."""
        has_advanced = False
        self._is_due |= bool(self._changed)
        # It stays due if the storage fails.
        while self._is_due:
            self._internals.between_writes(self._compare)
            if not (tasks := self._tasks_to_let_go()):
                self._is_due = False
                break
            if steps := self._steps_for(tasks):
                self._internals.between_writes(partial(self._internals.storage.save_steps, steps))
            self._internals.write(partial(self._release, tasks), partial(self._note_released, tasks))
            has_advanced = True
        return has_advanced

    def go_on_or_refuse(self, would_return: Callable[[], bool]) -> bool:
        """Let the ready tasks go once the queue has come to rest, and return whether there were any.

        Raises:
            QueueStateError: see `check`.
        """
        if self.advance():
            return True
        self.check(would_return)
        if self._ready:
            self._may_go_on = self._is_due = True
        return self.advance()

    def check(self, would_return: Callable[[], bool]) -> None:
        """Do `Matching.check` for the ready tasks."""
        self.matching.check(self._ready.values(), would_return)

    async def _compare(self) -> None:
        reader, asked = Transaction(self._internals.storage, self._internals.clock.now()), []
        tasks = sorted((await reader.get_many(self._changed - self._let_go)).values(), key=order_key)
        ready = {task.id: task for task in tasks if task.status is TaskStatus.PENDING}
        for task in tasks:
            if task.id not in self.matching.calls and (task.id in ready or not task.takes_outputs):
                inputs: Results = {}
                # The attempt of the task reports these errors.
                with suppress(DecryptionError, PayloadError, TaskNotFoundError):
                    if task.takes_outputs and task.type in self.matching.unclaimed:
                        inputs = await argument_results(reader, task)
                asked.append((task, inputs))
        self.matching.compare(asked)
        self._ready |= ready
        self._changed.clear()

    def _tasks_to_let_go(self) -> list[StoredTask]:
        """Return them in the order for the write. The spawned tasks of a call take their places when it resumes."""
        tasks = list(filter(self._may_go, self._ready.values()))
        if not self._turns:
            return tasks
        turns = {task.id: call.turn if (call := self.matching.calls[task.id]) else 0 for task in tasks}
        first_absent = min(self._turns.difference(turns.values()), default=math.inf)
        in_turn = (task for task in tasks if self._may_go_on or turns[task.id] < first_absent)
        return sorted(in_turn, key=lambda task: turns[task.id])

    def _may_go(self, task: StoredTask) -> bool:
        call = self.matching.calls[task.id]
        if call is not None and call.is_settled:
            return True
        has_effect = self._run.may_have_effects(task.type) and not marks.is_root(task)
        waits_for_rest = self.matching.missing and has_effect and not self._may_go_on
        return not (waits_for_rest or self.matching.rival_of(task))

    def _steps_for(self, tasks: Sequence[StoredTask]) -> list[StoredStep]:
        return [
            StoredStep(task.id, task.created_at, name, JsonText(text))
            for task in tasks
            if (call := self.matching.calls[task.id])
            for name, text in call.steps.items()
            if text is not None
        ]

    async def _release(self, tasks: Sequence[StoredTask], tx: Transaction) -> tuple[list[str], bool]:
        """Return the ids of the tasks that are let go, and whether that has made others ready."""
        stored_now = await tx.get_many([task.id for task in tasks])
        found = filter(None, (stored_now.get(task.id) for task in tasks))
        # A task may have been put behind another one since it was read.
        pending = {task.id: task for task in found if task.status is TaskStatus.PENDING}
        ended, mark = [], len(tx.journal)
        for stored in pending.values():
            task, call = unparked(stored), self.matching.calls[stored.id]
            if task.id in self._passed_limits and not (call and call.is_settled):
                task = changed(task, **self._passed_limits[task.id])
            if call is not None:
                task = await resume(
                    tx,
                    task,
                    call,
                    number=self._numbers[call],
                    keeps_failure=self._run.needs_manual_retry(call.task),
                    ids=self._ids,
                )
                ended += [task] if task.status.is_terminal else []
            elif task is not stored:
                tx.put(task)
        await settle(tx, ended)
        return list(pending), any(id_ not in pending for id_, *_ in tx.journal[mark:])

    def _note_released(self, tasks: Sequence[StoredTask], answer: tuple[list[str], bool]) -> None:
        # What the running calls make ready waits for the next tick, so that many tasks share a write.
        ids, self._is_due = answer
        self._let_go.update(ids)
        self._turns.difference_update(call.turn for id_ in ids if (call := self.matching.calls[id_]))
        for task in tasks:
            del self._ready[task.id]
        if not (self.matching.missing or self._ready or self._changed - self._let_go):
            self._watched = self._functions_to_watch()
        self._internals.look_again()
