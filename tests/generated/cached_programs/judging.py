"""Judges the calls of one run by the law of the cache.

A run gives the plain program's result, or refuses a function that reads what it cannot compare. Only a `version`
excuses an old result of such a function. A run repeats a cached call only for a reason that it states.

The plain program makes each of its calls through `Judge.call`, which gives it the result that the task has to have. So
each call is judged with the arguments that its task has really got, even after an old result that was allowed.
"""

import json
from collections import Counter
from pathlib import Path
from unittest.mock import patch

from durable_queue import TaskStatus
from tests.generated.cached_programs.differences import expect, require
from tests.generated.cached_programs.history import REPEATED, Asked
from tests.generated.cached_programs.model import Reason, Value
from tests.generated.cached_programs.output import GOES_BACK, RUNS_AGAIN, pieces_in
from tests.generated.cached_programs.pieces import SET_IN_MAIN_BLOCK, reached_from, uncompared_names
from tests.generated.cached_programs.programs import TWIN

REFUSAL = "the cache cannot compare the contents of "
NOT_REFUSED = "a function is called although it reads what cannot be compared"


def is_refusal(task):
    return task.status is TaskStatus.FAILED and REFUSAL in task.last_failure.error


class Judge:
    """Follows one run with the model, and raises at the first difference.

    Args:
        story: has the program, the model of the cache, the history of the run and the stored tasks.
        run: what has happened.
        output: what the run has said.
        before: the contents of each file before the run.

    Attributes:
        asked: the calls that the root has stored, by name. Each comes after its inputs.
    """

    def __init__(self, story, run, output, before):
        self._story, self._output, self._counts = story, output, story.counts
        self._before, self._after = before, story.folders.states()
        self._begun = Counter(label for moment, label in run.trace if moment == "began")
        self._seen, self._values, self.asked = set(), {}, {}
        self._is_killed = run.ending == "kill"

    def call(self, name, plain_function, *arguments):
        """Stand for a call of the plain program. Return None if its task has not completed."""
        story, label = self._story, arguments[0]
        function, is_known = story.program.function_of(label), _are_known(arguments)
        if label not in self._seen and is_known:
            self._seen.add(label)
            self._judge_equal_calls(function, plain_function, arguments)
        value = self._values.get(name)
        if name in story.tasks:
            inputs = story.program.inputs_of(label, story.folders.inputs())
            option = arguments[-1] if function.takes_option else None
            written = name, option, *(self.asked[one].written for one in inputs)
            text = repr(arguments) if is_known else None
            self.asked[name] = Asked(name, function, text, written, inputs, self._begun[label] > 0, value)
        else:
            require(not story.tasks, "a call of the plain program has no task", name)
        return value and value.returned

    def finish(self):
        expect("a call that the plain program does not make", set(self._begun) - self._seen - {"root"}, set())
        expect("the tasks", self._story.tasks.keys(), self.asked.keys())
        expect("the calls of the root", self._begun["root"], 1)
        self._output.check()

    def _judge_equal_calls(self, function, plain_function, arguments):
        story, label = self._story, arguments[0]
        tasks = [story.tasks[one] for one in (label, label + TWIN) if one in story.tasks]
        settled = {
            one.name: story.history.settled.get((function, one.name, repr(arguments))) for one in tasks
        }
        for task in (one for one in tasks if settled[one.name]):
            self._judge_settled(
                task, settled[task.name], function, has_begun=self._begun[label] >= len(tasks)
            )
        tasks = [one for one in tasks if not settled[one.name]]
        completed = [one for one in tasks if one.status is TaskStatus.COMPLETED]
        unfinished_calls = self._begun[label] - sum(not one.skipped for one in completed)
        is_plausible = 0 <= unfinished_calls <= len(tasks) - len(completed)
        require(is_plausible, "a wrong number of calls", f"{label}: {self._begun[label]}")
        # Of two equal calls, the one that has run was the first.
        for position, task in enumerate(sorted(completed, key=lambda task: task.skipped)):
            call = self._look_up(function, arguments) if function.cache else None
            if task.skipped:
                require(call, "an uncached call is skipped", label)
                value = self._judge_hit(call, task, plain_function, arguments)
                self._counts["equal calls that ran once"] += position and not completed[0].skipped
            else:
                value = self._judge_miss(call, function, plain_function, arguments, is_twin=position > 0)
            self._values[task.name] = value
            self._compare(task, value)
        for task in filter(is_refusal, tasks):
            self._judge_refusal(function, task)
        if function.cache and len(completed) < len(tasks):
            self._judge_unfinished(self._look_up(function, arguments), label, has_begun=unfinished_calls > 0)

    def _judge_settled(self, task, value, function, *, has_begun):
        require(not has_begun, REPEATED, task.name)
        if task.status is not TaskStatus.COMPLETED:
            require(self._is_killed, "a settled call does not get its result", task.name)
            return
        require(task.skipped, REPEATED, task.name)
        expect("the result of a settled call", _stored_result(task, value), value.returned)
        self._values[task.name] = value
        self._counts["settled calls"] += 1
        self._counts["settled calls of newly cached functions"] += bool(function.cache)
        if isinstance(path := value.returned, Path):
            # The next stage reads the file as it is now, which an edit or another call may have changed.
            path.unlink(missing_ok=True)
            if path in self._before:
                path.write_text(self._before[path])

    def _look_up(self, function, arguments):
        # Of the files among its arguments, a call writes only its target. The stage before it has written its source.
        target = Path("out", arguments[0])
        return self._story.cache.call(function, arguments, self._after | {target: self._before.get(target)})

    def _judge_hit(self, call, task, plain_function, arguments):
        function, plain = call.function, _value_of(plain_function, arguments)
        stored = _stored_result(task, plain)
        require(call.fitting(), "a result that is out of date is taken", f"{task.name}: {stored!r}")
        found = [one for one in call.best() if one.value.returned == stored]
        require(found, "another result is taken than the nearest", f"{task.name}: {stored!r}")
        result = found[0]
        if result.value != plain and function.cache is True:
            self._require_names(call, result.numbers, task.name)
        if result is not (last := call.results[0]):
            self._output.allow_line(
                GOES_BACK, function, {Reason(call.changes_since_last_use())}, is_needed=True
            )
            self._counts["hits after an undone edit of a file"] += result.state == last.state
        self._counts["hits"] += 1
        self._counts["hits on a third result"] += call.results.index(result) == 2
        self._counts["old results for arguments"] += result.value != plain and function.cache == "arguments"
        call.take(result)
        if result.value.content is not None:
            result.value.returned.write_text(result.value.content)
        return result.value

    def _judge_miss(self, call, function, plain_function, arguments, *, is_twin):
        lost = _lost_in_pool(function)
        with patch.dict(plain_function.__globals__, lost):
            value = _value_of(plain_function, arguments)
        self._counts.update({"calls": 1, "calls in a pool": function.runs_in_process})
        if call is None:
            return value
        kind = "equal calls have both run" if is_twin else "a call is repeated although its result is kept"
        require(not call.fitting(), kind, arguments)
        require(not function.is_refused, NOT_REFUSED, arguments)
        self._allow_reasons(call, has_begun=True)
        if lost and function.cache is True:
            self._require_names(call, call.numbers | lost, arguments[0])
            self._output.allow_warning(function, set(lost), is_needed=True)
            return value
        call.keep(value, call.numbers | lost, self._after)
        return value

    def _judge_unfinished(self, call, label, *, has_begun):
        """Allow for a task that may have been looked up, and has not completed."""
        function, output = call.function, self._output
        require(not (has_begun and call.fitting()), "a call is repeated although its result is kept", label)
        require(not (has_begun and function.is_refused), NOT_REFUSED, label)
        if function.cache is True:
            output.allow_warning(function, set(_lost_in_pool(function)), is_needed=False)
        if not call.fitting():
            self._allow_reasons(call, has_begun=has_begun)
        elif call.best() != call.results[:1]:
            output.allow_line(GOES_BACK, function, {Reason(call.changes_since_last_use())}, is_needed=False)

    def _allow_reasons(self, call, *, has_begun):
        is_needed = has_begun and call.needs_reason()
        self._output.allow_line(RUNS_AGAIN, call.function, call.true_reasons(), is_needed=is_needed)
        self._output.allow_files(call.function, call.changed_own_files(), is_needed=has_begun)

    def _judge_refusal(self, function, task):
        require(function.is_refused, "a needless refusal", task.last_failure.error)
        expect("the names in a refusal", pieces_in(task.last_failure.error), uncompared_names(function))
        self._counts["calls refused for an uncompared object"] += 1

    def _require_names(self, call, numbers, name):
        """Require that the log names each piece through which a result differs from the plain one."""
        function = call.function
        causes = {piece for piece, number in numbers.items() if number != call.numbers[piece]}
        require(causes, "a result differs from the plain one", name)
        if function.version:
            # The user has taken over the duty to notice these.
            self._counts["old results under a version"] += bool(causes & uncompared_names(function))
            causes -= uncompared_names(function)
        unnamed = sorted(causes - self._output.named[function.name])
        require(not unnamed, "a result differs from the plain one in silence", f"{name} through {unnamed}")
        self._counts["named causes of wrong results"] += len(causes)

    def _compare(self, task, value):
        expect("the result of a task", _stored_result(task, value), value.returned)
        if value.content is not None:
            expect("a returned file", (self._story.folders.real / value.returned).read_text(), value.content)


def _lost_in_pool(function):
    """Return the globals that a function sees with another value than the main process, with that other value."""
    pieces = reached_from(function) if function.runs_in_process else []
    return {one.name: 0 for one in pieces if one.kind is SET_IN_MAIN_BLOCK and one.number}


def _are_known(arguments):
    """Whether all tasks have completed whose results a call takes."""
    source = arguments[1]["all"] if isinstance(arguments[1], dict) else arguments[1]
    return None not in (source if isinstance(source, list) else [source])


def _value_of(plain_function, arguments):
    returned = plain_function(*arguments)
    return Value(returned, returned.read_text() if isinstance(returned, Path) else None)


def _stored_result(task, like):
    """Return the result of a task, as a path if another value of its function is one."""
    stored = json.loads(task.result_text or "null")
    return Path(stored) if isinstance(like.returned, Path) else stored
