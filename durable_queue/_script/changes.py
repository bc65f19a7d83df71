"""Finds what has changed since the finished tasks of a run ran, and says it in words."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

import attrs

from durable_queue._caching import names
from durable_queue._caching.files import are_unchanged
from durable_queue._caching.states import Reason
from durable_queue._engine.caching.sentences import have_changed, listed
from durable_queue._operator.display import describe_count, visible
from durable_queue._script.messages import TO_BEGIN_ANEW, Messages
from durable_queue._script.program import Program
from durable_queue._script.record import Record
from durable_queue._script.stored_run import StoredRun, has_finished
from durable_queue.tasks import StoredTask, TaskStatus


@attrs.frozen
class Changes:
    """The differences between the record of a run and the program that has been started now."""

    run: StoredRun
    root: StoredTask
    program: Program
    record: Record
    messages: Messages

    def reason_to_begin_anew(self) -> str | None:
        """Return a clause about why the root would do something else now; None if it would not."""
        return _clause(self.root.type, self._of_root()) or next(self._unset(), None)

    def not_taken_up(self, harm: str, not_in_cache: Mapping[str, Reason | None]) -> list[str]:
        """Return a sentence for each change that a run which goes on ignores.

        Args:
            harm: a clause about what a new beginning would do.
            not_in_cache: see `Cache.compare`.
        """
        found = []
        if clause := _clause(self.root.type, changed := self._of_root()):
            subject = "" if changed == [names.OWN_CODE] else f" {self.root.type}"
            found.append(f"{clause}, but{subject} is not called again, because {harm}.")
        functions_by_clause = defaultdict(list)
        for function, tasks in self._finished_by_function().items():
            for clause in self._of_calls(function, tasks, not_in_cache):
                functions_by_clause[clause].append(function)
        found += [
            f"{clause}, but the finished calls of {listed(functions)} keep their results."
            for clause, functions in functions_by_clause.items()
        ]
        found += [f"{clause}, because finished calls are not repeated." for clause in self._unset()]
        if found:
            found[-1] += f" {TO_BEGIN_ANEW}"
        return [visible(one) for one in found]

    def _of_root(self) -> list[str]:
        if not has_finished(self.root):
            return []
        files = [
            one.path
            for one in self.record.files
            if not are_unchanged([one]) and self._is_only_of_root(one.path)
        ]
        shown = ["a file that it reads"][: len(files)] if self.messages.is_confidential else files
        return [*self.program.differences(self.root.type, self.record), *shown]

    def _is_only_of_root(self, path: str) -> bool:
        """Whether no other task has got a path. Such a task may have written the file, as with a log or a report."""
        if any(path in one.paths for name, one in self.program.outlines.items() if name != self.root.type):
            return False
        text = json.dumps(path, ensure_ascii=False)
        others = (task for task in self.run.tasks.values() if task is not self.root)
        return not any(text in task.payload_text for task in others)

    def _finished_by_function(self) -> dict[str, list[StoredTask]]:
        found = defaultdict(list)
        for task in self.run.tasks.values():
            if has_finished(task) and task is not self.root:
                found[task.type].append(task)
        return found

    def _of_calls(
        self, function: str, tasks: Sequence[StoredTask], not_in_cache: Mapping[str, Reason | None]
    ) -> Iterator[str]:
        """Yield clauses about the finished calls of a function. The cache judges those that it has an entry for."""
        reasons = {task.id: reason for task in tasks if (reason := not_in_cache.get(task.id))}
        changed = [name for reason in reasons.values() for name in reason.names]
        if not all(self._is_judged_by_cache(task, not_in_cache) for task in tasks):
            changed += self.program.differences(function, self.record)
        if clause := _clause(function, list(dict.fromkeys(changed))):
            yield clause
        if ids := [id_ for id_, reason in reasons.items() if not reason.names]:
            others = f" and {describe_count(len(ids) - 1, 'other call')}" if ids[1:] else ""
            yield f"The files of {self.messages.call(self.run.tasks[ids[0]], self.run)}{others} have changed"

    def _is_judged_by_cache(self, task: StoredTask, not_in_cache: Mapping[str, Reason | None]) -> bool:
        is_compared = task.status is TaskStatus.COMPLETED and self.run.is_cached(task)
        return is_compared and not_in_cache.get(task.id, Reason()) is not None

    def _unset(self) -> Iterator[str]:
        """Yield a clause for each function that has set variables which the tasks to come would miss."""
        to_come = {task.type for task in self.run.tasks.values() if not has_finished(task)}
        done = {task.type for task in self.run.tasks.values()} - to_come
        for function, then in self.record.functions.items():
            readers = [one for one in self.program.readers_of(function) if one not in done]
            unset = [
                name
                for reader in readers
                for name, digest in then.assigned.get(reader, {}).items()
                if self.program.outlines[reader].digests.get(name) == digest
            ]
            if unset := list(dict.fromkeys(unset)):
                them, they_are = ("them", "they are") if unset[1:] else ("it", "it is")
                yield f"{have_changed(unset)}: {function} had set {them}, and {they_are} unset now"


def _clause(function: str, changed: Sequence[str]) -> str:
    """Return the clause that a function has been edited or that other things have changed; empty if nothing has."""
    others = [f"the version of {function}" if one == names.VERSION else one for one in changed]
    clauses = []
    if names.OWN_CODE in others:
        others.remove(names.OWN_CODE)
        clauses.append(f"{function} has been edited")
    if others:
        clauses.append(have_changed(others))
    return " and ".join(clauses)
