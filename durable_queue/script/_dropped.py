"""Tells the user about the unfinished calls that a new beginning has forgotten, and that the root does not make again.

A root that takes its work out of an inbox finds that inbox empty at the second time. Only the numbers of calls are
compared, because a call whose arguments the user has corrected is not lost.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator

from durable_queue._operator.display import describe_count, visible
from durable_queue.script._failures import MOST_EXAMPLES, with_arguments
from durable_queue.script._messages import Messages, is_on_terminal
from durable_queue.script._record import Forgotten
from durable_queue.script._stored_run import StoredRun
from durable_queue.tasks import StoredTask

_MOST_CALLS = 100
"""Of how many calls of a function the arguments are kept. They are stored with the root."""


def calls_to_forget(
    run: StoredRun, earlier: dict[str, Forgotten], messages: Messages
) -> dict[str, Forgotten]:
    """Return, by function, the unfinished calls of a run, and those of earlier runs that it has not made."""
    unfinished = defaultdict[str, list[StoredTask]](list)
    for task in run.unfinished_effects():
        unfinished[task.type].append(task)
    found = _not_made(run, earlier)
    for function, tasks in unfinished.items():
        count, calls = found.get(function, (0, []))
        shown = [] if messages.is_confidential else tasks[:_MOST_CALLS]
        calls = [*calls, *(with_arguments(task, run, messages) for task in shown)]
        found[function] = Forgotten(count + len(tasks), list(dict.fromkeys(calls))[:_MOST_CALLS])
    return found


def lines_about(run: StoredRun, forgotten: dict[str, Forgotten], messages: Messages) -> Iterator[str]:
    """Yield what to say of the forgotten calls that a run has not made, once it has made all its calls."""
    dropped = _not_made(run, forgotten)
    for function, (count, calls) in dropped.items():
        yield visible(
            f"Beginning anew has dropped at least {describe_count(count, 'unfinished call')} of {function}, "
            "which the root did not ask for again."
        )
        if is_on_terminal():
            made = {with_arguments(one, run, messages) for one in run.tasks.values() if one.type == function}
            shown = [call for call in calls if call not in made][: min(count, MOST_EXAMPLES)]
            yield from (f"  {call}" for call in shown)
            if shown and count > len(shown):
                yield f"  and {count - len(shown):,} more"
    if dropped:
        yield (
            "That is fine if you have removed them. If the root has an effect of its own, such as emptying an inbox, "
            "give it rerun_interrupted=False."
        )


def _not_made(run: StoredRun, forgotten: dict[str, Forgotten]) -> dict[str, Forgotten]:
    made = Counter(task.type for task in run.tasks.values() if task is not run.root)
    return {
        function: Forgotten(count - made[function], calls)
        for function, (count, calls) in forgotten.items()
        if count > made[function]
    }
