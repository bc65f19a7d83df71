"""What a generated program imports: it makes the calls that the orders ask for, and prints what has happened.

The orders have *rounds*. A round is some edits of files, and then some calls, each a function's name and a key.
A long-lived process has several rounds. It gives them to one queue, or calls `run_each` for each, as a notebook does.
"""

import asyncio
import inspect
import json
import logging
import os
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

from durable_queue import BlockingQueue, run_each
from tests.generated.cached_programs.probe import ORDERS, STORAGE, ToStderr
from tests.helpers.unseen import unseen

_called = []


def change(path, content, time):
    """Write a file, or delete it if the content is None. Without a time, the file gets the present one."""
    if content is None:
        path.unlink(missing_ok=True)
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(content)
    if time:
        os.utime(path, (time, time))


def _note(function, key):
    _called.append([function, key])


def _play(rounds, results_of):
    """Print the results of each round, and the calls that have run in it."""
    answers = []
    for edits, calls in rounds:
        for name, content, time in edits:
            change(Path(name), content, time)
        _called.clear()
        answers.append([results_of(calls), _called.copy()])
    print(json.dumps(["returned", answers]))


def _call(names, argument_of):
    """Make the plain calls."""

    def result_of(function, key):
        if "rows" in inspect.signature(function).parameters:
            return function([argument_of(key)])[0]
        result = function(argument_of(key))
        return asyncio.run(result) if inspect.iscoroutine(result) else result

    rounds = json.loads(os.environ[ORDERS])["rounds"]
    _play(rounds, lambda calls: [result_of(names[name], key) for name, key in calls])


def _run(names, argument_of):
    """Make the calls as tasks. The warnings of the log go to stderr."""
    orders, logger = json.loads(os.environ[ORDERS]), logging.getLogger("durable_queue")
    rounds, options = orders["rounds"], {"max_concurrent_tasks": orders["slots"]}

    def bound(calls):
        return [names[name].bind(argument_of(key)) for name, key in calls]

    with patch.multiple(logger, handlers=[ToStderr(logging.WARNING)], propagate=False):
        if not orders["has_queue"]:
            _play(rounds, lambda calls: list(run_each(bound(calls), STORAGE, progress=False, **options)))
            return
        functions = dict.fromkeys(names[name] for _, calls in rounds for name, _ in calls)
        with BlockingQueue(STORAGE, tasks=list(functions), **options) as queue:
            _play(rounds, lambda calls: _results_from(queue, bound(calls)))


def _results_from(queue, calls):
    ids = [queue.enqueue(one) for one in calls]
    return [queue.result(one, timeout=60) for one in ids]


driver = unseen(SimpleNamespace(note=_note, call=_call, run=_run))
